"""The daemon's queries for guard verification: when they are sent, and how their responses are dated."""

import asyncio
from contextlib import closing, contextmanager
from types import SimpleNamespace

from cmkms.core.guard.observation import VoteObservation
from cmkms.replica.daemon.rpc_polling import PolledNodes
from cmkms.replica.ports import RpcListener
from tests.support.timeouts import eventually, within
from tests.unit.nodes.vote_rpc import OURS, rpc


@contextmanager
def polled():
    """Poll a sentry. Reading a commit takes one second on a clock that otherwise stands still."""
    scene = SimpleNamespace(now=100.0, is_asking=False, shown=[], reports=[])

    def delay(body):
        scene.now += scene.is_asking and "signed_header" in body
        return body

    with rpc(rewrite=delay) as url:
        key = SimpleNamespace(config=SimpleNamespace(id="c-1", rpc=(url,)), key=SimpleNamespace(address=OURS))
        with closing(PolledNodes(key, {OURS}, lambda: scene.now)) as scene.nodes:
            listener = RpcListener(
                lambda *report: scene.reports.append(report),
                lambda _, *shown: scene.shown.append(shown),
                lambda: True,
                lambda *_: None,
            )
            scene.nodes.start(listener)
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
