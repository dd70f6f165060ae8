"""Render the status page at `/` from the `page.html` template.

The template escapes all text, and a Content Security Policy restricts the page to its own content.
"""

from collections import Counter
from math import log10
from pathlib import Path
from statistics import median
from time import time
from typing import Any, Final

from cmkms.common.reports import SignResult
from cmkms.common.steps import Steps
from cmkms.diagnosis.summary import summary
from cmkms.diagnosis.views.tables import Row, chain_details, chain_rows, replica_rows, without_node_ids
from cmkms.monitoring.chain_status import ChainStatus, InclusionState
from cmkms.monitoring.history import History
from cmkms.monitoring.http.template import load_template
from cmkms.monitoring.missed_blocks import BlockState, StripBlock
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.recent_writes import SLOW_SYNC_SECONDS
from cmkms.monitoring.status import NodeStatus
from cmkms.monitoring.timeline import CompletedRequest
from cmkms.monitoring.times import duration, rfc3339, short_duration, to_minute, unix

_DASH: Final = "\u2013"

_BLOCK_STYLES: Final = {
    "signed": "signed",
    "unconfirmed": "signed, inclusion not checked",
    "missed": "missed",
    InclusionState.NOT_DUE: "no vote due",
    InclusionState.UNCHECKED: "not yet checked",
}
"""The legend of the block strip, by CSS class."""

_BARS: Final = 60
_BAR_WIDTH: Final = 10
_DECADES: Final = 4
"""The latency plot spans four decades, from 0.1 ms to 1 s."""


class Page:
    """Renders the status page."""

    def __init__(self, recent: RecentActivity, history: History) -> None:
        self._recent = recent
        self._history = history
        self._template, self.headers = load_template(Path(__file__).with_name("page.html"))

    def render(self, status: NodeStatus) -> Steps[str]:
        now = rfc3339(time())
        verdict = summary(status)
        yield
        pages = {peer.id: peer.page for peer in status.peers}
        pieces = self._template.generate(
            id=status.id,
            version=status.version,
            uptime=duration(status.uptime_seconds),
            day=now[:10],
            time=now[11:19],
            verdict=verdict,
            title=f"{verdict.outcome.words.capitalize()} {verdict.count}".strip(),
            brief=without_node_ids,
            lasts="" if (since := unix(verdict.since)) is None else duration(max(0.0, time() - since)),
            maintenance=to_minute(status.maintenance),
            replicas=[self._replica(row, pages.get(row.id, "")) for row in replica_rows(status)],
            # With several chains, show only one row each, because the page is rendered on the event loop that signs.
            chain=self._chain(status.chains[0]) if len(status.chains) == 1 else None,
            rows=chain_rows(status, time()) if len(status.chains) > 1 else [],
            events=self._history.latest,
        )
        html = []
        for piece in pieces:
            html.append(piece)
            yield
        return "".join(html)

    def _replica(self, row: Row, page: str) -> dict[str, Any]:
        # A disconnected replica has no `node`, and its last measurement is out of date.
        sync_seconds = self._recent.writes.sync_seconds.get(row.id, 0.0) if row.node else 0.0
        disk = short_duration(sync_seconds) if sync_seconds else _DASH
        return {"row": row, "page": page, "disk": disk, "slow": sync_seconds >= SLOW_SYNC_SECONDS}

    def _chain(self, chain: ChainStatus) -> dict[str, Any]:
        """Return the template's values for one chain: its block strip, details and latency plot."""
        requests = self._recent.requests.of(chain.chain_id)[-_BARS:]
        latencies = [request.event.seconds for request in requests if request.event.is_signed]
        record = self._recent.blocks.get(chain.chain_id)
        blocks = [(block, _style(block)) for block in (record.strip() if record else ())]
        counts = Counter(style for _, style in blocks)
        latency = ""
        if latencies:
            latency = f"median {short_duration(median(latencies))}, maximum {short_duration(max(latencies))}"
        return {
            "id": chain.chain_id,
            "blocks": [(block, style, _BLOCK_STYLES[style]) for block, style in blocks],
            "legend": [(style, counts[style], text) for style, text in _BLOCK_STYLES.items() if counts[style]],
            "misses": chain.misses[::-1],
            "facts": [*chain_details(chain, time())],
            "latency": latency,
            "plot": _plot(requests),
        }


def _style(block: StripBlock) -> str:
    return "unconfirmed" if block.state is BlockState.SIGNED and not block.is_confirmed else block.state


def _plot(requests: tuple[CompletedRequest, ...]) -> dict[str, Any]:
    """Return a bar for each request, newest on the right, with its latency on a logarithmic scale.

    All normal bars are drawn as a single SVG path, which renders faster.
    """
    path = ""
    outliers = list[dict[str, Any]]()
    x = _BAR_WIDTH * (_BARS - len(requests))
    for request in requests:
        event = request.event
        is_lost = event.result in {SignResult.REFUSED, SignResult.ABANDONED}
        # A latency of 1 s fills the plot, and so does a request that got no signature.
        percent = 100.0 if is_lost else 100 * (1 + log10(max(event.seconds, 1e-9)) / _DECADES)
        if percent < 100:  # noqa: PLR2004 - full height, in percent
            # Draw a rectangle that is 6 units wide and at least 2 high. The y axis points down, from 0 to 100.
            path += f"M{x + 2} 100V{100 - max(percent, 2):.0f}h6V100z"
        else:
            what = f"{event.kind} {event.height}/{event.round}"
            why = (event.detail or event.reason) if is_lost else short_duration(event.seconds)
            tone = "bad" if is_lost and not event.is_routine_refusal else "doubt"
            outliers.append({"x": x + 2, "tone": tone, "text": f"{what}: {why}"})
        x += _BAR_WIDTH
    return {"width": _BAR_WIDTH * _BARS, "path": path, "odd": outliers}
