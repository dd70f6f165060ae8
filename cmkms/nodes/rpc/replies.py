"""Result types for the RPC calls that cmkms makes. Each declares only the fields that we use; the rest are skipped.

CometBFT encodes 64-bit integers as strings, so these types must be decoded with `strict=False`.
"""

import re
from base64 import b64encode
from collections.abc import Iterable, Iterator
from typing import Annotated, Final

from msgspec import Meta, Raw, Struct

from cmkms.core.votes.hrs import MAX_HEIGHT, MAX_ROUND

_Count = Annotated[int, Meta(ge=0, le=MAX_HEIGHT)]
_Round = Annotated[int, Meta(ge=-1, le=MAX_ROUND)]
_Short = Annotated[str, Meta(max_length=256)]

_ABSENT: Final = 1
"""`BlockIDFlagAbsent` in CometBFT's `types/block.go`."""
_COMMIT: Final = 2
"""`BlockIDFlagCommit` in the same file."""

# -------------------------------------------------------------------------------------------------------------- /status


class NodeInfo(Struct):
    """A node's identity and version. `network` is the chain ID."""

    network: _Short
    id: _Short = ""
    version: _Short = ""


class SyncInfo(Struct):
    """The node's latest block."""

    latest_block_height: _Count
    latest_block_time: _Short = ""
    catching_up: bool = False


class ValidatorInfo(Struct):
    """The validator key that a node started with."""

    address: _Short | None = None


class Status(Struct):
    """The result of `/status`."""

    node_info: NodeInfo
    sync_info: SyncInfo
    validator_info: ValidatorInfo | None = None

    @property
    def validator_address(self) -> str | None:
        """The address of the key that the node uses, or None if it reports none."""
        return self.validator_info.address.upper() if self.validator_info and self.validator_info.address else None


# -------------------------------------------------------------------------------------------------------------- /commit


class PartSetHeader(Struct):
    """A block's part set header. `hash` is in hex."""

    total: _Count
    hash: _Short


class BlockId(Struct):
    """A block ID. `hash` is in hex."""

    hash: _Short
    parts: PartSetHeader


class CommitSignature(Struct):
    """One validator's precommit. An absent validator has no address."""

    block_id_flag: int
    validator_address: _Short | None = None
    timestamp: _Short = ""
    signature: str | None = None

    @property
    def is_absent(self) -> bool:
        return self.block_id_flag == _ABSENT

    @property
    def is_for_block(self) -> bool:
        return self.block_id_flag == _COMMIT


class Commit(Struct):
    """The precommits for one block."""

    signatures: list[CommitSignature]
    height: _Count = 0
    round: _Round = 0
    block_id: BlockId | None = None


class Header(Struct):
    """A block's header."""

    validators_hash: _Short = ""
    next_validators_hash: _Short = ""
    proposer_address: _Short = ""


class SignedHeader(Struct):
    """A block's header and its commit."""

    commit: Commit
    header: Header | None = None


class CommitResult(Struct):
    """The result of `/commit`. The latest commit is not `canonical` yet, because the next block may add signatures."""

    signed_header: SignedHeader
    canonical: bool = False


# ----------------------------------------------------------------------- /validators, /consensus_params and /abci_query


class Validator(Struct):
    """A member of the validator set."""

    address: _Short
    voting_power: _Count
    proposer_priority: int | None = None


class ValidatorsPage(Struct):
    """The result of `/validators`."""

    validators: list[Validator]
    total: _Count
    block_height: _Count = 0


class EvidenceParams(Struct):
    """How long a double-sign remains punishable. `max_age_duration` is in nanoseconds."""

    max_age_num_blocks: _Count
    max_age_duration: _Count


class ConsensusParams(Struct):
    """The chain's consensus parameters."""

    evidence: EvidenceParams


class ConsensusParamsResult(Struct):
    """The result of `/consensus_params`."""

    consensus_params: ConsensusParams


class QueryResponse(Struct):
    """The application's response. A nonzero `code` indicates an error."""

    code: int = 0
    codespace: str = ""
    log: str = ""
    value: bytes | None = None


class QueryResult(Struct):
    """The result of `/abci_query`."""

    response: QueryResponse


# ------------------------------------------------------------------------------------------------------- /block_results


class ValidatorUpdate(Struct):
    """A change to one validator's power. The key is left undecoded, because its nesting differs between versions."""

    power: _Count = 0
    pub_key: Raw = Raw()
    pub_key_bytes: Raw = Raw()

    def has_key(self, pub_key: bytes) -> bool:
        quoted_key = b'"%b"' % b64encode(pub_key)
        return quoted_key in bytes(self.pub_key) + bytes(self.pub_key_bytes)


class BlockResults(Struct):
    """The result of `/block_results`."""

    validator_updates: list[ValidatorUpdate] | None = None


# ------------------------------------------------------------------------------------------------ /dump_consensus_state


class RoundVotes(Struct):
    """The votes of one round as JSON arrays of strings, left undecoded because there can be thousands."""

    round: _Round
    prevotes: Raw
    precommits: Raw


class LastCommit(Struct):
    """The precommits for the previous height, in the same format as `RoundVotes`."""

    votes: Raw = Raw(b"[]")


class Proposal(Struct):
    """The proposal that the node has received for its current round. Only Sei's names its author."""

    round: _Round
    proposer_address: Raw = Raw()


class Proposer(Struct):
    """The round's proposer. `address` is a JSON string, left undecoded so that its size does not matter."""

    address: Raw


class ValidatorSet(Struct):
    """The validator set for the node's current round. `validators` is rarely needed, so it is left undecoded."""

    proposer: Proposer | None = None
    validators: Raw = Raw(b"[]")


class RoundState(Struct):
    """The node's own consensus state."""

    height: _Count
    round: _Round
    votes: list[RoundVotes]
    last_commit: LastCommit | None = None
    proposal: Proposal | None = None
    validators: ValidatorSet | None = None
    step: Raw = Raw()


class PeerRoundState(Struct):
    """The height that a peer has announced."""

    height: _Count


class PeerState(Struct):
    """The node's view of a peer."""

    round_state: PeerRoundState


class Peer(Struct):
    """One of the node's peers."""

    peer_state: PeerState


class ConsensusState(Struct):
    """The result of `/dump_consensus_state`."""

    round_state: RoundState
    peers: list[Peer] | None


_GO_NAMES: Final = {
    **{name.title().replace("_", ""): name for name in RoundState.__struct_fields__},
    "PRS": "round_state",
}


def with_cometbft_names(body: bytes) -> bytes:
    """Rename the fields of a consensus state that appear under their Go names, as they do from Sei 6.3."""
    for go_name, name in _GO_NAMES.items():
        body = body.replace(f'"{go_name}"'.encode(), f'"{name}"'.encode())
    return body


_BLOCK_CONTENTS: Final = re.compile(rb'"(?:txs|signatures)" ?: ?\[')
_OVERLAP: Final = len(b'"signatures" : ')
"""Maximum length of a partial match of that pattern at the end of a chunk."""


def without_block_contents(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Empty every `txs` and `signatures` array in a JSON stream.

    A consensus state contains the block up to three times, so a 21 MiB block yields an 84 MiB response. Neither
    array can contain `]`, and JSON escapes quotes inside strings, so the pattern can only match a key. The signatures
    are those of the previous block's commit, and not the votes at this height.
    """
    pending = b""
    is_inside_array = False
    for chunk in chunks:
        pending += chunk
        while True:
            if is_inside_array:  # Discard everything before the array's closing bracket.
                _, bracket, rest = pending.partition(b"]")
                pending = bracket + rest
                is_inside_array = not bracket
            array_start = _BLOCK_CONTENTS.search(pending)
            if not array_start:
                break
            yield pending[: array_start.end()]
            pending = pending[array_start.end() :]
            is_inside_array = True
        # Keep the tail, which may be the start of a match that the next chunk completes.
        yield pending[:-_OVERLAP]
        pending = pending[-_OVERLAP:]
    yield pending
