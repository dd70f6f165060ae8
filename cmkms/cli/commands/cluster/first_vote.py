"""End a guided cutover: wait until a block has a vote that cmkms has issued, and say how many blocks lack one."""

from typing import Final

from cmkms.cli.commands.cluster.pending_chains import ask_history
from cmkms.cli.deadline import NotYetError, WaitAbortedError
from cmkms.cli.migration.blocks import latest_snapshot, vote_in
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.config.cutover_record import CutoverRecord
from cmkms.config.model import ChainConfig
from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import NEVER, Step
from cmkms.keys.types import address_of
from cmkms.nodes.rpc.block_reader import precommit_of
from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
from cmkms.replica.control.requests import FindPrecommit

_MAX_BLOCKS_BACK: Final = 100
"""How far back to look for the first vote. A cutover that is resumed much later may find those blocks pruned."""


class FirstVote:
    """Searches the blocks that follow an activation, which an earlier command has carried out if `is_resumed`."""

    def __init__(self, home: str | None, chain: ChainConfig, record: CutoverRecord, *, is_resumed: bool) -> None:
        self._home = home
        self._chain = chain
        self._replica = ReplicaClient(home, chain.chain_id)
        self._is_resumed = is_resumed
        self._last = last = record.last_vote
        first_unsigned = last.height + 1 if last.step is Step.PRECOMMIT else last.height
        self._height = max(first_unsigned, record.activated_at + 1)
        """The next block to search."""
        self._can_count_misses = last != NEVER

    def require_in_block(self) -> str:
        """Return the report of success, or raise NotYetError with the replica's verdict.

        Raises:
            OperatorError: If another signer seems to be voting.
            WaitAbortedError: If no vote is due.
        """
        chain_id = self._chain.chain_id
        pub_key = bytes.fromhex(ask_history(self._replica, chain_id).pub_key)
        snapshot = latest_snapshot(self._chain.rpc, self._chain.id)
        if address_of(pub_key) not in snapshot.powers and not snapshot.is_catching_up:
            raise WaitAbortedError(
                "cmkms has taken over, but no block can show that, because the validator is not in the active set. "
                "Run `cmkms cluster activate` again once it is"
            )
        chains = [chain for chain in ask_status(self._home).chains if chain.chain_id == chain_id]
        for chain in chains:
            if chain.verdict.is_danger:
                raise OperatorError(chain.verdict.explanation)
        if not self._search(snapshot, pub_key):
            reasons = [chain.verdict.explanation for chain in chains if not chain.can_sign]
            raise NotYetError(": ".join(["Waiting for a block with the validator's vote", *reasons]))
        summary = f"done: block {self._height} of {chain_id} has the validator's vote, signed by cmkms"
        if self._can_count_misses:
            summary += f". Missed blocks: {self._count_misses(snapshot, pub_key)}"
        return summary

    def _search(self, snapshot: ChainSnapshot, pub_key: bytes) -> bool:
        """Advance to the first block with a vote that the replica has issued. Return False if there is none yet."""
        if self._height < snapshot.latest_block - _MAX_BLOCKS_BACK:
            self._height = snapshot.latest_block - _MAX_BLOCKS_BACK
            self._can_count_misses = False
        # The next block may still add a precommit or drop one, unless the chain cannot do without it.
        final = snapshot.latest_block if snapshot.needs(address_of(pub_key)) else snapshot.latest_block - 1
        while self._height <= final:
            commit = snapshot.node.commit(self._height).signed_header.commit
            if (vote := vote_in(commit, pub_key)) is not None:
                precommit = precommit_of(self._chain.chain_id, commit, vote)
                if precommit and self._replica.call(FindPrecommit(sign_bytes=precommit.sign_bytes)).is_issued:
                    return True
                self._note_unknown_vote()
            self._height += 1
        return False

    def _note_unknown_vote(self) -> None:
        if not self._is_resumed:
            raise OperatorError(
                f"block {self._height} has a vote that this replica does not remember signing. Stop any other signer "
                "at once, and run `cmkms cluster activate` again"
            )
        self._can_count_misses = False  # The replica may have restarted since, and so forgotten a vote of its own.

    def _count_misses(self, snapshot: ChainSnapshot, pub_key: bytes) -> int:
        """Count the blocks from the old signer's last height on, which lacks its precommit if that was never sent."""
        if self._last.height == self._height:
            return 0
        last_commit = snapshot.node.commit(self._last.height).signed_header.commit
        is_last_included = vote_in(last_commit, pub_key) is not None
        return self._height - self._last.height - is_last_included
