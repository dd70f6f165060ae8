"""Choose which of a validator's keys to give a node during a key rotation.

A node asks for the public key after every block and votes only if that key is in the validator set. A wrong choice
costs only that height's votes. It cannot cause a double-sign, because each key has its own guards.
"""

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from cmkms.keys.ed25519 import ADDRESS_BYTES
from cmkms.nodes.node_progress import NodeProgress
from cmkms.privval.messages import PubKeyRequest, Request, SignProposalRequest, SignVoteRequest

_KEY_NAMING_REQUESTS: Final = (SignVoteRequest, SignProposalRequest, PubKeyRequest)
_UNUSED_HEIGHTS: Final = 3
"""After this many heights without a vote, the RPC result is assumed wrong. A slow node misses only one height."""


def named_key(request: Request) -> bytes | None:
    """Return the address of the key that a request names, or None if it names none.

    Some forks identify a validator in a vote by something other than the hash of its key.
    """
    if not isinstance(request, _KEY_NAMING_REQUESTS):
        return None
    address = request.validator
    is_key_hash = len(address) == ADDRESS_BYTES and any(address)
    return address if is_key_hash else None


class KeyStanding(NamedTuple):
    """The replica's information about one key."""

    address: str
    height: int = 0
    """The height of its last vote, or 0."""
    is_replaced: bool = False
    """Whether the chain or the other members show that it has a successor. No node is given such a key."""
    is_foreign: bool = False
    """Whether someone else signs with it, so that finding it in the validator set proves nothing."""


class KeyChoice:
    """The key selection for one node connection. The RPC may be down or wrong, so the node's own votes count too."""

    def __init__(self) -> None:
        self.address = ""
        """The address of the key that the node last received or voted with, if the validator has several."""
        self._rpc_is_wrong = False

    def choose(self, keys: Sequence[KeyStanding], validators: Collection[str] | None, progress: NodeProgress) -> None:
        """Set `address` to one of `keys`, which are sorted oldest first. `validators` is None if it is unknown."""
        candidates = [key for key in keys if not key.is_replaced] or keys
        addresses = [key.address for key in candidates]
        current = self.address
        if current not in addresses:  # The node has none of these keys yet, so start from the one that voted last.
            current = max(candidates, key=lambda key: key.height).address

        listed_address = _listed_address(candidates, validators or ())
        if listed_address == current:
            self._check_rpc_against_votes(progress)

        if listed_address and not self._rpc_is_wrong:
            self.address = listed_address
        elif progress.skipped:  # The node is not voting with its key, so try the next one.
            next_index = (addresses.index(current) + 1) % len(addresses)
            self.address = addresses[next_index]
        else:
            self.address = current

    def _check_rpc_against_votes(self, progress: NodeProgress) -> None:
        """Decide whether to trust the RPC, by whether the node votes with the key that the RPC lists."""
        if not progress.skipped:
            self._rpc_is_wrong = False
        elif progress.skipped >= _UNUSED_HEIGHTS:
            self._rpc_is_wrong = True


def _listed_address(keys: Sequence[KeyStanding], validators: Collection[str]) -> str | None:
    """Return the address of our oldest key in the validator set, if there is one.

    A validator has one key in the set at a time, so if two are listed, the newer one belongs to someone else.
    """
    for key in keys:
        if key.address in validators and not key.is_foreign:
            return key.address
    return None
