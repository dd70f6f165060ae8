"""Fixtures: chains of one validator, for each version and transport, with an external signer.

Builds the binaries before the first test, outside of its time limit, and prints the measured figures.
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
    """Build the missing programs before all tests. A test whose program is unavailable is skipped with the reason."""
    wanted = [item for item in session.items if item.path.is_relative_to(_FOLDER)]
    if not wanted or session.config.option.collectonly:
        return
    usual = (COMETBFT_0_38,)
    for program in dict.fromkeys(name for item in wanted for name in getattr(item.module, "PROGRAMS", usual)):
        if built(program):
            continue
        print(f"building {program}, once", flush=True)  # noqa: T201 - else minutes of silence
        try:
            binary(program)
        except Unavailable as reason:
            print(reason)  # noqa: T201


def pytest_terminal_summary(terminalreporter, config):
    """Print the measured figures."""
    figures = config.stash[_FIGURES]
    if figures:
        terminalreporter.section("measured under real nodes")
        for line in figures:
            terminalreporter.line(line)


@pytest.fixture
def figure(request):
    """Record a figure of this test, to be printed at the end of the run."""

    def take_down(text):
        request.config.stash[_FIGURES].append(f"{request.node.name}: {text}")

    return take_down


@pytest.fixture
def ended():
    """Closes everything that is entered here at the end of the test."""
    with ExitStack() as cleanup:
        yield cleanup


@pytest.fixture
def make_node(tmp_path, ended):
    """Creates nodes that are not started yet, each in its own folder."""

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
    """Creates chains of one validator that are not started yet."""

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
    """Return the address at which nodes know these replicas."""
    replica = cluster.replica("node-0")
    return json.loads(replica.command("key", "show", "--home", str(replica.home), "--output", "json"))["noise_id"]


@pytest.fixture(params=_EVERY_NODE, ids=lambda pair: f"{pair[0].tag}-{pair[1]}")
def chain(make_chain, request):
    """A chain with a single replica, for each version and transport."""
    return make_chain(*request.param, replicas=1)
