"""Display a demo run, as a live panel on a terminal or as plain lines elsewhere."""

from collections.abc import Sequence
from typing import Final

from rich.console import Console, Group
from rich.live import Live
from rich.panel import Panel
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from demo.story import Event, Outage, ReplicaLine, ReplicaState, Story, Tone

__all__ = ["LiveView", "PlainView", "View", "show_summary"]

_BARS: Final = "▁▂▃▄▅▆▇█"
_BAR_SAMPLES: Final = 34
"""Number of bars in the latency chart, chosen so that the row fits in 80 columns."""
_PLAIN_EVERY_SECONDS: Final = 2.0
_LABEL_WIDTH: Final = 13

_FACT_LINES: Final = 7
"""The number of lines in the panel other than replicas and events."""


class PlainView:
    """Prints one line per event, and a chain summary every two seconds."""

    def __init__(self, story: Story, console: Console) -> None:
        self._story = story
        self._console = console
        self._told = 0
        self._next = 0.0

    def refresh(self) -> None:
        """Print any new events."""
        story = self._story
        for event in story.events[self._told :]:
            self._console.print(_event_line(event), soft_wrap=True)
        self._told = len(story.events)
        if story.answered and story.elapsed > self._next:
            self._next = story.elapsed + _PLAIN_EVERY_SECONDS
            self._console.print(f"{story.elapsed:6.1f} s  {_chain_text(story)}", highlight=False, soft_wrap=True)

    def close(self) -> None:
        """Print the remaining events."""
        self._next = float("inf")
        self.refresh()


class LiveView:
    """A panel that is redrawn several times a second."""

    def __init__(self, story: Story, console: Console) -> None:
        self._story = story
        self._console = console
        self._live = Live(self._frame(), console=console, auto_refresh=False, transient=True)
        self._live.start()

    def refresh(self) -> None:
        """Redraw the panel."""
        self._live.update(self._frame(), refresh=True)

    def close(self) -> None:
        """Replace the panel with the full list of events."""
        self._live.stop()
        for event in self._story.events:
            self._console.print(_event_line(event), soft_wrap=True)

    def _frame(self) -> Panel:
        story = self._story
        facts = _grid()
        facts.add_row("validator", f"{story.validator}, chain {story.chain_id}")
        for number, replica in enumerate(story.replicas):
            facts.add_row("" if number else "signer", _replica_text(replica))
        facts.add_row("height", _height_text(story))
        facts.add_row("latency", _latency_text(story))
        facts.add_row("double-signs", Text(str(story.double_signs), style=_tone(good=not story.double_signs)))
        facts.add_row("", ProgressBar(total=1.0, completed=min(story.progress, 1.0), width=_BAR_SAMPLES))
        events = Group(*(_event_line(event) for event in story.events[-self._room() :]))
        return Panel(Group(facts, events), title=story.title, title_align="left", border_style="cyan")

    def _room(self) -> int:
        """Return the number of lines available for events, so that the panel fits in the terminal."""
        return max(1, self._console.height - _FACT_LINES - len(self._story.replicas))


View = PlainView | LiveView


def show_summary(story: Story, console: Console) -> None:
    """Print the summary: what was signed, what each outage cost, and the oracle's result."""
    latency = story.latency
    table = _grid()
    table.add_row("heights", f"{story.heights} ({story.first_height} to {story.height})")
    table.add_row("signatures", f"{story.verified}, each verified by an independent implementation")
    table.add_row("latency", f"p50 {latency.p50:.2f} ms, p99 {latency.p99:.2f} ms ({story.measured_by})")
    for number, outage in enumerate(story.outages):
        table.add_row("" if number else "outages", _outage_text(story, outage))
    if story.refusals:
        table.add_row("refused", f"{story.refusals} attempted double-sign")
    table.add_row("double-signs", str(story.double_signs))
    verdict = "all checks passed" if story.good else "FAILED"
    table.add_row("result", Text(verdict, style=_tone(good=story.good)))
    for line in (*story.violations, *story.broken):
        table.add_row("", Text(line, style=Tone.BAD))
    console.print(Panel(table, title="summary", title_align="left", border_style=_tone(good=story.good)))


def _grid() -> Table:
    grid = Table.grid(padding=(0, 1))
    grid.add_column(style="dim", width=_LABEL_WIDTH)
    grid.add_column()
    return grid


def _tone(*, good: bool) -> Tone:
    return Tone.GOOD if good else Tone.BAD


def _outage_text(story: Story, outage: Outage) -> Text:
    if not outage.settled:
        return Text(f"{outage.label}: the chain did not resume", style=Tone.BAD)
    return Text(f"{outage.label}:\n  {story.cost_unit} {outage.cost * 1e3:.0f} ms")


def _replica_text(replica: ReplicaLine) -> Text:
    """Format a replica's row, such as `node-1  pid 4711  guard at 120/0/3  leader  node`."""
    if replica.state is not ReplicaState.UP:
        tone = Tone.PLAIN if replica.state is ReplicaState.STARTING else Tone.CRASH
        return Text(f"{replica.id}  {replica.state}", style=tone)
    text = Text(f"{replica.id}  pid {replica.pid:<8} guard at {replica.watermark:<10}")
    text.append("  leader" if replica.leads else "        ", style="bold green")
    return text.append("  node" if replica.serves else "", style="bold cyan")


def _event_line(event: Event) -> Text:
    return Text(f"{event.at:6.1f} s  {event.text}", style=event.tone)


def _chain_text(story: Story) -> str:
    parts = [f"height {story.height}"]
    parts += [f"leader {story.leader or 'none'}"] if len(story.replicas) > 1 else []
    parts += [f"p50 {story.latency.p50:.2f} ms"] if story.latencies else []
    return ", ".join([*parts, f"double-signs {story.double_signs}"])


def _height_text(story: Story) -> Text:
    if not story.answered:
        return Text("waiting for the first signature", style="dim")
    return Text(f"{story.height}", style="bold").append(f"   {story.count}", style="default")


def _latency_text(story: Story) -> Text:
    if not story.latencies:
        return Text("")
    latency = story.latency
    return Text(f"p50 {latency.p50:.2f} ms  p99 {latency.p99:.2f} ms  ") + Text(_bars(story.latencies), style="cyan")


def _bars(samples: Sequence[float]) -> str:
    """Render the latest samples as bars, scaled to the largest."""
    latest = samples[-_BAR_SAMPLES:]
    top = max(latest)
    return "".join(_BARS[min(int(sample / top * len(_BARS)), len(_BARS) - 1)] for sample in latest)
