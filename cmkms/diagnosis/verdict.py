"""Derive each chain's verdict: what is happening, why, and one thing to do.

`cmkms status`, `--check`, `cluster wait`, `doctor`, the status page, `/readyz` and the metrics all render it.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.votes.hrs import NEVER
from cmkms.diagnosis.concerns import ISOLATING, Concern, concerns
from cmkms.monitoring.chain_status import ChainStatus, Inclusion
from cmkms.monitoring.health import Code
from cmkms.monitoring.status import NodeStatus, Tone
from cmkms.monitoring.summaries import group_by_message, name_some, summarize_problems
from cmkms.problems import Verbatim
from cmkms.problems.inclusion import ChainUnseen, MissesShared
from cmkms.problems.manual import remedy_for


class Outcome(StrEnum):
    """The opening words of a headline, in the order in which several chains need attention."""

    DANGER = "Danger"
    MISSING_BLOCKS = "Missing blocks"
    NOT_SIGNING = "Not signing"
    CANNOT_SIGN = "Cannot sign"
    CUT_OFF = "Replica cut off"
    NODE_GAVE_UP = "Node gave up"
    CONFIRMATION_NEEDED = "Confirmation needed"
    NO_NODE = "No node is connected"
    TOMBSTONED = "Tombstoned"
    JAILED = "Jailed"
    UNCONFIRMED = "Votes unconfirmed"
    CAN_SIGN = "Can sign"


_TONES: Final[tuple[Tone, ...]] = ("bad", "doubt", "good")
_OVERRIDING: Final = frozenset({Outcome.DANGER, Outcome.MISSING_BLOCKS, Outcome.NOT_SIGNING, Outcome.UNCONFIRMED})
"""Outcomes that lead the headline even if other chains can sign."""


class Verdict(Struct, frozen=True):
    """The state of one chain, or a summary of several.

    Attributes:
        extent: The rest of the headline, such as the fault tolerance or the number of missed blocks.
        since: When this state began, as an RFC 3339 timestamp. Empty if unknown.
        reasons: The main problem, for which there is a `code` in the manual, and `advice`.
        others: Unrelated and less urgent problems.
        evidence: The block that justifies a green headline, or why there is none if that is not a problem.
        passes_check: Whether the replicas are ready, and votes are being signed or none is due.
        count: In a summary, a phrase such as "for 23 of 24 chains". The advice is for the chains in `advice_for`.
    """

    outcome: Outcome
    extent: str = ""
    since: str = ""
    tone: Tone = "bad"
    code: str = ""
    reasons: tuple[str, ...] = ()
    advice: str = ""
    others: tuple[str, ...] = ()
    evidence: str = ""
    passes_check: bool = False
    count: str = ""
    advice_for: str = ""

    @property
    def headline(self) -> str:
        return ", ".join(filter(None, (f"{self.outcome.upper()} {self.count}".strip(), self.extent)))

    @property
    def why(self) -> str:
        """The reasons on one line, which makes sense without the headline."""
        context = {Outcome.NO_NODE: self.outcome.lower(), Outcome.MISSING_BLOCKS: f"missed {self.extent}"}
        return ": ".join(filter(None, (context.get(self.outcome), "; ".join(self.reasons))))

    @property
    def explanation(self) -> str:
        """That line, followed by the advice unless it is generic."""
        return self.why if self.advice == remedy_for(Verbatim.code) else f"{self.why}. {self.advice[:-1]}"


def verdicts(status: NodeStatus) -> list[tuple[ChainStatus, Verdict]]:
    """Return each chain with its verdict, worst first."""
    found = ((chain, _verdict(status, chain, problems)) for chain, problems in concerns(status))
    return sorted(found, key=lambda one: _rank(*one))


def _rank(chain: ChainStatus, verdict: Verdict) -> tuple[int, ...]:
    urgency = 0 if chain.is_danger else [*Outcome].index(verdict.outcome)
    return urgency, _TONES.index(verdict.tone), not verdict.reasons, chain.spare or 0


def _verdict(status: NodeStatus, chain: ChainStatus, found: list[Concern]) -> Verdict:
    verdict = _outage(status, chain, found) or _able(chain, found)
    is_failing = chain.missing or chain.jail or status.has_lost_node(chain)
    passes_check = chain.is_ready and not is_failing and (not chain.is_unconfirmed or _is_voting_unseen(chain))
    verdict = replace(verdict, passes_check=passes_check)
    if not found:
        return verdict
    main = found[0]
    said = "\n".join(found[0].reasons)
    others = tuple(reason for concern in found[1:] for reason in concern.reasons if reason not in said)
    return replace(verdict, code=main.code, reasons=main.reasons, advice=main.advice, others=others)


def _is_voting_unseen(chain: ChainStatus) -> bool:
    """Return True if the node keeps getting votes signed at heights that no endpoint shows."""
    is_unseen = chain.inclusion is not None and chain.inclusion.code == ChainUnseen.code
    is_ahead = chain.signed_height > (chain.on_chain.height if chain.on_chain else 0) + 1
    return is_unseen and is_ahead and bool(chain.signed_at) and not chain.has_stalled


def _outage(status: NodeStatus, chain: ChainStatus, found: list[Concern]) -> Verdict | None:
    if chain.jail == "Tombstoned":
        return Verdict(Outcome.TOMBSTONED)
    if chain.is_danger:
        return Verdict(Outcome.DANGER, "this validator may double-sign")
    if chain.jail:
        able = "but the replicas are ready to sign" if status.served(chain) else "and no node is connected"
        return Verdict(Outcome.JAILED, able if chain.can_sign else "and the replicas cannot sign")
    if chain.missing is not None:
        return Verdict(Outcome.MISSING_BLOCKS, chain.missing.extent(chain.on_chain), chain.missing.since)
    if not chain.can_sign:
        return _unable(status, chain, found[0])
    if Code.NODE_GAVE_UP in chain.warnings:
        return Verdict(Outcome.NODE_GAVE_UP, "so nothing is being signed")
    if chain.operator_task:
        is_urgent = not status.served(chain) or (chain.is_unconfirmed and chain.has_stalled)
        return Verdict(Outcome.CONFIRMATION_NEEDED, "before the next vote", tone="bad" if is_urgent else "doubt")
    return None if status.served(chain) else Verdict(Outcome.NO_NODE, "so nothing is being signed")


def _unable(status: NodeStatus, chain: ChainStatus, main: Concern) -> Verdict:
    """Return the verdict of a replica that cannot sign, which may not know whether the others can."""
    if main.code == Code.CUT_OFF:
        return Verdict(Outcome.CUT_OFF, "but the validator is still voting", chain.since)
    if main.code in ISOLATING and len(chain.participants) > chain.needed and chain.guard.state == "armed":
        return Verdict(Outcome.CUT_OFF, f"so {status.id} cannot tell whether the others are signing", chain.since)
    reached = sum(not member.is_offline for member in chain.participants)
    sees = f"as far as {status.id} can tell: it can reach {reached} of {len(chain.participants)} replicas"
    is_unsure = main.code == Code.TOO_FEW and 0 < chain.needed <= len(chain.participants) - reached
    return Verdict(Outcome.CANNOT_SIGN, sees if is_unsure else "", chain.since)


def _able(chain: ChainStatus, found: list[Concern]) -> Verdict:
    """Return the verdict of a cluster that can sign for a connected node. Only this one can be green."""
    if chain.has_stalled:
        tone: Tone = "bad" if chain.is_unconfirmed else "doubt"  # Without `rpc`, the chain may merely be halted.
        return Verdict(Outcome.NOT_SIGNING, "although the replicas are ready", chain.signed_at, tone)
    if chain.is_unconfirmed:
        extent = "although they are being signed" if _is_voting_unseen(chain) else "although the replicas can sign"
        return Verdict(Outcome.UNCONFIRMED, extent, tone="doubt")
    known = chain.inclusion or Inclusion("unchecked", "inclusion is not checked by this replica's release")
    is_good = known.state in {"included", "standby"} and all(one.code == MissesShared.code for one in found)
    evidence = "" if known.state == "not-due" else known.text
    tone = "bad" if chain.alarm else "good" if is_good else "doubt"
    return Verdict(Outcome.CAN_SIGN, chain.prospects, "" if found else chain.since, tone, evidence=evidence)


def summary(status: NodeStatus) -> Verdict:
    """Return the only chain's verdict, or one that counts the chains and gives the advice for the worst."""
    found = verdicts(status)
    if len(found) <= 1:
        return found[0][1] if found else Verdict(Outcome.CANNOT_SIGN, reasons=tuple(obstacles(status)))
    able = [chain for chain, one in found if one.outcome is Outcome.CAN_SIGN]
    total = len(found)
    leading = next(one for _, one in found if not able or one.outcome in {*_OVERRIDING, Outcome.CAN_SIGN})
    alike = [one for _, one in found if one.outcome is leading.outcome]
    extent = "" if leading.outcome is Outcome.MISSING_BLOCKS else leading.extent
    if leading.outcome is Outcome.CAN_SIGN:
        weakest = min(able, key=lambda chain: chain.spare or 0)
        names = [chain.chain_id for chain in able if chain.spare == weakest.spare]
        whose = f" for {name_some(names)}" if not weakest.spare and len(names) < len(able) else ""
        extent = replace(weakest, next=NEVER).prospects + whose
    worst = found[0][1]
    said = {reason for _, one in found for reason in one.reasons}
    others = ((chain.chain_id, other) for chain, one in found for other in one.others if other not in said)
    advice, advised = next(iter(group_by_message((chain.chain_id, one.advice) for chain, one in found).items()))
    return replace(
        worst,
        outcome=leading.outcome,
        extent=extent,
        count=f"{'on' if leading.outcome in _OVERRIDING else 'for'} {len(alike)} of {total} chains",
        tone=min((one.tone for _, one in found), key=_TONES.index),
        since=max(one.since for one in alike) if leading is worst else "",
        reasons=tuple(summarize_problems(((chain.chain_id, one.why) for chain, one in found if one.why), total)),
        others=tuple(summarize_problems(others, total)),
        advice=advice if len(advised) > 1 else worst.advice,
        advice_for="" if len(advised) == total else name_some(advised),
        evidence=_evidence(able),
    )


def _evidence(chains: list[ChainStatus]) -> str:
    known = {chain.chain_id: chain.inclusion for chain in chains if chain.inclusion}
    blocks = name_some([f"block {one.height} of {name}" for name, one in known.items() if one.state == "included"])
    unchecked = name_some([name for name, one in known.items() if one.state == "unchecked"])
    clauses = (blocks and f"precommits found in {blocks}", unchecked and f"inclusion is not checked for {unchecked}")
    standby = (f"{name} is {one.text}" for name, one in known.items() if one.state == "standby")
    return "; ".join(filter(None, (*clauses, *standby)))


def one_line_each(found: Iterable[tuple[ChainStatus, Verdict]]) -> list[str]:
    """Return a line for each distinct verdict, which starts with its chains."""
    return [*summarize_problems((chain.chain_id, verdict.explanation) for chain, verdict in found)]


def obstacles(status: NodeStatus) -> list[str]:
    """Return the reasons why the cluster cannot sign or is in danger of double-signing, if any."""
    unready = verdicts(status.restricted_to({chain.chain_id for chain in status.chains if not chain.is_ready}))
    return one_line_each(unready) if status.chains else ["no chains are configured"]
