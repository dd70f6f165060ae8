"""Rolling upgrade with `install.sh --upgrade` on each host while a real node produces blocks."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from judge.signer_process import run_cmkms
from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38
from tests.support.packaging.machine import Machine, why_not_here
from tests.support.ports import free_port
from tests.support.releases import PREVIOUS, unpack

pytestmark = [
    pytest.mark.realnode,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(why_not_here()), reason=f"no machines here: {why_not_here()}"),
]

REPOSITORY = Path(__file__).resolve().parents[2]
HOME = "/var/lib/cmkms"
SECONDS = 60.0


@pytest.fixture
def archive(tmp_path):
    """The unpacked release archive of the current commit."""
    cache = {"CMKMS_TEST_CACHE": str(REPOSITORY / ".cache")} | os.environ
    subprocess.run([REPOSITORY / "release" / "build.sh", sys.executable, tmp_path / "dist"], check=True, env=cache)
    [built] = (tmp_path / "dist").glob("*.tar.gz")
    subprocess.run(["tar", "-xf", built, "-C", tmp_path], check=True)
    return tmp_path / built.name.removesuffix(".tar.gz")


@pytest.fixture
def before(tmp_path):
    """The source tree of the build that the hosts run first."""
    source = tmp_path / "before"
    source.mkdir()
    unpack(PREVIOUS, source)
    return source


def install_by_hand(machine, source, home):
    machine.share(sys.executable, source)
    program = f'#!/bin/sh\nPYTHONPATH={source} exec {sys.executable} -P -m cmkms "$@"\n'
    machine.run("mkdir", "-p", "/opt/cmkms/bin", "/etc/systemd/system")
    machine.write("/opt/cmkms/bin/cmkms", program)
    machine.run("chmod", "+x", "/opt/cmkms/bin/cmkms")
    unit = f"User=cmkms\nExecStart=/opt/cmkms/bin/cmkms start --home {HOME}\n"
    machine.write("/etc/systemd/system/cmkms.service", unit)
    machine.run("useradd", "--system", "--home-dir", HOME, "cmkms")
    machine.run("cp", "-r", f"{home}/.", HOME)
    machine.run("chown", "-R", "cmkms:cmkms", HOME)
    machine.run("systemctl", "enable", "--now", "cmkms")


def test_chain_keeps_advancing_during_rolling_upgrade(make_node, archive, before, tmp_path, figure):
    node = make_node(COMETBFT_0_38, "chain", transport=Transport.TCP, chain_id="upgraded-1", consensus={})
    names = ("node-0", "node-1", "node-2")
    homes = tmp_path / "homes"
    members = [word for name in names for word in ("--replica", f"{name}=127.0.0.1:{free_port()}")]
    common = ("--chain-id", node.chain_id, "--validator-addr", node.laddr, "--http-addr", f"127.0.0.1:{free_port()}")
    run_cmkms("cluster", "init", *members, *common, "--key", str(node.key_file), "--out", str(homes))
    with ExitStack() as running:
        machines = []
        for name in names:
            disk = tmp_path / f"{name}.disk"
            disk.mkdir()
            machines.append(running.enter_context(Machine(tmp_path / name, {HOME: disk}, network=os.getpid())))
            install_by_hand(machines[-1], before, homes / name)
        as_service = ("runuser", "-u", "cmkms", "--", "/opt/cmkms/bin/cmkms")
        machines[0].run(*as_service, "cluster", "activate", "--home", HOME, "--never-signed", "--yes")
        machines[0].run(*as_service, "cluster", "wait", "--home", HOME, "--all")
        node.start()
        node.wait_for_height(5, SECONDS)
        for machine in machines:
            height = node.height()
            assert "can sign: upgraded-1" in machine.run(archive / "install.sh", "--upgrade")
            assert node.height() > height
        last = node.height()
        node.wait_for_height(last + 5, SECONDS)
        commits = node.check_commits(1, last + 4)
        figure(f"{len(commits)} commits verified")
