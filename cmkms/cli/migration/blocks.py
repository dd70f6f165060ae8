"""What a chain's blocks show of a validator's votes before and after a cutover. Every query may raise `RpcError`."""

from collections.abc import Sequence

from cmkms.cli.migration.old_signer import OldSigner
from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import HRS
from cmkms.core.votes.names import KeyId
from cmkms.keys.types import address_of
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.replies import CommitResult
from cmkms.nodes.rpc.standing import Standing


def latest_standing(urls: Sequence[str], key_id: KeyId) -> Standing:
    """Return the view of whichever endpoint has the latest block."""
    standings: list[Standing] = []
    failure = RpcError("`rpc` lists no endpoint")
    for url in urls:
        try:
            standings.append(Standing(url).for_key(key_id))
        except RpcError as error:
            failure = error
    if not standings:
        raise failure
    return max(standings, key=lambda standing: standing.latest_block)


def has_vote(result: CommitResult, pub_key: bytes) -> bool:
    """Return True if a commit has the validator's precommit. A nil one counts, as it does for slashing."""
    address = address_of(pub_key)
    signatures = result.signed_header.commit.signatures
    return any(not vote.is_absent and (vote.validator_address or "").upper() == address for vote in signatures)


def require_current_state(standing: Standing, signer: OldSigner, last: HRS, pub_key: bytes) -> None:
    """Raise OperatorError if the chain has a vote after `last`, so that the signer's state file is not the real one.

    A signer writes its state before it responds, so `last` must have been read after `standing`.
    """
    # The latest commit may not be complete yet, so examine the one before it too.
    for height in (standing.latest_block, standing.latest_block - 1):
        if height > last.height and has_vote(standing.node.commit(height), pub_key):
            raise OperatorError(
                f"block {height} has this validator's vote, but {signer.state} ends at height {last.height}. Either "
                f"another signer is using the key, or these are not the files that {signer.name} uses. Run cmkms on "
                "the machine that is signing, and name that signer's own configuration"
            )
