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
from tests.support.sources import texts

RELEASED = load_released()


OBSOLETE_EVENTS = (
    "%s no longer exists in DNS",
    "accepted an enclave image",
    "cannot listen where",
    "listening on %s, the new address",
    "using the last known address",
)
"""Prefixes of events whose mechanism has been removed. They can no longer occur."""

REMOVED = {
    "command cmkms cluster activate: --chain-waits",
    "command cmkms kms-client sign-releases",
    "command cmkms kms-server wait: --against",
    "log GUARD ROLLED BACK: it has lost votes that it accepted, and no longer counts toward the quorum: told",
    "log the configuration file has changed: operators",
    "log the registry lists key servers: operators",
    "settings node: CMKMS_ALLOW_UNSAFE",
}
"""Released names that are gone. The changelog has an upgrade step for each."""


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
    assert [loss for loss in losses(released(kind), current) if loss not in REMOVED] == []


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
    expected = {}
    for subject, fields in released("log").items():
        if not subject.removeprefix("log ").startswith(OBSOLETE_EVENTS):
            expected.setdefault(subject, set()).update(fields)
    assert [loss for loss in losses(expected, current) if loss not in REMOVED] == []


def test_events_in_the_manuals_json_examples_are_logged(current):
    """The troubleshooting pages' quotations have their own test, in `test_troubleshooting.py`."""
    pages = (page.read_text() for page in (repository() / "docs").rglob("*.md"))
    shown = {f"log {event}" for page in pages for event in re.findall(r'"event": ?"([^"]+)"', page)}
    assert shown
    assert shown - current.keys() == set()


def test_changelog_maps_each_reworded_event_to_its_current_wording(current):
    table = (repository() / "CHANGELOG.md").read_text().partition("#### Reworded log events")[2].partition("\n#")[0]
    reworded = dict(re.findall(r"^\| `(.+)` \| `(.+)` \|$", table, re.MULTILINE))
    assert reworded
    assert set(reworded.values()) - set(texts()) == set()
    assert [event for event in reworded if f"log {event}" in current] == []


def test_log_events_with_computed_text_keep_their_fields(current):
    calls = [set(fields.split()) for fields in current[COMPUTED_EVENTS]]
    # This one has literal text in the current code, and the one for an unstable enclave image is obsolete.
    calls += [{"app"}]
    calls += [fields for subject, fields in current.items() if subject.startswith("log GUARD DISABLED")]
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
