"""`cmkms cluster history`: which replicas signed for a chain, since when, who approved it, and its proofs."""

from __future__ import annotations

import hashlib
from typing import Annotated, Any, Final

import typer
from msgspec.structs import replace

from cmkms.cli.chain_keys import load_keys
from cmkms.cli.options import HomeDir, OnlyChain, Output, OutputFormat, flag, parse_given
from cmkms.cli.terminal import EXIT_OPERATOR, print_json, printable
from cmkms.config.syntax import parse_replica_id
from cmkms.core.errors import OperatorError
from cmkms.core.guard.expected_guard import read_expected_guard
from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import majority
from cmkms.core.membership.files import read_rosters, roster_of
from cmkms.keys.guard_files import GuardFiles
from cmkms.monitoring.times import rfc3339, to_second
from cmkms.replica.membership.history import KeptRoster, check_history, roster_history
from cmkms.signing.shares.shamir import usual_threshold
from cmkms.signing.shares.store import read_key_marker

_KEY_BYTES: Final = 32


def history(
    chain: OnlyChain = None,
    home: HomeDir = None,
    verify: Annotated[
        list[str] | None,
        flag(
            "--verify ID=KEY",
            "Check the proofs, starting with the identity keys of the oldest members. Repeat for each of them, or "
            "give the lines that `cmkms identity show` prints.",
        ),
    ] = None,
    output: Output = OutputFormat.TEXT,
) -> None:
    """Show which replicas signed for a chain, since when, and who approved it.

    The replica may be running or stopped. With --verify, exit code 2 means that a proof is wrong. `cmkms history` shows
    what else happened. Each key has its own history, and this is that of the key in use.
    """
    identities = dict(parse_given("--verify", line, _parse_key) for text in verify or () for line in text.split())
    files = load_keys(home, chain)[0].files
    rosters = roster_history(read_rosters(files), _current_roster(files))
    if not rosters:
        raise OperatorError(
            f"chain {files.key_id} has no member list in this home. Activate it with `cmkms cluster begin`"
        )
    checked = check_history(rosters, identities) if verify else ((roster, None) for roster in rosters)
    found = [(roster, str(error or "") if verify else None) for roster, error in checked]
    if output is OutputFormat.JSON:
        print_json([_fields(*roster) for roster in found])
    else:
        typer.echo(f"chain {printable(files.chain_id)}")
        for roster in found:
            _show(*roster)
    if any(why for _, why in found):
        raise typer.Exit(EXIT_OPERATOR)


def _current_roster(files: GuardFiles) -> Roster | None:
    """Return the roster that the home expects, with the threshold of key shares."""
    marker = read_expected_guard(files.marker_file)
    if marker is None:
        return None
    roster, shares = roster_of(files, marker, ()), read_key_marker(files.home, files.key_id)
    count = len(roster.members)
    needed = majority(count) if shares is None else shares.threshold or usual_threshold(count)
    return replace(roster, needed=needed)


def _parse_key(text: str) -> tuple[str, bytes]:
    name, _, rest = text.partition("=")
    try:
        key = bytes.fromhex(rest.rpartition("#")[2])
    except ValueError:
        key = b""
    if len(key) != _KEY_BYTES:
        raise ValueError("expected ID=KEY with the 64 hex digits that `cmkms identity show` prints after the #")
    return parse_replica_id(name), hashlib.sha256(key).digest()


def _show(entry: KeptRoster, why: str | None) -> None:
    roster = entry.roster
    members = ", ".join(member.id for member in roster.members)
    together = (
        f"; {roster.needed} of {len(roster.members)} sign together" if len(roster.members) > 1 else " signs alone"
    )
    since = "" if entry.since is None else f"since {to_second(rfc3339(entry.since))} UTC, "
    typer.echo(f"\nmember list {roster.number}  {printable(members)}{together}")
    typer.echo(f"  {printable(since + entry.origin)}")
    if roster.lowered and roster.begins is not None:
        typer.echo(f"  the guards were lowered to {roster.begins.hrs}")
    if why is not None:
        proof = "the members have the keys that you gave" if entry.elected is None else "the proof is right"
        typer.secho(f"  WRONG: {printable(why)}" if why else f"  ok: {proof}", fg="red" if why else "green")


def _fields(entry: KeptRoster, why: str | None) -> dict[str, Any]:
    roster = entry.roster
    fields: dict[str, Any] = {
        "roster": roster.number,
        "hash": roster.id.hash.hex(),
        "since": None if entry.since is None else rfc3339(entry.since),
        "approved_by": [*entry.approvals],
        "members": [member.id for member in roster.members],
        "together": roster.needed,
        "origin": entry.origin,
    }
    return fields if why is None else fields | {"ok": not why, "why": why}
