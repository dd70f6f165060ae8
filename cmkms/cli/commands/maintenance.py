"""`cmkms maintenance`: start and end a maintenance window, which silences warnings about missing replicas."""

from typing import Annotated

import typer

from cmkms.cli.options import HomeDir, duration_flag
from cmkms.cli.replica_client import ReplicaClient
from cmkms.core.errors import OperatorError
from cmkms.monitoring.times import to_minute
from cmkms.replica.control.requests import (
    AnnounceMaintenance,
)

app = typer.Typer()


@app.command()
def on(
    seconds: Annotated[float, duration_flag("--for", "Length of the window, up to 24h.")] = 3600,
    home: HomeDir = None,
) -> None:
    """Start a maintenance window for the whole cluster.

    You can run this on any replica. Warnings about missing replicas are silenced, but critical alerts still fire, for
    example if signing stops.
    """
    window_seconds = int(seconds)
    if not window_seconds:
        raise OperatorError("--for: expected at least 1s; to end a maintenance window, run `cmkms maintenance off`")
    until = ReplicaClient(home).call(AnnounceMaintenance(seconds=window_seconds)).until
    typer.echo(f"maintenance window ends at {to_minute(until)} UTC")


@app.command()
def off(home: HomeDir = None) -> None:
    """End the maintenance window."""
    ReplicaClient(home).call(AnnounceMaintenance(seconds=0))
    typer.echo("maintenance window ended")
