"""Hosts, networks and inventories that the playbook refuses before it changes anything, with or without --check."""

import json
import re

import pytest

from tests.deploy.ansible.site import REPLICAS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(800)]


EITHER_MODE = pytest.mark.parametrize("mode", [(), ("--check",)], ids=["run", "check"])


@EITHER_MODE
def test_every_blocked_connection_is_named(bare_site, mode):
    bare_site["validator"].drop_replies(9440, to=bare_site["kms-2"])
    bare_site["kms-0"].drop_replies(9430, to=bare_site["kms-1"])
    bare_site.host_variables("kms-0")["cmkms_rpc"] = "http://user:rpc-password@10.0.0.20:26657/rpc-password"
    output = bare_site.refusal("-vvv", *mode)
    assert set(re.findall(r"kms-\d: cannot .*?(?=\. )", output)) == {
        "kms-0: cannot use the sentry at 10.0.0.20:26657: Connection refused",
        "kms-1: cannot reach the replica on kms-0 at 10.0.0.10:9430",
        "kms-2: cannot reach the relay on validator at 10.0.0.20:9440",
    }
    assert "rpc-password" not in output
    assert [name for name, server in bare_site.servers.items() if server.run("ss", "-Hltn")] == []


@pytest.mark.parametrize("address", ["ssh-alias", "10.0.0.11"], ids=["unknown name", "another host"])
def test_wrong_address_of_the_node_is_refused(bare_site, address):
    bare_site["kms-1"].run("systemd-run", "systemd-socket-activate", "--accept", "--listen=9440", "true")
    bare_site.host_variables("validator")["cmkms_address"] = address
    output = bare_site.refusal()
    for name in REPLICAS:
        assert f"{name}: cannot reach the relay on validator at {address}:9440" in output


def test_ports_held_by_an_interrupted_run_are_released(bare_site, tmp_path):
    # Take the node's host off SSH as soon as it listens on the relay's port.
    login = tmp_path / "ssh.10.0.0.20"
    working = login.read_text()
    login.write_text(f"! grep -q :24E0 /proc/{bare_site['validator'].pid}/net/tcp || exit 255\n{working}")
    assert bare_site.play("--check", check=False).code != 0
    assert ":9440" in bare_site["validator"].run("ss", "-Hltn")
    login.write_text(working)
    bare_site.play("--check")


def test_monitoring_address_of_one_replica_is_refused_for_the_others(bare_site):
    bare_site.variables["cmkms_init_options"] = "--http-addr 10.0.0.10:8080"
    assert set(re.findall(r"(kms-\d): the replica's status page cannot listen", bare_site.refusal())) == {
        "kms-1",
        "kms-2",
    }


@EITHER_MODE
def test_unsuitable_hosts_are_reported_together(bare_site, mode):
    bare_site["kms-0"].run("rm", "-f", "/usr/bin/python3.15", "/usr/local/bin/python3.15")
    bare_site["kms-1"].run("sh", "-ec", "mkdir /var/lib/cmkms; mount -t tmpfs tmpfs /var/lib/cmkms")
    bare_site["kms-2"].path("/etc/systemd/system/cmkms.service").write_text("[Service]\nExecStart=/bin/cometkms\n")
    bare_site["validator"].run("mount", "-t", "tmpfs", "-o", "size=10M", "tmpfs", "/opt")
    output = bare_site.refusal(*mode)
    assert "Install Python 3.15 with its venv module on kms-0" in output
    assert "/var/lib/cmkms on kms-1 is on tmpfs" in output
    assert "cmkms.service on kms-2 starts a different program" in output
    assert "validator has 10 MiB free" in output


def test_node_key_is_refused_without_being_printed(bare_site):
    file = bare_site.controller / bare_site.variables["cmkms_key_file"]
    secret = json.loads(file.read_text())["priv_key"]
    file.write_text(json.dumps({"priv_key": secret}))
    output = bare_site.refusal("--check", "-vvv")
    assert "does not hold a consensus key" in output
    assert secret["value"] not in output


def test_second_validator_is_refused(bare_site):
    bare_site.host_variables("validator").update(cmkms_chain_id="other-1", cmkms_rpc="http://10.0.0.31:26657")
    output = bare_site.refusal()
    assert "cmkms_chain_id must be the same on every host" in output
    assert "cmkms_rpc has no effect on validator" in output


def test_preview_warns_before_a_key_is_generated_as_shares(bare_site):
    del bare_site.variables["cmkms_key_file"]
    bare_site.variables["cmkms_shares"] = True
    [warning] = bare_site.play("--check").warnings
    assert "tmkms" in warning


def test_inventory_and_strategy_meant_for_other_roles_are_accepted(bare_site):
    del bare_site.variables["cmkms_shares"]
    bare_site.variables |= {"shares": 3, "threshold": 2, "cmkms_init_options": ["--log-level={{ level }}"]}
    key_file = bare_site.variables.pop("cmkms_key_file")
    bare_site.groups["cmkms_replicas"]["vars"] = {"level": "debug", "cmkms_key_file": key_file}
    run = bare_site.play("--check", ANSIBLE_STRATEGY="free")
    assert run.changed == {*REPLICAS, "validator"}
    assert run.warnings == []
