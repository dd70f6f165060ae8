"""Build a replica's reports in one go, without an event loop."""

from msgspec.structs import replace

from cmkms.common.steps import finish
from cmkms.diagnosis.verdict import conclude_chain, with_host_problems
from cmkms.diagnosis.views.gauges import status_gauges


def conclude(replica, host_problems, findings):
    """Complete a replica's status with its host's problems, and with each chain and its verdict."""
    replica = with_host_problems(replica, host_problems)
    return replace(replica, chains=tuple(conclude_chain(replica, host_problems, found) for found in findings))


def gauges_of(status):
    return finish(status_gauges(status))


def scrape(metrics, status):
    return finish(metrics.expose(gauges_of(status)))
