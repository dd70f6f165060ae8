"""`cmkms init --join`: create a home that waits for a member to deliver its settings and keys.

The home gets only an identity and a peer list. The command can be repeated, with a newer invitation too, until the
settings have arrived.
"""

import os
import socket
from collections.abc import Sequence

import typer
from msgspec.structs import replace

from cmkms.cli.free_ports import first_free, free_http_addr
from cmkms.cli.home_setup import make_home
from cmkms.cli.joining.summary import print_contents
from cmkms.cli.options import parse_given
from cmkms.cli.terminal import CommandPrefix, print_steps, printable
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.config.invitation import Invitation, JoinRecord, parse_invitation, save_join_record
from cmkms.config.load import load_unfinished
from cmkms.config.model import HostPort, Peer
from cmkms.config.settings import PEER, PEER_PORT
from cmkms.config.syntax import parse_listen_addr, parse_peer, parse_replica_id
from cmkms.config.value_sources import SERVICE_HOME, Flags, read_config_text, split_list
from cmkms.config.writing import check_flags, render_sample, with_top_level_values, write_config
from cmkms.core.errors import OperatorError
from cmkms.keys.identity import load_identity


def init_join(flags: Flags, home: Home, text: str, *, has_other_mode: bool) -> None:
    """Create `home` for a replica that joins the cluster in the invitation. `flags` may set what is this host's own."""
    invitation = parse_given("--join", text, parse_invitation)
    if has_other_mode or flags.chain_id or flags.validator_addr or flags.rpc:
        raise OperatorError(
            "--join takes the chains, keys and their settings from the cluster; omit the options for those"
        )
    has_config = not is_missing(home.config_file)
    if has_config and not os.path.lexists(home.pending_join_file):
        _report_existing_home(home, invitation)
        return

    given_peers = [parse_given("--peer", line, parse_peer) for line in split_list(flags.peer)]
    former = load_unfinished(Flags(home=str(home.path)), os.environ).own_peer if has_config else None
    own = _own_entry(flags, invitation, given_peers, former)
    if own.id == invitation.inviter.id:
        raise OperatorError(f"the invitation is from {own.id}, so this replica needs another ID; pass one with --id")
    # A member that has this replica's ID is the one that it replaces.
    others = {peer.id: peer for peer in (*invitation.members, *given_peers) if peer.id != own.id}
    other_lines = tuple(map(str, others.values()))
    check_flags(replace(flags, id=own.id, peer=(*other_lines, str(own))))
    if not has_config:
        flags = replace(flags, http_addr=free_http_addr(flags))

    line = str(replace(own, pin=make_home(home).public_key.hex()))
    flags = replace(flags, id=own.id, peer=(*other_lines, line))
    # The record comes first. Without it, a home with a config.toml would pass for a finished one.
    save_join_record(home, JoinRecord(line, invitation))
    if has_config:
        content = with_top_level_values(read_config_text(home.config_file), _given_values(flags))
    else:
        content = render_sample(flags)
    write_config(home.config_file, content)
    _print_result(home, invitation, line)


def _own_entry(flags: Flags, invitation: Invitation, given_peers: Sequence[Peer], former: Peer | None) -> Peer:
    """Return this replica's ID and address. `former` has those that an earlier run of the command chose."""
    default_id = former.id if former else socket.gethostname().partition(".")[0]
    name = parse_given("--id", flags.id or default_id, parse_replica_id)
    if given := next((peer for peer in given_peers if peer.id == name), None):
        return Peer(name, given.addr)
    if flags.raft_addr:
        listening = parse_given("--raft-addr", flags.raft_addr, parse_listen_addr)
        host = _address_toward(invitation.inviter) if listening.is_every_interface else listening.host
        return Peer(name, HostPort(host, listening.port))
    return Peer(name, former.addr if former else first_free(HostPort(_address_toward(invitation.inviter), PEER_PORT)))


def _address_toward(member: Peer) -> str:
    """Return the address from which this host would reach a member. Connecting a UDP socket sends nothing."""
    try:
        family, kind, _, _, address = socket.getaddrinfo(member.addr.host, member.addr.port, type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(address)
            return str(probe.getsockname()[0])
    except OSError as error:
        raise OperatorError(
            f"this host has no route to {member.id} at {member.addr}: {error.strerror}. Nothing was written"
        ) from None


def _given_values(flags: Flags) -> dict[str, str | Sequence[str]]:
    """Return the settings that a repeated command writes into the existing file."""
    values = {key: getattr(flags, key) for key in ("id", "raft_addr", "http_addr", PEER.key)}
    return {key: value for key, value in values.items() if value}


def _report_existing_home(home: Home, invitation: Invitation) -> None:
    """Print the line of a home that has already joined this cluster, or raise `OperatorError` for any other."""
    config = load_unfinished(Flags(home=str(home.path)), os.environ)
    own_pin = None if is_missing(home.finished_join_file) else load_identity(home.identity_file).public_key.hex()
    known_pins = {own_pin, *(peer.pin for peer in config.peers)}
    if own_pin is None or known_pins.isdisjoint(member.pin for member in invitation.members):
        raise OperatorError(f"{home.path} is already a home directory. Nothing was changed. Choose a different --home")
    typer.echo(f"{home.path} has already received its settings. Nothing was changed.")
    typer.echo("Unless `cmkms status` lists it as a member, run this on one:")
    typer.echo(f"cmkms cluster add {replace(config.own_peer, pin=own_pin)}")


def _print_result(home: Home, invitation: Invitation, line: str) -> None:
    typer.echo(printable(f"Created {home.path} for a replica that joins this cluster:"))
    print_contents(invitation)
    where = "every member that stays" if invitation.has_shares else invitation.inviter.id
    steps = [f"Run this on {where}:\ncmkms cluster add {line}"]
    if str(home.path) != SERVICE_HOME:  # The installer starts the service itself.
        steps.insert(0, f"Start the replica, which waits for its settings:\ncmkms start{CommandPrefix.after}")
    print_steps(steps)
