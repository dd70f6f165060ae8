"""Clusters with a sentry that have signed a few blocks, as a starting point for tests."""

import pytest

from tests.sim.cluster.control import operate
from tests.sim.cluster.shorthands import restart
from tests.sim.honest.scenario import Life
from tests.support.votes import CHAIN

DEPLOYMENTS = pytest.mark.parametrize(("size", "threshold"), [(1, 0), (3, 0), (3, 2)])


def signing(folder, size=3, threshold=0):
    life = Life(folder, 1, size, "sentry", forgets=True, threshold=threshold)
    assert all(life.block() for _ in range(3))
    return life


def rebooted(folder, size=3, threshold=0, trouble="silent"):
    life = signing(folder, size, threshold)
    life.chain.trouble = trouble
    life.node.give_up()
    restart(life.cluster)
    return life


def do(life, what, on=0, **more):
    reply = operate(life.cluster.running[on].replica, {"do": what, "chain": CHAIN, **more})
    life.cluster.run(0.5)
    return reply
