"""`cmkms status`, `history` and `explain`: cluster health, recent events and the built-in troubleshooting guide."""

from __future__ import annotations

import shutil
import sys
import textwrap
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Annotated, Final, NamedTuple

import typer
from msgspec.structs import asdict

from cmkms.cli.options import HomeDir, MaybeChain, Output, OutputFormat, StatusAddr, argument, flag
from cmkms.cli.replica_client import ask_status, fetch_status, home_at
from cmkms.cli.tables import aligned
from cmkms.cli.terminal import EXIT_FAILED, print_json, printable
from cmkms.common.reports import KeyState
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.monitoring.advice import advice
from cmkms.monitoring.compat import search_terms
from cmkms.monitoring.headline import chain_rows, headline, table
from cmkms.monitoring.history import read_history
from cmkms.monitoring.on_chain import OnChain
from cmkms.monitoring.status import ChainStatus, NodeStatus, describe_guard, name_some, status_json, summarize_problems
from cmkms.monitoring.timeline import describe_stages
from cmkms.monitoring.times import duration, to_second, unix
from cmkms.problems.manual import plain, search

EXIT_DANGER: Final = 3
"""Exit code of `--check` when another signer is, or may be, using the key."""

_LABEL_WIDTH: Final = 11
"""Width of the label column, which must fit "last signed"."""

_CHAIN_WIDTH: Final = 24
_MIN_CHAINS: Final = 3
"""Number of chains to show even when the terminal is too short."""
_LINES_BELOW: Final = 2
"""Lines reserved below the output: one for the count of omitted chains and one for the prompt."""

_MAX_EXPLANATIONS: Final = 3
"""Maximum number of results from `explain`, since a short word can match many entries."""

_CLEARED: Final = "\x1b[H\x1b[2J"
_DOUBTFUL, _BAD = "yellow", "red"
_COLORS: Final = {"good": "green", "doubt": _DOUBTFUL, "soft": _DOUBTFUL, "bad": _BAD}


def status(
    chain: MaybeChain = None,
    home: HomeDir = None,
    http_addr: StatusAddr = None,
    output: Output = OutputFormat.TEXT,
    watch: Annotated[float | None, flag("--watch, -w SECONDS", "Refresh every SECONDS.", min=0.2)] = None,
    check: Annotated[
        bool,
        flag(
            "--check",
            "Run a health check. Exits with 0 if the cluster is signing or no vote is due; 1 if it cannot sign, a "
            "chain has lost its node, `rpc` shows no recent vote in a block, or a validator is missing blocks, jailed "
            "or tombstoned; and 3 (DANGER) if another signer is, or may be, using the key.",
        ),
    ] = False,
) -> None:
    """Show cluster health and how to fix any problems.

    Reports whether the cluster can sign, any missed blocks and their causes, the state of each replica, the leader and
    the last signed height. Queries the local replica, or the one at --http-addr.
    """
    if check and watch is not None:
        raise OperatorError(
            "--check and --watch are mutually exclusive; to wait until the cluster can sign, use `cmkms cluster wait`"
        )
    if check:
        _check(chain, home, http_addr)
        return
    if watch is None:
        _show(chain, home, http_addr, output)
        return
    with suppress(KeyboardInterrupt):
        while True:
            try:
                _show(chain, home, http_addr, output, clear=sys.stdout.isatty())
            except UnavailableError as error:
                typer.echo(printable(error), err=True)
            time.sleep(watch)


def _check(chain: str | None, home: str | None, http_addr: str | None) -> None:
    body = ask_status(home, http_addr).only(chain)
    dangers = body.dangers
    for danger in dangers:
        typer.echo(f"DANGER: {printable(danger)}", err=True)
    for text in (missed := body.missed()):
        typer.echo(f"MISSING BLOCKS: {printable(text)}", err=True)
    obstacles = [obstacle for obstacle in body.obstacles() if obstacle not in dangers]
    for obstacle in obstacles:
        typer.echo(f"cannot sign: {printable(obstacle)}", err=True)
    jailed = [chain for chain in body.chains if chain.jail]
    for one in jailed:
        typer.echo(printable(f"{one.jail.upper()}: {one.chain_id}: {one.notice}"), err=True)
    if dangers or missed or obstacles or jailed:
        raise typer.Exit(EXIT_DANGER if dangers else EXIT_FAILED)
    print_can_sign(body)
    unconfirmed = [(one.chain_id, one.inclusion.text) for one in body.chains if one.inclusion and one.is_unconfirmed]
    for text in summarize_problems(unconfirmed):
        typer.echo(f"VOTES UNCONFIRMED: {printable(text)}", err=True)
    if unconfirmed or body.unserved():
        raise typer.Exit(EXIT_FAILED)


def _show(
    chain: str | None, home: str | None, http_addr: str | None, output: OutputFormat, *, clear: bool = False
) -> None:
    body, text = fetch_status(home, http_addr)
    body = body.only(chain)
    if output is OutputFormat.JSON:
        typer.echo(text if chain is None else status_json(body))
    else:
        typer.echo(_CLEARED if clear else "", nl=False)
        print_status(body)


def print_can_sign(body: NodeStatus) -> None:
    """Print that the replicas are up, and list any remaining problems on standard error."""
    has_task = any(chain.operator_task for chain in body.chains)
    typer.echo(f"{'waiting for an operator' if has_task else 'can sign'}: {can_sign_sentence(body)}")
    notices = summarize_problems(
        (chain.chain_id, why)
        for chain in body.chains
        for why in (chain.alarm, chain.notice, *chain.warnings.values())
        if why
    )
    for trouble in (*body.troubles, *notices, *body.unserved()):
        typer.echo(printable(f"warning: {trouble}"), err=True)


def can_sign_sentence(body: NodeStatus) -> str:
    """Return a one-line summary of the cluster's chains and its leader."""
    chains = name_some(body.chain_ids)
    by = f"{body.lease.holder} is the leader (term {body.lease.epoch})" if body.lease else f"{body.id} is standalone"
    return printable(f"{chains}; {by}")


def history(
    home: HomeDir = None,
    last: Annotated[int, flag("--last, -n N", "Show the last N entries.", min=1)] = 50,
    output: Output = OutputFormat.TEXT,
) -> None:
    """Show recent cluster events, oldest first.

    Events include missed blocks and leader changes with their causes, refused votes, and guard changes. They are read
    from the home directory, so the replica does not have to be running.
    """
    entries = read_history(home_at(home).history_file)[-last:]
    if output is OutputFormat.JSON:
        print_json([asdict(entry) for entry in entries])
        return
    if not entries:
        typer.echo("There is no history yet because this replica has never run.", err=True)
    for entry in entries:
        when = printable(to_second(entry.time))
        typer.echo(f"{when}  {typer.style(printable(entry.text), fg=_COLORS.get(entry.kind))}")


def explain(
    words: Annotated[list[str], argument("MESSAGE...", "A problem code, message or alert name, or part of one.")],
) -> None:
    """Look up a problem code, message or alert, and show its cause and remedy."""
    text = " ".join(words)
    fitting = next(filter(None, map(search, search_terms(text))), None)
    if not fitting:
        raise OperatorError(
            f"no entry matches '{printable(text)}'; try a single word from the message, or run `cmkms doctor`"
        )
    for entry in fitting[:_MAX_EXPLANATIONS]:
        typer.secho(f"{plain(entry.symptoms)} ({entry.code})", bold=True)
        typer.echo(f"  {plain(entry.explanation)}\n  What to do: {plain(entry.remedy) or 'nothing'}")
        if entry.incident:
            typer.echo(f"  See docs/INCIDENTS.md#{entry.incident}")


# -------------------------------------------------------------------------------------------------------- status output


class _Line(NamedTuple):
    """One line of status output. If it has a `label`, the text is aligned in a second column."""

    text: str = ""
    colour: str | None = None
    label: str = ""


def print_status(body: NodeStatus) -> None:
    """Print the status, wrapped to the terminal's width, or unwrapped when piped.

    A short terminal shows fewer chains so that the headline does not scroll out of view.
    """
    columns, height = shutil.get_terminal_size() if sys.stdout.isatty() else (sys.maxsize, sys.maxsize)
    lines = [*_wrapped(_lines(body, len(body.chains)), columns)]
    if (excess := len(lines) + _LINES_BELOW - height) > 0:
        lines = [*_wrapped(_lines(body, len(body.chains) - excess), columns)]
    for line in lines:
        typer.echo(line)


def _wrapped(lines: Iterable[_Line], columns: int) -> Iterator[str]:
    for text, colour, name in lines:
        label = printable(name).ljust(_LABEL_WIDTH + 2) if text and name else ""
        width = max(columns - len(label), _LABEL_WIDTH)
        for line in textwrap.wrap(printable(text or name), width, break_on_hyphens=False) or [""]:
            yield label + typer.style(line, fg=colour)
            label = " " * len(label)


def _lines(body: NodeStatus, max_chains: int) -> Iterator[_Line]:
    """Yield the status lines: first the cluster-wide view, then the details of this replica."""
    yield from _headline(body)
    yield _Line()
    yield from _replicas(body)
    yield _Line()
    if len(body.chains) > 1:
        yield from _chains(body, max_chains)
        yield _Line()
        yield _Line("Run `cmkms status CHAIN` for details of one chain.")
    else:
        yield from _chain(body.chains[0])
        yield _Line()
    yield _Line(f"This replica: {body.id}, cmkms {body.version}, up {duration(body.uptime_seconds)}")
    if round_trips := [f"{row.id} {row.round_trip}" for row in table(body) if row.round_trip]:
        yield _Line(", ".join(round_trips), label="round trips")
    if len(body.chains) == 1:
        yield from _own_lines(body, body.chains[0])


def _headline(body: NodeStatus) -> Iterator[_Line]:
    shown = headline(body)
    verdict = f"{shown.verdict.upper()} {shown.count}".strip()
    yield _Line(", ".join(filter(None, (verdict, shown.prospects))), _COLORS[shown.tone])
    for line in shown.lines:
        yield _Line(f"- {line}", _COLORS[shown.tone])
    for chains, run in advice(body, shown):
        yield _Line(f"What to do{' for ' * bool(chains)}{chains}: {run}")
    if shown.evidence:
        yield _Line(shown.evidence)
    if (since := unix(shown.since)) is not None:
        yield _Line(f"since {to_second(shown.since)} UTC, {duration(max(0.0, time.time() - since))}")


def _chains(body: NodeStatus, max_chains: int) -> Iterator[_Line]:
    rows = chain_rows(body, time.time())[: max(max_chains, _MIN_CHAINS)]
    names = ("chain", "state", "last signed", "nodes", "missed")
    shown = [
        (
            row.id if len(row.id) <= _CHAIN_WIDTH else f"{row.id[: _CHAIN_WIDTH - 1]}\u2026",
            row.state,
            ", ".join(filter(None, (row.height, row.ago))),
            row.nodes,
            row.missed,
        )
        for row in rows
    ]
    for line, row in zip(aligned(names, shown), (None, *rows), strict=True):
        yield _Line(line, None if row is None or row.tone == "good" else _COLORS[row.tone])
    if others := len(body.chains) - len(rows):
        yield _Line(f"{others} more chains; run `cmkms chain list` to see them all.")


def _replicas(body: NodeStatus) -> Iterator[_Line]:
    leader = f"leader (term {body.lease.epoch})" if body.lease else "leader"
    names = ("replica", "role", "node", "guard")
    rows = table(body)
    shown = [
        (f"{row.id} *" if row.reported_by else row.id, leader if row.is_leader else "", row.node, row.guard)
        for row in rows
    ]
    for line, row in zip(aligned(names, shown), (None, *rows), strict=True):
        yield _Line(line, None if row is None else _COLORS.get(row.tone))
        for note in () if row is None else row.notes:
            yield _Line(f"  {note}", _DOUBTFUL)


def _chain(chain: ChainStatus) -> Iterator[_Line]:
    yield _Line(chain.chain_id, label="chain")
    yield _Line(chain.address or "unknown", label="validator")
    if len(kept := [key for key in chain.keys if key.state is not KeyState.DELETED]) > 1:
        yield _Line(", ".join(f"{key.address or 'a new key'} {key.state}" for key in kept), label="keys")
    if chain.rotation:
        yield _Line(chain.rotation, label="rotation")
    last = chain.last_signed
    yield _Line(f"{last.height}/{last.round} {last.kind}" if last else "nothing", label="last signed")
    if chain.timeline:
        yield _Line(describe_stages(chain.timeline), label="latency")
    activity = chain.node_activity
    for index, node in enumerate(chain.nodes):
        served = f"served by {', '.join(node.served_by)}" if node.served_by else "not served"
        yield _Line(f"{node.address}: {served}, {activity[node.address]}", label=" " if index else "nodes")
    if chain.node_advice:
        yield _Line(chain.node_advice, label=" ")
    if chain.roster is not None:
        yield _Line(chain.roster.summary, label="members")
    if chain.heights_missed:
        yield _Line(f"{chain.heights_missed} of the last {chain.heights_counted} heights", _DOUBTFUL, label="missed")
    for index, run in enumerate(reversed(chain.misses)):
        yield _Line(f"{to_second(run.since)} UTC, {run.heights}: {run.why}", label=" " if index else "last misses")
    if chain.on_chain is not None:
        yield from _on_chain(chain.on_chain)


def _on_chain(report: OnChain) -> Iterator[_Line]:
    if report.trouble:
        yield _Line(report.trouble, _DOUBTFUL, label="on chain")
        return
    signature = f"last signature at {report.signed}" if report.signed else "no recent signature"
    parts = (f"at height {report.height}", signature, report.describe_age(time.time()))
    yield _Line(", ".join(filter(None, parts)), label="on chain")
    if text := report.incomplete or report.describe_missed():
        yield _Line(text, _DOUBTFUL if report.incomplete or report.missed else None, label="slashing")


def _own_lines(body: NodeStatus, chain: ChainStatus) -> Iterator[_Line]:
    guard = chain.guard
    if chain.key_notice:
        yield _Line(chain.key_notice, _BAD, label="key")
    if chain.relay_notice:
        yield _Line(str(chain.relay_notice), _DOUBTFUL, label="relay")
    # Every new guard is blocked at 0/0/0, which is not worth showing because nothing can be signed there.
    blocked = f", blocked up to {guard.height}" if guard.sealed and guard.height else ""
    of = f": {', '.join(guard.members)}" if len(guard.members) > 1 else ""
    state = describe_guard(guard.state)
    if guard.state == "armed":
        state = "unverified" if chain.needs_proof(body.id) else "ready"
    watermark = f"watermark {guard.height}/{guard.round}/{guard.step}{blocked}"
    at = f"{state}, {watermark}; membership version {guard.generation}{of}"
    yield _Line(at, None if guard.state == "armed" else _BAD, label="guard")
    if guard.fuse:
        yield _Line(f"since {guard.fuse.since}: {guard.fuse.reason}", _BAD, label="disabled")
    if (last := guard.verification) and last.outcome in {"wait", "skip"}:
        action = "holding" if last.outcome == "wait" else "skipping"
        yield _Line(f"{action} height {last.height}: {last.reason} ({last.rule})", _DOUBTFUL, label="unverified")
    if guard.reason:
        yield _Line(guard.reason, _DOUBTFUL, label="to do")
    if chain.refusals:
        yield _Line(", ".join(f"{reason} {count}" for reason, count in chain.refusals.items()), label="refused")
    for node in chain.connections:
        tone, text = body.describe(node, chain)
        yield _Line(f"{node.address} {node.state}: {text}", _COLORS[tone], label="node")
