"""The step that follows a membership change behind a relay, which accepts only the replicas that it lists."""

from __future__ import annotations

from collections.abc import Collection, Mapping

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


def print_relay_step(added: Mapping[str, str | None], removed: Collection[str] = ()) -> None:
    """Print the edits to the relay's list, if any. `added` has each new replica's fingerprint, where it is known."""
    if not added and not removed:
        return
    typer.echo("Update the `replica` setting in each relay's config.toml. The relay needs no restart.")
    for name, fingerprint in sorted(added.items()):
        entry = f'"{name}#{fingerprint}"' if fingerprint else f"the line that `cmkms identity show` prints on {name}"
        typer.echo(f"  Add {entry}, in place of any other entry for {name}.")
    for name in sorted(removed):
        typer.echo(f"  Delete the entry for {name}.")
