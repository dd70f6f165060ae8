"""Show an invitation in the same words on the member and on the new host, so that an operator can compare them."""

import typer

from cmkms.cli.terminal import printable
from cmkms.config.invitation import Invitation
from cmkms.keys.types import address_of


def print_contents(invitation: Invitation) -> None:
    for line in invitation.lines:
        typer.echo(printable(f"  member  {line}"))
    for chain, key in invitation.keys.items():
        shares = ", in key shares" if key.in_shares else ""
        typer.echo(printable(f"  chain   {chain}, validator {address_of(key.pub_key)}{shares}"))
