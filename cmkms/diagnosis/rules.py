"""The diagnosis table, which ranks the problems in a status. Most of them are detected and named in `status/`.

One fault usually has many symptoms, but an operator needs one thing to do. The table therefore lists everything that a
status can say about a chain, most urgent first, and is read from the top:

- The first `Cause` or `Reported` row that applies is the main problem, and gives the code and the remedy.
- Later ones are shown after "Also", unless an earlier row has covered their `Topic` or `CONSEQUENCES` lists them.
- The first `Headline` row that applies is the first line. It need not be in the same section as the main problem:
  under "missing blocks", for example, that can be any outage below.

A condition can thus assume that no earlier row on its topic applies. `facts.py` defines the conditions' terms.

Every row needs an example state in `tests/support/states.py`, which a test checks.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cmkms.diagnosis import wording
from cmkms.diagnosis.facts import ISOLATING, STALLS, Concern
from cmkms.diagnosis.rows import NO_PROBLEM, Cause, Headline, Outcome, Reported, Topic
from cmkms.monitoring.chain_health import Code
from cmkms.monitoring.miss_causes import MissCause, code_of
from cmkms.problems import Verbatim
from cmkms.problems.guards import KeyTaken, SentriesSilent
from cmkms.problems.host import NoiseIdentityMissing, RestartNeeded, TurnedAway
from cmkms.problems.inclusion import (
    AwaitsVote,
    BlockStuck,
    ChainHalted,
    ChainUnseen,
    LeftBehind,
    LongBlock,
    MissesShared,
    ProposalsLost,
    VotesSlow,
)
from cmkms.problems.network import OldMembership, RelayRejects, ReplicasTooFar
from cmkms.problems.signing import (
    HeightSkipped,
    NodeQuiet,
    NodeVotesNil,
    NotListed,
    QuorumAwaitsBlock,
    Removed,
)

_AWAITS_SENTRY: Final = frozenset({SentriesSilent.code, code_of(MissCause.VERIFICATION)})
_RANKED_WARNINGS: Final = frozenset(
    {
        Code.CONFIRMATION_NEEDED,
        Code.NODE_GAVE_UP,
        VotesSlow.code,
        ProposalsLost.code,
        MissesShared.code,
        OldMembership.code,
    }
)
_RANKED_HOST_PROBLEMS: Final = frozenset({RestartNeeded.code, ReplicasTooFar.code})
"""The warnings and host problems that have rows of their own, which the rows for all the others must skip."""

RULES: Final[tuple[Headline | Cause | Reported, ...]] = (
    # ----------------------------------------------------------------------------------------------- the key is at risk
    # A state file must be applied before anyone follows the advice to start the node.
    Reported(when=lambda facts: not facts.is_blocked and not facts.has_node, problems=lambda facts: facts.guard_tasks),
    Headline(Outcome.TOMBSTONED, when=lambda facts: facts.chain.jail == "Tombstoned"),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.chain.jail == "Tombstoned",
        code=Code.TOMBSTONED,
        # Resuming is pointless, but another signer may still endanger other chains.
        reasons=lambda facts: [facts.chain.notice, *(wording.diagnosis(facts) if facts.chain.is_danger else [])],
    ),
    Headline(Outcome.DANGER, when=lambda facts: facts.chain.is_danger, extent="this validator may double-sign"),
    # To a replica that has missed a change, the current members look like another signer, but they must not be stopped.
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.has_old_membership and not facts.is_removed and not facts.is_rejected_by_peers,
        code=OldMembership.code,
        reasons=lambda facts: [
            facts.chain.warnings[OldMembership.code],
            *(wording.diagnosis(facts) if facts.chain.is_danger else []),
        ],
        remedy=OldMembership.advice,
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.chain.is_danger and facts.has_yielded_key,
        code=lambda facts: facts.chain.code,
        reasons=wording.diagnosis,
        remedy=KeyTaken().instruction,
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.chain.is_danger,
        code=lambda facts: facts.chain.code,
        reasons=wording.diagnosis,
        remedy=wording.own_instruction,
    ),
    # ----------------------------------------------------------------------------------- what any outage below can cost
    Headline(Outcome.JAILED, when=lambda facts: facts.chain.jail, extent=wording.readiness_in_jail),
    Headline(
        Outcome.MISSING_BLOCKS,
        when=lambda facts: facts.chain.missing,
        extent=lambda facts: facts.chain.missing.extent(facts.chain.on_chain) if facts.chain.missing else "",
        since=lambda facts: facts.chain.missing.since if facts.chain.missing else "",
    ),
    # -------------------------------------------------------------------------- this replica is at fault, not its peers
    Headline(
        Outcome.CUT_OFF,
        when=lambda facts: facts.has_old_membership,
        extent=lambda facts: f"so {facts.status.id} is not signing",
    ),
    Reported(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.is_removed,
        problems=lambda facts: [Concern.of(Removed(facts.status.id, facts.chain.chain_id))],
    ),
    Reported(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.is_rejected_by_peers and facts.is_inactive,
        problems=lambda facts: [Concern.of(NotListed(facts.peer_ids))],
    ),
    Reported(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.is_rejected_by_peers,
        problems=lambda facts: [Concern.of(TurnedAway(facts.peer_ids))],
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.miss_cause is MissCause.DISK and facts.on_host(STALLS),
        code=code_of(MissCause.DISK),
        reasons=wording.last_miss,
    ),
    Headline(
        Outcome.CUT_OFF,
        when=lambda facts: not facts.chain.can_sign and facts.is_dispensable,
        main_codes=ISOLATING,
        extent=lambda facts: f"so {facts.status.id} cannot tell whether the others are signing",
        since=lambda facts: facts.chain.since,
    ),
    Reported(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.do_peers_seem_down,
        problems=lambda facts: facts.on_host(ISOLATING)[:1],
    ),
    Headline(
        Outcome.CUT_OFF,
        when=lambda facts: not facts.chain.can_sign,
        main_codes={Code.CUT_OFF},
        extent="but the validator is still voting",
        since=lambda facts: facts.chain.since,
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.do_peers_seem_down and facts.are_offline_peers_signing,
        code=Code.CUT_OFF,
        reasons=lambda facts: [
            f"{facts.status.id} cannot reach {', '.join(facts.offline)}, but {facts.inclusion.text}"
        ],
        remedy="check this host's network. If those replicas are in fact stopped, find and stop the other signer",
    ),
    # ----------------------------------------------------------------------------------------- the replicas cannot sign
    Headline(
        Outcome.CANNOT_SIGN,
        when=lambda facts: not facts.chain.can_sign and facts.is_quorum_offline,
        main_codes={Code.TOO_FEW},
        extent=wording.limited_view,
        since=lambda facts: facts.chain.since,
    ),
    Headline(Outcome.CANNOT_SIGN, when=lambda facts: not facts.chain.can_sign, since=lambda facts: facts.chain.since),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.obstacle == Code.TOO_FEW and facts.lacking,
        code=Code.TOO_FEW,
        reasons=wording.too_few,
        remedy=lambda facts: wording.repair_first(facts, facts.lacking),
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.obstacle == Code.NO_ANSWER and facts.lacking,
        code=Code.NO_ANSWER,
        reasons=wording.obstacle,
        remedy=lambda facts: wording.repair_first(facts, facts.lacking),
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.obstacle == Code.KEY_FAILS,
        code=Code.KEY_FAILS,
        reasons=wording.obstacle,
        remedy=wording.check_leaders_key,
    ),
    # Before activation, the notice says that the old signer is still running.
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.obstacle is not None and facts.is_inactive and facts.chain.notice,
        code=lambda facts: facts.chain.specific_code,
        reasons=lambda facts: [*wording.obstacle(facts), facts.chain.notice],
        remedy=wording.own_instruction,
    ),
    # Earlier releases use this code for every precondition, so the manual's remedy for it may be wrong.
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.obstacle == Code.NOT_READY and not facts.chain.cause,
        code=Verbatim.code,
        reasons=wording.obstacle,
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.obstacle == QuorumAwaitsBlock.code and facts.are_sentries_down,
        code=QuorumAwaitsBlock.code,
        reasons=lambda facts: wording.obstacle(facts) + wording.sentry_errors(facts),
        remedy=wording.sentry_before_confirmation,
    ),
    # The sentries are blamed for a wait only if one is failing, or they show no new blocks.
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.obstacle in _AWAITS_SENTRY and facts.do_sentries_show_blocks,
        code=Code.VERIFICATION_PENDING,
        reasons=wording.obstacle,
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.obstacle in _AWAITS_SENTRY,
        code=lambda facts: facts.chain.specific_code,
        reasons=lambda facts: wording.obstacle(facts) + wording.sentry_errors_with_hints(facts),
    ),
    # Every other obstacle that `status/obstacles.py` finds brings its own code and remedy.
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.obstacle is not None,
        code=lambda facts: facts.chain.specific_code,
        reasons=wording.obstacle,
        remedy=wording.own_instruction,
    ),
    # ---------------------------------------------------------------------------------- the next vote needs an operator
    Headline(
        Outcome.NODE_GAVE_UP,
        when=lambda facts: Code.NODE_GAVE_UP in facts.chain.warnings,
        extent="so nothing is being signed",
    ),
    Headline(
        Outcome.CONFIRMATION_NEEDED,
        when=lambda facts: facts.chain.operator_task and (not facts.has_node or facts.are_due_votes_absent),
        extent="before the next vote",
    ),
    Headline(
        Outcome.CONFIRMATION_NEEDED,
        when=lambda facts: facts.chain.operator_task,
        extent="before the next vote",
        tone="doubt",
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.has_task(Code.CONFIRMATION_NEEDED) and facts.are_sentries_down,
        code=Code.CONFIRMATION_NEEDED,
        reasons=lambda facts: wording.task(facts) + wording.sentry_errors(facts),
        remedy=wording.sentry_before_confirmation,
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.has_task(Code.CONFIRMATION_NEEDED),
        code=Code.CONFIRMATION_NEEDED,
        reasons=wording.task,
        remedy=wording.own_instruction,
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.has_task(Code.NODE_GAVE_UP),
        code=Code.NODE_GAVE_UP,
        reasons=wording.task,
        remedy=wording.own_instruction,
    ),
    # ------------------------------------------------------------------------------- the cause of the last missed block
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.miss_cause is MissCause.VERIFICATION and facts.do_sentries_show_blocks,
        code=Code.VERIFICATION_PENDING,
        reasons=wording.last_miss,
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.miss_cause is MissCause.VERIFICATION,
        code=code_of(MissCause.VERIFICATION),
        reasons=lambda facts: wording.last_miss(facts) + wording.sentry_errors_with_hints(facts),
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.is_node_back and facts.lacking,
        code=code_of(MissCause.NO_NODE),
        reasons=lambda facts: wording.last_miss(facts) + wording.absences(facts.lacking),
        remedy=lambda facts: wording.repair_first(facts, facts.lacking),
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.is_node_back,
        code=code_of(MissCause.NO_NODE),
        reasons=wording.last_miss,
        remedy="wait a few blocks, because the node is back. If it disconnects again, read its log",
    ),
    # A node that is still away is left to the next section, which says why.
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.miss_cause not in {None, MissCause.NO_NODE},
        code=lambda facts: code_of(facts.miss_cause or MissCause.UNKNOWN),
        reasons=wording.last_miss,
    ),
    # --------------------------------------------------------------------------------------------- no node is connected
    Headline(Outcome.NO_NODE, when=lambda facts: not facts.has_node, extent="so nothing is being signed"),
    Reported(
        topic=Topic.OUTAGE,
        when=lambda facts: not facts.has_node and facts.miss_cause is None,
        problems=lambda facts: facts.on_host({NoiseIdentityMissing.code})[:1],
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: not facts.has_node and facts.chain.foreign_nodes,
        code=Code.OTHER_CHAIN,
        reasons=lambda facts: wording.no_node(facts, facts.chain.foreign_nodes),
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: not facts.has_node and RelayRejects.code in facts.chain.warnings,
        code=RelayRejects.code,
        reasons=lambda facts: wording.no_node(facts, [facts.chain.warnings[RelayRejects.code]]),
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: not facts.has_node and facts.is_node_host_lost,
        code=lambda facts: Code.NO_RELAY if facts.has_relay else Code.NO_NODE,
        reasons=wording.dial_errors,
        remedy="check the node's host and the network. If the host is lost, follow "
        "docs/OPERATING.md#replacing-a-lost-node-host",
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: not facts.has_node,
        code=lambda facts: Code.NO_RELAY if facts.has_relay else Code.NO_NODE,
        reasons=wording.dial_errors,
    ),
    # --------------------------------------------------------------- the replicas are ready, but no block has the votes
    Headline(
        Outcome.NOT_SIGNING,
        when=lambda facts: facts.are_due_votes_absent,
        extent="although the replicas are ready",
        since=lambda facts: facts.chain.signed_at,
    ),
    Headline(
        Outcome.NOT_SIGNING,
        when=lambda facts: facts.is_overdue,
        extent="although the replicas are ready",
        since=lambda facts: facts.chain.signed_at,
        tone="doubt",  # Without `rpc`, the chain may merely be halted.
    ),
    Headline(
        Outcome.UNCONFIRMED,
        when=lambda facts: facts.is_voting_unseen,
        extent="although they are being signed",
        tone="doubt",
    ),
    Headline(
        Outcome.UNCONFIRMED,
        when=lambda facts: facts.is_unconfirmed,
        extent="although the replicas can sign",
        tone="doubt",
    ),
    Reported(topic=Topic.OUTAGE, problems=lambda facts: facts.on_host(STALLS)[:1]),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.is_chain_unseen and facts.is_overdue,
        code=Code.VOTES_STOPPED,
        reasons=lambda facts: [
            "the node has stopped advancing, and no sentry shows whether the chain is halted",
            *(wording.sentry_errors(facts) or wording.inclusion(facts)),
        ],
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.is_chain_unseen,
        code=ChainUnseen.code,
        reasons=lambda facts: wording.inclusion(facts) + wording.sentry_errors_with_hints(facts),
    ),
    # The sentries show why the vote is absent, and `status/inclusion.py` has a code for each answer.
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.is_unconfirmed,
        code=lambda facts: facts.inclusion.code,
        reasons=wording.inclusion,
    ),
    Cause(
        topic=Topic.OUTAGE,
        when=lambda facts: facts.is_overdue,
        code=NodeQuiet.code,
        reasons=lambda _: ["the node is not asking for votes, and without `rpc` the reason is unknown"],
    ),
    # Unjailing comes after any outage, or the validator would be jailed again.
    Cause(
        when=lambda facts: facts.chain.jail == "Jailed", code=Code.JAILED, reasons=lambda facts: [facts.chain.notice]
    ),
    # ------------------------------------------------------------------------------ problems that do not stop the votes
    # Only the next two rows are green. They need evidence from the chain, and nothing to repair.
    Headline(
        Outcome.CAN_SIGN,
        when=lambda facts: facts.is_confirmed,
        main_codes={NO_PROBLEM},
        extent=wording.prospects,
        since=lambda facts: facts.chain.steady_since,
        tone="good",
    ),
    Headline(
        Outcome.CAN_SIGN,
        when=lambda facts: facts.is_confirmed,
        main_codes={MissesShared.code},
        extent=wording.prospects,
        tone="good",
    ),
    Headline(
        Outcome.CAN_SIGN,
        main_codes={NO_PROBLEM},
        extent=wording.prospects,
        since=lambda facts: facts.chain.steady_since,
        tone="doubt",
    ),
    # Below a problem, a "since" would seem to date that problem.
    Headline(Outcome.CAN_SIGN, extent=wording.prospects, tone="doubt"),
    Reported(problems=lambda facts: facts.guard_tasks),
    # A notice is a problem outside cmkms, such as nil votes. An outage explains most of them, so it hides them.
    Cause(
        when=lambda facts: facts.has_notice and facts.is_voting,
        code=lambda facts: facts.chain.code,
        reasons=lambda facts: [facts.chain.diagnosis or facts.chain.notice],
    ),
    Cause(
        when=lambda facts: facts.has_notice and not facts.is_voting and facts.is_outside_set,
        code=lambda facts: facts.chain.code,
        reasons=lambda facts: [facts.chain.notice],
    ),
    Cause(
        when=lambda facts: facts.chain.is_ready and facts.lacking_unexplained,
        code=Code.NO_SPARE,
        reasons=lambda facts: wording.absences(facts.lacking_unexplained),
        remedy=lambda facts: wording.repair_first(facts, facts.lacking_unexplained),
    ),
    Cause(
        when=lambda facts: facts.chain.is_ready and facts.has_key_warning,
        code="key-unavailable",
        reasons=lambda facts: [facts.chain.key_notice],
    ),
    Cause(
        topic=Topic.SLOWNESS,
        when=lambda facts: VotesSlow.code in facts.chain.warnings and facts.is_voting and facts.chain.timeline,
        code=VotesSlow.code,
        reasons=lambda facts: [facts.chain.warnings[VotesSlow.code]],
        remedy=wording.speed_up_slowest_stage,
    ),
    Cause(
        topic=Topic.SLOWNESS,
        when=lambda facts: ProposalsLost.code in facts.chain.warnings and facts.is_voting,
        code=ProposalsLost.code,
        reasons=lambda facts: [facts.chain.warnings[ProposalsLost.code]],
    ),
    Reported(
        problems=lambda facts: [
            Concern(code, (text,)) for code, text in facts.chain.warnings.items() if code not in _RANKED_WARNINGS
        ]
    ),
    Cause(
        when=lambda facts: facts.is_sentry_at_fault,
        code="rpc-fails",
        reasons=wording.sentry_errors_with_hints,
        briefly=wording.sentry_errors,
    ),
    Cause(
        when=lambda facts: facts.has_node and facts.chain.foreign_nodes,
        code=Code.OTHER_CHAIN,
        reasons=lambda facts: facts.chain.foreign_nodes,
    ),
    Reported(
        when=lambda facts: not facts.has_old_membership,  # The replicas that it does not know may be current members.
        problems=lambda facts: [Concern.of(facts.chain.relay_notice)] if facts.chain.relay_notice else [],
    ),
    Reported(
        problems=lambda facts: [problem for problem in facts.host_problems if problem.code not in _RANKED_HOST_PROBLEMS]
    ),
    # A restart comes after the host's other problems, because they may keep the replica from starting.
    Reported(problems=lambda facts: facts.on_host({RestartNeeded.code})),
    Reported(problems=lambda facts: facts.on_host({ReplicasTooFar.code})),
    Reported(problems=wording.broken_links),
    # ------------------------------------------------------------------------------------- nothing needs to be repaired
    Cause(
        when=lambda facts: MissesShared.code in facts.chain.warnings,
        code=MissesShared.code,
        reasons=lambda facts: [facts.chain.warnings[MissesShared.code]],
    ),
    Cause(when=lambda facts: facts.inclusion.code == LongBlock.code, code=LongBlock.code, reasons=wording.inclusion),
    Cause(
        when=lambda facts: facts.inclusion.code == ChainHalted.code, code=ChainHalted.code, reasons=wording.inclusion
    ),
    # Every member is taking part, but there are too few to spare one. The headline already says so.
    Cause(when=lambda facts: facts.chain.code == Code.NO_SPARE, code=Code.NO_SPARE, reasons=lambda _: []),
)

_STALL_SYMPTOMS: Final = frozenset({*STALLS, Code.NO_SPARE, VotesSlow.code, wording.LINK_DOWN})
CONSEQUENCES: Final = dict.fromkeys((*STALLS, code_of(MissCause.DISK)), _STALL_SYMPTOMS)
"""For a main problem's code, the codes on other topics that are not shown, because they only follow from it."""

_NODE_MISSES: Final = (
    MissCause.NODE_LINK,
    MissCause.NODE_SILENT,
    MissCause.NODE_LATE,
    MissCause.NOT_INCLUDED,
    MissCause.OTHER_CHAIN,
    MissCause.TOO_HIGH,
    MissCause.CONFLICT,
    MissCause.UNKNOWN,
)
ABOUT_EVERY_NODE: Final = frozenset(
    {
        *map(code_of, _NODE_MISSES),
        Code.NO_NODE,
        Code.NO_RELAY,
        Code.VOTES_STOPPED,
        Code.NODE_GAVE_UP,
        HeightSkipped.code,
        AwaitsVote.code,
        BlockStuck.code,
        LeftBehind.code,
        NodeQuiet.code,
        NodeVotesNil.code,
    }
)
"""The codes whose remedy concerns all of a validator's nodes, since any one could have prevented the problem.

Every other problem that concerns a node names it.
"""

GENERAL_CODES: Final[Mapping[str, str]] = {
    Code.NO_RELAY: Code.NO_NODE,
    Code.CUT_OFF: Code.TOO_FEW,
    Removed.code: Code.NOT_READY,
    Code.VOTES_STOPPED: ChainUnseen.code,
}
"""For a code that narrows down a released one, that code. `cmkms doctor` reports both, so that scripts keep working."""
