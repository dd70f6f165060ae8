"""The ways in which one node fails. Each function begins a fault that lasts for the rest of the run."""

from tests.sim.two_nodes.scripts import Script, sleep

_RESTART_SECONDS = 3.0
"""How long the service manager waits before it restarts a node."""
_REPLAY_SECONDS = 2.0
"""How long a node that has its key takes to join consensus."""
_VOTING_SECONDS = 4.0
"""How long a node that votes between its crashes does so."""
_OLD_TESTNET_HEIGHTS = 200_000


def down(node):
    node.exit()


def hung(node):
    node.freeze()
    node.relay.node_hung()


def crashing_at_startup(node):
    _crash_repeatedly(node, _REPLAY_SECONDS / 2)


def crashing_between_votes(node):
    _crash_repeatedly(node, _REPLAY_SECONDS + _VOTING_SECONDS)


def lagging_slightly(node):
    _lag(node, blocks=0.3)


def lagging_most_of_a_block(node):
    _lag(node, blocks=0.7)


def lagging_several_blocks(node):
    _lag(node, blocks=4)


def isolated(node):
    node.has_peers = False


def rejecting_blocks(node):
    node.rejects_blocks = True


def voting_early(node):
    node.votes_early = True


def without_extensions(node):
    node.extension = b""


def on_another_chain(node):
    """Restart the node under another chain ID. It is refused the public key, so it exits every time."""
    node.chain_id = "testnet-2"
    _crash_repeatedly(node, _REPLAY_SECONDS / 2)


def with_old_testnet_data(node):
    """Restart the node with the data from before a testnet reset. No peer is at its height."""
    node.height_offset = _OLD_TESTNET_HEIGHTS
    node.has_peers = False
    _restart(node)


def on_old_testnet(node):
    """Restart the node on an earlier testnet that has the same chain ID, and that others have kept running."""
    node.height_offset = _OLD_TESTNET_HEIGHTS
    _restart(node)


FAULTS = (
    down,
    hung,
    crashing_at_startup,
    crashing_between_votes,
    lagging_slightly,
    lagging_most_of_a_block,
    lagging_several_blocks,
    isolated,
    rejecting_blocks,
    voting_early,
    without_extensions,
    on_another_chain,
    with_old_testnet_data,
    on_old_testnet,
)
HARMLESS = frozenset({lagging_slightly, lagging_most_of_a_block})
"""The faults of a node that still obtains its precommits. It is a working spare, so the status need not name it."""


def _lag(node, blocks):
    node.delay += blocks * node.chain.conditions.block_seconds


def _restart(node):
    def steps():
        yield sleep(node.events, _RESTART_SECONDS)
        yield from _boot(node)

    node.exit()
    node.run(steps())


def _crash_repeatedly(node, uptime):
    def supervise():
        while True:
            _restart(node)
            yield sleep(node.events, _RESTART_SECONDS + uptime)

    Script(supervise())


def _boot(node):
    has_key = yield from node.start_up()
    if not has_key:
        node.exit()
        return
    yield sleep(node.events, _REPLAY_SECONDS)
    yield from node.follow_chain()
