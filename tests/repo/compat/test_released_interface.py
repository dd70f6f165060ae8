"""Backward compatibility of every released, machine-readable interface. `interface.py` defines what is compared."""

import re
from importlib import import_module
from pathlib import Path

import pytest

import cmkms.core.errors
import cmkms.errors
import cmkms.secrets
from tests.repo.compat.interface import COMPUTED_EVENTS, extract, load_released, log_events
from tests.support.markdown import repository
from tests.support.packaging.playbook import INVENTORY, hosts

RELEASED = load_released()


@pytest.fixture(scope="module")
def current():
    return extract(Path(__file__).resolve().parents[3])


def released(kind):
    subjects = {subject: members for subject, members in RELEASED.items() if subject.startswith(f"{kind} ")}
    assert subjects
    return subjects


def losses(expected, actual):
    """Describe each subject or member of `expected` that is missing from `actual`."""
    subjects = [subject for subject in expected if subject not in actual]
    members = [
        f"{name}: {member}" for name in expected.keys() & actual.keys() for member in expected[name] - actual[name]
    ]
    return sorted(subjects + members)


@pytest.mark.parametrize("kind", ["command", "metric", "python", "routes", "settings"])
def test_released_names_still_exist(current, kind):
    assert losses(released(kind), current) == []


@pytest.mark.parametrize(
    ("command", "variable", "reserved"),
    [
        ("relay", "relay_options", "--home --save --show-id"),
        ("cluster init", "init_options", "--out --replica"),
    ],
)
def test_playbook_accepts_every_released_option_that_it_does_not_set_itself(command, variable, reserved):
    options = {option for option in RELEASED[f"command cmkms {command}"] if option.startswith("--")} - {"--help"}
    refused = {option for option in options if "takes only" in str(INVENTORY["review"](hosts({variable: option})))}
    assert refused == set(reserved.split())


def test_documented_imports_still_work(current):
    for subject in {*released("import"), *(subject for subject in current if subject.startswith("import "))}:
        module = import_module(subject.removeprefix("import "))
        names = RELEASED.get(subject, set()) | current.get(subject, set())
        assert [name for name in names if not hasattr(module, name)] == [], subject


def test_log_events_keep_their_fields(current):
    assert losses(released("log"), current) == []


def test_events_in_the_manuals_json_examples_are_logged(current):
    """The troubleshooting pages' quotations have their own test, in `test_troubleshooting.py`."""
    pages = (page.read_text() for page in (repository() / "docs").rglob("*.md"))
    shown = {f"log {event}" for page in pages for event in re.findall(r'"event": ?"([^"]+)"', page)}
    assert shown
    assert shown - current.keys() == set()


def test_log_events_with_computed_text_keep_their_fields(current):
    calls = [set(fields.split()) for fields in current[COMPUTED_EVENTS]]
    assert [fields for fields in RELEASED[COMPUTED_EVENTS] if not any(set(fields.split()) <= c for c in calls)] == []


@pytest.mark.parametrize("name", ["CmkmsError", "OperatorError", "PeerError", "UnavailableError"])
def test_client_errors_are_the_same_classes_under_every_import_path(name):
    assert name in cmkms.secrets.__all__
    assert getattr(cmkms.secrets, name) is getattr(cmkms.errors, name) is getattr(cmkms.core.errors, name)


@pytest.mark.parametrize(
    ("source", "lost"),
    [
        ('log.critical("rollback", reported=1)', ["log rollback: told"]),
        ('log.critical("regression", told=1)', ["log rollback"]),
        ('write, fields = log.critical, {"told": 1}\nwrite("rollback", **fields)', []),
    ],
)
def test_scan_reports_renamed_events_and_fields(source, lost):
    assert losses({"log rollback": {"told"}}, dict(log_events(source))) == lost
