"""The step that follows a membership change behind a relay, which accepts only the replicas that it lists."""

from collections.abc import Collection, Mapping

import typer

from cmkms.problems.actions import Action


def print_relay_step(added: Mapping[str, str | None], removed: Collection[str] = ()) -> None:
    """Print the edits to the relay's list, if any. `added` has each new replica's fingerprint, where it is known."""
    if not added and not removed:
        return
    typer.echo(f"If you use relays, update their `replica` setting{Action.IN_RELAY_MANIFEST.render()}:")
    for name, fingerprint in sorted(added.items()):
        entry = f'"{name}#{fingerprint}"' if fingerprint else f"the line that `cmkms identity show` prints on {name}"
        typer.echo(f"  Add {entry}, in place of any other entry for {name}.")
    for name in sorted(removed):
        typer.echo(f"  Delete the entry for {name}.")
    typer.echo("The relay then logs `reloaded the list of replicas`.")
