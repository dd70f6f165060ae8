"""A standalone replica with every supported node version and transport, through signer and node crashes.

Every test ends by checking that all commits are valid, that there is no evidence and that the guard file covers them.
"""

from statistics import median

import pytest

from tests.chain.node import Node
from tests.support.binaries import NODES

pytestmark = pytest.mark.realnode
PROGRAMS = NODES

# A node may not notice a signer crash until its next ping (3.3 s). The rest allows for the signer's startup.
_AFTER_A_CRASH = 20.0


@pytest.mark.timeout(300)
def test_chain_advances_when_signer_is_killed_every_ten_blocks(chain, figure):
    chain.start()
    pauses = []
    for _ in range(10):
        chain.grow(10)
        chain.restart_replicas()
        pauses.append(chain.grow(2, _AFTER_A_CRASH))
    figure(f"{chain.check()}; kill -9 to the next block: median {median(pauses):.2f} s, most {max(pauses):.2f} s")


@pytest.mark.parametrize("end", [Node.stop, Node.kill_9], ids=["stopped", "killed"])
def test_restarted_node_reconnects_to_its_signer(chain, end, figure):
    chain.start(height=20)
    end(chain.node)
    chain.node.start()
    # The node does not answer RPC requests until its signer has reconnected.
    first_block = chain.node.wait_for_height(21, _AFTER_A_CRASH)
    chain.grow(20)
    figure(f"{chain.check()}; block 21 or later {first_block:.2f} s after the node's start")
