"""An endpoint may be removed from `rpc` for lying, so nothing that it has shown may verify a guard afterward."""

import asyncio
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.core.guard.trust_transitions import Interrupted
from cmkms.core.votes.hrs import HRS, Step
from cmkms.daemon.rpc_polling import PolledNodes
from cmkms.monitoring.on_chain import OnChain
from cmkms.replica.ports import RpcListener
from tests.support.ports import free_port
from tests.support.timeouts import eventually, within
from tests.support.votes import CHAIN
from tests.unit.nodes.vote_rpc import OURS, rpc
from tests.unit.replica.served_replica import ServedReplica


@pytest.fixture
def url():
    """An endpoint that is down. The tests respond in its name."""
    return f"http://127.0.0.1:{free_port()}"


@pytest.fixture
async def served(tmp_path, url):
    async with ServedReplica(tmp_path) as served:
        await served.reload(rpc=(url,))
        yield served


def require_proof(served):
    served.open_key.export_key()
    served.open_key.reclaim_key()
    served.open_key.filters.note_serving(is_served=True)  # As the replica's next step would.


def show(served, observation):
    served.open_key.observe(served.open_key.rpc.names[0], observation, served.clock.now)


def show_new_block(served):
    for newest in (7, 8):
        served.clock.advance(0.5)
        show(served, ChainObservation(CHAIN, newest + 1, newest, served.clock.now))
    assert not served.open_key.filters.awaits_block


async def test_new_block_from_a_removed_sentry_is_no_proof(served):
    require_proof(served)
    show_new_block(served)
    await served.reload(rpc=(f"http://127.0.0.1:{free_port()}",))
    assert not served.accepts(9)


async def test_new_block_is_forgotten_when_rpc_is_emptied(served):
    require_proof(served)
    show_new_block(served)
    await served.reload(rpc=())
    assert served.open_key.filters.awaits_block


async def test_new_block_is_no_proof_once_only_the_path_of_the_url_has_changed(served, url):
    require_proof(served)
    show_new_block(served)
    await served.reload(rpc=(f"{url}/other",))
    assert not served.accepts(9)


async def test_new_block_remains_proof_when_a_sentry_is_added(served, url):
    require_proof(served)
    show_new_block(served)
    await served.reload(rpc=(url, f"{url}/other"))
    assert served.accepts(9)


async def test_new_block_is_forgotten_even_if_the_filters_claim_that_the_guard_is_verified(served, url):
    require_proof(served)
    show_new_block(served)
    served.open_key.filters = SimpleNamespace(is_verified=True)
    await served.reload(rpc=(f"{url}/other",))
    assert not served.accepts(9)


async def test_interrupted_guard_without_a_doubt_starts_over_when_its_sentry_is_removed(served):
    served.open_key.guard.verifier.apply(Interrupted())
    show_new_block(served)
    await served.reload(rpc=())
    assert served.open_key.guard.verifier.trust.watch.new_block is None


async def test_verified_guard_stays_verified_when_its_sentry_is_removed(served):
    await served.reload(rpc=())
    assert served.is_verified


async def test_sentry_is_not_mistaken_for_the_own_node_that_it_replaced(served, url):
    show(served, ChainObservation(CHAIN, height=2, newest=1, is_own=True))
    await served.reload(rpc=(f"{url}/other",))
    require_proof(served)
    assert [served.accepts(9), served.accepts(10)] == [False, False]


@pytest.mark.parametrize(("path", "is_accepted"), [("", True), ("/other", False)])
async def test_voting_power_counts_only_while_its_sentry_is_listed(served, url, path, is_accepted):
    served.open_key.guard.raise_to(HRS(8, 0, Step.PRECOMMIT), None, elsewhere=True)
    served.open_key.filters.note_serving(is_served=True)
    show(served, ChainObservation(CHAIN, height=9, newest=8, needs_key=True))
    await served.reload(rpc=(url + path,))
    show(served, VoteObservation((9, 0)))
    assert served.accepts(9) is is_accepted


@pytest.mark.parametrize("is_queued", [False, True], ids=["in flight", "queued on the event loop"])
async def test_late_response_from_a_removed_sentry_is_dropped(is_queued):
    delivered = []
    is_asked = threading.Event()
    may_respond = threading.Event()

    def hold(body):
        # The votes are requested last, once the blocks have been passed to the event loop.
        if ("round_state" if is_queued else '"commit": {"height": "49"') in body:
            is_asked.set()
            may_respond.wait(within(2))
        return body

    def deliver(*response):
        delivered.append(response)

    with rpc(rewrite=hold) as url:
        others = {*threading.enumerate()}
        key = SimpleNamespace(config=SimpleNamespace(id="c-1", rpc=[url]), key=SimpleNamespace(address=OURS))
        with closing(PolledNodes(key, (OURS,), lambda: 0.0)) as nodes:
            nodes.start(RpcListener(deliver, deliver, lambda: True, deliver))
            nodes.ask(100 if is_queued else 50)
            assert is_asked.wait(within(2))  # This blocks the event loop, so nothing is delivered yet.
            nodes.use([url])  # An earlier reload must not leave a second poller behind.
            nodes.use([])
            may_respond.set()
            await eventually(lambda: {*threading.enumerate()} <= others, within(2))
            await asyncio.sleep(0)
    assert not delivered


async def test_report_from_a_removed_sentry_is_forgotten(served):
    served.open_key.observe_report(served.open_key.rpc.names[0], OnChain(height=500), ())
    await served.reload(rpc=())
    assert served.open_key.on_chain.newest_report is None
