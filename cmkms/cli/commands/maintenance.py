"""`cmkms maintenance`: announces planned work, which silences the warnings about missing replicas."""

from __future__ import annotations

from typing import Annotated

import typer

from cmkms.cli.options import HomeDir, flag, parse_given
from cmkms.cli.replica_client import ReplicaClient
from cmkms.config.syntax import parse_duration
from cmkms.core.errors import OperatorError
from cmkms.monitoring.times import to_minute
from cmkms.replica.control.requests import (
    AnnounceMaintenance,
)

app = typer.Typer()


@app.command()
def on(
    seconds: Annotated[str, flag("--for DURATION", "How long it lasts, at most 24h.")] = "1h",
    home: HomeDir = None,
) -> None:
    """Announce planned work, on any replica.

    It silences the warnings about missing replicas. Critical alerts still fire, such as when nothing is signed.
    """
    lasts = int(parse_given("--for", seconds, parse_duration))
    if not lasts:
        raise OperatorError("--for: expected at least 1s. `cmkms maintenance off` ends a maintenance")
    until = ReplicaClient(home).call(AnnounceMaintenance(seconds=lasts)).until
    typer.echo(f"maintenance until {to_minute(until)} UTC")


@app.command()
def off(home: HomeDir = None) -> None:
    """End the maintenance."""
    ReplicaClient(home).call(AnnounceMaintenance(seconds=0))
    typer.echo("the maintenance has ended")
