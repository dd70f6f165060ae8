"""Order several chains by their verdicts, and summarize them for a display that has one headline."""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import asdict, replace

from cmkms.core.votes.hrs import NEVER
from cmkms.monitoring.chain_status import ChainStatus, InclusionState
from cmkms.monitoring.status import NodeStatus
from cmkms.monitoring.summaries import group_by_message, name_some, summarize_problems
from cmkms.monitoring.verdict import Outcome, Severity, Verdict

NO_CHAINS: Final = "no chains are configured"

_SEVERITIES: Final = (Severity.ERROR, Severity.WARNING, Severity.GOOD)
_OVERRIDING: Final = frozenset({Outcome.DANGER, Outcome.MISSING_BLOCKS, Outcome.NOT_SIGNING, Outcome.UNCONFIRMED})
"""Outcomes that lead the headline even if other chains can sign."""


class Summary(Verdict, frozen=True):
    """A verdict for all chains."""

    count: str = ""
    """With several chains, a phrase such as "for 23 of 24 chains"."""
    advice_for: str = ""
    """The chains to which the advice applies, unless it applies to all."""

    def headline(self, opening: str) -> str:
        """Return the headline, given the outcome's words in the case that a display prefers."""
        return ", ".join(filter(None, (f"{opening} {self.count}".strip(), self.extent)))


def worst_first(status: NodeStatus) -> list[ChainStatus]:
    return sorted(status.chains, key=_listing_order)


def _listing_order(chain: ChainStatus) -> tuple[int, ...]:
    """Sort by outcome and tone, then put chains with a problem first, and then those with less fault tolerance."""
    verdict = chain.verdict
    # A tombstoned validator's other signer is still a danger to the other chains.
    outcome = Outcome.DANGER if verdict.is_danger else verdict.outcome
    problem_rank = 0 if verdict.reasons else 1
    return [*Outcome].index(outcome), _SEVERITIES.index(verdict.tone), problem_rank, chain.spare


def one_line_each(chains: Iterable[ChainStatus]) -> list[str]:
    """Return a line for each distinct verdict, which starts with its chains."""
    return [*summarize_problems((chain.chain_id, chain.verdict.explanation) for chain in chains)]


def summary(status: NodeStatus) -> Summary:
    """Return the only chain's verdict, or one that counts the chains and gives the advice for the worst."""
    ranked = worst_first(status)
    if not ranked:
        return Summary(Outcome.CANNOT_SIGN, reasons=(NO_CHAINS,))
    worst = Summary(**asdict(ranked[0].verdict))
    if len(ranked) == 1:
        return worst
    return _with_all_problems(_with_joint_headline(worst, ranked), ranked)


def _with_joint_headline(worst: Summary, ranked: Sequence[ChainStatus]) -> Summary:
    """Give the worst chain's verdict a headline for all chains, such as "CAN SIGN for 23 of 24 chains".

    While any chain can sign, the headline says so, unless another one has an `_OVERRIDING` outcome.
    """
    verdicts = [chain.verdict for chain in ranked]
    signing = [chain for chain in ranked if chain.verdict.outcome is Outcome.CAN_SIGN]
    leading = verdicts[0]
    if signing:
        leading = next(verdict for verdict in verdicts if verdict.outcome in {*_OVERRIDING, Outcome.CAN_SIGN})
    match leading.outcome:
        case Outcome.CAN_SIGN:
            extent = _weakest_prospects(signing)
        case Outcome.MISSING_BLOCKS:
            extent = ""  # Each chain's line has its own count.
        case _:
            extent = leading.extent
    with_same_outcome = [verdict for verdict in verdicts if verdict.outcome is leading.outcome]
    preposition = "on" if leading.outcome in _OVERRIDING else "for"
    return replace(
        worst,
        outcome=leading.outcome,
        extent=extent,
        count=f"{preposition} {len(with_same_outcome)} of {len(ranked)} chains",
        tone=min((verdict.tone for verdict in verdicts), key=_SEVERITIES.index),
        since=max(verdict.since for verdict in with_same_outcome) if leading is verdicts[0] else "",
        evidence=_evidence(signing),
    )


def _weakest_prospects(signing: Sequence[ChainStatus]) -> str:
    """Describe the lowest fault tolerance, and name the chains if only some of them have none left."""
    weakest = min(signing, key=lambda chain: chain.spare)
    prospects = replace(weakest, next=NEVER).prospects  # The starting height applies to that chain alone.
    names = [chain.chain_id for chain in signing if chain.spare == weakest.spare]
    if weakest.spare or len(names) == len(signing):
        return prospects
    return f"{prospects} for {name_some(names)}"


def _with_all_problems(worst: Summary, ranked: Sequence[ChainStatus]) -> Summary:
    """List every chain's problems in the summary, and name the chains to which its advice applies."""
    by_chain = {chain.chain_id: chain.verdict for chain in ranked}
    main_problems = [(chain_id, verdict.why) for chain_id, verdict in by_chain.items() if verdict.why]
    main_reasons = {*verdict.reasons for verdict in by_chain.values()}
    others: list[tuple[str, str]] = []
    for chain_id, verdict in by_chain.items():
        others += ((chain_id, other) for other in verdict.others if other not in main_reasons)
    # The first group has the worst chain, and any others that need the same advice.
    chains_by_advice = group_by_message((chain_id, verdict.advice) for chain_id, verdict in by_chain.items())
    joint_advice, advised = next(iter(chains_by_advice.items()))
    return replace(
        worst,
        reasons=tuple(summarize_problems(main_problems, len(ranked))),
        others=tuple(summarize_problems(others, len(ranked))),
        advice=joint_advice if len(advised) > 1 else worst.advice,
        advice_for="" if len(advised) == len(ranked) else name_some(advised),
    )


def _evidence(chains: Sequence[ChainStatus]) -> str:
    inclusions = [(chain.chain_id, chain.inclusion) for chain in chains]
    blocks = [
        f"block {inclusion.height} of {name}"
        for name, inclusion in inclusions
        if inclusion.state == InclusionState.INCLUDED
    ]
    unchecked = [name for name, inclusion in inclusions if inclusion.state == InclusionState.UNCHECKED]
    clauses = []
    if blocks:
        clauses.append(f"precommits found in {name_some(blocks)}")
    if unchecked:
        clauses.append(f"inclusion is not checked for {name_some(unchecked)}")
    clauses += [
        f"{name} is {inclusion.text}" for name, inclusion in inclusions if inclusion.state == InclusionState.STANDBY
    ]
    return "; ".join(clauses)
