"""Faults that cmkms once had. Each can be put back in this process, and the search must then find it."""

from functools import partial

from msgspec.structs import replace

from cmkms.cli.commands import guard as guard_commands
from cmkms.cli.commands.cluster import change_and_reset
from cmkms.cli.migration import export as export_formats
from cmkms.core.guard import custody, liveness_marker, proof_rule
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.verifier import GuardVerifier
from cmkms.core.membership import rules, voting
from cmkms.core.votes.hrs import HRS, Step, end_of
from cmkms.keys.state_file import SignState
from cmkms.replica.commands import confirmation
from cmkms.replica.control.replies import ExportDoubt, ExportStatus
from cmkms.replica.filters import vote_case
from cmkms.replica.home import offline_export
from cmkms.replica.home.offline_host import OfflineMarker
from cmkms.replica.key import custody as key_custody
from cmkms.replica.key import export_status
from cmkms.replica.key.chain_outlook import RpcChainOutlook
from tests.sim.commands.plans import Plan
from tests.sim.mutations.bug import QUICK, SeededBug
from tests.sim.mutations.patching import rewrite
from tests.sim.mutations.simulations import commands


def fault(patch, kind, plan):
    """Return the bug for a fault, given the kind of failure that it causes and a trace that shows it."""
    return SeededBug(patch, commands(kind, plan), QUICK)


def _waive_proof_without_sentry(product):
    """Make every guard behave as if `sign_without_proof` were set, which was once the default."""
    rewrite(product, GuardVerifier._check_new_vote, "not self._host.signs_without_proof", "False")
    rewrite(product, vote_case.Case._is_excused.fget, "self._local.signs_without_proof", "True")


def _waive_proof_behind_tip(product):
    product.setattr(proof_rule, "_covers_tip", lambda _record, _node: True)


def _waive_proof_on_own_node(product):
    product.setattr(proof_rule, "_vouches_for_tip", lambda _node: True)


def _confirm_despite_shown_vote(product):
    product.setattr(confirmation, "_rules_out", lambda _vote, _key, _height: False)
    rewrite(product, vote_case.Case.is_confirmed.fget, "self.has_unknown_vote", "False")


def _ignore_doubt(doubt, guess, product):
    """Export despite `doubt`. `guess` returns the state to export, given the guards' own."""

    def status(**fields):
        known = ExportStatus(**fields)
        return replace(known, doubt=None, last=guess(known.last)) if known.doubt is doubt else known

    for module in (export_status, offline_export):
        product.setattr(module, "ExportStatus", status)


_export_again = partial(_ignore_doubt, ExportDoubt.EXPORTED, lambda last: last)
_guess_height = partial(_ignore_doubt, ExportDoubt.LOST_VOTES, lambda last: SignState(end_of(last.hrs.height + 1)))


def _export_one_guard(product):
    product.setattr(offline_export, "_require_standalone", lambda _files: None)


def _block_whole_round(product):
    render = export_formats._tmkms

    def render_without_block(state):
        return render(SignState(HRS(state.hrs.height, state.hrs.round, Step.PRECOMMIT)))

    product.setattr(export_formats, "_tmkms", render_without_block)


def _advise_cosigners_only(product):
    advice = "to every cosigner, and run `horcrux state import {chain} < FILE` there"
    product.setitem(export_formats.STATE_DESTINATIONS, export_formats.ExportFormat.HORCRUX, advice)


def _store_unsigned_vote(product):
    def watermark_after_install(watermark, missed):
        start = missed[-1].starting_point
        is_new = watermark.hrs < start.hrs and not any(roster.lowered for roster in missed)
        return start if is_new else rules.watermark_after_install(watermark, missed)

    product.setattr(voting, "watermark_after_install", watermark_after_install)
    rewrite(product, voting.VotingGuard.install, "if self.verifier.trust.has_doubt:", "if False:")


def _count_writes_in_marker(product):
    """Compare sequence numbers, which every opening of the file advances, and let commands ignore the marker."""
    load_liveness = Guard.load_liveness

    def load_unless_offline(guard, open_marker):
        if open_marker is not OfflineMarker:
            return load_liveness(guard, open_marker)
        return None

    product.setattr(liveness_marker, "state_digest", lambda record: record.sequence.to_bytes(32))
    product.setattr(
        liveness_marker.Mark, "matches", lambda mark, record: int.from_bytes(mark.digest) + 1 == record.sequence
    )
    product.setattr(Guard, "load_liveness", load_unless_offline)


def _follow_any_reclaim(product):
    def next_custody(own, reported, *, min_reports, is_served, **_):
        reclaims = custody._confirmed([other for other in reported if other.is_ours], min_reports)
        stops = [] if is_served and own.is_ours else [other for other in reported if not other.is_ours]
        return max([own, *reclaims, *stops])

    product.setattr(key_custody, "next_custody", next_custody)
    product.setattr(key_custody.KeyCustody, "require_reclaimable", lambda _custody: None)


def _reset_unnamed(product):
    for module in (guard_commands, change_and_reset):
        product.setattr(module, "require_named", lambda *_: None)


def _remove_ceiling(product):
    product.setattr(RpcChainOutlook, "is_above_ceiling", lambda _outlook, _height: False)


_TWICE = "double-sign by cmkms and cmkms"
_BY_SUCCESSOR = "double-sign by cmkms and a successor"
_BY_SUCCESSORS = "double-sign by a successor and a successor"

BUGS = {
    "restore-without-rpc": fault(
        _waive_proof_without_sentry,
        _TWICE,
        Plan.parse("3-none", "vote prevote nil hidden; restore 012 1; start 012; challenge"),
    ),
    "restore-with-own-node": fault(
        _waive_proof_without_sentry,
        _TWICE,
        Plan.parse("3-own", "vote prevote nil hidden; restore 012 1; start 012; challenge"),
    ),
    "needed-key-restored-behind-tip": fault(
        _waive_proof_behind_tip,
        _TWICE,
        Plan.parse("3-sentry-needed", "blocks 2; vote prevote nil hidden; restore 012 2; start 012; challenge"),
    ),
    "needed-key-restored-with-own-node": fault(
        _waive_proof_on_own_node,
        _TWICE,
        Plan.parse("1-own-needed", "vote prevote A hidden; restore 0 1; start 0; challenge"),
    ),
    "confirmation-overrides-shown-vote": fault(
        _confirm_despite_shown_vote,
        _TWICE,
        Plan.parse(
            "3-sentry",
            "vote prevote nil shown; vote precommit nil hidden; restore 012 2; start 012; vote prevote A hidden; "
            "mistaken_confirmation 0; challenge",
        ),
    ),
    "repeated-export": fault(
        _export_again,
        _BY_SUCCESSORS,
        Plan.parse("3-sentry", "export 0 tmkms; successor 0; vote prevote A hidden; export 1 horcrux"),
    ),
    "export-by-one-guard": fault(
        _export_one_guard, _BY_SUCCESSOR, Plan.parse("3-sentry", "stop 0; export 0 cometbft; blocks 1")
    ),
    "doubt-exported-while-sentry-is-down": fault(
        _guess_height,
        _BY_SUCCESSOR,
        Plan.parse("3-sentry", "blocks 2; endpoint down; restore 012 2; start 012; export 0 cometbft"),
    ),
    "doubt-exported-without-rpc": fault(
        _guess_height, _BY_SUCCESSOR, Plan.parse("1-none", "blocks 2; restore 0 1; export 0 cometbft")
    ),
    "tmkms-file-blocks-needed-vote": fault(
        _block_whole_round, "unusable export", Plan.parse("1-sentry-needed", "vote prevote A shown; export 0 tmkms")
    ),
    "single-horcrux-signs-nothing": fault(
        _advise_cosigners_only, "unusable export", Plan.parse("1-sentry", "export 0 horcrux")
    ),
    "change-stores-unsigned-vote": fault(
        _store_unsigned_vote,
        _TWICE,
        Plan.parse(
            "3-sentry",
            "lone_vote A; vote prevote nil hidden; restore 1 1; replace_guard 2; start 012; change_members 0 012; "
            "challenge",
        ),
    ),
    "revived-marker": fault(
        _count_writes_in_marker,
        _TWICE,
        Plan.parse("1-sentry", "vote prevote A hidden; revert 0 1; import_state 0; start 0; challenge"),
    ),
    "old-reclaim-undoes-export": fault(
        _follow_any_reclaim,
        _BY_SUCCESSOR,
        Plan.parse(
            "3-sentry",
            "during_next_command 0 cut 2; export 2 cometbft; reclaim 2 without; export 0 cometbft; heal; blocks 2",
        ),
    ),
    "repeated-reset": fault(
        _reset_unnamed, _TWICE, Plan.parse("3-sentry", "restart_chain; reset; blocks 2; repeat_reset; challenge")
    ),
    "repeated-standalone-reset": fault(
        _reset_unnamed, _TWICE, Plan.parse("1-none", "restart_chain; reset; blocks 2; repeat_reset; challenge")
    ),
    "one-request-burns-heights": fault(_remove_ceiling, "burned heights", Plan.parse("3-sentry", "absurd_height")),
}
