"""The step that follows a membership change behind a relay, which accepts only the replicas that it lists."""

from __future__ import annotations

from collections.abc import Mapping

import typer

from cmkms.cli.replica_client import ask_status


def has_relay(home: str | None) -> bool:
    """Return True if any node is behind a relay, even one that is down at the moment."""
    chains = ask_status(home).chains
    links = [link for chain in chains for link in chain.connections]
    # A node's own tcp:// ID changes at every start, so only a relay's is worth pinning.
    is_pinned = any(link.address.startswith("tcp://") and "@" in link.address for link in links)
    was_seen = any(node.is_relay for chain in chains for node in chain.nodes)
    return is_pinned or was_seen or any(link.relay for link in links)


def print_relay_step(members: Mapping[str, str]) -> None:
    """Print the relay's `replica` setting. `members` has each member's fingerprint."""
    entries = ", ".join(f'"{name}#{fingerprint}"' for name, fingerprint in sorted(members.items()))
    typer.echo("In each relay's config.toml, replace the `replica` setting with this line. The relay reloads it:")
    typer.echo(f"  replica = [{entries}]")
