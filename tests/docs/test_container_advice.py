"""Inside a container, no message advises a command that only a host has."""

import json
import re

import pytest

from cmkms.cli.commands.status import explain
from cmkms.cli.terminal import print_steps, printable
from cmkms.config.model import Scheme, ValidatorAddress
from cmkms.core import sandbox_hints
from cmkms.diagnosis.verdict import summary
from cmkms.nodes.connection_errors import from_os_error
from cmkms.problems import container
from cmkms.problems.container import adapt_advice, adapt_json, adapt_remedy
from cmkms.problems.host import RestartNeeded
from cmkms.problems.manual import entries, problem_types
from tests.support.problems import sample
from tests.support.sources import messages, sources, text_of
from tests.support.states import STATES, Cluster

HOST_COMMAND = re.compile(r".*(?:systemctl|journalctl|sudo ).*")
EXEMPT = {
    "sudo -u … ",  # only the start of a command
    "run `sudo systemctl edit …` and add this under [Service]: …",  # shown only under systemd
}


@pytest.fixture(autouse=True)
def _in_container(monkeypatch, tmp_path):
    monkeypatch.setattr(container, "_SYSTEMD", tmp_path / "systemd")
    monkeypatch.setattr(sandbox_hints, "_CONTAINER_MARKERS", (tmp_path / "engine",))
    for name in ("INVOCATION_ID", "KUBERNETES_SERVICE_HOST"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("container", "oci")


def host_commands(*texts):
    return [line for text in texts for line in text.splitlines() if HOST_COMMAND.match(line)]


@pytest.mark.parametrize(
    ("variables", "files", "has_systemd"),
    [
        pytest.param({}, [], True, id="host"),
        pytest.param({}, ["engine"], False, id="Docker or Podman"),
        pytest.param({"KUBERNETES_SERVICE_HOST": "127.0.0.1"}, [], False, id="Kubernetes"),
        pytest.param({"container": "oci"}, [], False, id="containerd"),
        pytest.param({"container": "podman"}, ["engine", "systemd"], True, id="system container"),
        pytest.param({"INVOCATION_ID": "1"}, ["engine"], True, id="service"),
    ],
)
def test_advice_depends_on_where_the_process_runs(monkeypatch, tmp_path, variables, files, has_systemd):
    monkeypatch.delenv("container")
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    for name in files:
        (tmp_path / name).touch()
    action = "run `sudo systemctl restart cmkms`" if has_systemd else "restart the cmkms container"
    problem = RestartNeeded()
    assert printable(problem).endswith(f", then {action} on one replica at a time")
    assert adapt_remedy(problem.remedy) == (problem.remedy if has_systemd else None)


def test_every_message_in_the_source_is_reworded_once():
    rules = {text_of(node) for path, nodes in sources() if path.match("problems/container.py") for node in nodes}
    adapted = [*map(adapt_advice, set(messages()) - rules)]
    assert set(host_commands(*adapted)) == EXEMPT
    assert [text for text in adapted if adapt_advice(text) != text] == []


def test_no_problem_has_a_host_command():
    problems = [*map(sample, problem_types())]
    assert host_commands(*map(printable, problems), *(repr(adapt_remedy(one.remedy)) for one in problems)) == []


def test_no_explanation_has_a_host_command(capsys):
    for entry in entries():
        explain([entry.code])
    assert host_commands(capsys.readouterr().out) == []


def test_no_status_has_a_host_command():
    statuses = [apply(Cluster()).status() for states in STATES.values() for apply in states.values()]
    assert host_commands(*(summary(status).advice for status in statuses)) == []


def test_refusing_relay_is_explained_without_systemd():
    relay = ValidatorAddress(Scheme.TCP, "validator", 26658, node_id="0" * 40)
    assert "that the relay is running. Its log" in from_os_error(ConnectionRefusedError(), relay).detail


def test_terminal_rewords_errors_and_steps(capsys):
    assert printable("run `sudo -u kms cmkms version`") == "run `cmkms version` as user kms"
    print_steps(["sudo systemctl enable --now cmkms"])
    assert "1. start the cmkms container" in capsys.readouterr().out


def test_rewording_does_not_cross_the_strings_of_a_json_document():
    strings = ['a "quote" with `systemctl unclosed', "`", "run `sudo systemctl stop cmkms`"]
    assert json.loads(adapt_json(json.dumps(strings))) == [*strings[:2], "stop the cmkms container"]
