"""Render the status page at `/` from the `page.html` template.

The template escapes all text, and a Content Security Policy restricts the page to its own content.
"""

from __future__ import annotations

import re
from base64 import b64encode
from functools import cache
from hashlib import sha256
from math import log10
from pathlib import Path
from statistics import median
from time import time
from typing import Any, Final

from jinja2 import Environment, StrictUndefined, Template

from cmkms.monitoring.advice import advice
from cmkms.monitoring.headline import Outcome, Row, chain_rows, chain_summaries, headline, table
from cmkms.monitoring.history import History
from cmkms.monitoring.recent_requests import SLOW_SYNC_SECONDS, RecentRequests
from cmkms.monitoring.status import ChainStatus, NodeStatus
from cmkms.monitoring.timeline import CompletedRequest, describe_stages
from cmkms.monitoring.times import duration, rfc3339, short_duration, unix
from cmkms.problems.manual import sections

_DASH: Final = "\u2013"

_FRESH_SECONDS: Final = 900

_BARS: Final = 60
_BAR_WIDTH: Final = 10
_DECADES: Final = 4
"""The latency plot spans four decades, from 0.1 ms to 1 s."""


class Page:
    """Renders the status page."""

    def __init__(self, recent: RecentRequests, history: History) -> None:
        self._recent = recent
        self._history = history
        sections()  # Warm the cache, because an upgrade may remove this package's files while the replica is running.
        self._template, self.headers = load_template(Path(__file__).with_name("page.html"))

    def render(self, status: NodeStatus) -> str:
        now = rfc3339(time())
        shown, worst = headline(status), next((chain for chain, _ in chain_summaries(status)), None)
        pages = {peer.id: peer.page for peer in status.peers}
        return self._template.render(
            id=status.id,
            version=status.version,
            uptime=duration(status.uptime_seconds),
            day=now[:10],
            time=now[11:19],
            tone=shown.tone,
            title=f"{shown.verdict} {shown.count}".strip(),
            lines=[*filter(None, [shown.prospects, *shown.lines, shown.evidence])],
            runs=[(chains, run.split("`")) for chains, run in advice(status, shown)],
            since=shown.since,
            lasts="" if (since := unix(shown.since)) is None else duration(max(0.0, time() - since)),
            trouble=self._last_lost_vote(shown.since) if shown.verdict == Outcome.CAN_SIGN else "",
            parts=[] if worst is None else [not part.trouble for part in worst.parts],
            replicas=[self._replica(row, pages.get(row.id, "")) for row in table(status)],
            # With several chains, show only one row each, because the page is rendered on the event loop that signs.
            chains=[self._chain(chain, status) for chain in status.chains] if len(status.chains) == 1 else [],
            rows=chain_rows(status, time()) if len(status.chains) > 1 else [],
            events=self._history.latest,
        )

    def _last_lost_vote(self, since: str) -> str:
        """Return the latest recent history entry about a failed request, for display while the cluster can sign."""
        since = max(since, rfc3339(time() - _FRESH_SECONDS))
        lost = (entry for entry in self._history.latest if entry.kind == "bad" and entry.time >= since)
        return next((f"{entry.time[11:16]} {entry.text}" for entry in lost), "")

    def _replica(self, row: Row, page: str) -> dict[str, Any]:
        sync = self._recent.sync_seconds.get(row.id, 0.0) if row.node else 0.0
        disk = short_duration(sync) if sync else _DASH
        return {"row": row, "page": page, "disk": disk, "slow": sync >= SLOW_SYNC_SECONDS}

    def _chain(self, chain: ChainStatus, status: NodeStatus) -> dict[str, Any]:
        requests = self._recent.requests(chain.chain_id)[-_BARS:]
        signed = [request for request in requests if request.event.is_signed]
        last, times = chain.last_signed, [request.event.seconds for request in signed]
        ago = f", {duration(max(0.0, time() - signed[-1].when))} ago" if signed else ""
        return {
            "id": chain.chain_id,
            "height": _height(last.height) if last else _DASH,
            "last": f"{last.kind}, round {last.round}{ago}" if last else "nothing signed yet",
            "missed": _missed(chain),
            "has_missed": bool(chain.heights_missed or (chain.on_chain and chain.on_chain.missed)),
            "misses": chain.misses[::-1],
            "checked": chain.on_chain.describe_age(time()) if chain.on_chain else "",
            "roster": "" if chain.roster is None else f"members: {chain.roster.summary}",
            "latency": f"latency p50 {short_duration(median(times))}, max {short_duration(max(times))}"
            if times
            else "",
            "stages": describe_stages(chain.timeline),
            "activity": chain.node_activity,
            "node_advice": chain.node_advice,
            "to_do": chain.to_do,
            "plot": _plot(requests),
            "nodes": [(node.address, *status.describe(node, chain)) for node in chain.connections],
        }


def _missed(chain: ChainStatus) -> str:
    """Describe the missed blocks as counted by the chain, falling back on our own count of missed heights."""
    if chain.on_chain is not None and (counted := chain.on_chain.describe_missed()):
        return counted
    return f"missed {chain.heights_missed} of the last {chain.heights_counted} heights" if chain.heights_missed else ""


def _height(height: int) -> str:
    return f"{height:,}".replace(",", "\u202f")


def _plot(requests: tuple[CompletedRequest, ...]) -> dict[str, Any]:
    """Return a bar for each request, newest on the right, with its latency on a logarithmic scale.

    All normal bars are drawn as a single SVG path, which renders faster.
    """
    path, odd, x = "", list[dict[str, Any]](), _BAR_WIDTH * (_BARS - len(requests))
    for request in requests:
        event = request.event
        lost = event.result in {"refused", "gone"}
        size = 100.0 if lost else 100 * (1 + log10(max(event.seconds, 1e-9)) / _DECADES)
        if size < 100:  # noqa: PLR2004 - full height, in percent
            path += f"M{x + 2} 100V{100 - max(size, 2):.0f}h6V100z"
        else:
            what = f"{event.kind} {event.height}/{event.round}"
            why = event.detail or event.reason if lost else short_duration(event.seconds)
            tone = "bad" if lost and event.label != "proposal" else "doubt"
            odd.append({"x": x + 2, "tone": tone, "text": f"{what}: {why}"})
        x += _BAR_WIDTH
    return {"width": _BAR_WIDTH * _BARS, "path": path, "odd": odd}


@cache
def load_template(path: Path) -> tuple[Template, dict[str, str]]:
    """Return a page's template, and the security headers that restrict the page to its own content."""
    source = path.read_text(encoding="utf-8")
    style, script = (_digest(source, tag) for tag in ("style", "script"))
    headers = {
        "content-security-policy": f"default-src 'none'; style-src {style}; script-src {script}; connect-src 'self'; "
        "img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        "referrer-policy": "no-referrer",
    }
    return Environment(autoescape=True, undefined=StrictUndefined, trim_blocks=True).from_string(source), headers


def _digest(source: str, tag: str) -> str:
    """Return the hash of an element's contents, for use in the Content-Security-Policy header."""
    found = re.search(rf"<{tag}>(.*?)</{tag}>", source, re.DOTALL)
    return f"'sha256-{b64encode(sha256(found[1].encode()).digest()).decode()}'" if found else "'none'"
