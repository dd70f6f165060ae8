"""Canonical sign-bytes for CometBFT v0.34 to v0.40 (`types/canonical.go`).

The encoding is written directly from the field definitions. The length prefix is part of the signed bytes.
"""

from judge.protobuf import bytes_field, delimited, int_field, length_field, sfixed64_field
from judge.values import BlockID, MessageType, Proposal, Time, Vote

__all__ = ["block_id_bytes", "extension_sign_bytes", "proposal_sign_bytes", "time_bytes", "vote_sign_bytes"]


def vote_sign_bytes(chain_id: str, vote: Vote) -> bytes:
    """Return a vote's sign-bytes, which exclude the validator's address and index and the vote extension."""
    return delimited(
        int_field(1, vote.type)
        + sfixed64_field(2, vote.height)
        + sfixed64_field(3, vote.round)
        + _canonical_block_id(4, vote.block_id)
        + length_field(5, time_bytes(vote.time))
        + bytes_field(6, chain_id.encode())
    )


def proposal_sign_bytes(chain_id: str, proposal: Proposal) -> bytes:
    """Return a proposal's sign-bytes. The message type is always 32."""
    return delimited(
        int_field(1, MessageType.PROPOSAL)
        + sfixed64_field(2, proposal.height)
        + sfixed64_field(3, proposal.round)
        + int_field(4, proposal.pol_round)
        + _canonical_block_id(5, proposal.block_id)
        + length_field(6, time_bytes(proposal.time))
        + bytes_field(7, chain_id.encode())
    )


def extension_sign_bytes(chain_id: str, vote: Vote) -> bytes:
    """Return a vote extension's sign-bytes (CometBFT v0.38 and later): extension, height, round and chain ID."""
    return delimited(
        bytes_field(1, vote.extension)
        + sfixed64_field(2, vote.height)
        + sfixed64_field(3, vote.round)
        + bytes_field(4, chain_id.encode())
    )


def time_bytes(time: Time) -> bytes:
    """Encode a `google.protobuf.Timestamp`, omitting zero fields."""
    return int_field(1, time.seconds) + int_field(2, time.nanos)


def block_id_bytes(block_id: BlockID) -> bytes:
    """Encode a `BlockID`, whose canonical and plain forms are identical. An empty part set header is included."""
    part_set_header = int_field(1, block_id.parts_total) + bytes_field(2, block_id.parts_hash)
    return bytes_field(1, block_id.hash) + length_field(2, part_set_header)


def _canonical_block_id(number: int, block_id: BlockID) -> bytes:
    """Encode a canonical block ID field. Unlike the plain message, the canonical form omits it for nil."""
    return b"" if block_id.is_nil else length_field(number, block_id_bytes(block_id))
