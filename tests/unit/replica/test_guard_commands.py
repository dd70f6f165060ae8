"""An operator's exports, reclaims and confirmations reach the guard, and only when they should."""

import pytest

from cmkms.cluster.peers.messages import Status
from cmkms.core.errors import OperatorError
from cmkms.core.guard.custody import Custody
from cmkms.replica.control.requests import ExportKey, OpenHeight, ReclaimKey
from tests.sim.cluster.control import handle
from tests.support.votes import CHAIN
from tests.unit.replica.served_replica import ServedReplica


@pytest.fixture
async def served(tmp_path):
    async with ServedReplica(tmp_path) as served:
        yield served


async def export(served):
    await served.reload(validator_addrs=())
    return handle(served.replica, ExportKey(chain=CHAIN, despite_doubt=True))


async def reclaim(served):
    await export(served)
    handle(served.replica, ReclaimKey(chain=CHAIN))


async def test_export_is_postponed_while_the_node_is_connected(served):
    assert "connected to node-0" in handle(served.replica, ExportKey(chain=CHAIN)).obstacle
    assert served.accepts(2)


async def test_reclaim_is_reported_to_the_peers_without_a_heartbeat(served):
    served.meet("node-1")
    await export(served)
    served.clock.advance(0.001)
    handle(served.replica, ReclaimKey(chain=CHAIN))
    served.clock.advance(0.001)
    *_, status = served.of_kind(Status)[-1]
    assert [claim.custody for claim in status.guards] == [Custody(2)]


async def test_export_fails_if_the_guard_cannot_record_it(served):
    served.open_key.guard.disable("the disk has failed")
    with pytest.raises(OperatorError, match="no active guard"):
        await export(served)


@pytest.mark.parametrize(("height", "is_accepted"), [(8, False), (9, True)])
async def test_confirmation_after_a_reclaim_covers_no_lower_height(served, height, is_accepted):
    await reclaim(served)
    handle(served.replica, OpenHeight(chain=CHAIN, height=9))
    assert served.accepts(height) is is_accepted


async def test_implausible_height_cannot_be_confirmed(served):
    await reclaim(served)
    with pytest.raises(OperatorError, match="the last vote is at height 1"):
        handle(served.replica, OpenHeight(chain=CHAIN, height=10**9))


async def test_height_cannot_be_confirmed_in_advance_of_an_interruption(served):
    with pytest.raises(OperatorError, match="skipping no height"):
        handle(served.replica, OpenHeight(chain=CHAIN, height=9))
