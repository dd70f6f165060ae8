"""What the status says about proof before a vote is requested, and after a node has stopped requesting it."""

import pytest
from msgspec.structs import replace

from cmkms.common.reports import ProofReason, SignEvent
from cmkms.core.votes.hrs import HRS, Step, chain_and_hrs_of, end_of
from cmkms.core.votes.signbytes import encode_sign_bytes, parse_sign_bytes
from cmkms.core.votes.values import Timestamp
from cmkms.diagnosis.summary import summary
from cmkms.diagnosis.views.tables import replica_rows
from cmkms.monitoring.status import NodeStatus
from cmkms.monitoring.times import unix
from cmkms.monitoring.verdict import Outcome
from cmkms.problems.signing import ConfirmationCanceled
from tests.sim.cluster.operators import change, renew_guard
from tests.sim.cluster.shorthands import restart, stop_node
from tests.sim.honest.scenario import Life
from tests.sim.honest.shorthands import DEPLOYMENTS, do, rebooted, signing
from tests.sim.honest.snapshots import Validator
from tests.support.votes import CHAIN, prevote

CONFIRM = f"cmkms chain allow-height {CHAIN}"


def status(process):
    return process.chain_status()


def statuses(life):
    return [*map(status, life.cluster.running)]


def commands(life):
    """Return the commands that the replicas suggest, where None means that one suggests none."""
    return {one.verdict.command and " ".join(one.verdict.command.command) for one in statuses(life)}


def halted(life):
    life.cluster.run(20)
    return life


def shown(chain):
    replica = NodeStatus("node-0", "", 0, is_leader=True, chains=(chain,))
    return summary(replica).outcome, replica_rows(replica)[0].guard


@DEPLOYMENTS
def test_confirmation_is_suggested_before_the_node_returns_and_then_lets_it_vote(tmp_path, size, threshold):
    life = halted(rebooted(tmp_path, size, threshold, trouble=""))
    assert (commands(life), {one.can_sign for one in statuses(life)}) == ({f"{CONFIRM} 4"}, {False})
    assert shown(statuses(life)[0]) == (Outcome.CONFIRMATION_NEEDED, "unverified at 3")
    do(life, "open", height=4)
    assert (commands(life), shown(statuses(life)[0])) == ({None}, (Outcome.NO_NODE, "ready at 3"))
    assert life.block()


def test_silent_sentry_is_no_evidence_of_a_halt_but_a_confirmation_still_works(tmp_path):
    life = halted(rebooted(tmp_path, trouble="silent"))
    assert commands(life) == {None}
    assert {(one.verdict.code, one.can_sign, one.verdict.passes_check) for one in statuses(life)} == {
        ("awaiting-proof", False, False)
    }
    do(life, "open", height=4)
    assert life.block()


def test_confirmation_is_suggested_once_the_node_has_gone_on_without_the_sentry(tmp_path):
    life = halted(rebooted(tmp_path, trouble="silent"))
    assert not any(life.block() for _ in range(3))
    assert commands(life) == {None}
    assert not life.block()
    assert commands(life) == {f"{CONFIRM} 7"}


def test_confirmation_is_suggested_at_once_if_the_chain_waits_for_a_key_without_a_waiver(tmp_path):
    life = signing(tmp_path)
    life.chain.needs_key = True
    import_a_state(life)
    life.cluster.run(2)
    assert commands(life) == {f"{CONFIRM} 4"}


def test_own_node_of_a_needed_key_must_be_watched_before_a_confirmation_is_suggested(tmp_path):
    """That node may have been restored with the replica, and be about to catch up."""
    life = Life(tmp_path, 1, 1, "own", forgets=True)
    life.chain.needs_key = True
    assert all(life.block() for _ in range(3))
    life.node.give_up()
    restart(life.cluster)
    asked = life.node.ask(prevote(4))
    life.cluster.run(8)
    assert commands(life) == {None}
    assert (commands(halted(life)), asked.answer) == ({f"{CONFIRM} 4"}, None)


def test_warning_returns_if_the_node_restarts_before_its_vote(tmp_path):
    life = halted(rebooted(tmp_path, trouble=""))
    do(life, "open", height=4)
    life.node.connect("node-0")
    life.cluster.run(2)
    assert commands(life) == {None}
    stop_node(life.cluster)
    assert commands(life) == {f"{CONFIRM} 4"}


def test_status_names_the_node_whose_exit_canceled_the_confirmation(tmp_path):
    def crash():
        life.node.connect("node-0")
        life.cluster.run(2)
        stop_node(life.cluster)
        replica.ports.recent.requests.node_disconnected(CHAIN, "spare")
        life.cluster.run(1)

    def warning():
        return status(replica).warnings.get(ConfirmationCanceled.code)

    life = halted(rebooted(tmp_path, trouble=""))
    replica = life.cluster.process("node-0")
    crash()
    assert warning() is None
    do(life, "open", height=4)
    crash()
    assert warning() == str(ConfirmationCanceled(4, "spare"))
    do(life, "open", height=4)
    assert warning() is None
    assert life.block()
    crash()
    assert warning() is None


@pytest.mark.parametrize(("down", "expected"), [(1, None), (2, f"{CONFIRM} 4")])
def test_every_replica_warns_only_if_too_few_guards_are_left(tmp_path, down, expected):
    life = signing(tmp_path)
    stop_node(life.cluster)
    life.cluster.cut_power(*(names := [*life.cluster.hosts][-down:]))
    life.cluster.start(*names)
    assert commands(halted(life)) == {expected}


def test_guard_that_alone_accepted_a_vote_is_not_shown_at_that_height(tmp_path):
    life = signing(tmp_path)
    life.cluster.cut_power("node-1", "node-2")
    life.cluster.start("node-1", "node-2")
    life.cluster.run(3)
    assert not life.ask(prevote(4))
    chain = status(life.cluster.process("node-0"))
    assert (chain.guard.height, shown(chain)[1]) == (4, "ready at 3")


def test_confirmation_is_suggested_if_one_guard_refuses_while_the_others_still_wait_for_a_sentry(tmp_path):
    life = halted(rebooted(tmp_path, trouble=""))
    life.node.connect("node-0")
    life.cluster.run(2)
    early = life.cluster.process("node-1").open_key
    early.filters.screen(early.guard.record, HRS(4, 0, Step.PREVOTE))
    life.cluster.run(2)
    assert not life.ask(prevote(4))
    assert commands(halted(life)) == {f"{CONFIRM} 4"}


def test_no_warning_if_the_guards_will_sign_because_the_chain_needs_the_key(tmp_path):
    life = signing(tmp_path)
    life.chain.needs_key = True
    life.node.give_up()
    restart(life.cluster)
    assert commands(halted(life)) == {None}
    assert life.block()


@pytest.mark.parametrize("is_isolated_for_good", [False, True])
def test_no_confirmation_is_suggested_while_a_sentry_only_lacks_the_needed_node(tmp_path, is_isolated_for_good):
    """The sentry of a chain's only validator has no peer until that node is back."""
    life = signing(tmp_path)
    life.chain.needs_key = True
    life.chain.trouble = "isolated"
    life.node.give_up()
    restart(life.cluster)
    assert (commands(halted(life)), {one.can_sign for one in statuses(life)}) == ({None}, {True})

    life.chain.trouble = "isolated" if is_isolated_for_good else ""
    assert life.ask(prevote(4)) is not is_isolated_for_good
    assert commands(life) == {f"{CONFIRM} 4" if is_isolated_for_good else None}


def suggestions(life, blocks):
    """Commit a block every second, and return the suggested commands and the causes of an outage after each."""
    found = []
    for _ in range(blocks):
        life.node.ask(prevote(life.chain.height))
        life.cluster.run(0.9)
        found.append((commands(life), {one.verdict.code for one in statuses(life) if not one.can_sign}))
        life.chain.go_on()
        assert life.cluster.run(1, until=lambda: life.node.asked[-1].answer is not None)
    return found


def test_no_confirmation_is_suggested_if_an_advancing_chain_fails_to_supply_the_proof(tmp_path):
    life = rebooted(tmp_path, trouble="")
    life.chain.began = ClockAhead(life.chain.began)
    found = suggestions(life, 36)
    assert found[2:] == [({None}, {"awaiting-proof"})] * 34
    assert all("clock" in one.verdict.advice for one in statuses(life))


class ClockAhead(dict):
    """The times at which the heights began, as they look to a host whose clock is an hour ahead."""

    def __setitem__(self, height, began):
        super().__setitem__(height, began - 3600)


@pytest.mark.parametrize("lost_blocks", [0, 1, 5])
def test_height_at_which_a_sentry_shows_a_lost_vote_is_never_suggested(tmp_path, lost_blocks):
    validator = Validator(tmp_path)
    cluster = validator.cluster.up()
    validator.sign_blocks(2)
    snapshots = {name: validator.snapshot(name) for name in cluster.hosts}
    validator.sign_blocks(lost_blocks)
    assert validator.vote()
    validator.lose_all_and_restore(snapshots)
    cluster.start()
    assert commands(halted(validator)) == {f"{CONFIRM} {4 + lost_blocks}"}
    assert {one.proof.unknown_vote for one in statuses(validator)} == {f"prevote at {3 + lost_blocks}/0"}


def stop_for_a_while(life):
    life.cluster.kill(*life.cluster.hosts)
    life.cluster.run(61)
    life.cluster.start()


def restore_without_a_reboot(life):
    images = {name: life.cluster.image(name) for name in life.cluster.hosts}
    assert life.ask(prevote(4))
    life.cluster.run(0.01)  # The third guard writes after the vote is signed.
    life.cluster.kill(*images)
    for name, image in images.items():
        life.cluster.roll_back(name, image)
    life.cluster.start()


def import_a_state(life):
    for process in life.cluster.running:
        process.open_key.guard.raise_to(end_of(3), None, elsewhere=True)


def shrink(life):
    change(life.cluster, "node-0", "node-0")


@pytest.mark.parametrize(
    ("event", "reason"),
    [
        (lambda life: restart(life.cluster), ProofReason.NO_MARKER),
        (stop_for_a_while, ProofReason.EXPIRED_MARKER),
        (restore_without_a_reboot, ProofReason.CHANGED_FILE),
        (import_a_state, ProofReason.HANDED_OVER),
        (shrink, ProofReason.MEMBERSHIP),
    ],
)
def test_evidence_has_each_guards_reason_and_its_hosts_boot_time(tmp_path, event, reason):
    life = signing(tmp_path)
    event(life)
    evidence = status(halted(life).cluster.process("node-0")).proof
    members = [member.id for member in life.cluster.process("node-0").open_key.roster.members]
    guards = [guard for guard in evidence.guards if guard.replica in members]
    assert [(guard.replica, guard.reason) for guard in guards] == [(member, reason) for member in members]
    assert all(guard.booted_at for guard in guards)


@pytest.mark.parametrize("has_sign_bytes", [True, False])
def test_evidence_never_dates_a_vote_by_the_guards_catch_up(tmp_path, has_sign_bytes):
    life = signing(tmp_path)
    restart(life.cluster)
    last = parse_sign_bytes(life.cluster.running[0].open_key.guard.record.sign_bytes)
    vote = encode_sign_bytes(replace(last, round=1, timestamp=Timestamp(1_000_000_000, 0)))
    for process in life.cluster.running:
        process.open_key.guard.raise_to(chain_and_hrs_of(vote)[1], vote if has_sign_bytes else None)
    evidence = status(halted(life).cluster.process("node-0")).proof
    assert [unix(guard.voted_at) for guard in evidence.guards] == [1_000_000_000 if has_sign_bytes else None] * 3


def test_replaced_guard_that_the_others_vouch_for_needs_no_confirmation(tmp_path):
    life = signing(tmp_path)
    renew_guard(life.cluster, "node-1")
    change(life.cluster, "node-0")
    assert {(one.verdict.command, one.proof) for one in statuses(halted(life))} == {(None, None)}


def record(life, result, seconds=5.0, reason=""):
    """Report the outcome of a request for the next prevote, as a connection to a node does."""
    event = SignEvent(CHAIN, "prevote", 4, 0, 2, b"", "node", result, reason, seconds=seconds)
    life.cluster.process("node-0").ports.recent.record_request(event)


@pytest.mark.parametrize(("attempts", "has_given_up"), [(1, False), (2, True)])
def test_node_that_stopped_repeating_a_request_is_reported_until_a_vote_is_signed(tmp_path, attempts, has_given_up):
    life = signing(tmp_path, 1)
    for _ in range(attempts):
        life.cluster.run(5)
        record(life, "gone")
    (chain,) = statuses(halted(life))
    assert ("node-gave-up" in chain.warnings, chain.can_sign) == (has_given_up, not has_given_up)
    record(life, "signed", 0.001)
    assert not statuses(life)[0].warnings


def test_confirmation_after_a_refusal_says_at_once_how_to_restart_the_node(tmp_path):
    life = rebooted(tmp_path, 1)
    assert not life.ask(prevote(4))
    record(life, "refused", 3.0, "sealed")
    do(life, "open", height=4)
    (chain,) = statuses(life)
    assert (shown(chain)[0], chain.inclusion.is_overdue) == (Outcome.NODE_GAVE_UP, True)
    assert chain.verdict.command.render() == f"stop the node, then run `{CONFIRM} 4`"


def test_node_that_was_restarted_as_advised_is_not_told_to_stop_again(tmp_path):
    life = rebooted(tmp_path, 1)
    assert not life.ask(prevote(4))
    record(life, "refused", 3.0, "sealed")
    stop_node(halted(life).cluster)
    do(life, "open", height=4)
    life.node.connect("node-0")
    (chain,) = statuses(halted(life))
    assert (chain.verdict.code, chain.verdict.command) == ("node-gave-up", None)


def test_node_that_was_stopped_during_an_outage_is_merely_absent(tmp_path):
    life = signing(tmp_path, 1)
    for _ in range(2):
        life.cluster.run(5)
        record(life, "gone")
    stop_node(life.cluster)
    (chain,) = statuses(halted(life))
    assert (chain.verdict.outcome, chain.can_sign) == (Outcome.NO_NODE, True)
