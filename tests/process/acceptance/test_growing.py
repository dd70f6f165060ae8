"""`cmkms cluster add` grows a standalone replica, whose own address in `peer` was a placeholder, without a restart."""

import subprocess
from contextlib import ExitStack

import pytest

from judge.signer_process import CMKMS, CmkmsProcess
from tests.support.machines import inside, machines, why_none
from tests.support.moving_validator import moving_validator
from tests.support.old_signers import CHAIN
from tests.support.operator import Operator
from tests.support.ports import free_port
from tests.support.service import PATIENCE
from tests.support.timeouts import wait_until

pytestmark = pytest.mark.heavy


def entry_of(operator):
    """Return the line that admits a home's replica."""
    return operator.at_home("identity", "show").out.strip()


def test_edited_own_address_takes_effect_without_a_restart(tmp_path):
    with moving_validator(tmp_path, with_tmkms=False) as validator, ExitStack() as running:
        validator.cut_over()
        address = f"127.0.0.1:{free_port()}"
        entries = []
        for name in ("kms-1", "kms-2"):
            new = CmkmsProcess(tmp_path / name, CHAIN, [validator.node.address], replica_id=name)
            new.peers = (f"{name}={new.raft_addr}", f"validator={address}")
            new.initialize(validator.operator.key_file)
            Operator(new.home).prepend(f'rpc = ["{validator.rpc}"]')
            new.start(never_signed=False)
            running.callback(new.kill)
            entries.append(entry_of(Operator(new.home)))
        validator.operator.edit(validator.peer_address, address)

        validator.succeed("cluster", "add", *entries, "--yes", "--timeout", str(PATIENCE))

        validator.wait_for_status("kms-1, kms-2, validator; quorum 2")
        assert str(validator.operator.config().own_peer.addr) == address
        assert validator.replica.is_running
        validator.node.wait_for_signature()


@pytest.mark.skipif(bool(why_none()), reason=why_none())
def test_remote_replica_is_refused_while_the_own_address_is_loopback(tmp_path):
    operator = Operator(tmp_path / "home")
    assert operator.init("--standalone", "--id", "validator").code == 0
    assert operator.at_home("key", "generate").code == 0
    operator.activate()
    before = operator.config_file.read_bytes()
    start = (*CMKMS, "start", "--home", operator.home, "--allow-unsafe-disk")
    with machines(["10.0.0.20"]) as (host,), ExitStack() as running:
        replica = running.enter_context(subprocess.Popen(inside(host, *start)))
        running.callback(replica.kill)
        wait_until((operator.home / "data" / "@control").exists)
        wait_until(lambda: operator.at_home("status").code == 0)

        error = operator.refused("cluster", "add", f"kms-1=10.0.0.11:9430#{'5f' * 32}", "--yes")

    assert "the new replicas cannot reach validator at 127.0.0.1:9430" in error
    assert operator.config_file.read_bytes() == before
