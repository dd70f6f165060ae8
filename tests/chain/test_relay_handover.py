"""One relay hands a real node over to another, as during an upgrade.

The chain has a single validator, so a request that gets no signature costs a round.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.chain.chain import NO_ROUND_IS_LOST_BY_CHANCE, READY_SECONDS, Chain, replicas_for
from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38, COMETBFT_0_40
from tests.support.relay_process import Relay

PROGRAMS = (COMETBFT_0_38, COMETBFT_0_40)
pytestmark = pytest.mark.realnode

HANDOVERS = 2


@pytest.mark.parametrize(
    ("program", "transport"),
    [(COMETBFT_0_38, Transport.UNIX), (COMETBFT_0_38, Transport.TCP), (COMETBFT_0_40, Transport.NOISE)],
    ids=["unix", "tcp", "noise"],
)
def test_handover_loses_no_request(make_node, ended, tmp_path, figure, program, transport):
    node = make_node(program, "node", transport=transport, chain_id="handover-1", consensus=NO_ROUND_IS_LOST_BY_CHANCE)
    relay = Relay(tmp_path / "relay", node.laddr)
    cluster = ended.enter_context(replicas_for(node, addresses=[relay.address]))
    relay.initialize(cluster.homes)
    ended.callback(relay.kill_9)
    if relay.noise_id:
        node.admit(relay.noise_id)
    relay.start()
    chain = Chain(node, cluster)
    chain.start(height=10)

    pauses = []
    with ThreadPoolExecutor(1) as pool:
        for _ in range(HANDOVERS):
            handover = pool.submit(relay.hand_over, READY_SECONDS)
            pause = 0
            while not handover.done():
                pause = max(pause, chain.grow(5))
            handover.result()
            relay.wait_ready(READY_SECONDS)
            pauses.append(max(pause, chain.grow(10)))

    commits = chain.check()
    figure(f"{commits}; longest pause per handover: {', '.join(f'{pause:.2f} s' for pause in pauses)}")
    assert commits.late == 0, relay.logs()
