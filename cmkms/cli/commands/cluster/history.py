"""`cmkms cluster history`: show a chain's membership history and verify its proofs."""

import hashlib
from typing import Annotated, Any, Final, NamedTuple

import typer
from msgspec.structs import replace

from cmkms.cli.chain_keys import load_keys
from cmkms.cli.options import HomeDir, OnlyChain, Output, OutputFormat, flag, parse_given
from cmkms.cli.terminal import EXIT_OPERATOR, print_json, printable
from cmkms.config.syntax import parse_replica_id
from cmkms.core.errors import OperatorError
from cmkms.core.guard.activation_marker import read_expected_guard
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import majority
from cmkms.core.membership.files import read_rosters, roster_of
from cmkms.keys.guard_files import GuardFiles
from cmkms.monitoring.times import rfc3339, to_second
from cmkms.replica.membership.history import KeptRoster, check_history, roster_history
from cmkms.signing.shares.shamir import usual_threshold
from cmkms.signing.shares.store import read_key_marker

_KEY_BYTES: Final = 32


class _Entry(NamedTuple):
    """A roster in the history. `error` is empty unless its proof was checked and is invalid."""

    kept: KeptRoster
    is_checked: bool
    error: str = ""


def history(
    chain: OnlyChain = None,
    home: HomeDir = None,
    verify: Annotated[
        list[str] | None,
        flag(
            "--verify ID=KEY",
            "Verify the proofs, starting from the identity keys of the earliest members. Repeat for each of "
            "them. Lines printed by `cmkms identity show` are also accepted.",
        ),
    ] = None,
    output: Output = OutputFormat.TEXT,
) -> None:
    """Show a chain's membership changes and who approved them.

    The replica may be running or stopped. Each key has its own history, and this shows the one for the key in use. With
    --verify, exits with 2 if a proof is invalid. For other events, see `cmkms history`.
    """
    identities = dict(parse_given("--verify", line, _parse_key) for text in verify or () for line in text.split())
    files = load_keys(home, chain)[0].files
    rosters = roster_history(read_rosters(files), _current_roster(files))
    if not rosters:
        raise OperatorError(
            f"this home has no membership history for chain {files.key_id}; activate it with `cmkms cluster activate`"
        )
    if verify:
        entries = [
            _Entry(kept, is_checked=True, error=str(error or "")) for kept, error in check_history(rosters, identities)
        ]
    else:
        entries = [_Entry(kept, is_checked=False) for kept in rosters]
    if output is OutputFormat.JSON:
        print_json([_json_fields(entry) for entry in entries])
    else:
        typer.echo(f"chain {printable(files.chain_id)}")
        for entry in entries:
            _show(entry)
    if any(entry.error for entry in entries):
        raise typer.Exit(EXIT_OPERATOR)


def _current_roster(files: GuardFiles) -> Roster | None:
    """Return the roster that this home expects, with the key share threshold as its quorum if there is one."""
    marker = read_expected_guard(files.marker_file)
    if marker is None:
        return None
    roster = roster_of(files, marker, ())
    shares = read_key_marker(files.home, files.key_id)
    count = len(roster.members)
    if shares is None:
        return replace(roster, needed=majority(count))
    return replace(roster, needed=shares.threshold or usual_threshold(count))


def _parse_key(text: str) -> tuple[str, bytes]:
    """Parse `ID=KEY` or `ID=HOST:PORT#KEY`, and return the ID and the hash of the identity key."""
    name, _, rest = text.partition("=")
    try:
        key = bytes.fromhex(rest.rpartition("#")[2])
    except ValueError:
        key = b""
    if len(key) != _KEY_BYTES:
        raise ValueError(
            "expected ID=KEY, where KEY is the 64 hex digits that `cmkms identity show` prints after the #"
        )
    return parse_replica_id(name), hashlib.sha256(key).digest()


def _show(entry: _Entry) -> None:
    kept = entry.kept
    roster = kept.roster
    members = ", ".join(member.id for member in roster.members)
    quorum = f" (quorum {roster.needed} of {len(roster.members)})" if len(roster.members) > 1 else " (standalone)"
    since = "" if kept.since is None else f"since {to_second(rfc3339(kept.since))} UTC, "
    typer.echo(f"\nversion {roster.number}  {printable(members)}{quorum}")
    typer.echo(f"  {printable(since + kept.origin)}")
    if roster.lowered and roster.begins is not None:
        typer.echo(f"  the watermark was reset to {roster.begins.hrs}")
    if entry.error:
        typer.secho(f"  INVALID: {printable(entry.error)}", fg="red")
    elif entry.is_checked:
        proof = "the members match the keys you provided" if kept.elected is None else "the proof is valid"
        typer.secho(f"  ok: {proof}", fg="green")


def _json_fields(entry: _Entry) -> dict[str, Any]:
    kept = entry.kept
    roster = kept.roster
    fields: dict[str, Any] = {
        "roster": roster.number,
        "hash": roster.id.hash.hex(),
        "since": None if kept.since is None else rfc3339(kept.since),
        "approved_by": [*kept.approvals],
        "members": [member.id for member in roster.members],
        "together": roster.needed,
        "origin": kept.origin,
    }
    if entry.is_checked:
        fields |= {"ok": not entry.error, "why": entry.error}
    return fields
