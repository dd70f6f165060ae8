"""Inside a container, no advice about this process names a command that only a host has."""

import re

import pytest

from cmkms.cli.commands.status import explain
from cmkms.problems import actions
from cmkms.problems.actions import Action, Platform, current_platform
from cmkms.problems.host import RestartNeeded
from cmkms.problems.manual import entries, problem_types, remedy_for, sections
from docgen import troubleshooting
from tests.repo.docs.pages import host_commands
from tests.support.gallery import screen
from tests.support.platforms import CONTAINERS, run_on
from tests.support.problems import sample
from tests.support.states import STATES, Cluster


@pytest.fixture(params=CONTAINERS, ids=lambda platform: platform.name)
def container(request, monkeypatch):
    run_on(request.param, monkeypatch)
    return request.param


@pytest.mark.parametrize(
    ("variables", "files", "platform"),
    [
        pytest.param({}, [], Platform.HOST, id="host"),
        pytest.param({}, ["engine"], Platform.CONTAINER, id="Docker or Podman"),
        pytest.param({"KUBERNETES_SERVICE_HOST": "127.0.0.1"}, [], Platform.KUBERNETES, id="Kubernetes"),
        pytest.param({"container": "oci"}, [], Platform.CONTAINER, id="containerd"),
        pytest.param({"container": "podman"}, ["engine", "systemd"], Platform.HOST, id="system container"),
        pytest.param({"INVOCATION_ID": "1"}, ["engine"], Platform.HOST, id="service"),
    ],
)
def test_platform_is_detected(monkeypatch, tmp_path, variables, files, platform):
    monkeypatch.setattr(actions, "_SYSTEMD", tmp_path / "systemd")
    monkeypatch.setattr(actions, "_CONTAINER_MARKERS", (tmp_path / "engine",))
    for name in ("container", "INVOCATION_ID", "KUBERNETES_SERVICE_HOST"):
        monkeypatch.delenv(name, raising=False)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    for name in files:
        (tmp_path / name).touch()
    assert current_platform() is platform


@pytest.mark.parametrize(
    ("platform", "action"),
    [
        (Platform.HOST, "run `sudo systemctl restart cmkms`"),
        (Platform.CONTAINER, "restart the cmkms container"),
        (Platform.KUBERNETES, "restart the cmkms pod"),
    ],
)
def test_restart_is_worded_for_the_platform_and_has_a_command_only_on_a_host(monkeypatch, platform, action):
    run_on(platform, monkeypatch)
    problem = RestartNeeded()
    assert problem.instruction.endswith(f", then {action} on one replica at a time")
    assert (problem.remedy is not None) == (platform is Platform.HOST)


def test_no_action_has_a_host_command(container):
    assert host_commands(action.render() for action in Action) == []


def test_no_problem_has_a_host_command(container):
    assert host_commands(f"{problem} {problem.remedy}" for problem in map(sample, problem_types())) == []


def test_no_explanation_has_a_host_command(container, capsys):
    for entry in entries():
        explain([entry.code])
    assert host_commands(capsys.readouterr().out.splitlines()) == []


def test_no_status_has_a_host_command(container):
    statuses = [apply(Cluster()).status() for states in STATES.values() for apply in states.values()]
    assert host_commands(map(screen, statuses)) == []


def test_advice_to_stop_another_signer_still_disables_it(container):
    assert "`sudo systemctl disable --now tmkms` on its host" in remedy_for("another-signer")


def test_introductions_are_the_same_on_every_platform(container):
    assert [section.intro for section in sections(container)] == [section.intro for section in sections(Platform.HOST)]


def test_pages_are_generated_for_a_host(container):
    pages = troubleshooting.pages()
    assert [path.name for path, text in pages.items() if path.read_text() != text] == []


def test_remedy_that_edits_a_replicas_settings_says_how_to_apply_them_in_a_pod(monkeypatch):
    run_on(Platform.KUBERNETES, monkeypatch)
    edits = [
        entry
        for entry in entries()
        if re.search(r"(?<!node's )(?<!relay's )(?<!reloads its )`config\.toml`", entry.remedy)
    ]
    unapplied = {entry.code for entry in edits if Action.APPLY_CONFIG.render() not in entry.remedy}
    assert unapplied == {"config-not-applied"}  # That problem follows a reload, which never happens in a pod.
