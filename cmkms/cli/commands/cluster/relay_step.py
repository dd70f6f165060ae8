"""The step that follows a membership change behind a relay: wait until it has followed, or say how to edit its list."""

import json
from collections.abc import Iterable
from functools import partial
from typing import Final

import typer

from cmkms.cli.deadline import settled
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import printable
from cmkms.common.access import Reception
from cmkms.common.binary import quoted
from cmkms.core.errors import CmkmsError
from cmkms.privval.member_report import list_digest
from cmkms.problems.actions import Action
from cmkms.replica.control.replies import AccessReply
from cmkms.replica.control.requests import GetAccess

_FOLLOW_SECONDS: Final = 5.0
"""How long the relays get to follow. They report their lists in their pings, once a second."""


def wait_for_relays(chains: Iterable[ReplicaClient]) -> bool:
    """Wait briefly for the relays to list the members, and return True if all do. Print the edit for any other."""
    try:
        replies = settled(partial(_survey, [*chains]), _has_relay_behind, _FOLLOW_SECONDS)
    except CmkmsError as error:  # The change itself has succeeded, and the status reports a rejected replica too.
        typer.echo(printable(f"Could not check whether the relays list the new members: {error}"))
        return False
    # Chains can share a relay, which needs only one edit.
    edits = {address: _setting(reply) for reply in replies for address in _relays_behind(reply)}
    for address, setting in edits.items():
        typer.echo(
            f"The relay at {quoted(address)} has not stored the new members, because it is offline, runs an older "
            f"release, has a read-only home or was given a list of its own. Put this in its config.toml"
            f"{Action.IN_RELAY_MANIFEST.render()}:\n  {setting}"
        )
    return not edits


def _survey(chains: Iterable[ReplicaClient]) -> list[AccessReply]:
    return [chain.call(GetAccess()) for chain in chains]


def _has_relay_behind(replies: Iterable[AccessReply]) -> bool:
    return any(map(_relays_behind, replies))


def _relays_behind(reply: AccessReply) -> list[str]:
    """Return the address of each relay that no replica has seen listing exactly the members."""
    digest = list_digest(bytes.fromhex(identity) for identity in reply.members.values())
    addresses: dict[str, str] = {}
    followed: set[str] = set()
    for name, access in reply.access.items():
        for node in access.nodes:
            if node.relay_id:
                addresses.setdefault(node.relay_id, node.address)
            # A replica that has removed itself may have lost its peers, but sees that the relay rejects it.
            is_shut_out = name == reply.me and name not in reply.members and node.reception is Reception.NOT_LISTED
            if node.relay_list == digest or is_shut_out:
                followed.add(node.relay_id)
    return [address for relay_id, address in addresses.items() if relay_id not in followed]


def _setting(reply: AccessReply) -> str:
    """Return the whole setting. Changing one entry would not do, because the others may be out of date as well."""
    entries = [f"{name}#{reply.fingerprints.get(name, 'FINGERPRINT')}" for name in reply.members]
    return f"replica = {json.dumps(entries)}"
