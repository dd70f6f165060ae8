"""FROST threshold signing for a real node, which verifies every signature and is unaware of the shares."""

import time

import pytest

from judge.signer_cluster import HomeSetup
from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38

pytestmark = pytest.mark.realnode

_BLOCKS = 200
_BETWEEN_KILLS = 10
_RENEWED_EVERY = 10.0
"""Seconds between share renewals. The default rate is at most one a minute."""
_BACK = 30.0
"""Time limit for a killed replica to rejoin the cluster."""


@pytest.mark.timeout(900)
def test_chain_advances_through_leader_kills_and_share_renewals(make_chain, figure):
    chain = make_chain(COMETBFT_0_38, Transport.TCP, home_setup=HomeSetup.SHARES)
    chain.start()
    pauses = []
    renewals = 0
    renewed = time.monotonic()
    while chain.node.height() < _BLOCKS:
        chain.cluster.wait_ready(_BACK)
        if time.monotonic() - renewed >= _RENEWED_EVERY:
            replica = chain.cluster.replica(chain.leader())
            replica.command("shares", "renew", "--home", str(replica.home))
            renewals = renewals + 1
            renewed = time.monotonic()
        leader = chain.leader()
        chain.cluster.kill(leader)
        pauses.append(chain.grow(2))
        chain.cluster.start(leader)
        chain.grow(_BETWEEN_KILLS - 2)
    figure(f"{chain.check()}; {renewals} renewals, {len(pauses)} leaders killed, longest pause {max(pauses):.2f} s")
