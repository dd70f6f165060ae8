"""A real node for the deployment recipes, and checks that its blocks agree with the replicas' status."""

from pathlib import Path

import httpx

from tests.chain.commits import Flag
from tests.chain.node import Node, Transport
from tests.support.binaries import COMETBFT_0_38, binary_or_skip
from tests.support.packaging.recipes import Shell
from tests.support.timeouts import wait_until, within

CHAIN = "testnet-1"
BLOCK_SECONDS = within(25.0)
"""Time limit for a few blocks, including a restart of the node or its signer."""
_CONSENSUS = {"timeout_commit": "3s", "timeout_propose": "3s"}
"""Slow enough to stop a signer between two blocks. A vote lost in flight would halt a single-validator chain."""


class DeployedNode(Node):
    """A node that listens on the standard ports, and that the test queries at `address`."""

    laddr = "tcp://0.0.0.0:26659"

    def __init__(self, directory: Path, address: str, *, keeps_its_key: bool = False) -> None:
        self.program = binary_or_skip(COMETBFT_0_38)
        directory.mkdir(parents=True)
        super().__init__(
            directory, COMETBFT_0_38, Transport.TCP, CHAIN, consensus=_CONSENSUS, keeps_its_key=keeps_its_key
        )
        self.address = address
        self._set("rpc", "laddr", "tcp://0.0.0.0:26657")
        self._set("p2p", "laddr", "tcp://0.0.0.0:26656")
        self._rpc.close()
        self._rpc = httpx.Client(base_url=f"http://{address}:26657", timeout=within(2.0), trust_env=False)

    def use_remote_signer(self) -> None:
        """Move the key of a stopped node to `key_file`, and make the node wait for a signer from now on."""
        self._keeps_its_key = False
        self._set("", "priv_validator_laddr", self.laddr)
        self._hand_over_the_key()

    def start_until_it_has_a_signer(self) -> None:
        """Start the node, and restart it as a supervisor would whenever it gives up waiting for its signer."""

        def is_up() -> bool:
            if self._child._process.poll() is not None:
                self.start()
            return self.height() > 0

        wait_until(is_up, BLOCK_SECONDS, "the node serves RPC", self.logs)

    def next_block(self) -> int:
        """Wait for a new block and return its height."""
        height = self.height() + 1
        self.wait_for_height(height, BLOCK_SECONDS)
        return height

    def missed_since(self, first: int) -> list[int]:
        """Wait for a new final commit, verify all from `first` on, and return the heights that lack our precommit.

        A nil precommit is not a miss. A busy node sends one whenever the others commit before it has seen the block.
        """
        self.wait_for_height(first, BLOCK_SECONDS)
        self.next_block()
        commits = self.check_commits(first, self.next_block() - 1)
        return [commit.height for commit in commits if commit.flags[self.validator_address()] is Flag.ABSENT]


def wait_for_tolerance(shell: Shell, cmkms: str, tolerance: int) -> None:
    """Wait until the replica that the command `cmkms` reaches says that it signs with this fault tolerance."""

    def status() -> str:
        return shell.run(f"{cmkms} status || true")

    def is_expected() -> bool:
        headline = status().partition("\n")[0]
        return headline.startswith("CAN SIGN") and ("1 more replica can fail" in headline) is bool(tolerance)

    wait_until(is_expected, BLOCK_SECONDS, f"a fault tolerance of {tolerance}", status)
