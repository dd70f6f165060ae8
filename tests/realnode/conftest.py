"""Fixtures for real CometBFT nodes of each version and transport, with cmkms as their remote signer.

Binaries are built before the first test so that the build does not count toward its timeout. Measurements are printed
at the end of the run.
"""

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.realnode.chain import Chain, replicas_for
from tests.realnode.node import Node, Transport
from tests.support.binaries import COMETBFT_0_38, NODES, Unavailable, binary, built

_FOLDER = Path(__file__).parent
_FIGURES = pytest.StashKey[list[str]]()
_EVERY_NODE = [
    (program, transport)
    for program in NODES
    for transport in Transport
    if (program, transport) != (COMETBFT_0_38, Transport.NOISE)
]


def pytest_configure(config):
    config.stash[_FIGURES] = []


def pytest_collection_finish(session):
    """Build missing binaries up front. Tests that need an unavailable one are skipped with the reason."""
    wanted = [item for item in session.items if item.path.is_relative_to(_FOLDER)]
    if not wanted or session.config.option.collectonly:
        return
    usual = (COMETBFT_0_38,)
    for program in dict.fromkeys(name for item in wanted for name in getattr(item.module, "PROGRAMS", usual)):
        if built(program):
            continue
        print(f"building {program}, once", flush=True)  # noqa: T201 - a build takes minutes
        try:
            binary(program)
        except Unavailable as reason:
            print(reason)  # noqa: T201


def pytest_terminal_summary(terminalreporter, config):
    """Print the recorded measurements."""
    figures = config.stash[_FIGURES]
    if figures:
        terminalreporter.section("measured under real nodes")
        for line in figures:
            terminalreporter.line(line)


@pytest.fixture
def figure(request):
    """Return a function that records a measurement for the summary at the end of the run."""

    def take_down(text):
        request.config.stash[_FIGURES].append(f"{request.node.name}: {text}")

    return take_down


@pytest.fixture
def ended():
    """An `ExitStack` that is closed at the end of the test."""
    with ExitStack() as cleanup:
        yield cleanup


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
