"""Interrupted membership changes under a real node: the chain keeps advancing without a double-sign.

Each change replaces a guard that was lost with its disk. As is typical, the replica's identity and key survive.
"""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from judge.signer_process import SignerProcessError
from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38
from tests.support.membership_changes import all_armed, all_connected, change, lose
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(600)]

_BACK = 30.0
"""Time limit for a restarted replica to reconnect to all peers."""

_INTERRUPTED = 3

_FINISHED = 60.0
"""Time limit for completing an interrupted change, including restarts."""


def lose_and_restart(cluster, member):
    """Stop a replica, delete its guard, and start it again."""
    cluster.terminate(member)
    lose(cluster, member)
    cluster.start(member)
    wait_until(lambda: all_connected(cluster), _BACK, "all are connected", cluster.logs)


def test_interrupted_change_completes_and_chain_advances(make_chain, figure):
    chain = make_chain(COMETBFT_0_38, Transport.TCP)
    cluster = chain.cluster
    rng = random.Random(1)
    chain.start(height=5)
    for _ in range(_INTERRUPTED):
        driver = chain.leader()
        victim = cluster.others(driver)[0]
        lose_and_restart(cluster, victim)
        with ThreadPoolExecutor() as pool:
            # The command waits for its replica to return. If that took a minute, the guard would need proof again.
            asked = pool.submit(change, cluster, driver, "--timeout", "5")
            time.sleep(rng.uniform(0.5, 2.0))
            cluster.kill(driver)
            asked.exception()
        cluster.start(driver)
        wait_until(lambda: all_connected(cluster), _BACK, "all are connected", cluster.logs)
        change_until_armed(cluster, cluster.others(victim)[0])
        chain.grow(3)
    figure(f"{chain.check()}; the driver of {_INTERRUPTED} changes killed in the midst of them")


def change_until_armed(cluster, member):
    """Retry the membership change until every guard is active."""
    deadline = time.monotonic() + _FINISHED
    while not all_armed(cluster):
        assert time.monotonic() < deadline, cluster.logs()
        with suppress(SignerProcessError):
            change(cluster, member, "--timeout", "5")
