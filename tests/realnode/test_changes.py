"""Interrupted membership changes: the chain of a single validator continues, and nothing is signed twice.

A guard is lost with its disk, while the replica's identity and key survive, as in practice.
"""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from judge.signer_process import SignerProcessError
from tests.realnode.node import Transport
from tests.support.binaries import COMETBFT_0_38
from tests.support.membership_changes import all_armed, all_connected, change, lose
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(600)]

_BACK = 30.0
"""The limit for a restarted replica to be connected to all others."""

_INTERRUPTED = 3

_FINISHED = 60.0
"""The limit for completing an interrupted change, with restarts."""


def lose_and_restart(cluster, member):
    """Stop a replica, delete its guard, and start it again."""
    cluster.terminate(member)
    lose(cluster, member)
    cluster.start(member)
    wait_until(lambda: all_connected(cluster), _BACK, "all are connected", cluster.logs)


def test_an_interrupted_change_finishes_and_the_chain_continues(make_chain, figure):
    chain = make_chain(COMETBFT_0_38, Transport.TCP)
    cluster, rng = chain.cluster, random.Random(1)
    chain.start(height=5)
    for _ in range(_INTERRUPTED):
        driver = chain.holder()
        victim = cluster.others(driver)[0]
        lose_and_restart(cluster, victim)
        with ThreadPoolExecutor() as pool:
            asked = pool.submit(change, cluster, driver)
            time.sleep(rng.uniform(0.5, 2.0))
            cluster.kill(driver)
            asked.exception()
        cluster.start(driver)
        wait_until(lambda: all_connected(cluster), _BACK, "all are connected", cluster.logs)
        change_until_armed(cluster, cluster.others(victim)[0])
        chain.grow(3)
    figure(f"{chain.check()}; the driver of {_INTERRUPTED} changes killed in the midst of them")


def change_until_armed(cluster, member):
    """Run an operator's command, and repeat it if it was interrupted."""
    deadline = time.monotonic() + _FINISHED
    while not all_armed(cluster):
        assert time.monotonic() < deadline, cluster.logs()
        with suppress(SignerProcessError):
            change(cluster, member, "--timeout", "5")
