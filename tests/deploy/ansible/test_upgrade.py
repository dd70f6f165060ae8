"""Upgrades from the previous release behind the relay: with the playbook, the installer and the Debian package."""

import json
import re
import shutil

import pytest

from tests.deploy.ansible.chain import deploy_and_sign
from tests.deploy.ansible.site import REPLICAS

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.timeout(800)]

HOSTS = (*REPLICAS, "validator")
PYTHONS = "/usr/bin/python3.15 /usr/local/bin/python3.15"
HIDE_PYTHON = f"for python in {PYTHONS}; do [ ! -e $python ] || mv $python $python.hidden; done"
RESTORE_PYTHON = f"for python in {PYTHONS}; do [ ! -e $python.hidden ] || mv $python.hidden $python; done"
# Both pip's markers and cmkms take the architecture from `platform`. The server's overlay contains the change.
POSE_AS_ARM64 = """
library=$(python3.15 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
echo 'machine = lambda: "aarch64"' >>"$library/platform.py"
"""


def deploy_by_hand(site, chain, installers):
    """Set up a cluster and a relay with each host's installer, and return a height at which the validator is voting."""
    first = site[REPLICAS[0]]
    for name in REPLICAS:
        site[name].run(installers[name])
    first.run("sh", "-ec", "umask 077; cat >/root/key.json", stdin=chain.key)
    created = first.run(
        *("cmkms", "cluster", "init", "--chain-id", site.variables["cmkms_chain_id"], "--key", "/root/key.json"),
        *("--validator-addr", "tcp://10.0.0.20:26659", "--rpc", site.variables["cmkms_rpc"], "--out", "/root/homes"),
        *(f"--replica={name}={site[name].address}:9430" for name in REPLICAS),
    )
    for name in REPLICAS:
        shutil.copytree(first.path(f"/root/homes/{name}"), site[name].path("/var/lib/cmkms"), dirs_exist_ok=True)
        site[name].run(installers[name])
    site["validator"].run(
        *(installers["validator"], "--relay", "cometbft", "--node", "unix:///run/cometbft/privval.sock"),
        *("--listen", "10.0.0.20:26659", "--pub-key", json.loads(chain.key)["pub_key"]["value"]),
        *(f"--replica={pin}" for pin in set(re.findall("#([0-9a-f]{64})", created))),
    )
    chain.start()
    chain.use_signer('priv_validator_laddr = "unix:///run/cometbft/privval.sock"', ["RuntimeDirectory=cometbft"])
    site.cmkms("kms-0", "cluster", "activate", "--yes")
    return chain.wait_for_vote()


def unpack_everywhere(site, archive):
    return {name: site.unpack(name, archive) for name in HOSTS}


def install_package(server, archive, *, check=True):
    """Install the Debian package that was built together with `archive`."""
    [package] = archive.parent.glob("*.deb")
    shutil.copy(package, server.path("/root/cmkms.deb"))
    # A server starts with an empty /var/lib, so dpkg knows of no other package.
    script = "mkdir -p /var/lib/dpkg; dpkg --force-depends --install /root/cmkms.deb"
    return server.run("sh", "-ec", script, check=check)


def assert_no_block_missed(chain, first, figure):
    last = chain.wait_for_vote()
    assert chain.missed(first, last) == []
    figure(f"0 of {last - first + 1} blocks missed")


def test_upgrade_from_the_released_playbook_misses_no_block(site, chain, archive, released_archive, figure):
    playbook = site.playbook
    site.use_playbook_of(released_archive)
    first = deploy_and_sign(site, chain)
    homes = site.read_homes()

    site.playbook = playbook
    site.variables["cmkms_archive"] = str(archive)
    site["validator"].run("sh", "-ec", HIDE_PYTHON)
    assert "Install Python 3.15 with its venv module on validator" in site.refusal()
    site["validator"].run("sh", "-ec", RESTORE_PYTHON)

    assert site.play("--check").changed == set(HOSTS)
    site.assert_running(released_archive)
    assert site.play().warnings == []
    site.assert_running(archive)
    assert site.read_homes() == homes
    assert_no_block_missed(chain, first, figure)


def test_lost_host_of_a_released_cluster_is_left_to_the_released_playbook(site, chain, released_archive):
    deploy_by_hand(site, chain, unpack_everywhere(site, released_archive))
    site.add("kms-2", site["kms-2"].address)
    assert "while the members run an older release" in site.refusal()

    site.use_playbook_of(released_archive)
    assert "kms-2 has no home" in site.play("--check", check=False).output


def test_playbook_upgrades_a_released_cluster_that_was_installed_by_hand(site, chain, archive, released_archive):
    deploy_by_hand(site, chain, unpack_everywhere(site, released_archive))
    homes = site.read_homes()
    site.play()
    site.assert_running(archive)
    assert site.read_homes() == homes
    chain.wait_for_vote()
    assert site.play().changed == set()


def test_upgrade_and_rollback_with_the_installer_miss_no_block(site, chain, archive, released_archive, figure):
    released_installers = unpack_everywhere(site, released_archive)
    first = deploy_by_hand(site, chain, released_installers)
    installers = unpack_everywhere(site, archive)
    options = dict.fromkeys(REPLICAS, "--upgrade") | {"validator": "--relay"}

    for name, option in options.items():
        host = site[name]
        before = host.run("ls", "-l", "/opt"), site.pids()
        host.run("sh", "-ec", HIDE_PYTHON)
        assert "needs Python 3.15" in host.run(installers[name], option, check=False)
        assert (host.run("ls", "-l", "/opt"), site.pids()) == before
        host.run("sh", "-ec", RESTORE_PYTHON)
        host.run(installers[name], option)
        chain.wait_for_vote()
    site.assert_running(archive)

    for name, option in reversed(options.items()):
        site[name].run(released_installers[name], option)
    site.assert_running(released_archive)
    assert_no_block_missed(chain, first, figure)


def test_upgrade_with_the_debian_package_misses_no_block(site, chain, archive, released_archive, figure):
    for name in HOSTS:
        install_package(site[name], released_archive)
    first = deploy_by_hand(site, chain, dict.fromkeys(HOSTS, "/usr/share/cmkms/install.sh"))

    host = site["kms-0"]
    before = host.run("dpkg", "--status", "cmkms"), site.pids()
    host.run("sh", "-ec", HIDE_PYTHON)
    assert "needs Python 3.15" in install_package(host, archive, check=False)
    assert (host.run("dpkg", "--status", "cmkms"), site.pids()) == before
    host.run("sh", "-ec", RESTORE_PYTHON)

    for name in HOSTS:
        install_package(site[name], archive)
    site.assert_running(archive)
    assert_no_block_missed(chain, first, figure)


def test_playbook_leaves_a_released_key_server_alone_until_its_library_is_built(site, chain, archive, released_archive):
    installers = unpack_everywhere(site, released_archive)
    first = deploy_by_hand(site, chain, installers)
    host = site["kms-0"]
    entry = host.run(installers["kms-0"], "--kms-server", "1", "http://127.0.0.1:8000")
    host.path("/etc/kms-server/kms.toml").write_text(re.search(r"(?s)\[\[operator\]\].*?public_key.*?\n", entry)[0])
    host.run("systemctl", "enable", "--now", "kms-server")
    host.run("cmkms", "kms-server", "wait", "--config", "/etc/kms-server/kms.toml", "--timeout", "60")
    host.run("sh", "-ec", POSE_AS_ARM64)
    before = host.run("readlink", "/opt/cmkms"), site.pid("kms-0", "kms-server"), site.pids()

    stopped = site.play(check=False)
    assert (stopped.code, "a key server would not start" in stopped.output) == (2, True)
    assert (host.run("readlink", "/opt/cmkms"), site.pid("kms-0", "kms-server"), site.pids()) == before

    # The servers have no network to build with, so the archive's x86-64 wheel stands in for the result.
    python = re.search(r"\| (\S+) -m pip install -r /dev/stdin", stopped.output)[1]
    wheels = f"/usr/local/src/{archive.name.removesuffix('.tar.gz')}/wheels"
    host.run(python, "-m", "pip", "install", "--no-index", "--find-links", wheels, "py-arkworks-bls12381")
    site.play()
    site.assert_running(archive)
    assert host.path(f"/proc/{site.pid('kms-0', 'kms-server')}/cmdline").read_text().startswith(python)
    assert chain.missed(first, chain.wait_for_vote()) == []
