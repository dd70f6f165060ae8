"""Build a replica's reports in one go, without an event loop, and the records that they are made of."""

from msgspec.structs import replace

from cmkms.common.reports import SignEvent
from cmkms.common.steps import finish
from cmkms.diagnosis.verdict import conclude_chain, with_host_problems
from cmkms.diagnosis.views.gauges import status_gauges
from cmkms.monitoring.status import PeerGuardStatus

_STEPS = {"proposal": 1, "prevote": 2, "precommit": 3}


def sign_event(chain_id, kind, **fields):
    """Return a request's outcome. By default, a node called "node" has had a nil vote signed in round 0."""
    defaults = {"round": 0, "step": _STEPS[kind], "block_hash": b"", "who": "node", "result": "signed"}
    return SignEvent(chain_id, kind, **defaults | fields)


def peer_guard(chain_id, state, **fields):
    """Return a peer's report of its guard, in which every number that is not given is 0."""
    defaults = dict.fromkeys(("generation", "sequence", "height", "round", "step"), 0)
    return PeerGuardStatus(chain_id, state, **defaults | fields)


def conclude(replica, host_problems, findings):
    """Complete a replica's status with its host's problems, and with each chain and its verdict."""
    replica = with_host_problems(replica, host_problems)
    return replace(replica, chains=tuple(conclude_chain(replica, host_problems, found) for found in findings))


def gauges_of(status):
    return finish(status_gauges(status))


def scrape(metrics, status):
    return finish(metrics.expose(gauges_of(status)))
