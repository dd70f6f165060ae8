"""A real Cosmos SDK chain, run by systemd on a site's servers, whose validator can move to another server.

The other validator serves as our sentry. By default it has 80% of the stake, so the chain moves on without ours.
"""

import json
import shutil

from tests.chain.sdk import CHAIN_ID, SdkNode, create_genesis
from tests.deploy.ansible.chain import HOME, RPC_SOCKET, SECONDS, Chain, write_unit
from tests.support.binaries import MINID, binary
from tests.support.timeouts import wait_until

_NEVER_JAILED = 10_000


class SdkChain(Chain):
    """The chain. Until `cut_over`, the validator's node signs with its own key file."""

    def __init__(self, site, directory, *, other_stake=4):
        self._id = site.variables["cmkms_chain_id"] = CHAIN_ID
        self._directory = directory
        self._node, self._sentry = self._servers = [site["validator"], site.add("other-0", "10.0.0.30")]
        self._ours, self._other = (SdkNode(directory / name) for name in ("ours", "other"))
        stakes = {self._other: (other_stake, ()), self._ours: (1, ())}
        create_genesis(list(stakes), stakes, window=_NEVER_JAILED)
        self.key = self._ours.key_file.read_text()

    @property
    def address(self):
        return json.loads(self.key)["address"]

    def start(self):
        self._run(self._other, self._sentry)
        self._run(self._ours, self._node)
        self._wait_for_start()

    def add_node(self, server):
        """Sync a node with a key of its own on `server`."""
        node = SdkNode(self._directory / f"node-{server.pid}")
        shutil.copy(self._other.home / "config/genesis.json", node.home / "config")
        self._run(node, server)
        wait_until(server.path(RPC_SOCKET).exists, SECONDS, "the new node serves RPC")
        wait_until(lambda: self.height(server) >= self.height() - 1, SECONDS, "the new node is in sync")

    def _run(self, node, server):
        peer = f"{self._other.run('comet', 'show-node-id').strip()}@{self._sentry.address}:26656"
        node.configure("p2p", laddr="tcp://0.0.0.0:26656", persistent_peers="" if node is self._other else peer)
        node.configure("rpc", laddr=f"tcp://0.0.0.0:26657,unix://{RPC_SOCKET}")
        node.configure("consensus", timeout_commit="2s", timeout_propose="3s")
        shutil.copy(binary(MINID), server.path("/usr/local/bin/minid"))
        shutil.copytree(node.home, server.path(HOME))
        write_unit(server, f"minid start --home {HOME}")
        server.run("systemctl", "enable", "--now", "cometbft")
