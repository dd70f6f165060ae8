"""Generate the lists of settings and metrics from their definitions in the code."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from cmkms.config import settings
from cmkms.monitoring.events import ConnectionEvent, RawBytesEvent
from cmkms.monitoring.logs import Log
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.miss_causes import MissCause
from cmkms.monitoring.on_chain import OnChain
from cmkms.nodes.relay.monitor import RelayMonitor
from docgen import DOCS
from tests.support.reports import scrape
from tests.support.statuses import CHAIN, MISSING, STATUS, peer


def pages() -> dict[Path, str]:
    """Return the content of each page."""
    directory = DOCS / "reference"
    return {
        directory / "CONFIGURATION.md": _page(_configuration(), "cmkms/config/settings.py"),
        directory / "METRICS.md": _page(_metrics(), "the output of /metrics"),
    }


def _page(parts: Iterable[str], source: str) -> str:
    return "\n\n".join([*parts, f"<!-- Generated from {source} by `make docs`. -->"]) + "\n"


def _configuration() -> Iterator[str]:
    yield "# Settings"
    yield "[REFERENCE](REFERENCE.md#settings) covers required settings, computed defaults, precedence and syntax."
    yield "## Replica"
    yield _settings_table((settings.HOME, *settings.NODE_SETTINGS))
    yield "## Chain"
    yield _settings_table(settings.CHAIN_SETTINGS)
    yield "## Key stores"
    for name, table in settings.STORE_TABLES.items():
        yield f"### `[{name}]`"
        yield _settings_table(table)
    yield "## Key shares"
    yield f"### `[{settings.SHARES_TABLE}]`"
    yield _settings_table((settings.RENEW, settings.RECOVERY, settings.SEALED_BY))
    yield "## Relay"
    yield _settings_table((settings.RELAY_HOME, *settings.RELAY_SETTINGS))


def _settings_table(table: Iterable[settings.Setting]) -> str:
    rows = []
    for setting in table:
        key = "" if setting.key == settings.HOME.key else setting.key  # The file cannot set its own directory.
        rows.append((_code(key), _code(setting.flag), _code(setting.default), _code(*setting.environ), setting.meaning))
    return _table(("Key", "Flag", "Default", "Variable", "Description"), rows)


def _metrics() -> Iterator[str]:
    yield "# Metrics"
    yield "See also [how to scrape them](../MONITORING.md#metrics) and [label values](REFERENCE.md#metric-labels)."
    yield "## Replica"
    yield _metrics_table(_scrape_replica())
    yield "## Relay"
    yield _metrics_table(RelayMonitor(Log(), "", {b"": "a"}, list).expose())


def _scrape_replica() -> bytes:
    """Return a scrape in which every metric has a sample, because only samples show a gauge's labels."""
    node = CHAIN.connections[0]
    chain = replace(
        MISSING,
        connections=(replace(node, relay="b"),),
        on_chain=OnChain(height=100, signed=99, missed=12, window=10_000, may_miss=9_500),
        nodes=(replace(CHAIN.nodes[0], fault="hung"),),
        held=MissCause.DISK,
        warnings={"spare-node": "down"},
    )
    metrics = Metrics([chain.chain_id])
    metrics.connection(ConnectionEvent(chain.chain_id, node.address, "dialling", "refused"))
    metrics.raw_bytes(RawBytesEvent(chain.chain_id, "compactBlock", 1, node.address, "signed"))
    return scrape(metrics, replace(STATUS, chains=(chain,), peers=(peer("b"),)))


def _metrics_table(page: bytes) -> str:
    rows = []
    for family in text_string_to_metric_families(page.decode()):
        if not family.samples:
            raise ValueError(f"the labels of {family.name} are unknown; give it a sample in docgen/tables.py")
        name = family.name + ("_total" if family.type == "counter" else "")
        labels = sorted(family.samples[0].labels.keys() - {"le"})
        rows.append((_code(name), family.type, _code(*labels) or "None", family.documentation))
    return _table(("Name", "Type", "Labels", "Description"), sorted(rows))


def _table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Format a Markdown table, omitting the columns that are empty in every row."""
    used = [column for column in range(len(header)) if any(row[column] for row in rows)]
    first, *rest = ("| " + " | ".join(row[column] for column in used) + " |" for row in (header, *rows))
    return "\n".join([first, "|---" * len(used) + "|", *rest])


def _code(*names: str | None) -> str:
    return ", ".join(f"`{name}`" for name in names if name)
