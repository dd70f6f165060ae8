"""Backward compatibility of every released, machine-readable interface. `interface.py` defines what is compared."""

from importlib import import_module
from pathlib import Path

import pytest

import cmkms.core.errors
import cmkms.errors
import cmkms.secrets
from cmkms.monitoring.compat import RELEASED_EVENTS
from tests.repo.compat.interface import COMPUTED_EVENTS, extract, load_released, log_events
from tests.support.packaging.playbook import INVENTORY, hosts
from tests.support.sources import texts

RELEASED = load_released()

REWORDED_EVENTS = {
    "%s; the others sufficed": "%s; the remaining key servers were sufficient",
    "--never-signed has no effect: this guard is born": "--never-signed has no effect, because",
    "--threshold-override is higher than the number of operators": "--threshold-override is higher",
    "--threshold-override is lower than two thirds: so many": "--threshold-override is lower than two thirds",
    "an operator wants a new guard in the place of the lost one": "the lost guard is replaced",
    "another operator objects": "another key server refuses",
    "chain 31337 is for trying out": "chain 31337 is for trials only",
    "guard armed": "the guard is ready",
    "no commands are taken": "commands do not work here",
    "no status, no metrics": "no status page and no metrics",
    "shares are dealt": "shares are renewed",
    "the file is not taken": "the changed file is not taken",
    "the key servers are others than in the file": "the configuration file is out of date",
    "the lease is offered to a replica that is better placed": "transferring leadership to a better-placed replica",
    "the peer list is not who signs;": "the peer list is not who signs",
    "the registry has another public key for this operator": "the registry has another public key",
    "the registry lists operators": "the registry lists key servers",
    "this chain is not served": "nothing is signed for this chain here",
    "this operator is not listed": "this key server is not in the file",
    "this replica begins anew": "this replica is loading the new peer list",
    "this replica's guard is not used": "this replica's guard cannot be used",
    "a replica that is better placed is to lead": "transferring leadership to a better-placed replica",
    "found in this home": "found a state file in this home",
    "this key begins": "activating this key",
    "the key is in other hands": "no longer a share holder; the local share was wiped",
    "the key is in new shares": "switched to the new shares",
    "the consensus key signs again": "the consensus key is available again",
    "another replica answers now": "switched to another replica",
    "a connection broke": "a connection failed",
    "released a part of a key": "issued a partial key",
    "the secrets are served": "serving the secrets",
    "a replica's guard counts again": "a replica's guard has rejoined the quorum",
    "%s; the other key servers were enough": "%s; the remaining key servers were sufficient",
    "Encrypted for the trial on this machine": "Encrypted for the local development servers",
    "who the operators are is not kept yet": "the list of key servers could not be written",
}
"""Events that were renamed between releases, as prefixes. Do not add to this: use `RELEASED_EVENTS` instead."""

OBSOLETE_EVENTS = (
    "a change of generation",
    "accepted an enclave image",
    "another replica asks to lower the watermark",
    "handing over to another relay",
    "let in on an image of Google",
    "no change of generation begins",
    "the unverified guard accepts a height",
    "this guard answers for",
    "this guard left its generation",
    "this guard was left behind",
)
"""Prefixes of events whose mechanism has been removed. They can no longer occur."""

REMOVED = {"command cmkms kms-client sign-releases"}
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


def current_subject(subject, current):
    for old, new in REWORDED_EVENTS.items():
        if subject.startswith(f"log {old}") and subject not in current:
            return next((candidate for candidate in current if candidate.startswith(f"log {new}")), subject)
    return subject


@pytest.mark.parametrize("kind", ["command", "metric", "python", "routes", "settings"])
def test_released_names_still_exist(current, kind):
    assert [loss for loss in losses(released(kind), current) if loss not in REMOVED] == []


@pytest.mark.parametrize(
    ("command", "variable", "reserved"),
    [
        ("relay", "relay_options", "--home --save --show-id"),
        ("cluster init", "init_options", "--out --replica --node"),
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
            expected.setdefault(current_subject(subject, current), set()).update(fields)
    assert losses(expected, current) == []


def test_every_reworded_event_is_still_logged():
    """An event that is reworded again needs its key updated, or it would lose its released value."""
    assert set(RELEASED_EVENTS) - set(texts()) == set()


def test_no_two_events_share_a_released_value():
    values = [released.event for released in RELEASED_EVENTS.values()]
    assert len(set(values)) == len(values)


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
        ('log.critical("regression", formerly="rollback", told=1)', []),
        ('write, fields = log.critical, {"told": 1}\nwrite("rollback", **fields)', []),
    ],
)
def test_scan_reports_renamed_events_and_fields(source, lost):
    assert losses({"log rollback": {"told"}}, dict(log_events(source))) == lost
