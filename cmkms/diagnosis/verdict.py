"""Apply the table in `rules.py` to get each chain's verdict: what is happening, why, and one thing to do.

`cmkms status`, its JSON, `--check`, `cluster wait`, `doctor`, the status page, `/readyz` and the metrics all render it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.core.votes.hrs import NEVER
from cmkms.diagnosis.facts import Concern, Facts, gather_facts
from cmkms.diagnosis.rows import NO_PROBLEM, Cause, Headline, Outcome, Reported, Topic, render
from cmkms.diagnosis.rules import ABOUT_EVERY_NODE, CONSEQUENCES, RULES
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.status import NodeStatus, Tone
from cmkms.monitoring.summaries import group_by_message, name_some, summarize_problems
from cmkms.problems import Verbatim
from cmkms.problems.manual import remedy_for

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
        """`why`, followed by the advice unless that is generic."""
        if self.advice == remedy_for(Verbatim.code):
            return self.why
        return f"{self.why}. {self.advice.removesuffix('.')}"


def verdicts(status: NodeStatus) -> list[tuple[ChainStatus, Verdict]]:
    """Return each chain with its verdict, worst first."""
    pairs = ((facts.chain, verdict_of(facts)) for facts in gather_facts(status))
    return sorted(pairs, key=lambda pair: _listing_order(*pair))


def _listing_order(chain: ChainStatus, verdict: Verdict) -> tuple[int, ...]:
    """Sort by outcome and tone, then put chains with a problem first, and then those with less fault tolerance."""
    # A tombstoned validator's other signer is still a danger to the other chains.
    outcome = Outcome.DANGER if chain.is_danger else verdict.outcome
    problem_rank = 0 if verdict.reasons else 1
    return [*Outcome].index(outcome), _TONES.index(verdict.tone), problem_rank, chain.spare or 0


def matching_rows(facts: Facts) -> Iterator[tuple[Cause | Reported, Sequence[Concern]]]:
    """Yield each row that reports a problem, with its concerns, most urgent first."""
    covered: set[Topic] = set()
    for row in RULES:
        if isinstance(row, Headline) or row.topic in covered:
            continue
        if concerns := row.concerns(facts):
            yield row, concerns
            if row.topic is not None:
                covered.add(row.topic)


def headline_row(facts: Facts, main_code: str) -> Headline:
    return next(row for row in RULES if isinstance(row, Headline) and row.applies(facts, main_code))


def verdict_of(facts: Facts) -> Verdict:
    concerns = [concern for _, of_row in matching_rows(facts) for concern in of_row]
    headline = headline_row(facts, concerns[0].code if concerns else NO_PROBLEM)
    # If no vote is due, a row has already said why.
    shows_evidence = headline.outcome is Outcome.CAN_SIGN and facts.inclusion.state != "not-due"
    verdict = Verdict(
        headline.outcome,
        render(headline.extent, facts),
        render(headline.since, facts),
        headline.tone,
        evidence=facts.inclusion.text if shows_evidence else "",
        passes_check=_passes_check(facts),
    )
    if not concerns:
        return verdict
    main, *others = dict.fromkeys(concerns)  # A problem that two rows report keeps its higher rank.
    advice = _advice(main, facts.chain)
    return replace(verdict, code=main.code, reasons=main.reasons, advice=advice, others=_unrelated(main, others))


def _advice(main: Concern, chain: ChainStatus) -> str:
    """Return what to do, and name the nodes if that speaks of "the node" although there are several."""
    addresses = [*chain.distinct_nodes.values()]
    if main.code in ABOUT_EVERY_NODE and len(addresses) > 1:
        return f"{main.advice} This applies to each of the validator's nodes: {name_some(addresses)}."
    return main.advice


def _unrelated(main: Concern, others: Iterable[Concern]) -> tuple[str, ...]:
    """Return the other problems' reasons, without those that the main problem causes or already quotes."""
    consequences = CONSEQUENCES.get(main.code, ())
    quoted = "\n".join(main.reasons)
    unrelated: list[str] = []
    for concern in others:
        if concern.code not in consequences:
            unrelated += (reason for reason in concern.briefly or concern.reasons if reason not in quoted)
    return tuple(unrelated)


def _passes_check(facts: Facts) -> bool:
    chain = facts.chain
    if not chain.is_ready or facts.status.has_lost_node(chain):
        return False
    if chain.missing or chain.jail or facts.has_old_membership:
        return False
    return not chain.is_unconfirmed or facts.is_voting_unseen


# ------------------------------------------------------------------------------------------------------- several chains


def summary(status: NodeStatus) -> Verdict:
    """Return the only chain's verdict, or one that counts the chains and gives the advice for the worst."""
    ranked = verdicts(status)
    if not ranked:
        return Verdict(Outcome.CANNOT_SIGN, reasons=tuple(obstacles(status)))
    _, worst = ranked[0]
    if len(ranked) == 1:
        return worst
    return _with_all_problems(_with_joint_headline(worst, ranked), ranked)


def _with_joint_headline(worst: Verdict, ranked: Sequence[tuple[ChainStatus, Verdict]]) -> Verdict:
    """Give the worst chain's verdict a headline for all chains, such as "CAN SIGN for 23 of 24 chains".

    While any chain can sign, the headline says so, unless another one has an `_OVERRIDING` outcome.
    """
    signing = [chain for chain, verdict in ranked if verdict.outcome is Outcome.CAN_SIGN]
    leading = worst
    if signing:
        leading = next(verdict for _, verdict in ranked if verdict.outcome in {*_OVERRIDING, Outcome.CAN_SIGN})
    match leading.outcome:
        case Outcome.CAN_SIGN:
            extent = _weakest_prospects(signing)
        case Outcome.MISSING_BLOCKS:
            extent = ""  # Each chain's line has its own count.
        case _:
            extent = leading.extent
    with_same_outcome = [verdict for _, verdict in ranked if verdict.outcome is leading.outcome]
    preposition = "on" if leading.outcome in _OVERRIDING else "for"
    return replace(
        worst,
        outcome=leading.outcome,
        extent=extent,
        count=f"{preposition} {len(with_same_outcome)} of {len(ranked)} chains",
        tone=min((verdict.tone for _, verdict in ranked), key=_TONES.index),
        since=max(verdict.since for verdict in with_same_outcome) if leading is worst else "",
        evidence=_evidence(signing),
    )


def _weakest_prospects(signing: Sequence[ChainStatus]) -> str:
    """Describe the lowest fault tolerance, and name the chains if only some of them have none left."""
    weakest = min(signing, key=lambda chain: chain.spare or 0)
    prospects = replace(weakest, next=NEVER).prospects  # The starting height applies to that chain alone.
    names = [chain.chain_id for chain in signing if chain.spare == weakest.spare]
    if weakest.spare or len(names) == len(signing):
        return prospects
    return f"{prospects} for {name_some(names)}"


def _with_all_problems(worst: Verdict, ranked: Sequence[tuple[ChainStatus, Verdict]]) -> Verdict:
    """List every chain's problems in the summary, and name the chains to which its advice applies."""
    by_chain = {chain.chain_id: verdict for chain, verdict in ranked}
    main_problems = [(chain_id, verdict.why) for chain_id, verdict in by_chain.items() if verdict.why]
    main_reasons = {reason for verdict in by_chain.values() for reason in verdict.reasons}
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
    inclusions = [(chain.chain_id, chain.inclusion) for chain in chains if chain.inclusion]
    blocks = [f"block {inclusion.height} of {name}" for name, inclusion in inclusions if inclusion.state == "included"]
    unchecked = [name for name, inclusion in inclusions if inclusion.state == "unchecked"]
    clauses = []
    if blocks:
        clauses.append(f"precommits found in {name_some(blocks)}")
    if unchecked:
        clauses.append(f"inclusion is not checked for {name_some(unchecked)}")
    clauses += [f"{name} is {inclusion.text}" for name, inclusion in inclusions if inclusion.state == "standby"]
    return "; ".join(clauses)


def one_line_each(ranked: Iterable[tuple[ChainStatus, Verdict]]) -> list[str]:
    """Return a line for each distinct verdict, which starts with its chains."""
    return [*summarize_problems((chain.chain_id, verdict.explanation) for chain, verdict in ranked)]


def obstacles(status: NodeStatus) -> list[str]:
    """Return the reasons why the cluster cannot sign or is in danger of double-signing, if any."""
    if not status.chains:
        return ["no chains are configured"]
    unready = {chain.chain_id for chain in status.chains if not chain.is_ready}
    return one_line_each(verdicts(status.restricted_to(unready)))
