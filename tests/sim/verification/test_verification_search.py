"""Search guard verification to the depth that CI allows, and check that the search and its exceptions are sharp."""

import re

import pytest

from tests.sim.verification import hosts
from tests.sim.verification.__main__ import main
from tests.sim.verification.bugs import BUGS
from tests.sim.verification.chain import OWN_NODE
from tests.sim.verification.events import initial, successors
from tests.sim.verification.exceptions import EXCEPTIONS
from tests.sim.verification.properties import findings
from tests.sim.verification.search import CLUSTER, SETUPS, STANDALONE, search
from tests.support.markdown import repository

WITNESSES = {
    "concurrent-signer": (STANDALONE, ["another signer signs 2/0/3 alongside"]),
    "no-sentry": (STANDALONE._replace(endpoints=(OWN_NODE,)), ["restore the disk of a to 0 s ago .watermark 1/0/3"]),
    "unnoticed-gap": (STANDALONE, ["another signer signs 2/0/3 while the node is away"]),
    "lagging-node": (
        STANDALONE,
        [
            "a block",
            "the node asks a for 3/0/2",
            "restore the disk of a to 2 s ago .watermark 2/0/2",
            "the node asks a for 2/0/3 .sentry behind.: not signed after 12 s",
        ],
    ),
    "vote-outside-block": (STANDALONE, ["a block", "another signer signs 3/0/2 while", "a block"]),
    "removed-members": (
        CLUSTER,
        [
            "remove ab",
            "restore the disk of ab to 0 s ago .watermark 2/0/2, membership 1",
            "a block",
            "the node asks c for 3/0/2 .sentry current",
        ],
    ),
    "clock-behind": (STANDALONE, ["restore the disk and clock of a to 2 s ago"]),
}
"""For each exception, events that lead to a double-sign which no other exception covers."""

DEEP_BUGS = {"new-member-trusts-starting-point", "majority-shrinks-unnoticed", "new-key-is-never-verified-again"}
LONG = [pytest.mark.slow, pytest.mark.timeout(900)]


def findings_after(setup, events):
    """Apply the first event that matches each pattern in turn, and check the resulting state."""
    world = initial(setup.replicas, setup.endpoints)
    for pattern in events:
        world = next(event.after for event in successors(world) if re.match(pattern, str(event)))
    found = dict(findings(world))
    hosts.forget()
    return found


@pytest.mark.parametrize("name", SETUPS)
def test_no_order_of_events_violates_a_property(name):
    result = search(SETUPS[name], SETUPS[name].depth)
    assert result.counterexample is None, result.counterexample
    assert result.states > 1000


@pytest.mark.parametrize(
    "bug", [pytest.param(bug, id=bug.name, marks=LONG if bug.name in DEEP_BUGS else ()) for bug in BUGS]
)
def test_search_finds_each_seeded_bug(bug):
    assert bug.violation in bug.search().traces


def test_counterexample_is_a_shortest_one(capsys):
    assert main(["--bug", "slow-sentry"]) == 0
    kind, restore, vote = capsys.readouterr().out.splitlines()
    assert kind == "double-sign:"
    assert "1. restore the disk of a" in restore
    assert "2. a sign a different vote at 2/0/2" in vote


@pytest.mark.parametrize("name", EXCEPTIONS)
def test_each_exception_is_needed(name):
    assert name in findings_after(*WITNESSES[name])


def test_export_voids_an_earlier_confirmation():
    events = ["a block", "restart a", "an operator confirms", "export", "another signer signs 3/0/2", "reclaim"]
    assert findings_after(STANDALONE, events) == {}


def test_safety_lists_exactly_these_exceptions():
    page = (repository() / "docs" / "SAFETY.md").read_text()
    section = page.split("### Limits of verification")[1].split("\n#")[0]
    assert re.findall(r"^\| `([a-z-]+)` \|", section, re.MULTILINE) == list(EXCEPTIONS)
