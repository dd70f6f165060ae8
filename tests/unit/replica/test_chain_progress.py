"""What counts as evidence that a chain is halted."""

from types import SimpleNamespace

import pytest

from cmkms.core.guard.observation import ChainObservation
from cmkms.monitoring.on_chain import OnChain
from cmkms.replica.key.chain_progress import HALT_SECONDS, ChainProgress
from tests.support.votes import CHAIN

TIP = 7
LONG = int(HALT_SECONDS) + 1


class Scene:
    """A chain whose blocks all look an hour old, and whose block time has not been measured."""

    def __init__(self, block_seconds=1.0):
        self.now = 0.0
        clocks = SimpleNamespace(clock=lambda: self.now, wall=lambda: self.now + 3600)
        self.progress = ChainProgress(clocks, lambda: block_seconds)

    def show(self, seconds, tip=TIP, node="sentry", **more):
        """Have a node respond with this tip once a second."""
        for _ in range(seconds):
            self.now += 1
            self.progress.observe(node, ChainObservation(CHAIN, tip + 1, tip, newest_at=0.0, **more))
        return self

    @property
    def is_halted(self):
        return self.progress.is_halted(TIP)


def test_node_that_stays_at_the_latest_block_shows_a_halt():
    assert Scene().show(LONG).is_halted


def test_old_block_shows_no_halt_at_first_sight():
    assert not Scene().show(1).is_halted


def test_slow_chain_never_looks_halted_before_its_block_time_is_measured():
    scene = Scene()
    assert not any(scene.show(1, TIP + second // 6).is_halted for second in range(60))


def test_measured_block_time_extends_the_watch():
    scene = Scene(block_seconds=20)
    assert (scene.show(60).is_halted, scene.show(30).is_halted) == (False, True)


def test_node_that_is_catching_up_shows_no_halt():
    assert not Scene().show(LONG, is_lagging=True).show(1).is_halted


def test_failed_poll_restarts_the_watch():
    scene = Scene().show(LONG)
    scene.progress.observe_poll("sentry", OnChain(trouble="connection refused"))
    assert (scene.is_halted, scene.show(1).is_halted, scene.show(LONG).is_halted) == (False, False, True)


def test_silence_restarts_the_watch():
    scene = Scene().show(LONG)
    scene.now += 60
    assert (scene.is_halted, scene.show(1).is_halted) == (False, False)


def test_node_that_lacks_another_nodes_block_is_merely_stuck():
    assert not Scene().show(1, TIP + 1, node="other").show(LONG).is_halted


@pytest.mark.parametrize(("tip", "is_halted"), [(TIP - 2, False), (TIP - 1, True), (0, True)])
def test_node_far_below_the_watermark_is_merely_stuck_unless_the_chain_has_no_blocks(tip, is_halted):
    assert Scene().show(LONG, tip).is_halted is is_halted
