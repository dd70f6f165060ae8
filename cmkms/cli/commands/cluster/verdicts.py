"""End a command with the replica's verdict. Only the replica can tell whether its guards will get their proof."""

from collections.abc import Collection, Mapping
from typing import Final

import typer

from cmkms.cli.deadline import settled
from cmkms.cli.replica_client import ask_status
from cmkms.cli.terminal import printable
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.summaries import summarize_problems
from cmkms.monitoring.verdict import Verdict

_SETTLE_SECONDS: Final = 3.0
"""How long the replica may take to query the endpoints about a guard that has just come to need proof."""


def held_chains(home: str | None, chain_ids: Collection[str]) -> dict[str, Verdict]:
    """Return the verdict of each of these chains that cannot sign."""

    def query() -> list[ChainStatus]:
        return [chain for chain in ask_status(home).chains if chain.chain_id in chain_ids]

    chains = settled(query, lambda chains: any(map(_is_undecided, chains)), _SETTLE_SECONDS)
    return {chain.chain_id: chain.verdict for chain in chains if not chain.can_sign}


def _is_undecided(chain: ChainStatus) -> bool:
    """Return True if a guard needs proof, and the replica may yet find that it takes a confirmation."""
    needs_proof = chain.proof is not None and any(guard.needs_proof for guard in chain.proof.guards)
    return needs_proof and chain.verdict.command is None


def print_verdicts(verdicts: Mapping[str, Verdict]) -> None:
    """Print each verdict once, with the chains that have it."""
    for line in summarize_problems((chain, verdict.explanation) for chain, verdict in verdicts.items()):
        typer.echo(printable(f"warning: {line}"), err=True)
