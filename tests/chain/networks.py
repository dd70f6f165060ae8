"""Multi-validator CometBFT networks on loopback."""

from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38

AT_THE_USUAL_PACE = {
    "timeout_propose": "3s",
    "timeout_prevote": "1s",
    "timeout_precommit": "1s",
    "timeout_commit": "1s",
}
"""CometBFT's default timeouts, which give a block time of just over a second. Most chains are slower."""


def four_validators(make_node, chain_id, **of_the_first):
    """Return four stopped validators of equal power. The first needs a remote signer; the others sign locally."""
    return validators(make_node, chain_id, powers=(10, 10, 10, 10), **of_the_first)


def validators(make_node, chain_id, powers, consensus=AT_THE_USUAL_PACE, program=COMETBFT_0_38, **of_the_first):
    """Return stopped validators with the given voting powers; see `four_validators`."""
    how = {"transport": Transport.TCP, "chain_id": chain_id, "consensus": consensus}
    nodes = [
        make_node(program, f"validator-{number}", **how | (of_the_first if number == 0 else {"keeps_its_key": True}))
        for number in range(len(powers))
    ]
    genesis = nodes[0].genesis()
    genesis["validators"] = [
        node.genesis()["validators"][0] | {"power": str(power)} for node, power in zip(nodes, powers, strict=True)
    ]
    for node in nodes:
        node.join(genesis, [other for other in nodes if other is not node])
    return nodes
