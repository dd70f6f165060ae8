"""Several nodes of one chain, on loopback."""

from tests.realnode.node import Transport
from tests.support.binaries import COMETBFT_0_38

AT_THE_USUAL_PACE = {
    "timeout_propose": "3s",
    "timeout_prevote": "1s",
    "timeout_precommit": "1s",
    "timeout_commit": "1s",
}
"""CometBFT's default settings: a block takes little more than a second. Most chains are slower."""


def four_validators(make_node, chain_id, **of_the_first):
    """Return four validators of equal power, not started. The first needs a signer, the others have their own keys."""
    return validators(make_node, chain_id, powers=(10, 10, 10, 10), **of_the_first)


def validators(make_node, chain_id, powers, consensus=AT_THE_USUAL_PACE, program=COMETBFT_0_38, **of_the_first):
    """Return validators with these powers; see `four_validators`."""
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
