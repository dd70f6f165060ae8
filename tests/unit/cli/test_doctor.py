"""`cmkms doctor`: diagnosing a stopped or running replica and suggesting remedies."""

import json
import socket
from contextlib import closing, contextmanager
from shlex import quote

import pytest
from msgspec.structs import replace

from cmkms.config.home import Home, HomeLock
from cmkms.core.guard.disk_operations import Disk
from cmkms.monitoring.chain_status import ConnectionStatus, DisabledStatus, ReplicaHealth
from cmkms.problems import Verbatim
from tests.support import statuses
from tests.support.fake_replica import FakeReplica
from tests.support.guard_homes import open_alone
from tests.support.node_rpc import node as rpc_of_a_node
from tests.support.operator import CHAIN
from tests.support.ports import free_port
from tests.support.statuses import STATUS, judged, peer

pytestmark = pytest.mark.heavy


def findings(operator, *words):
    """Return the exit code, and the kind and text of the last finding for each subject."""
    ran = operator.at_home("doctor", "--allow-unsafe-disk", "-o", "json", *words)
    return ran.code, {finding["about"]: (finding["kind"], finding["text"]) for finding in json.loads(ran.out)}


def findings_while_running(operator, status):
    with FakeReplica(home=operator.home) as running:
        running.status = status
        return findings(operator)[1]


@contextmanager
def rpc(network, *validators):
    with rpc_of_a_node(chain=network, validators=validators) as client:
        yield client.name


def test_reports_port_in_use_and_missing_node_before_startup(ready):
    node = f"tcp://127.0.0.1:{free_port()}"
    with closing(socket.create_server(("127.0.0.1", 0))) as taken:
        http_addr = f"127.0.0.1:{taken.getsockname()[1]}"
        code, found = findings(ready, "--http-addr", http_addr, "--validator-addr", node)
    assert code == 1
    assert found["http_addr"][0] == "bad"
    assert "another process is listening on it" in found["http_addr"][1]
    assert found[node][0] == "bad"
    assert "Check that the node is running with priv_validator_laddr set" in found[node][1]
    assert found[CHAIN] == ("doubt", "guard: not activated yet")


def test_doctor_and_config_check_report_world_writable_home(ready):
    (ready.home / "priv").chmod(0o777)
    code, found = findings(ready)
    assert (code, found["home"][0]) == (1, "bad")
    assert found["home"][1] in ready.at_home("config", "check", "--allow-unsafe-disk").err


def test_warns_about_unoptimized_python(ready, monkeypatch):
    arguments = ["'--prefix=/opt/python' '--enable-shared'"]
    monkeypatch.setattr("sysconfig.get_config_var", lambda _name: arguments[0])
    assert findings(ready)[1]["python"][0] == "doubt"
    arguments[0] += " '--enable-optimizations'"
    assert "python" not in findings(ready)[1]


def test_reports_peers_and_version_mismatch(ready):
    found = findings_while_running(ready, replace(STATUS, peers=(peer("b", release="0.1.0"), peer("c"))))
    assert found["signing"] == (
        "good",
        "can sign, and 1 more replica can fail; block 19 has this validator's precommit",
    )
    assert found["b"] == ("doubt", "runs cmkms 0.1.0, while a runs 0.2.0; upgrade the older one")
    assert found["c"][0] == "good"


def test_hung_replica_is_reported_instead_of_its_ports(ready, monkeypatch):
    monkeypatch.setattr("cmkms.replica.control.client.TIMEOUT_SECONDS", 0.1)
    path = Home(ready.home).control_socket
    path.parent.mkdir(mode=0o700, exist_ok=True)
    with closing(socket.socket(socket.AF_UNIX)) as hangs:
        hangs.bind(str(path))
        hangs.listen()
        code, found = findings(ready)
    assert (code, found["replica"][0]) == (1, "bad")
    assert "did not respond" in found["replica"][1]
    assert "http_addr" not in found


def test_ports_of_a_replica_that_is_still_starting_are_not_checked(ready, monkeypatch):
    monkeypatch.setattr("cmkms.replica.control.client.TIMEOUT_SECONDS", 0.1)
    with HomeLock(Home(ready.home), "cmkms start --id a"):
        _, found = findings(ready)
    assert "the replica is running" in found["replica"][1]
    assert "http_addr" not in found


def test_disabled_guard_of_standalone_replica_suggests_guard_replace(ready):
    guard = open_alone(ready.loaded().files, Disk(), never_signed=True)
    guard.disable("EIO")
    guard.close()
    fused = replace(STATUS.chains[0].guard, state="fused", fuse=DisabledStatus("EIO", ""))
    chain = judged(statuses.found(guard=fused, obstacle=Verbatim("this guard is disabled: EIO"))).chains[0]
    found = findings_while_running(ready, replace(STATUS, peers=(), chains=(chain,)))
    assert found[CHAIN][0] == "bad"
    assert f"cmkms guard replace --home {quote(str(ready.home))} {CHAIN} --above HEIGHT" in found[CHAIN][1]


def test_reports_each_problem_once_with_its_remedy(ready):
    why = f"its guard is disabled: no space; run `cmkms cluster renew-guard b --home {ready.home}`"
    fused, gone = STATUS.peers
    fused = replace(fused, guards=(replace(fused.guards[0], state="fused", reason="no space"),))
    gone = replace(gone, connected=False, detail="nobody listens")
    [chain] = STATUS.chains
    chain = replace(
        chain,
        participants=(
            ReplicaHealth("a"),
            ReplicaHealth("b", why),
            ReplicaHealth("c", "not connected", is_offline=True),
        ),
    )
    with FakeReplica(home=ready.home) as running:
        running.status = replace(STATUS, peers=(fused, gone), chains=(chain,))
        ran = ready.at_home("doctor", "--allow-unsafe-disk")
    assert ran.code == 1
    assert [line for line in ran.out.splitlines() if "no space" in line or "not connected" in line] == [
        f"error   signing: b: {why}",
        "error   c: not connected: nobody listens",
    ]


def test_checks_that_key_is_in_the_validator_set(ready):
    address = ready.loaded().key.address
    with rpc(CHAIN, "00" * 20, address) as url:
        assert findings(ready, "--rpc", url)[1]["validator"] == (
            "good",
            f"{address} is in the validator set of {CHAIN} with voting power 7, according to {url}",
        )
    with rpc(CHAIN, "00" * 20, "11" * 20) as url:
        assert findings(ready, "--rpc", url)[1]["validator"][0] == "bad"
    with rpc("other-1") as url:
        assert (f"is on chain other-1, but this replica signs for {CHAIN}") in findings(ready, "--rpc", url)[1][
            "validator"
        ][1]


def test_reports_node_that_uses_another_signer(ready):
    waits = ConnectionStatus("tcp://10.0.0.20:26659", "waiting", "")
    [chain] = STATUS.chains
    for elsewhere, kind in (("", "doubt"), (waits.address, "bad")):
        found = findings_while_running(
            ready,
            replace(
                STATUS, chains=(replace(chain, can_sign=False, served=0, elsewhere=elsewhere, connections=(waits,)),)
            ),
        )
        assert found[waits.address] == (
            kind,
            ("not served by any replica; it is using another signer or is unresponsive"),
        )
