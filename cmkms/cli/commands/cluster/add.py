"""`cmkms cluster add`: add or replace replicas while the cluster keeps signing."""

from collections.abc import Iterable
from typing import Annotated, Final

import typer
from msgspec.structs import replace

from cmkms.cli.commands.cluster.approval import approve, require_signing_to_resume
from cmkms.cli.commands.cluster.members import (
    describe_removed,
    find_members,
    identities_of,
    save_peers,
    set_peers,
    was_removed,
)
from cmkms.cli.commands.cluster.relay_step import wait_for_relays
from cmkms.cli.commands.cluster.signing_check import SigningCheck
from cmkms.cli.deadline import Deadline
from cmkms.cli.joining.sender import deliver
from cmkms.cli.open_chains import require_active, saved_config
from cmkms.cli.options import HomeDir, Timeout, Yes, argument, parse_given
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import confirm
from cmkms.config.load import peer_list_errors
from cmkms.config.model import Peer
from cmkms.config.syntax import parse_peer
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.votes.names import chain_of
from cmkms.replica.control.replies import MachinesReply
from cmkms.replica.control.requests import PlanChange

_RESTORE_SECONDS: Final = 15.0
"""Time allowed for putting the peer list back after a refusal, by which time the command's own timeout has passed."""


def add(
    line: Annotated[
        list[str], argument("LINE...", "The line that the new host printed, as does `cmkms identity show`.")
    ],
    home: HomeDir = None,
    yes: Yes = False,
    seconds: Timeout = 60,
) -> None:
    """Add replicas to a running cluster, or replace existing ones.

    Start the new replicas first, then run this on an existing member. A replica that was set up with an invitation gets
    this one's settings and, if it is in a file, the key, so check each fingerprint. A new replica that reuses an
    existing ID replaces that member.

    No restart is needed. The command changes nothing unless the new membership can sign, and returns when the new
    replicas can. If it is interrupted, run it again to resume.

    With key shares, you can also pass the entries of current members to approve them as share holders on this host.
    """
    deadline = Deadline(seconds)
    new = _parse_lines(line)
    replica = ReplicaClient(home)
    cluster, chain_clients = find_members(home, changing=new)
    _show_plan(new.values(), cluster)
    joining = [peer.id for peer in new.values() if not _is_member(peer, cluster)]
    if joining:
        require_active(home, {*map(chain_of, cluster.members)}, distrusted=joining)
        for key_id, members in cluster.members.items():
            require_signing_to_resume(ReplicaClient(home, chain_of(key_id)), members, {*members, *joining}, joining)
    own_entry = _entry_for_first_peers(home, cluster, new.values())
    confirm("Continue?", yes=yes)

    check = SigningCheck(chain_clients)
    may_deliver = joining and not was_removed(cluster)
    delivered_to = deliver(home, [new[name] for name in joining], deadline) if may_deliver else []
    save_peers(replica, cluster, new=new | own_entry, removed=(), deadline=deadline)
    if was_removed(cluster):
        raise OperatorError(f"{cluster.me} is now connected to {', '.join(new)}, but {describe_removed(cluster)}")
    identities = {name: peer.identity.hex() for name, peer in new.items()}
    request = PlanChange(members=[f"+{name}" for name in new], identities=identities)  # "+ID" adds a member.
    if joining:
        try:
            check.require_viable(request, deadline)
        except UnavailableError:
            # A standalone replica keeps its real address, because a saved list overrides the one in config.toml.
            former_peers = [str(peer) for peer in own_entry.values()] or cluster.peers
            set_peers(replica, former_peers, Deadline(_RESTORE_SECONDS))
            for peer in delivered_to:
                typer.echo(f"{peer.id} keeps what it received. To give up, run `cmkms cluster remove {peer.id}` there.")
            raise
    approve(chain_clients, lambda _: request, deadline)
    # Even if all were already members, an earlier run may have been interrupted before these steps.
    have_relays_followed = wait_for_relays(chain_clients)
    # A replica may be waiting for the edit that has just been printed, so in that case look only once.
    check.wait_until_signing(joining or new, deadline if have_relays_followed else Deadline(0))


def _entry_for_first_peers(home: str | None, cluster: MachinesReply, new: Iterable[Peer]) -> dict[str, Peer]:
    """Return a standalone replica's entry by its ID, with the address that config.toml has now. Others need none.

    Its first address is only a placeholder. A restart to apply the real one would stop the validator's only signer.
    """
    config = saved_config(home)
    if config is None or len(cluster.peers) > 1:
        return {}
    own = replace(parse_peer(cluster.lines[cluster.me]), addr=config.own_peer.addr)
    if own.addr.is_loopback and not all(peer.addr.is_loopback for peer in new):
        raise OperatorError(
            f"the new replicas cannot reach {own.id} at {own.addr}. Nothing was changed. Give it this host's "
            "network address with `cmkms cluster invite --address HOST`, and run this command again"
        )
    return {own.id: own}


def _show_plan(new: Iterable[Peer], cluster: MachinesReply) -> None:
    """Print each replica with the fingerprint to confirm, or raise OperatorError if it cannot be added."""
    for peer in new:
        if peer.id == cluster.me:
            raise OperatorError(f"{peer.id} is the local replica; edit its entry in `peer` and restart it instead")
        typer.echo(f"{peer.id:<12} {_describe_added_peer(peer, cluster)}; key {peer.pin}")
        if _replaces_healthy_member(peer, cluster):
            raise OperatorError(f"{peer.id} is online and signing; stop it first, or give the new host a different ID")


def _parse_lines(texts: Iterable[str]) -> dict[str, Peer]:
    """Return the entries by ID. Two new hosts can have the same one, because it defaults to the host name."""
    peers = tuple(dict.fromkeys(map(_parse_line, texts)))
    if faults := peer_list_errors(peers, None):
        raise OperatorError(f"LINE: the command {faults[0]}")
    return {peer.id: peer for peer in peers}


def _parse_line(text: str) -> Peer:
    peer = parse_given("LINE", text, parse_peer)
    if peer.pin is None:
        raise OperatorError(
            f"LINE: {text}: missing the #FINGERPRINT suffix; use the line that `cmkms identity show` prints there"
        )
    return peer


def _is_member(peer: Peer, cluster: MachinesReply) -> bool:
    return identities_of(peer.id, cluster) == {peer.identity.hex()}


def _describe_added_peer(peer: Peer, cluster: MachinesReply) -> str:
    if not identities_of(peer.id, cluster):
        return "is new"
    return "is already a member" if _is_member(peer, cluster) else "replaces the current member with this ID"


def _replaces_healthy_member(peer: Peer, cluster: MachinesReply) -> bool:
    """Return whether, for any key, a different host is a healthy member under this peer's ID."""
    for key_id, identities in cluster.members.items():
        is_other_host = peer.id in identities and identities[peer.id] != peer.identity.hex()
        if is_other_host and peer.id not in cluster.guard_problems[key_id]:
            return True
    return False
