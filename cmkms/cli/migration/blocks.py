"""What a chain's blocks show of a validator's votes before and after a cutover. Every query may raise `RpcError`."""

from collections.abc import Sequence

from cmkms.cli.migration.old_signer import OldSigner
from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.names import KeyId
from cmkms.keys.types import address_of
from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.replies import Commit, CommitSignature


def latest_snapshot(urls: Sequence[str], key_id: KeyId) -> ChainSnapshot:
    """Return the view of whichever endpoint has the latest block."""
    snapshots: list[ChainSnapshot] = []
    failure = RpcError("`rpc` lists no endpoint")
    for url in urls:
        try:
            snapshots.append(ChainSnapshot(url).for_key(key_id))
        except RpcError as error:
            failure = error
    if not snapshots:
        raise failure
    return max(snapshots, key=lambda snapshot: snapshot.latest_block)


def vote_in(commit: Commit, pub_key: bytes) -> CommitSignature | None:
    """Return the validator's precommit, if a commit has it. A nil one counts, as it does for slashing."""
    address = address_of(pub_key)
    present = (vote for vote in commit.signatures if not vote.is_absent)
    return next((vote for vote in present if (vote.validator_address or "").upper() == address), None)


def require_current_state(snapshot: ChainSnapshot, signer: OldSigner, last: HRS, pub_key: bytes) -> None:
    """Raise OperatorError if the chain has a vote after `last`, so that the signer's state file is not the real one.

    A signer writes its state before it responds, so `last` must have been read after `snapshot`.
    """
    # The latest commit may not be complete yet, so examine the one before it too.
    for height in (snapshot.latest_block, snapshot.latest_block - 1):
        if height > last.height and vote_in(snapshot.node.commit(height).signed_header.commit, pub_key):
            raise OperatorError(
                f"block {height} has this validator's vote, but {signer.state} ends at height {last.height}. Either "
                f"another signer is using the key, or these are not the files that {signer.name} uses. Run cmkms on "
                "the machine that is signing, and name that signer's own configuration"
            )
