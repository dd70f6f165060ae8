"""The results of the RPC calls that cmkms makes. Each type names only the fields that are used; the rest is skipped.

CometBFT writes 64-bit integers as strings, so these types must be decoded with `strict=False`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Annotated, Final

from msgspec import Meta, Raw, Struct

from cmkms.core.votes.hrs import MAX_HEIGHT, MAX_ROUND

_Count = Annotated[int, Meta(ge=0, le=MAX_HEIGHT)]
_Round = Annotated[int, Meta(ge=-1, le=MAX_ROUND)]
_Short = Annotated[str, Meta(max_length=256)]

_ABSENT: Final = 1
_COMMIT: Final = 2
"""BlockIDFlagAbsent and BlockIDFlagCommit (CometBFT types/block.go)."""

# -------------------------------------------------------------------------------------------------------------- /status


class NodeInfo(Struct):
    """`network` is the chain id."""

    network: _Short
    id: _Short = ""
    version: _Short = ""


class SyncInfo(Struct):
    """The node's newest block."""

    latest_block_height: _Count
    latest_block_time: _Short = ""
    catching_up: bool = False


class ValidatorInfo(Struct):
    """The key that a node started with."""

    address: _Short | None = None


class Status(Struct):
    """The result of `/status`."""

    node_info: NodeInfo
    sync_info: SyncInfo
    validator_info: ValidatorInfo | None = None


# -------------------------------------------------------------------------------------------------------------- /commit


class PartSetHeader(Struct):
    """`hash` is hexadecimal."""

    total: _Count
    hash: _Short


class BlockId(Struct):
    """`hash` is hexadecimal."""

    hash: _Short
    parts: PartSetHeader


class CommitSignature(Struct):
    """One validator's precommit. An absent one has no address."""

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


class SignedHeader(Struct):
    """A block's header, which is not needed, and its commit."""

    commit: Commit


class CommitResult(Struct):
    """The result of `/commit`. The newest block's commit is not `canonical` yet: the next block may add signatures."""

    signed_header: SignedHeader
    canonical: bool = False


# ----------------------------------------------------------------------- /validators, /consensus_params and /abci_query


class Validator(Struct):
    """A member of the validator set."""

    address: _Short
    voting_power: _Count


class ValidatorsPage(Struct):
    """The result of `/validators`."""

    validators: list[Validator]
    total: _Count


class EvidenceParams(Struct):
    """How long a double-sign can be punished. `max_age_duration` is in nanoseconds."""

    max_age_num_blocks: _Count
    max_age_duration: _Count


class ConsensusParams(Struct):
    """The parameters of the chain."""

    evidence: EvidenceParams


class ConsensusParamsResult(Struct):
    """The result of `/consensus_params`."""

    consensus_params: ConsensusParams


class QueryResponse(Struct):
    """The application's response. A `code` other than 0 is an error."""

    code: int = 0
    value: bytes | None = None


class QueryResult(Struct):
    """The result of `/abci_query`."""

    response: QueryResponse


# ------------------------------------------------------------------------------------------------ /dump_consensus_state


class RoundVotes(Struct):
    """The votes of one round, as JSON arrays of text. They stay undecoded, because there can be thousands."""

    round: _Round
    prevotes: Raw
    precommits: Raw


class LastCommit(Struct):
    """The precommits of the previous height, in the same form."""

    votes: Raw = Raw(b"[]")


class Proposal(Struct):
    """The proposal that the node has received for its round."""

    round: _Round


class Proposer(Struct):
    """`address` is a JSON string. Like the votes it stays undecoded, so that its size does not matter."""

    address: Raw


class ValidatorSet(Struct):
    """The validators of the node's round."""

    proposer: Proposer | None = None


class RoundState(Struct):
    """The node's own consensus state."""

    height: _Count
    round: _Round
    votes: list[RoundVotes]
    last_commit: LastCommit | None = None
    proposal: Proposal | None = None
    validators: ValidatorSet | None = None


class PeerRoundState(Struct):
    """The height that a peer has announced."""

    height: _Count


class PeerState(Struct):
    """What the node knows about a peer."""

    round_state: PeerRoundState


class Peer(Struct):
    """One of the node's peers."""

    peer_state: PeerState


class ConsensusState(Struct):
    """The result of `/dump_consensus_state`."""

    round_state: RoundState
    peers: list[Peer] | None


_TRANSACTIONS: Final = re.compile(rb'"txs" ?: ?\[')
_OVERLAP: Final = len(b'"txs" : ')
"""How much of that pattern can be at the end of a chunk."""


def without_transactions(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Empty every `txs` array in a stream of JSON.

    A consensus state contains the block up to three times, so it has 84 MiB for a block of 21 MiB. The transactions are
    base64, which has no `]`, and JSON escapes a quote within a string, so the pattern only matches a key.
    """
    pending, is_skipping = b"", False
    for chunk in chunks:
        pending += chunk
        while True:
            if is_skipping:
                _, bracket, rest = pending.partition(b"]")
                pending, is_skipping = bracket + rest, not bracket
            if not (found := _TRANSACTIONS.search(pending)):
                break
            yield pending[: found.end()]
            pending, is_skipping = pending[found.end() :], True
        yield pending[:-_OVERLAP]
        pending = pending[-_OVERLAP:]
    yield pending
