"""Inventory mistakes that the playbook reports before it connects to any host."""

import re
import subprocess
import sys

import pytest
import yaml

from tests.deploy.ansible.site import ANSIBLE, Site


def test_install_guide_shows_the_example_inventory():
    [shown] = re.findall(r"(?s)```yaml\n(.*?)```", (ANSIBLE / "README.md").read_text())
    assert yaml.safe_load(shown) == yaml.safe_load((ANSIBLE / "inventory.example.yaml").read_text())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variables", "options", "message"),
    [
        ({"cmkms_share": True}, (), "Unknown variable cmkms_share;"),
        ({"cmkms_shares": "ture"}, (), "Set cmkms_shares to true or false."),
        ({"shares": True}, (), "The playbook does not read `shares`."),
        ({"cmkms_chain_id": None}, (), "Set cmkms_chain_id to"),
        ({}, ("--limit", "kms-0"), "do not use --limit"),
        ({}, (), "cmkms_archive does not name a file."),
        ({"cmkms_archive": "inventory.yaml"}, (), "inventory.yaml is not a cmkms release archive."),
        ({"cmkms_relay_port": "10.0.0.20:9440"}, (), "Set cmkms_relay_port to a port number."),
    ],
)
def test_mistake_is_reported(tmp_path, variables, options, message):
    site = Site(tmp_path, "missing.tar.gz")
    site.variables |= variables
    run = site.play(*options, check=False)
    assert (run.code, run.changed) == (2, set())
    assert message in run.output


@pytest.mark.slow
@pytest.mark.parametrize("content", [None, "cmkms_replicas:", "replicas: {hosts: {kms-0: {}}}", "{not yaml"])
def test_inventory_without_replicas_fails(tmp_path, content):
    inventory = tmp_path / "inventory.yaml"
    if content is not None:
        inventory.write_text(content)
    command = [sys.executable, "-m", "ansible", "playbook", "-i", inventory, ANSIBLE / "cmkms.yaml"]
    environment = {"HOME": str(tmp_path), "LC_ALL": "C.UTF-8"}
    done = subprocess.run(command, env=environment, input="", capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "no hosts in the cmkms_replicas group" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("variables", [{}, {"ANSIBLE_DISPLAY_SKIPPED_HOSTS": "true"}], ids=["default", "requested"])
def test_skipped_tasks_are_shown_only_on_request(tmp_path, variables):
    output = Site(tmp_path, "missing.tar.gz").refusal(**variables)
    assert ("Fail if there are no replicas" in output) is bool(variables)
