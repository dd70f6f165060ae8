"""Read a validator's missed blocks and jail status from the Cosmos SDK's `slashing` and `staking` modules.

We read the stores directly, because the gRPC queries require the chain's bech32 prefix. The store keys come from
`x/slashing/types/keys.go` and `x/staking/types/keys.go`, and the field numbers from `slashing.proto` and
`staking.proto`.
"""

from __future__ import annotations

from collections.abc import Mapping
from fractions import Fraction
from typing import Final, NamedTuple

from cmkms.core.votes.errors import WireFormatError
from cmkms.core.votes.values import MAX_SECONDS
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.privval.message_reader import read_fields

_PARAMS: Final = "/cosmos.slashing.v1beta1.Query/Params"

# Prefixes of store keys.
_SIGNING_INFO_PREFIX: Final = b"\x01"
_VALIDATOR_PREFIX: Final = b"\x21"
_OPERATOR_PREFIX: Final = b"\x22"

# Field numbers in the signing info.
_INDEX_OFFSET: Final = 3
_JAILED_UNTIL: Final = 4
_TOMBSTONED: Final = 5
_MISSED: Final = 6

# Field numbers in a timestamp.
_SECONDS: Final = 1
_NANOS: Final = 2

# Field numbers in the slashing parameters.
_WINDOW: Final = 1
_MIN_SIGNED: Final = 2

_RESPONSE_PARAMS: Final = 1
"""The field number of the parameters in the response to `_PARAMS`."""
_JAILED: Final = 3
"""The field number of the flag in the staking module's validator."""
_DECIMAL_PLACES: Final = 18
"""The SDK encodes a decimal as the digits of an integer scaled by this many places."""
_LEAVING_BLOCKS: Final = 3
"""Blocks that older SDK releases still count after a jailing, while the validator set update takes effect."""

_Fields = Mapping[int, int | bytes]


class SigningInfo(NamedTuple):
    """A validator's signing info.

    Attributes:
        jailed_until: The end of the last jail time, in Unix time. It is 0 if never jailed and persists after an unjail.
        counted: The number of blocks that the validator was expected to sign since it was last jailed.
    """

    missed: int
    jailed_until: int
    is_tombstoned: bool
    counted: int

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
    info = _decode(node, node.query("/store/slashing/key", _key(_SIGNING_INFO_PREFIX, address)))
    if not info:
        return None
    timestamp = _decode(node, _bytes(info, _JAILED_UNTIL))
    # Round up so that the displayed time is never too early.
    jailed_until = _number(timestamp, _SECONDS)
    if _number(timestamp, _NANOS):
        jailed_until += 1
    if jailed_until > MAX_SECONDS:  # A time before 1970 decodes as a huge number.
        jailed_until = 0
    return SigningInfo(
        missed=_number(info, _MISSED),
        jailed_until=jailed_until,
        is_tombstoned=bool(_number(info, _TOMBSTONED)),
        counted=_number(info, _INDEX_OFFSET),
    )


def read_params(node: NodeRpc) -> Params:
    """Return the slashing window, and how many blocks in it a validator may miss."""
    response = _decode(node, node.query(_PARAMS))
    params = _decode(node, _bytes(response, _RESPONSE_PARAMS))
    window = _number(params, _WINDOW)
    min_signed = _bytes(params, _MIN_SIGNED) or b"0"  # This fraction is sent as digits, scaled by 10**18.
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
    validator = _decode(node, node.query("/store/staking/key", _key(_VALIDATOR_PREFIX, operator)))
    return bool(_number(validator, _JAILED))


def _key(prefix: bytes, address: bytes) -> bytes:
    return prefix + bytes([len(address)]) + address


def _decode(node: NodeRpc, message: bytes | None) -> _Fields:
    try:
        return read_fields(message or b"")
    except WireFormatError:
        raise node.malformed("/abci_query") from None


def _number(fields: _Fields, number: int) -> int:
    value = fields.get(number)
    return value if isinstance(value, int) else 0


def _bytes(fields: _Fields, number: int) -> bytes:
    value = fields.get(number)
    return value if isinstance(value, bytes) else b""
