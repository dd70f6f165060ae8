"""Setups that would expose a key or disturb the node, which the playbook refuses before it changes anything."""

import base64
import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.guard_records import SIGNERS
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(800)]


KEY_FILE = (SIGNERS / "priv_validator_key.json").read_text()
SECRET = json.loads(KEY_FILE)["priv_key"]["value"]
ENCODED = base64.b64encode(KEY_FILE.encode()).decode()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("cmkms_key_file", "{{ vault_key }}"),
        ("cmkms_key_file", "{{ vault_key | string | from_json }}"),
        ("cmkms_key_file", "{{ vault_key | b64encode }}"),
        ("cmkms_key_file", [SECRET]),
        ("cmkms_archive", "{{ vault_key }}"),
        ("cmkms_init_options", ["--key", "{{ vault_key }}"]),
        ("cmkms_relay_options", f"--identity={SECRET}"),
        ("cmkms_node_user", SECRET),
    ],
)
def test_key_in_a_variable_is_refused_without_being_printed(offline, name, value):
    (offline.controller / "password").write_text("dummy")
    vault = (Path(sys.executable).with_name("ansible-vault"), "encrypt_string", "--vault-password-file=password")
    how = {"cwd": offline.controller, "env": {"HOME": offline.controller, "LC_ALL": "C.UTF-8"}, "text": True}
    vaulted = subprocess.run([*vault, "--stdin-name=vault_key"], input=KEY_FILE, capture_output=True, check=True, **how)
    (offline.controller / "group_vars").mkdir()
    (offline.controller / "group_vars/all.yaml").write_text(vaulted.stdout)
    offline.variables[name] = value
    output = offline.refusal("--vault-password-file=password", "-vvvv", "--diff")
    assert f"The value of {name} looks like a private key" in output
    assert SECRET not in output
    assert ENCODED not in output


def test_unrecognized_value_of_the_key_file_is_not_printed(bare_site):
    bare_site.variables["cmkms_key_file"] = {"mnemonic": "abandon ability able"}
    output = bare_site.refusal("-vvv")
    assert "cmkms_key_file does not name a file" in output
    assert "abandon" not in output


def test_variable_that_refers_to_facts_is_checked_once_they_are_known(bare_site):
    address = "{{ ansible_facts.eth0.ipv4.address }}"
    bare_site.variables |= {"cmkms_address": address, "cmkms_relay_options": [f"--http-addr={address}:8081"]}
    bare_site.play("--check")
    bare_site.variables["cmkms_relay_options"] += ["--identity", SECRET]
    output = bare_site.refusal("-vvv")
    assert "The value of cmkms_relay_options looks like a private key" in output
    assert SECRET not in output


def test_su_on_one_replica_is_refused(bare_site):
    bare_site.variables["ansible_become"] = False
    bare_site.groups["cmkms_replicas"]["hosts"]["kms-2"] |= {"ansible_become": True, "ansible_become_method": "su"}
    output = bare_site.refusal(ANSIBLE_BECOME_ALLOW_SAME_USER="true")
    assert "Pipelining is not in effect on kms-2" in output
    assert "Pipelining is not in effect on kms-1" not in output


@pytest.mark.parametrize(
    ("options", "variables", "message"),
    [
        (("-e", "ansible_ssh_pipelining=false", "-e", "ansible_pipelining=false"), {}, "Pipelining is not in effect"),
        ((), {"ANSIBLE_KEEP_REMOTE_FILES": "1"}, "Unset ANSIBLE_KEEP_REMOTE_FILES"),
        ((), {"ANSIBLE_DEBUG": "1"}, "In debug mode, Ansible would print the keys"),
    ],
)
def test_setting_that_would_expose_the_key_is_refused(bare_site, options, variables, message):
    output = bare_site.refusal(*options, **variables)
    assert f'"msg": "{message}' in output or f"files. {message}" in output
    assert SECRET not in output


def test_old_signer_must_be_stated_before_the_first_run(bare_site):
    del bare_site.variables["cmkms_old_signer_addr"]
    assert "Set cmkms_old_signer_addr on validator" in bare_site.refusal()


def test_address_of_the_old_signer_is_refused_and_never_dialed(bare_site):
    bare_site.variables |= {"cmkms_relay_port": 26659, "cmkms_node_laddr": "tcp://127.0.0.1:26659"}
    output = bare_site.refusal()
    assert "cannot use 10.0.0.20:26659, because the old signer serves the node" in output
    assert "cannot use tcp://127.0.0.1:26659, because" in output
    assert "item=10.0.0.20:26659" not in output


def test_port_of_a_listening_program_is_refused(bare_site):
    host = bare_site["validator"]
    host.run("systemd-run", "systemd-socket-activate", "--listen=10.0.0.20:9440", "true")
    wait_until(lambda: ":24E0" in host.run("cat", "/proc/net/tcp"), 10, "the program listens")
    assert "the relay cannot listen on 10.0.0.20:9440" in bare_site.refusal()


def test_replicas_that_would_dial_a_node_directly_get_a_warning(bare_site):
    bare_site.variables["cmkms_init_options"] = ["--validator-addr", "tcp://10.0.0.21:26659"]
    output = bare_site.play(check=False).output
    assert output.index("WARNING: The replicas will dial tcp://10.0.0.21:26659") < output.index("Unpack the archive")
