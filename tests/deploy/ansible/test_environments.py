"""Drills of the playbook on hosts that differ from each other, or that change after the first run."""

import pytest

from tests.deploy.ansible.chain import deploy_and_sign
from tests.deploy.ansible.site import REPLICAS
from tests.support.guard_records import SIGNERS
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.timeout(800)]

EMPTY_REPOSITORY = """
rm -rf /etc/apt/sources.list.d/* /etc/apt/apt.conf.d/*
mkdir -p /srv/packages /var/lib/dpkg /var/lib/apt/lists/partial
touch /srv/packages/Packages /var/lib/dpkg/status
echo 'deb [trusted=yes] file:/srv/packages ./' >/etc/apt/sources.list
"""
PUBLISH_GZIP = """
cd /srv/packages
mkdir -p gzip/DEBIAN gzip/usr/bin
ln -s /usr/bin/hidden-gzip gzip/usr/bin/gzip
printf 'Package: gzip\\nVersion: 1\\nArchitecture: all\\nDescription: -\\n' >gzip/DEBIAN/control
dpkg-deb -Znone --build gzip
printf 'Filename: gzip.deb\\nSize: %s\\nSHA256: %.64s\\n' $(stat -c %s gzip.deb) "$(sha256sum gzip.deb)" |
    cat gzip/DEBIAN/control - >Packages
"""
# The installation is left as if it had been made for a Python that the host no longer has.
REMOVE_PYTHON = "cd /opt/cmkms; mv lib/python3.* lib/python3.0; ln -sf /usr/bin/python3.0 bin/python"


def test_each_host_gets_its_own_settings_and_packages(site, chain):
    if not site["kms-1"].path("/usr/bin/apt-get").exists():
        pytest.skip("the servers have no apt")
    chain.start()
    site.variables["cmkms_init_options"] = "--http-addr {{ ansible_host }}:8090"
    for number, name in enumerate(REPLICAS):
        site.host_variables(name).update(cmkms_peer_port=9430 + number, cmkms_rpc=f"http://10.0.0.3{number}:26657")
        site[name].path("/etc/hosts").write_text(f"{'127.0.1.1' if name == 'kms-2' else '10.0.0.12'} kms-2\n")
    site.host_variables("kms-2")["cmkms_address"] = "kms-2"
    site["kms-1"].run("mv", "/usr/bin/gzip", "/usr/bin/hidden-gzip")
    site["kms-1"].run("sh", "-ec", EMPTY_REPOSITORY)
    assert "kms-1 needs gzip, but the installation failed" in site.refusal()

    site["kms-1"].run("sh", "-ec", PUBLISH_GZIP)
    deployed = site.play()
    assert deployed.warnings == []
    for number, name in enumerate(REPLICAS):
        assert site.config(name)["rpc"] == [f"http://10.0.0.3{number}:26657"]
        site["validator"].run("/opt/cmkms/bin/cmkms", "status", "--http-addr", f"{site[name].address}:8090")
    chain.cut_over(deployed)
    site.cmkms("kms-0", "cluster", "activate", "--yes")
    chain.wait_for_vote()


def test_rerun_before_the_cutover_fails_until_the_cluster_is_ready(site, chain):
    def refusal():
        output = site.refusal()
        assert "Stop the node" not in output
        return output

    chain.start()
    site.play()

    site["validator"].drop_replies(9440, to=site["kms-1"])
    assert "kms-1: cannot reach the relay on validator" in refusal()
    site["validator"].run("ip", "rule", "del", "blackhole")

    config = site["kms-2"].path("/var/lib/cmkms/config.toml")
    saved = config.read_text()
    [relay] = site.config("kms-2")["validator_addr"]
    config.write_text(saved.replace(relay, f"tcp://{'0' * 40}@10.0.0.20:9440"))
    assert site.play().changed == {"kms-2"}
    assert config.read_text() == saved

    site["other-0"].run("systemctl", "kill", "--signal=STOP", "cometbft")
    site.variables["cmkms_rpc"] = "http://10.0.0.31:26657"
    output = refusal()
    assert "cannot use the sentry at 10.0.0.30:26657: no response" in output
    assert "Not applied on kms-0, kms-1, kms-2: rpc is http://10.0.0.30:26657" in output
    site["other-0"].run("systemctl", "kill", "--signal=CONT", "cometbft")

    # A halted chain is no obstacle. The printed steps must fit the relay that is installed, not the inventory.
    site.variables["cmkms_node_laddr"] = "unix:///run/elsewhere/privval.sock"
    for name in ("other-1", "other-2"):
        site[name].run("systemctl", "kill", "--signal=STOP", "cometbft")
    ready = site.play()
    for name in ("other-1", "other-2"):
        site[name].run("systemctl", "kill", "--signal=CONT", "cometbft")
    chain.cut_over(ready)
    site.cmkms("kms-0", "cluster", "activate", "--yes")
    chain.wait_for_vote()


def test_relay_uses_the_identity_that_the_inventory_names(site, chain):
    site.variables["cmkms_relay_options"] = ["--identity", "/var/lib/cmkms-relay/own.json"]
    deploy_and_sign(site, chain)
    assert [path.name for path in site["validator"].path("/var/lib/cmkms-relay").glob("*.json")] == ["own.json"]
    rerun = site.play()
    assert (rerun.changed, rerun.warnings) == (set(), [])


def test_changed_variables_are_reported_as_not_applied(site, chain):
    first = deploy_and_sign(site, chain)
    pids = site.pids()
    site.variables |= {
        "cmkms_rpc": "http://10.0.0.31:26657",
        "cmkms_init_options": ["--http-addr", ":9090"],
        "cmkms_relay_options": ["--http-addr", ":9091"],
        "cmkms_key_file": str(SIGNERS / "priv_validator_key.json"),
        "cmkms_shares": True,
    }
    site.host_variables("validator")["cmkms_node_user"] = "nobody"
    for mode in ((), ("--check",)):
        run = site.play(*mode)
        assert run.changed == set()
        assert [line.partition(". ")[0].partition(": ")[2] for line in run.warnings] == [
            "http_addr is 127.0.0.1:8080, but the inventory has :9090",
            "rpc is http://10.0.0.30:26657, but the inventory has http://10.0.0.31:26657",
            "the relay runs as cometbft, but the inventory has nobody",
            "the relay's http_addr is 127.0.0.1:8081, but the inventory has :9091",
            "cmkms_key_file holds a different key",
            "cmkms_shares is true, but every replica has the whole key",
        ]
    assert site.pids() == pids
    assert chain.missed(first, chain.wait_for_vote()) == []


def test_rerun_repairs_hosts_whose_python_was_replaced(site, chain, newer_archive):
    first = deploy_and_sign(site, chain)

    # One replica has tried to restart since, and the relay has not.
    site["kms-0"].run("sh", "-ec", f"{REMOVE_PYTHON}; systemctl --no-block restart cmkms")
    site["validator"].run("sh", "-ec", REMOVE_PYTHON)
    assert site.play("--check").changed == {"kms-0", "validator"}
    assert site.play().changed == {"kms-0", "validator"}

    site["kms-1"].run("sh", "-ec", f"systemctl stop cmkms; {REMOVE_PYTHON}")
    assert "cmkms was reinstalled. The replica on kms-1 is stopped" in site.play(check=False).output
    assert site.pids()["kms-1"] == 0
    site["kms-1"].run("systemctl", "start", "cmkms")
    site.cmkms("kms-1", "cluster", "wait", "--all")
    assert chain.missed(first, chain.wait_for_vote()) == []

    # Every host is down, and the archive is newer.
    for name in (*REPLICAS, "validator"):
        unit = "cmkms" if name in REPLICAS else "cmkms-relay"
        site[name].run(
            "sh", "-ec", f"rm -rf /opt/cmkms/lib/python3.0; {REMOVE_PYTHON}; systemctl --no-block restart {unit}"
        )
    site.variables["cmkms_archive"] = str(newer_archive)
    site.play()
    chain.wait_for_vote()
    assert site.play().changed == set()


def test_sentry_that_has_lost_its_peers_is_refused(site, chain):
    chain.start()
    for name in ("validator", "other-1", "other-2"):
        site["other-0"].run("ip", "route", "add", "blackhole", site[name].address)
    stuck = chain.height()
    wait_until(lambda: chain.height(site["validator"]) > stuck + 15, 120, "the chain moves on")
    assert "cannot use the sentry at 10.0.0.30:26657: it is at height" in site.refusal("--check")


def test_replacement_in_a_cluster_of_five_gets_its_threshold(site, chain):
    names = [f"kms-{number}" for number in range(5)]
    for number in (3, 4):
        server = site.add(names[number], f"10.0.0.1{number}")
        site.groups["cmkms_replicas"]["hosts"][server.name] = {"ansible_host": server.address}
    site.variables |= {"cmkms_shares": True, "cmkms_init_options": ["--threshold", 3]}
    deploy_and_sign(site, chain)

    site.variables["cmkms_init_options"] = ["--threshold", 4]
    site.add("kms-0", site["kms-0"].address)
    stopped = site.play("--forks=2", check=False)
    assert stopped.commands("WARNING: Not applied: the threshold is 3")
    site.join("kms-0", stopped, approvers=names[1:])
    site.play()
    for name in names[3:]:
        site[name].destroy()
    chain.wait_for_vote()
