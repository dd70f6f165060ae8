"""The daemon's queries for guard verification: when they are sent, and how their responses are dated."""

import asyncio
import gc
import threading
import weakref
from contextlib import ExitStack, closing, contextmanager, nullcontext
from itertools import cycle
from types import SimpleNamespace

import pytest

from cmkms.core.guard.observation import VoteObservation
from cmkms.daemon.rpc_polling import PolledNodes
from cmkms.nodes.rpc.schedule import IDLE_SECONDS
from cmkms.replica.ports import RpcListener
from tests.support.ports import free_port
from tests.support.timeouts import eventually, within
from tests.unit.nodes.vote_rpc import OTHERS, OURS, rpc


@contextmanager
def polling(scene, urls, addresses=(OURS,)):
    key = SimpleNamespace(config=SimpleNamespace(id="c-1", rpc=urls), key=SimpleNamespace(address=OURS))
    with closing(PolledNodes(key, addresses, lambda: scene.now)) as scene.nodes:
        listener = RpcListener(
            lambda *report: scene.reports.append(report),
            lambda _, *shown: scene.shown.append(shown),
            lambda: True,
            lambda *_: None,
        )
        scene.nodes.start(listener)
        yield


@contextmanager
def polled():
    """Poll a sentry. Reading a commit takes one second on a clock that otherwise stands still."""
    scene = SimpleNamespace(now=100.0, is_asking=False, shown=[], reports=[])

    def delay(body):
        scene.now += scene.is_asking and "signed_header" in body
        return body

    with rpc(rewrite=delay) as url, polling(scene, [url]):
        yield scene


async def test_responses_are_dated_by_their_queries():
    with polled() as scene:
        await eventually(lambda: scene.reports)
        scene.is_asking = True
        scene.nodes.ask(100)
        await eventually(lambda: len(scene.shown) == 3, within(3))
    dates = [(isinstance(shown, VoteObservation), queried_at) for shown, queried_at in scene.shown]
    assert dates == [(False, 100), (False, 100), (True, 101)]


async def test_status_poll_does_not_displace_a_query_for_the_tip():
    with polled() as scene:
        await eventually(lambda: scene.reports)
        scene.nodes.ask(0)
        scene.nodes.watch()
        await eventually(lambda: len(scene.reports) == 2 and scene.shown, within(3))


async def test_tip_is_watched_once_a_second_unless_a_vote_is_querying():
    with polled() as scene:
        for count, query in enumerate([scene.nodes.watch, lambda: scene.nodes.ask(50), scene.nodes.watch], 1):
            scene.now += 1
            query()
            await eventually(lambda count=count: len(scene.shown) == count, within(3))
            scene.nodes.watch()
            await asyncio.sleep(0.15)
    assert [shown.height for shown, _ in scene.shown] == [100, 50, 100]


async def test_watching_for_a_halt_does_not_delay_the_first_query_for_proof():
    with polled() as scene:
        scene.nodes.watch(is_for_proof=False)
        await eventually(lambda: len(scene.shown) == 1, within(3))
        scene.nodes.watch()
        await eventually(lambda: len(scene.shown) == 2, within(3))
        scene.nodes.watch(is_for_proof=False)
        await asyncio.sleep(0.15)
    assert len(scene.shown) == 2


async def test_removed_sentry_is_freed_without_a_garbage_collection(request):
    request.addfinalizer(gc.enable)
    gc.disable()
    others = {*threading.enumerate()}
    with polled() as scene:
        scene.nodes.query_power(50)
        await eventually(lambda: scene.reports and scene.nodes.powers, within(2))
        pollers = weakref.WeakSet(thread for thread in {*threading.enumerate()} - others if thread.name == "rpc")
        assert len(pollers) == 3
        scene.nodes.use([])
        await eventually(lambda: not pollers, within(2))


async def are_all_own(scene):
    """Poll every endpoint twice, so that the first poll has been evaluated in full."""
    for _ in range(2):
        scene.reports.clear()
        scene.nodes.ask(0)
        await eventually(lambda: {name for name, *_ in scene.reports} == {*scene.nodes.names})
    return scene.nodes.are_all_own


def balancer():
    addresses = cycle([OURS, OURS, OTHERS[0]])
    return rpc(own=True, rewrite=lambda body: body.replace(OURS, next(addresses)) if "node_info" in body else body)


ENDPOINTS = {
    "own": lambda: rpc(own=True),
    "retired": lambda: rpc(rewrite=lambda body: body.replace(OTHERS[0], OTHERS[1])),
    "sentry": rpc,
    "down": lambda: nullcontext(f"http://127.0.0.1:{free_port()}"),
    "balancer": balancer,
}


@pytest.mark.parametrize(
    ("kinds", "expected"),
    [("", False), ("own retired", True), ("own sentry", False), ("own down", False), ("balancer", False)],
)
async def test_lack_of_a_sentry_needs_evidence_from_every_endpoint(kinds, expected):
    scene = SimpleNamespace(now=100.0, shown=[], reports=[])
    with ExitStack() as stack:
        urls = [stack.enter_context(ENDPOINTS[kind]()) for kind in kinds.split()]
        stack.enter_context(polling(scene, urls, {OURS, OTHERS[1]}))
        assert await are_all_own(scene) is expected


async def test_promoted_sentry_is_noticed_although_its_node_id_changes():
    scene = SimpleNamespace(now=100.0, shown=[], reports=[], is_promoted=False)

    def promote(body):
        return body.replace(OTHERS[0], OURS).replace("5e5e", "6f6f") if scene.is_promoted else body

    with rpc(rewrite=promote) as url, polling(scene, [url]):
        for scene.is_promoted in (False, True, False):
            assert await are_all_own(scene) is scene.is_promoted


async def test_unreadable_votes_are_reported_until_the_sentry_is_repaired():
    scene = SimpleNamespace(now=100.0, shown=[], reports=[], field='"ballots"')
    with rpc(rewrite=lambda body: body.replace('"votes"', scene.field)) as url, polling(scene, [url]):
        scene.nodes.ask(100)
        await eventually(lambda: "unknown format" in str(scene.nodes.problems(is_awaited=False)))
        scene.field = '"votes"'
        scene.now = scene.now + IDLE_SECONDS
        scene.nodes.ask(0)
        await eventually(lambda: not scene.nodes.problems(is_awaited=False))
