"""The critical alerts in `configs/alerts.yaml`, evaluated on the production gauges of all replicas.

Each condition is at least as easily met as its PromQL expression: one replica's word is enough, and no alert is
suppressed in favor of another.
"""

from collections import defaultdict
from collections.abc import Callable
from typing import NamedTuple

from tests.support.reports import gauges_of


class Alert(NamedTuple):
    """An alert that fires once `condition` has held for `seconds`, given the samples of one gauge on all replicas."""

    gauge: str
    condition: Callable[[list[float]], bool]
    seconds: float = 0.0


def _is_any_zero(values):
    return not all(values)


def _are_all_zero(values):
    return not any(values)


def _is_present(values):
    return bool(values)


CRITICAL = {
    "CmkmsCannotSign": Alert("cmkms_can_sign", _is_any_zero, seconds=30),
    "CmkmsAnotherSigner": Alert("cmkms_another_signer", any),
    # The rule waits until the first miss is 30 s old. That gauge reads the real clock, so do without the wait.
    "CmkmsMissingBlocks": Alert("cmkms_missing_blocks", _is_present),
    "CmkmsSignsNothing": Alert("cmkms_signing_overdue", any),
    # The rule waits for two minutes, which is longer than a run.
    "CmkmsNoNode": Alert("cmkms_privval_connected", _are_all_zero),
}
SLASHING = frozenset({"CmkmsJailed", "CmkmsTombstoned", "CmkmsJailIsNear"})
"""The remaining critical alerts. They repeat what a slashing module reports, and the simulated chain has none."""


class Pager:
    """Follows the critical alerts from one scrape to the next."""

    def __init__(self):
        self._pending_since = {}

    def scrape(self, now, statuses):
        """Return the names of the alerts that are firing."""
        values = defaultdict(list)
        for status in statuses:
            for gauge in gauges_of(status):
                values[gauge.name] += [sample.value for sample in gauge.samples]
        met = [name for name, alert in CRITICAL.items() if alert.condition(values[alert.gauge])]
        self._pending_since = {name: self._pending_since.get(name, now) for name in met}
        return [name for name, since in self._pending_since.items() if now - since >= CRITICAL[name].seconds]
