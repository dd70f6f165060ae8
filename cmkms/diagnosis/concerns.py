"""List a chain's independent problems, most urgent first, each with one thing to do.

A problem's consequences are left out. Advice is chosen by problem code and remedy, never by matching message text.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import repeat
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.health import Code, ReplicaHealth
from cmkms.monitoring.miss_causes import CAUSE_OF, CAUSES, MissCause, code_of, describe
from cmkms.monitoring.missed_blocks import Missing
from cmkms.monitoring.status import NodeStatus, ProblemStatus
from cmkms.monitoring.summaries import merge_subjects
from cmkms.problems import Problem, Remedy, Verbatim
from cmkms.problems.container import adapt_advice
from cmkms.problems.guards import KeyTaken, SentriesSilent
from cmkms.problems.host import DiskSlow, NoiseIdentityMissing, ReplicaPaused, RestartNeeded
from cmkms.problems.inclusion import ChainHalted, ChainUnseen, MissesShared, ProposalsLost, VotesSlow
from cmkms.problems.manual import remedy_for
from cmkms.problems.network import RelayRejects, ReplicasTooFar
from cmkms.problems.signing import NotListed, QuorumAwaitsBlock, Removed, TurnedAway

_DOCTOR: Final = Remedy(("cmkms", "doctor"))
_KEY_CHECK: Final = Remedy(("cmkms", "key", "check"), first="restore access to the key")
_START: Final = Remedy(("sudo", "systemctl", "start", "cmkms"))
_IF_CUT_OFF: Final = "check this host's network. If those replicas are in fact stopped, find and stop the other signer"
_NODE_IS_BACK: Final = "wait a few blocks, because the node is back. If it disconnects again, read its log"
_IF_HOST_LOST: Final = (
    "check the node's host and the network. If the host is lost, follow docs/OPERATING.md#replacing-a-lost-node-host"
)
_UNREACHABLE: Final = frozenset({"timeout", "unreachable", "unresolved"})

_STALLS: Final = frozenset({DiskSlow.code, ReplicaPaused.code})
ISOLATING: Final = frozenset({*_STALLS, Code.THIS_MACHINE, ReplicasTooFar.code})
"""Local problems that make healthy peers look unresponsive."""
_VAGUE: Final = frozenset({Code.NO_ANSWER, Code.NO_LEADER, Code.LEADER_CUT_OFF})
"""Obstacles that say only that the replicas are not responding."""
_UNANSWERED: Final = (MissCause.NO_QUORUM, MissCause.SLOW_REPLICAS, MissCause.DISK)
"""The same for a vote that is on hold."""
_STOPPED_GUARDS: Final = frozenset({MissCause.NO_QUORUM, MissCause.DISK, MissCause.VERIFICATION})
"""Causes of a miss for which the current obstacle gives the specifics."""
_RPC_FAILS = "rpc-fails"
_LINK_DOWN = "link-down"
_TASKS: Final = (Code.CONFIRMATION_NEEDED, Code.NODE_GAVE_UP)


class Concern(NamedTuple):
    """One problem, and what to do about it. Without an `instruction`, the manual's remedy for its code applies."""

    code: str
    reasons: tuple[str, ...]
    instruction: str = ""

    @property
    def advice(self) -> str:
        text = adapt_advice(self.instruction or remedy_for(self.code) or remedy_for(Verbatim.code))
        return f"{text[0].upper()}{text[1:].removesuffix('.')}."


def concerns(status: NodeStatus) -> Iterator[tuple[ChainStatus, list[Concern]]]:
    local = [*_local(status)]
    guard_tasks = status.guard_tasks()
    for chain in status.chains:
        stopping = [*_stopping(status, chain, local)]
        tasks = [Concern(Verbatim.code, (task,)) for task in guard_tasks.get(chain.chain_id, ())]
        # A node must not be started before a state file has been applied.
        urgent = tasks + stopping if chain.can_sign and not (chain.alarm or status.served(chain)) else stopping + tasks
        yield chain, _ranked(chain, [*urgent, *_degrading(status, chain), *_surroundings(status, chain), *local])


def _ranked(chain: ChainStatus, found: list[Concern]) -> list[Concern]:
    if not found:
        return [Concern(Code.NO_SPARE, ())] if chain.code == Code.NO_SPARE else []
    main, *others = sorted(dict.fromkeys(found), key=lambda one: one.code in {MissesShared.code, ChainHalted.code})
    if main.code in {*_STALLS, code_of(MissCause.DISK)}:
        others = [one for one in others if one.code not in {*_STALLS, Code.NO_SPARE, VotesSlow.code, _LINK_DOWN}]
    return [main, *(_rpc_facts(chain) if one.code == _RPC_FAILS else one for one in others)]


def _stopping(status: NodeStatus, chain: ChainStatus, local: list[Concern]) -> Iterator[Concern]:
    """Yield what endangers the key, or keeps its votes from counting."""
    if chain.jail == "Tombstoned":  # Resuming is pointless, but another signer may still endanger other chains.
        yield Concern(Code.TOMBSTONED, (chain.notice, _diagnosis(chain)) if chain.is_danger else (chain.notice,))
        return
    if chain.is_danger:
        has_stopped = any(member.remedy == KeyTaken().remedy for member in chain.participants)
        yield Concern(chain.code, (_diagnosis(chain),), KeyTaken().instruction if has_stopped else chain.instruction)
    elif outage := _why_excluded(status, chain) or _outage(status, chain, local):
        yield outage
    if chain.jail:  # Unjailing comes second, or the validator would be jailed again.
        yield Concern(Code.JAILED, (chain.notice,))


def _why_excluded(status: NodeStatus, chain: ChainStatus) -> Concern | None:
    members = chain.roster.members if chain.roster else chain.guard.members
    peers = status.peers
    if members and status.id not in members:
        problem: Problem = Removed(status.id, chain.chain_id)
    elif not chain.can_sign and peers and all(peer.rejects_us for peer in peers):
        problem = (NotListed if chain.guard.state == "unborn" else TurnedAway)(tuple(peer.id for peer in peers))
    else:
        return None
    return Concern(problem.code, (problem.diagnosis,), problem.instruction)


def _outage(status: NodeStatus, chain: ChainStatus, local: list[Concern]) -> Concern | None:
    missing = None if chain.jail else chain.missing
    stall = next((one for one in local if one.code in _STALLS), None)
    if stall and missing and missing.cause is MissCause.DISK:
        return _cause(status, chain, missing)
    if not chain.can_sign or chain.alarm:
        obstacle = _obstacle(status, chain)
        obstacle = obstacle if missing is None else _obstacle_or_cause(status, chain, obstacle, missing)
        return _why_cut_off(status, chain, local) or obstacle
    if task := next((code for code in _TASKS if code in chain.warnings), None):
        return _with_sentries(chain, Concern(task, (chain.diagnosis or chain.operator_task,), chain.instruction))
    if missing is not None:
        return _cause(status, chain, missing)
    if not status.served(chain):
        return next((one for one in local if one.code == NoiseIdentityMissing.code), _no_node(chain))
    return stall or (None if chain.jail else _unconfirmed(chain))


def _why_cut_off(status: NodeStatus, chain: ChainStatus, local: list[Concern]) -> Concern | None:
    """Return the evidence, if there is any, that the peers only look unresponsive from this host."""
    offline = [member.replica for member in chain.participants if member.is_offline]
    known = chain.inclusion
    is_unanswered = (chain.cause or chain.code) in {*_VAGUE, Code.TOO_FEW, *map(code_of, _UNANSWERED)}
    if not is_unanswered and not (offline and chain.guard.state == "unborn"):
        return None
    if cause := next((one for one in local if one.code in ISOLATING), None):
        return cause
    last = max(chain.signed_height, chain.guard.height)  # The peers may have signed one more height, and then stopped.
    if len(offline) >= chain.needed and known and known.state == "included" and known.height > last + 1:
        why = f"{status.id} cannot reach {', '.join(offline)}, but {known.text}"
        return Concern(Code.CUT_OFF, (why,), _IF_CUT_OFF)
    return None


def _diagnosis(chain: ChainStatus) -> str:
    return chain.diagnosis or chain.alarm or chain.waiting_for


def _obstacle(status: NodeStatus, chain: ChainStatus) -> Concern:
    code = chain.cause or chain.code
    reasons = (_diagnosis(chain),)
    lacking = _replicas(status, chain.participants)
    match code:
        case Code.TOO_FEW if lacking:
            needed = f"{chain.needed} of {len(chain.participants)} replicas are needed to sign"
            return Concern(code, (needed, *lacking.reasons), lacking.instruction)
        case Code.NO_ANSWER if lacking:
            return Concern(code, reasons, lacking.instruction)
        case Code.KEY_FAILS:
            return Concern(code, reasons, replace(_KEY_CHECK, replica=status.leader_id).render(status.id))
        case _ if chain.notice and chain.guard.state == "unborn":  # The old signer may still be running.
            return Concern(code, (*reasons, chain.notice), chain.instruction)
        case Code.NOT_READY if not chain.cause:  # Earlier releases used this code for any precondition.
            return Concern(Verbatim.code, reasons)
    return _with_sentries(chain, Concern(code, reasons, chain.instruction))


def _obstacle_or_cause(status: NodeStatus, chain: ChainStatus, obstacle: Concern, missing: Missing) -> Concern:
    """Choose between the current obstacle and the cause of the last miss, whichever is more specific."""
    is_specific = chain.instruction or chain.code == Code.TOO_FEW or CAUSES[missing.cause].is_general
    if not is_specific or chain.code in {*_VAGUE, Code.NODE_HANGS}:
        return _cause(status, chain, missing)
    first, *others = obstacle.reasons
    first = describe(missing.cause, first) if missing.cause in _STOPPED_GUARDS else first
    return obstacle._replace(reasons=(first, *others))


def _cause(status: NodeStatus, chain: ChainStatus, missing: Missing) -> Concern:
    cause = Concern(code_of(missing.cause), (missing.why,))
    if missing.cause is not MissCause.NO_NODE:
        return _with_sentries(chain, cause)
    if status.served(chain) or any(link.state == "waiting" for link in chain.connections):  # The node is running.
        lacking = _replicas(status, chain.participants) or Concern("", (), _NODE_IS_BACK)
        return cause._replace(reasons=cause.reasons + lacking.reasons, instruction=lacking.instruction)
    return (found := _no_node(chain))._replace(reasons=(describe(missing.cause, "; ".join(found.reasons)),))


def _with_sentries(chain: ChainStatus, concern: Concern) -> Concern:
    """Blame the sentries for a wait only if one is failing, or they show no new blocks."""
    needs_proof = concern.code in {QuorumAwaitsBlock.code, Code.CONFIRMATION_NEEDED}
    if needs_proof and chain.rpc and not any(endpoint.is_up for endpoint in chain.rpc):
        # A sentry's proof is safer than an operator's confirmation.
        fallback = f" Failing that, {concern.advice[0].lower()}{concern.advice[1:]}" if chain.remedy else ""
        reasons = concern.reasons + _rpc_facts(chain).reasons
        return Concern(concern.code, reasons, remedy_for(code_of(MissCause.VERIFICATION)) + fallback)
    if concern.code not in {SentriesSilent.code, code_of(MissCause.VERIFICATION)}:
        return concern
    if chain.rpc and not chain.rpc_lines and (chain.missing or not chain.is_unconfirmed):
        return concern._replace(code="verification-pending")
    return concern._replace(reasons=concern.reasons + chain.rpc_lines)


def _no_node(chain: ChainStatus) -> Concern:
    if chain.foreign_nodes:
        return Concern(Code.OTHER_CHAIN, chain.foreign_nodes)
    if rejection := chain.warnings.get(RelayRejects.code):
        return Concern(RelayRejects.code, (rejection,))
    reasons = merge_subjects((_without_hints(link.detail), link.address) for link in chain.connections if link.detail)
    code = "no-relay" if any(node.is_relay for node in chain.nodes) else Code.NO_NODE
    # A host that refuses the connection is up, and starting its node is quicker than replacing it.
    is_host_lost = bool(reasons) and all(link.reason in _UNREACHABLE for link in chain.connections)
    return Concern(code, reasons, _IF_HOST_LOST if is_host_lost else "")


def _unconfirmed(chain: ChainStatus) -> Concern | None:
    if (known := chain.inclusion) is None or not (chain.is_unconfirmed or chain.has_stalled):
        return None
    if not chain.is_unconfirmed:
        return Concern("node-quiet", ("the node is not asking for votes, and without `rpc` the reason is unknown",))
    if known.code != ChainUnseen.code:
        return Concern(known.code, (known.text,))
    if not chain.has_stalled:
        return Concern(known.code, (known.text, *chain.rpc_lines))
    why = "the node has stopped advancing, and no sentry shows whether the chain is halted"
    return Concern("votes-stopped", (why, *(_rpc_facts(chain).reasons or [known.text])))


def _degrading(status: NodeStatus, chain: ChainStatus) -> Iterator[Concern]:
    """Yield the problems that do not stop the votes."""
    is_voting = chain.is_ready and not (chain.missing or chain.operator_task or chain.has_stalled)
    if chain.notice and not chain.jail and (is_voting or (chain.on_chain and chain.on_chain.is_outside)):
        yield Concern(chain.code, ((is_voting and chain.diagnosis) or chain.notice,))
    # A relay's rejection, which is among the warnings, explains why this replica reaches no node.
    explained = status.id if RelayRejects.code in chain.warnings else None
    members = [member for member in chain.participants if member.trouble or member.replica != explained]
    if chain.is_ready and (lacking := _replicas(status, members)):
        yield lacking
    if chain.is_ready and chain.key_notice and not any(member.key == chain.key_notice for member in chain.participants):
        yield Concern("key-unavailable", (chain.key_notice,))
    if is_voting and (slow := chain.warnings.get(VotesSlow.code)) and chain.timeline:
        yield Concern(VotesSlow.code, (slow,), remedy_for(code_of(CAUSE_OF[next(iter(chain.timeline))])))
    elif is_voting and (lost := chain.warnings.get(ProposalsLost.code)):
        yield Concern(ProposalsLost.code, (lost,))
    covered = {*_TASKS, VotesSlow.code, ProposalsLost.code}
    yield from (Concern(code, (text,)) for code, text in chain.warnings.items() if code not in covered)


def _surroundings(status: NodeStatus, chain: ChainStatus) -> Iterator[Concern]:
    """Yield the problems of the sentries, of a spare node or relay, and of the chain itself."""
    known = chain.inclusion
    # An endpoint that shows a halted chain is not at fault.
    if chain.rpc_lines and not (known and known.code and chain.rpc and all(one.is_up for one in chain.rpc)):
        yield Concern(_RPC_FAILS, chain.rpc_lines)
    if chain.foreign_nodes and status.served(chain):
        yield _no_node(chain)
    if chain.relay_notice:
        yield Concern(chain.relay_notice.code, (chain.relay_notice.diagnosis,), chain.relay_notice.instruction)
    if known and known.code and known.state == "not-due":
        yield Concern(known.code, (known.text,))


def _local(status: NodeStatus) -> Iterator[Concern]:
    """Yield this host's problems. A restart comes last, because the others may keep the replica from starting."""
    problems = zip(status.troubles, status.problems or repeat(ProblemStatus(Verbatim.code)), strict=False)
    for text, problem in sorted(problems, key=lambda one: one[1].code == RestartNeeded.code):
        yield Concern(problem.code, (problem.diagnosis or text,), problem.instruction)
    if status.advice:
        yield Concern(ReplicasTooFar.code, (status.advice,))
    for peer in filter(lambda peer: peer.reported_by, status.peers):
        why = f"{status.id} is not connected to {peer.id}, although {peer.reported_by} is: {peer.detail}"
        yield Concern(_LINK_DOWN, (why,))


def _replicas(status: NodeStatus, participants: Iterable[ReplicaHealth]) -> Concern | None:
    """Describe the replicas that are not taking part. Starting a stopped one is the quickest repair."""
    if not (
        lacking := sorted((one for one in participants if one.trouble or one.node), key=lambda one: not one.is_offline)
    ):
        return None
    remedy = _remedy(lacking[0])
    # A problem's own remedy may change the whole cluster, so it must not run on several replicas at once.
    names = [member.replica for member in (lacking[:1] if lacking[0].remedy else lacking) if _remedy(member) == remedy]
    instruction = replace(remedy, replica=remedy.replica or " and ".join(names)).render(status.id)
    if remedy == _START:
        instruction += ". If it is running already, check the network"
    return Concern(
        Code.NO_SPARE, merge_subjects((_why_lacking(member), member.replica) for member in lacking), instruction
    )


def _why_lacking(member: ReplicaHealth) -> str:
    text = member.diagnosis or member.trouble or member.node
    return _without_hints(text) if member.guard else text  # Only a key store's own error says how to restore access.


def _remedy(member: ReplicaHealth) -> Remedy:
    return member.remedy or (_START if member.is_offline else _DOCTOR if member.guard or member.node else _KEY_CHECK)


def _rpc_facts(chain: ChainStatus) -> Concern:
    return Concern(_RPC_FAILS, tuple(map(_without_hints, chain.rpc_lines)))


def _without_hints(text: str) -> str:
    """Drop the hints that follow a connection error or a peer's message. `cmkms doctor` shows them."""
    return re.split("[.;] ", text)[0]
