"""Telling a slow link from a slow node or a wrong clock, by the timing of the node's requests."""

import asyncio
import socket

import pytest
from msgspec.structs import replace

from cmkms.common.tcp import kernel_round_trip
from cmkms.core.votes.values import Timestamp
from cmkms.nodes.request_timing import RequestTiming
from cmkms.privval.messages import PubKeyRequest
from tests.support.votes import precommit, prevote

EPOCH = 1e9
USUAL_WORK = (0.3, 1.0, 0.2)


class Node:
    def __init__(self, skew=0.0):
        self.timing = RequestTiming(EPOCH)
        self.now = 0.123
        self.skew = skew

    def run(self, inbound=0.0, outbound=0.0, work=USUAL_WORK):
        """Go through three heights, working for so long before each request, and return the estimate."""
        for request, seconds in [*zip((PubKeyRequest("c-1"), prevote(1), precommit(1)), work, strict=True)] * 3:
            self.now += outbound + seconds
            stamp = Timestamp(*divmod(int((EPOCH + self.now + self.skew) * 1e9), 10**9))
            is_vote = hasattr(request, "vote")
            self.now += inbound
            self.timing.received(
                replace(request, vote=replace(request.vote, timestamp=stamp)) if is_vote else request, self.now
            )
            self.timing.responded(self.now)
        return round(self.timing.round_trip(self.now), 3)


@pytest.mark.parametrize("skew", [0, 0.5, -0.5, 90, -90])
def test_estimate_follows_the_link_whatever_the_nodes_clock(skew):
    node = Node(skew)
    assert (node.run(), node.run(0.25, 0.25), node.run()) == (0, 0.5, 0)


def test_link_that_was_always_slow_is_measured():
    assert Node().run(0.25, 0.25) == 0.5


def test_slow_responses_are_measured_while_the_node_is_catching_up():
    assert Node().run(outbound=0.8, work=(0.01, 0, 0.02)) == 0.8


def test_neither_a_slow_node_nor_a_clock_step_looks_like_a_slow_link():
    node = Node()
    assert node.run(work=(3.0, 1.0, 0.8)) == 0
    node.skew = -60
    assert node.run() == 0


async def test_kernel_measures_tcp_but_not_unix_sockets():
    with socket.create_server(("127.0.0.1", 0)) as server:
        _, tcp = await asyncio.open_connection(*server.getsockname())
        near, far = socket.socketpair()
        _, unix = await asyncio.open_unix_connection(sock=near)
        assert 0 < kernel_round_trip(tcp.transport) < 1
        assert kernel_round_trip(unix.transport) == 0
        for each in (tcp, unix, far):
            each.close()
        assert kernel_round_trip(tcp.transport) == 0
