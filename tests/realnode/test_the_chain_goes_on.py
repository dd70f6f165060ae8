"""The chain of a single validator with cmkms: blocks, crashes of the signer, restarts and crashes of the node.

Every test ends with the same check: each commit is valid, there is no evidence, and the guard on disk covers them.
"""

from statistics import median

import pytest

from tests.realnode.node import Node
from tests.support.binaries import NODES

pytestmark = pytest.mark.realnode
PROGRAMS = NODES

# After a crash of its signer, a node may notice that only at its next ping (3.3 s); the signer needs the rest to start.
_AFTER_A_CRASH = 20.0


@pytest.mark.timeout(300)
def test_a_chain_continues_with_a_signer_that_is_killed_every_ten_blocks(chain, figure):
    chain.start()
    pauses = []
    for _ in range(10):
        chain.grow(10)
        chain.restart_replicas()
        pauses.append(chain.grow(2, _AFTER_A_CRASH))
    figure(f"{chain.check()}; kill -9 to the next block: median {median(pauses):.2f} s, most {max(pauses):.2f} s")


@pytest.mark.parametrize("end", [Node.stop, Node.kill_9], ids=["stopped", "killed"])
def test_a_restarted_node_finds_its_signer_again(chain, end, figure):
    chain.start(height=20)
    end(chain.node)
    chain.node.start()
    # Its height is known when it has its signer again. Before that, it does not answer.
    first_block = chain.node.wait_for_height(21, _AFTER_A_CRASH)
    chain.grow(20)
    figure(f"{chain.check()}; block 21 or later {first_block:.2f} s after the node's start")
