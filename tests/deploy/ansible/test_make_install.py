"""`make install` on a host with systemd, and the services that the installed copy's own installer adds."""

import re
import shutil
import time

import pytest

from tests.chain.manual import blocks, with_settings
from tests.deploy.ansible.chain import HOME, SECONDS
from tests.support.binaries import COMETBFT_0_38
from tests.support.timeouts import wait_until

pytestmark = [
    pytest.mark.realnode,
    pytest.mark.proof,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not shutil.which("sudo"), reason="needs sudo"),
]
PROGRAMS = (COMETBFT_0_38,)

USER_HOME = "/home/cometbft"
COMMIT = "git -C cmkms -c user.name=tester -c user.email=tester@localhost commit --quiet --allow-empty --message Next"
PASTED_UNIT = f"""
[Service]
Type=notify
User=cometbft
ExecStart={USER_HOME}/checkout/bin/cmkms start

[Install]
WantedBy=multi-user.target
"""
CLOCK_SYNCHRONIZES_LATER = "#!/bin/sh\n[ -e /run/synchronized ] || echo NTPSynchronized=no\n"


def cut_over(operator, chain):
    activation = operator.start("cmkms cluster activate", answer="y\n")
    config = operator.path(f"{HOME}/config/config.toml")
    config.write_text(with_settings(config.read_text(), activation.expect(r'priv_validator_laddr = ".+"')[0]))
    activation.expect("restart the node")
    operator.run("sudo systemctl restart cometbft")
    activation.finish()
    chain.wait_for_vote()


def install_relay(operator):
    """Install a relay with the installer in `sys.prefix`, for a port on which no node listens."""
    prefix = operator.run('dirname "$(dirname "$(realpath "$(command -v cmkms)")")"').strip()
    key = re.search(r"(?m)^public_key +(\w+)", operator.run("cmkms key show"))[1]
    replica = re.search(r"#\w{64}", operator.run("cmkms identity show"))[0]
    options = f"--node tcp://127.0.0.1:26700 --listen 10.0.0.20:9440 --pub-key {key} --replica validator{replica}"
    assert "The relay is running" in operator.run(f"sudo {prefix}/install.sh --relay cometbft {options}")


def releases(operator):
    return operator.run("ls -d /opt/cmkms-*").split()


@pytest.mark.parametrize("sudo", ["sudo", ""], ids=["with root", "without root"])
def test_one_installation_provides_the_service_the_relay_and_upgrades(site, chain, operator, archive, sudo):
    operator.run(f"cd cmkms && {sudo} make install")
    assert operator.run("find . -user root") == ""
    assert f"{archive.name.removesuffix('.tar.gz').replace('-', ' ')} " in operator.run("cmkms version")

    operator.run(re.search(r"sudo \S+ --service .*", operator.run("cmkms init --from ~/.gaia"))[0])
    cut_over(operator, chain)
    pid = site.pid("validator", "cmkms")
    assert operator.run(f"stat -c %U /proc/{pid}") == "cometbft\n"
    assert "Read-only file system" in operator.run(f"sudo nsenter -m -t {pid} touch {USER_HOME}/file", check=False)

    operator.run("rm /dev/shm/cmkms-*")  # As systemd-logind does at logout.
    wait_until(lambda: "cmkms-" in operator.run("ls /dev/shm"), SECONDS, "the marker is recreated")

    install_relay(operator)
    assert operator.run("cmkms status").startswith("CAN SIGN")
    # The archive has the same build, so it adds no second installation either.
    operator.run(f"sudo {site.unpack('validator', archive)}")
    assert (site.pid("validator", "cmkms"), len(releases(operator))) == (pid, 1)

    _archive, upgrade, _relay = blocks("OPERATING.md", "Upgrading")
    [before] = releases(operator)
    operator.run(f"{COMMIT} && cd cmkms && {upgrade}")
    operator.run("sudo /opt/cmkms/install.sh --relay")
    [after] = set(releases(operator)) - {before}
    for service in ("cmkms", "cmkms-relay"):
        assert after in operator.path(f"/proc/{site.pid('validator', service)}/cmdline").read_text()
    assert after.removeprefix("/opt/cmkms-") in operator.run("cmkms version")
    assert not operator.path("/var/lib/cmkms").exists()
    chain.wait_for_vote()


def test_relay_leaves_a_replica_alone_that_runs_from_an_installation_without_root(chain, operator):
    operator.run("cd cmkms && make install && cmkms init --from ~/.gaia && cd && rm -rf cmkms")
    operator.run("setsid --fork cmkms start </dev/null >replica.log 2>&1")
    wait_until(lambda: "CANNOT SIGN" in operator.run("cmkms status", check=False), SECONDS, "the replica starts")
    cut_over(operator, chain)
    before = chain.wait_for_vote()
    install_relay(operator)
    assert chain.missed(before, chain.wait_for_vote()) == []

    # For another user, this host has only a relay.
    assert "RELAY NOT READY" in operator.run("sudo -u nobody -H /usr/bin/cmkms status")
    diagnosis = operator.run("cmkms doctor --home /var/lib/cmkms-relay", check=False)
    assert re.search(r"(?m)^ok +node_rpc: testnet-1, at height", diagnosis)


def test_bundled_unit_replaces_one_that_was_pasted_for_a_checkout(site, chain, operator, archive):
    operator.receive(archive)
    operator.run("tar -xf cmkms-*.tar.gz && cmkms-*/install.sh checkout && sudo cmkms-*/install.sh /opt/cmkms")
    operator.path("/etc/systemd/system/cmkms.service").write_text(PASTED_UNIT)
    operator.run("cmkms init --from ~/.gaia && sudo systemctl enable --now cmkms")
    cut_over(operator, chain)

    operator.run("sudo rm /etc/systemd/system/cmkms.service && sudo /opt/cmkms/install.sh --service ~/.cmkms")
    operator.run("sudo /opt/cmkms/install.sh --upgrade && sudo systemctl reenable cmkms")
    assert "/opt/cmkms" in operator.path(f"/proc/{site.pid('validator', 'cmkms')}/cmdline").read_text()
    assert operator.run("sudo systemctl is-enabled cmkms") == "enabled\n"
    chain.wait_for_vote()


def test_service_waits_for_the_clock_only_briefly_and_only_after_a_reboot(site, operator, archive):
    server = operator.server
    server.run(site.unpack("validator", archive), "/opt/cmkms")
    operator.run("cmkms init --from ~/.gaia && sudo /opt/cmkms/install.sh --service ~/.cmkms")
    server.path("/usr/local/bin/timedatectl").write_text(CLOCK_SYNCHRONIZES_LATER)
    server.run("sh", "-ec", "chmod +x /usr/local/bin/timedatectl; touch /run/uptime; mount -B /run/uptime /proc/uptime")

    def restart_seconds(uptime):
        server.path("/run/uptime").write_text(f"{uptime}.00 0.00\n")
        started = time.monotonic()
        server.run("systemctl", "restart", "cmkms")
        return time.monotonic() - started

    assert restart_seconds(uptime=600) < 20 <= restart_seconds(uptime=10)
    server.path("/run/synchronized").touch()
    assert restart_seconds(uptime=10) < 20


def test_installed_copy_repairs_itself(site, archive):
    server = site["validator"]
    server.run(site.unpack("validator", archive), "/opt/cmkms")
    server.run("sh", "-ec", "rm -r /root/cmkms* /opt/cmkms/bin/python*")
    server.run("/opt/cmkms/install.sh", "/opt/cmkms")
    assert server.run("cmkms", "version").startswith("cmkms ")
