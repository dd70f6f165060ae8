"""Read a validator's missed blocks and jail status from the Cosmos SDK's `slashing` and `staking` modules.

We read the stores directly, because the gRPC queries require the chain's bech32 prefix. The store keys come from
`x/slashing/types/keys.go` and `x/staking/types/keys.go`.
"""

from fractions import Fraction
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError, Message

from cmkms.core.votes.values import MAX_SECONDS
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.privval.pb.slashing_pb2 import QueryParamsResponse, Validator, ValidatorSigningInfo

_PARAMS: Final = "/cosmos.slashing.v1beta1.Query/Params"

# Prefixes of store keys.
_SIGNING_INFO_PREFIX: Final = b"\x01"
_VALIDATOR_PREFIX: Final = b"\x21"
_OPERATOR_PREFIX: Final = b"\x22"

_DECIMAL_PLACES: Final = 18
"""The SDK encodes a decimal as the digits of an integer scaled by this many places."""
_LEAVING_BLOCKS: Final = 3
"""Blocks that older SDK releases still count after a jailing, while the validator set update takes effect."""


class SigningInfo(NamedTuple):
    """A validator's signing info."""

    missed: int
    jailed_until: int
    """The end of the last jail time, in Unix time. It is 0 if never jailed and persists after an unjail."""
    is_tombstoned: bool
    counted: int
    """The number of blocks that the validator was expected to sign since it was last jailed."""

    @property
    def is_idle_since_jailing(self) -> bool:
        """Whether the validator has been jailed, and has not been expected to sign since."""
        return self.jailed_until > 0 and self.counted <= _LEAVING_BLOCKS


class Params(NamedTuple):
    """The slashing parameters. A validator is jailed if it misses more than `may_miss` of the last `window` blocks."""

    window: int
    may_miss: int


def read_signing_info(node: NodeRpc, address: bytes) -> SigningInfo | None:
    """Return the signing info, or None if the chain has no slashing or the key was never in the validator set."""
    stored = node.query("/store/slashing/key", _key(_SIGNING_INFO_PREFIX, address))
    if not stored:
        return None
    info = _decode(node, ValidatorSigningInfo, stored)
    # Round up so that the displayed time is never too early.
    jailed_until = info.jailed_until.seconds + bool(info.jailed_until.nanos)
    return SigningInfo(
        missed=info.missed_blocks_counter,
        jailed_until=jailed_until if 0 <= jailed_until <= MAX_SECONDS else 0,
        is_tombstoned=info.tombstoned,
        counted=info.index_offset,
    )


def read_params(node: NodeRpc) -> Params:
    """Return the slashing window, and how many blocks in it a validator may miss."""
    params = _decode(node, QueryParamsResponse, node.query(_PARAMS)).params
    window = params.signed_blocks_window
    min_signed = params.min_signed_per_window or b"0"  # This fraction is sent as digits, scaled by 10**18.
    if not min_signed.isdigit() or len(min_signed) > _DECIMAL_PLACES + 1:
        raise node.malformed("/abci_query")
    # `round` rounds half to even, as the SDK does.
    required_blocks = round(Fraction(window * int(min_signed), 10**_DECIMAL_PLACES))
    return Params(window, max(window - required_blocks, 0))


def read_jailed_flag(node: NodeRpc, address: bytes) -> bool | None:
    """Return the staking module's jailed flag, which stays set until the operator sends `unjail`.

    The result is None if the chain has no `staking` store or keeps this validator elsewhere, as Initia and consumer
    chains do.
    """
    operator = node.query("/store/staking/key", _key(_OPERATOR_PREFIX, address))
    if not operator or len(operator) >= 2**8:  # A store key has one byte for the length.
        return None
    return _decode(node, Validator, node.query("/store/staking/key", _key(_VALIDATOR_PREFIX, operator))).jailed


def _key(prefix: bytes, address: bytes) -> bytes:
    return prefix + bytes([len(address)]) + address


def _decode[T: Message](node: NodeRpc, form: type[T], data: bytes | None) -> T:
    try:
        return form.FromString(data or b"")
    except DecodeError:
        raise node.malformed("/abci_query") from None
