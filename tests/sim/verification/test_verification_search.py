"""Search guard verification as far as CI allows, and check that the search and its exceptions are sharp."""

import json
import re

import pytest

from cmkms.core.guard.guard import Guard
from tests.sim.verification import hosts
from tests.sim.verification.__main__ import main
from tests.sim.verification.bugs import BUGS
from tests.sim.verification.chain import SENTRY
from tests.sim.verification.cluster import changed, connected
from tests.sim.verification.events import initial
from tests.sim.verification.exceptions import EXCEPTIONS
from tests.sim.verification.search import SETUPS, STARTS, Search, Setup
from tests.support.markdown import repository

MEMORY_RESTORE = "restore the memory to watermark 1/0/3"
PREVOTE = "the node asks a for 2/0/2 and waits"
PRECOMMIT = "the node asks a for 2/0/3 and waits"
GROW = "a adds b and c"
BEFORE_GROWTH = "restore the disk of a to watermark 2/0/2, membership 1"
NEW_BLOCK = "the endpoints show a new block"
WITNESSES = {
    "other-signer": ("sentry", ["another signer signs 2/0/3", PRECOMMIT]),
    "memory-restored": ("sentry", [MEMORY_RESTORE, PREVOTE]),
    "no-new-block": ("only-validator", [*STARTS["restored"], PREVOTE]),
    "clock-behind": ("sentry", [*STARTS["clock behind"], "the sentry advances to block 1", PREVOTE]),
    "old-membership": (
        "cluster",
        [
            "abc remove all but c",
            "restore the disk of ab to watermark 2/0/2",
            NEW_BLOCK,
            "the node asks c for 3/0/2",
            "the node asks ab for 3/0/2",
        ],
    ),
}
"""For each exception, events that lead to a double-sign which no other exception covers."""

NEAR_MISSES = {
    "other-signer-is-shown": ("sentry", [*STARTS["interrupted"], PRECOMMIT]),
    "other-signer-is-committed": ("sentry", [*STARTS["interrupted"], "a block", PRECOMMIT]),
    "memory-restore-is-noticed": ("sentry", [MEMORY_RESTORE, "the clocks are corrected", PREVOTE]),
    "needed-key-without-response": ("needed-key", [*STARTS["restored"], f"{PREVOTE} (both sentries silent"]),
    "needed-key-without-sentry": ("needed-own-node", [*STARTS["restored"], PREVOTE]),
    "restore-without-sentry": ("own-node", [*STARTS["restored"], PREVOTE]),
    "restore-without-any-endpoint": ("no-rpc", [*STARTS["restored"], PREVOTE]),
    "clock-behind-without-lag": ("sentry", [*STARTS["clock behind"], f"{PREVOTE} (sentry without votes"]),
    "move-is-rolled-back-late": (
        "sentry",
        [*STARTS["moved"], "roll back", "the node asks a for 3/0/2 and waits (sentry silent"],
    ),
    "lag-with-correct-clock": ("sentry", [*STARTS["restored"], "the sentry advances to block 1", PREVOTE]),
    "misled-and-then-corrected": (
        "sentry",
        [*STARTS["clock behind"], "the sentry advances to block 1", "the clocks are corrected", PREVOTE],
    ),
    "lag-without-an-advance": (
        "sentry",
        [*STARTS["clock behind"], "the sentry shows block 0", f"{PREVOTE} (sentry silent"],
    ),
    "old-membership-without-a-new-block": (
        "growing",
        [GROW, NEW_BLOCK, "the node asks bc for 3/0/2", BEFORE_GROWTH, "the node asks a for 3/0/2"],
    ),
}


def followed(setup, events):
    search = Search(SETUPS[setup])
    search.follow(events)
    hosts.forget()
    return search


@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", SETUPS)
def test_no_order_of_events_violates_a_property(name):
    search = Search(SETUPS[name]).run(SETUPS[name].ci)
    assert search.counterexample is None, search.counterexample
    assert search.counts["trials"] > 1000


@pytest.mark.parametrize(
    "name",
    [
        "any-response-is-proof",
        "silence-is-proof",
        "earlier-block-rules-out-other-signer",
        "import-reaches-one-guard",
        "old-block-is-new",
        "block-below-watermark-is-new",
        "later-round-is-first",
        "marker-never-expires",
        "unseen-export-needs-no-proof",
        "chain-without-blocks-is-proof",
        "needed-key-forgets-a-block",
        "own-node-waives-proof",
        "no-source-is-proof",
    ],
)
def test_trials_find_double_signs_that_the_ledger_would_allow(name, monkeypatch):
    monkeypatch.setattr(hosts.Process, "_fail", lambda *_: None)
    assert BUGS[name].run(0).violations == [hosts.DOUBLE_SIGN]


@pytest.mark.parametrize("name", EXCEPTIONS)
def test_each_exception_is_needed(name):
    assert name in followed(*WITNESSES[name]).witnesses


@pytest.mark.parametrize("name", NEAR_MISSES)
def test_trial_just_outside_an_exception_is_not_excused(name):
    assert followed(*NEAR_MISSES[name]).counts == {"trials": 1, "excusable": 0, "double_signed": 0}


@pytest.mark.parametrize("order", [("a", "bc"), ("bc", "a")], ids=" before ".join)
def test_one_restored_host_is_a_majority_of_the_membership_from_before_it_grew(order):
    requests = [f"the node asks {group} for 3/0/2" for group in order]
    assert list(followed("growing", [GROW, BEFORE_GROWTH, NEW_BLOCK, *requests]).witnesses) == ["old-membership"]


def test_two_memberships_are_not_excused_without_a_restore(monkeypatch):
    monkeypatch.setattr(hosts.Process, "_fail", lambda *_: None)
    monkeypatch.setattr(Guard, "_stop_answering", lambda *_: None)  # The removed members keep signing.
    events = ["abc remove all but c", NEW_BLOCK, "the node asks c for 3/0/2", "the node asks ab for 3/0/2"]
    with pytest.raises(hosts.ViolationError, match=hosts.DOUBLE_SIGN):
        followed("cluster", events)
    hosts.forget()


def test_guard_that_was_shown_a_vote_does_not_adopt_a_conflicting_one_from_a_peer():
    events = [
        "restore the disk of a to watermark 1/0/3",
        "another signer signs 2/0/3",
        "the node asks ac for 2/0/3 right after a clock step",
        "the node asks bc for 2/0/3",
        "the node asks abc for 2/0/3",
    ]
    assert not followed("cluster", events).counts["double_signed"]


@pytest.mark.parametrize(("setup", "excuses"), [("no-rpc", ["other-signer"]), ("own-node", []), ("sentry", [])])
def test_signer_that_outlives_its_state_file_is_excused_only_without_a_source_of_blocks(setup, excuses):
    search = followed(setup, ["activate from a state file at 2/0/2", "another signer signs 2/0/3", PRECOMMIT])
    assert (list(search.witnesses), search.counts["excusable"]) == (excuses, len(excuses))


def test_move_that_is_rolled_back_within_a_minute_is_a_copied_home():
    events = [*STARTS["moved"][:-1], "roll back", "the node asks a for 3/0/2 and waits (sentry silent"]
    assert list(followed("sentry", events).witnesses) == ["other-signer"]


@pytest.mark.parametrize(
    ("interruption", "view", "excuses"),
    [
        ("the node reconnects", "without votes", ["memory-restored"]),
        ("the node reconnects", "current", []),
        ("the clocks are corrected", "without votes", []),
    ],
)
def test_restored_memory_brings_back_a_wait_that_only_a_reconnection_preserves(interruption, view, excuses):
    events = [
        PRECOMMIT,
        "a block",
        "reboot a",
        "the node asks a for 3/0/2 and waits",
        "the chain advances until a sign",
        "restore the memory to watermark 2/0/3, membership 1, at 7.0 s",
        interruption,
        f"the node asks a for 4/0/2 and waits (sentry {view}",
    ]
    search = followed("sentry", events)
    assert (list(search.witnesses), search.counts["excusable"]) == (excuses, len(excuses))


@pytest.mark.parametrize(("meanwhile", "excuses"), [([], []), (["the hosts pause for 2 s"], ["other-signer"])])
def test_sentrys_time_to_object_runs_from_the_first_request(meanwhile, excuses):
    asks = "the node asks a for 2/0/3"
    events = [f"{asks} without waiting (sentry silent", *meanwhile, f"{asks} and the responses are late"]
    search = followed("sentry", [*STARTS["interrupted"], *events])
    assert list(search.witnesses) == excuses


@pytest.mark.parametrize("sizes", [(3, 3), (5, 3), (5, 3, 3), (5, 5), (4, 4)])
def test_guard_that_missed_several_changes_needs_proof_if_any_of_them_lowered_the_majority(sizes):
    world = initial(Setup(5, (SENTRY,)))
    world = connected(world, members := world.everyone)
    for size in sizes:
        world = changed(world, members[1:], members := world.everyone[:size])
    world = world.run(hosts.Process.install, world.hosts[1].membership.proofs, on=[0])
    hosts.forget()
    assert world.hosts[0].report.report.is_intact is (3 not in sizes)


def test_command_reports_the_excused_share(capsys, tmp_path):
    out = tmp_path / "results.json"
    assert main(["--setup", "sentry", "--depth", "0", "--walks", "0", "--out", str(out)]) == 0
    (row,) = json.loads(out.read_text())["searches"]
    assert f"{row['excusable'] / row['trials']:.1%} were excusable" in capsys.readouterr().out


def test_safety_lists_exactly_these_exceptions():
    page = (repository() / "docs" / "SAFETY.md").read_text()
    section = page.split("## Limits of verification")[1].split("\n#")[0]
    assert re.findall(r"^\| `([a-z-]+)` \|", section, re.MULTILINE) == list(EXCEPTIONS)
