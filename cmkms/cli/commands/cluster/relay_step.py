"""The step that follows a membership change behind a relay, which accepts only the replicas that it lists."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import typer

from cmkms.cli.replica_client import ask_status
from cmkms.problems.actions import Action


def has_relay(home: str | None, chain_id: str | None = None) -> bool:
    """Return True if a node of this chain, or of any, is behind a relay, even one that is down at the moment."""
    chains = ask_status(home).only(chain_id).chains
    links = [link for chain in chains for link in chain.connections]
    # A node's own tcp:// ID changes at every start, so only a relay's is worth pinning.
    has_pinned_id = any(link.address.startswith("tcp://") and "@" in link.address for link in links)
    has_seen_relay = any(node.is_relay for chain in chains for node in chain.nodes)
    return has_pinned_id or has_seen_relay or any(link.relay for link in links)


def print_relay_step(
    added: Mapping[str, str | None], removed: Collection[str] = (), chain_id: str | None = None
) -> None:
    """Print the edits to the relay's list, if any. `added` has each new replica's fingerprint, where it is known."""
    if not added and not removed:
        return
    relays = "each relay" if chain_id is None else f"each relay for {chain_id}"
    typer.echo(f"Update the `replica` setting in the config.toml of {relays}{Action.IN_RELAY_MANIFEST.render()}:")
    for name, fingerprint in sorted(added.items()):
        entry = f'"{name}#{fingerprint}"' if fingerprint else f"the line that `cmkms identity show` prints on {name}"
        typer.echo(f"  Add {entry}, in place of any other entry for {name}.")
    for name in sorted(removed):
        typer.echo(f"  Delete the entry for {name}.")
    typer.echo("The relay then logs `reloaded the list of replicas`.")
