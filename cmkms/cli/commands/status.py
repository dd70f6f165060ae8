"""`cmkms status`, `history` and `explain`: cluster health, recent events and the built-in troubleshooting guide."""

import sys
import time
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Annotated, Final

import typer
from msgspec.structs import asdict

from cmkms.cli.options import HomeDir, MaybeChain, Output, OutputFormat, StatusAddr, argument, duration_flag, flag
from cmkms.cli.relay_home import find_relay_home
from cmkms.cli.replica_client import fetch_status, home_at, status_after_election
from cmkms.cli.status_screen import COLORS, print_status
from cmkms.cli.terminal import EXIT_FAILED, print_json, printable
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.diagnosis.outages import NO_NODE, NO_RELAY
from cmkms.diagnosis.summary import NO_CHAINS, one_line_each, summary, worst_first
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.monitoring.history import read_history
from cmkms.monitoring.status import NodeStatus, status_json
from cmkms.monitoring.summaries import name_some
from cmkms.monitoring.times import to_second
from cmkms.monitoring.verdict import Outcome
from cmkms.problems.manual import plain, search
lazy from cmkms.cli.relay_report import check_relay, show_relay

EXIT_DANGER: Final = 3
"""Exit code of `--check` when another signer is, or may be, using the key."""

_CHECK_PREFIXES: Final = {Outcome.CANNOT_SIGN: "cannot sign", Outcome.NO_NODE: "warning"}

_MAX_EXPLANATIONS: Final = 3
"""Maximum number of results from `explain`, since a short word can match many entries."""

_CLEAR_SCREEN: Final = "\x1b[H\x1b[2J"


def status(
    chain: MaybeChain = None,
    home: HomeDir = None,
    http_addr: StatusAddr = None,
    output: Output = OutputFormat.TEXT,
    watch: Annotated[float | None, duration_flag("--watch, -w", "Refresh at this interval.", minimum=0.2)] = None,
    check: Annotated[
        bool,
        flag(
            "--check",
            "Run a health check. Exits with 0 if votes are being signed or none is due; 3 (DANGER) if another signer "
            "is, or may be, using the key; and 1 otherwise.",
        ),
    ] = False,
) -> None:
    """Show cluster health and how to fix any problems.

    Reports whether the cluster can sign, any missed blocks and their causes, the state of each replica, the leader and
    the last signed height. Queries the local replica, or the one at --http-addr. On a host that has only a relay, shows
    the relay's connections, and --check requires one to the node and one to a replica.
    """
    if check and watch is not None:
        raise OperatorError(
            "--check and --watch are mutually exclusive; to wait until the cluster can sign, use `cmkms cluster wait`"
        )
    relay_home = find_relay_home(home, http_addr)
    if relay_home is None:
        run_check = partial(_check, chain, home, http_addr)
        show = partial(_show, chain, home, http_addr, output)
    else:
        run_check = partial(check_relay, relay_home)
        show = partial(show_relay, relay_home, output)
    if check:
        run_check()
        return
    if watch is None:
        show("")
        return
    with suppress(KeyboardInterrupt):
        while True:
            try:
                show(_CLEAR_SCREEN if sys.stdout.isatty() else "")
            except UnavailableError as error:
                typer.echo(printable(error), err=True)
            time.sleep(watch)


def _check(chain_id: str | None, home: str | None, http_addr: str | None) -> None:
    snapshot = status_after_election(home, http_addr).only(chain_id)
    if not snapshot.chains:
        raise UnavailableError(f"cannot sign: {NO_CHAINS}")
    failing = [chain for chain in worst_first(snapshot) if not chain.verdict.passes_check]
    for outcome, chains in groupby(failing, key=lambda chain: chain.verdict.outcome):
        for line in one_line_each(chains):
            typer.echo(f"{_CHECK_PREFIXES.get(outcome, outcome.words.upper())}: {printable(line)}", err=True)
    if failing:
        raise typer.Exit(EXIT_DANGER if any(chain.verdict.is_danger for chain in failing) else EXIT_FAILED)
    print_can_sign(snapshot)


def _show(chain: str | None, home: str | None, http_addr: str | None, output: OutputFormat, prefix: str) -> None:
    snapshot, text = fetch_status(home, http_addr)
    snapshot = snapshot.only(chain)
    if output is OutputFormat.JSON:
        typer.echo(text if chain is None else status_json(snapshot))
    else:
        typer.echo(prefix, nl=False)
        print_status(snapshot)


def print_can_sign(snapshot: NodeStatus) -> None:
    """Print that the replicas are up, and list any remaining problems on standard error."""
    ready = snapshot.restricted_to({chain.chain_id for chain in snapshot.chains if chain.can_sign})
    typer.echo(f"can sign: {can_sign_sentence(ready)}")
    troubled = [chain for chain in worst_first(snapshot) if chain.verdict.why and not _awaits_first_node(chain)]
    for warning in (*one_line_each(troubled), *summary(snapshot).others):
        typer.echo(printable(f"warning: {warning}"), err=True)


def _awaits_first_node(chain: ChainStatus) -> bool:
    """Return True if a chain has never signed, and lacks only its node, which is no cause for a warning."""
    return chain.verdict.code in {NO_NODE, NO_RELAY} and chain.last_signed is None


def can_sign_sentence(snapshot: NodeStatus) -> str:
    """Return a one-line summary of the cluster's chains and its leader."""
    chains = name_some(snapshot.chain_ids)
    lease = snapshot.lease
    if lease:
        leadership = f"{lease.leader} is the leader (term {lease.epoch})"
    elif snapshot.peers:  # An election has ended while the replica was building the status.
        leadership = "the leader has just changed"
    else:
        leadership = f"{snapshot.id} is standalone"
    return printable(f"{chains}; {leadership}")


def history(
    home: HomeDir = None,
    last: Annotated[int, flag("--last, -n N", "Show the last N entries.", min=1)] = 50,
    output: Output = OutputFormat.TEXT,
) -> None:
    """Show recent cluster events, oldest first.

    Events include missed blocks and leader changes with their causes, refused votes, and guard changes. They are read
    from the home directory, so the replica does not have to be running.
    """
    entries = read_history(home_at(home).history_file, last)
    if output is OutputFormat.JSON:
        print_json([asdict(entry) for entry in entries])
        return
    if not entries:
        typer.echo("There is no history yet because this replica has never run.", err=True)
    for entry in entries:
        when = printable(to_second(entry.time))
        typer.echo(f"{when}  {typer.style(printable(entry.text), fg=COLORS.get(entry.kind))}")


def explain(
    words: Annotated[list[str], argument("MESSAGE...", "A problem code, message or alert name, or part of one.")],
) -> None:
    """Look up a problem code, message or alert, and show its cause and remedy."""
    text = " ".join(words)
    matches = search(text)
    if not matches:
        raise OperatorError(
            f"no entry matches '{printable(text)}'; try a single word from the message, or run `cmkms doctor`"
        )
    for entry in matches[:_MAX_EXPLANATIONS]:
        typer.secho(f"{plain(entry.symptoms)} ({entry.code})", bold=True)
        typer.echo(f"  {plain(entry.explanation)}\n  What to do: {plain(entry.remedy) or 'nothing'}")
        if entry.incident:
            typer.echo(f"  See docs/INCIDENTS.md#{entry.incident}")
