"""Fixtures for real CometBFT nodes of each version and transport, with cmkms as their remote signer."""

import json

import pytest

from tests.chain.chain import Chain, replicas_for
from tests.chain.node import Node, Transport
from tests.support.binaries import COMETBFT_0_38, NODES, Unavailable

_EVERY_NODE = [
    (program, transport)
    for program in NODES
    for transport in Transport
    if (program, transport) != (COMETBFT_0_38, Transport.NOISE)
]


@pytest.fixture
def make_node(tmp_path, ended):
    """Return a factory for stopped nodes, each in its own directory."""

    def make(program, name, **how):
        (tmp_path / name).mkdir()
        try:
            node = Node(tmp_path / name, program, **how)
        except Unavailable as reason:
            pytest.skip(str(reason))
        ended.callback(node.close)
        return node

    return make


@pytest.fixture
def make_chain(make_node, ended):
    """Return a factory for stopped single-validator chains."""

    def make(program, transport, *, consensus=None, key=None, **how):
        name = f"{program.tag}-{transport}"
        node = make_node(
            program, name, transport=transport, chain_id=f"realnode-{transport}", consensus=consensus, key=key
        )
        cluster = ended.enter_context(replicas_for(node, **how))
        if transport is Transport.NOISE:
            node.admit(_noise_id(cluster))
        return Chain(node, cluster)

    return make


def _noise_id(cluster):
    """Return the Noise peer ID by which nodes identify these replicas."""
    replica = cluster.replica("node-0")
    return json.loads(replica.command("key", "show", "--home", str(replica.home), "--output", "json"))["noise_id"]


@pytest.fixture(params=_EVERY_NODE, ids=lambda pair: f"{pair[0].tag}-{pair[1]}")
def chain(make_chain, request):
    """A chain with a standalone replica, parametrized over node versions and transports."""
    return make_chain(*request.param, replicas=1)
