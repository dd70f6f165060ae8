"""Backward compatibility for the control protocol, isolated from the rest of the code.

The CLI may be newer or older than the replica it talks to. An older replica omits the reply fields that were added
after its release, and does not recognize newer requests.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final, Protocol, TypeVar

from msgspec import Struct, field, to_builtins
from msgspec.structs import fields

from cmkms.core.errors import OperatorError, TryAgainError, UnavailableError
from cmkms.core.json_text import read_json_as
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.names import KeyId
from cmkms.replica.control.errors import UnknownRequestError
from cmkms.replica.control.replies import (
    KeyHistory,
    MachinesReply,
    PlanReply,
    Refusal,
    RotationProgress,
    ServedKey,
    SharesReply,
    SigningState,
)
from cmkms.replica.control.requests import CheckApprovals, GetKeys, GetMachines, GetStatus, Request

TRY_AGAIN: Final = "try-again"
"""The `Refusal.code` for a request that may be repeated."""
UNKNOWN_REQUEST: Final = "unknown-request"
"""The `Refusal.code` for an unknown request."""
_UNKNOWN_SUFFIX: Final = "is nothing that this release does"
"""The earliest releases have no `code` and send or expect this text instead, so it must not change."""
_OTHER_RELEASE: Final = "the running replica is from a different release and"
_REMEDY: Final = "Use the release that started it, or restart it with this one"

_Reply = TypeVar("_Reply", bound=Struct)

_ADDED_FIELDS: Final[Mapping[type[Struct], Mapping[str, object]]] = {
    KeyHistory: {
        "outdated": "",
        "elsewhere": "",
        "asks": False,
        "newest": 0,
        "rpc": False,
        "has_rpc": False,
        "behind": "",
        "asked_seconds": 0.0,
        "skipped": 0,
        "left": False,
        "node_troubles": (),
        "rpc_problems": (),
    },
    SigningState: {"left": 0, "needs_second_replica": False, "stands": to_builtins(NEVER)},
    MachinesReply: {"catching_up": False, "cut_off": False, "others_sign": False, "unreached": {}, "load_errors": {}},
    PlanReply: {"changes": True, "identities": {}},
    SharesReply: {"overdue": 0, "keeps_old": False, "splitting": False},
    RotationProgress: {"needs_operator": False},
}
"""Defaults for fields that earlier releases omit, by reply type and JSON name. All other fields are required."""


def upgrade_reply(reply_type: type[Struct], received: Mapping[str, object]) -> Mapping[str, object]:
    """Fill in the fields that an earlier release omits.

    Raises:
        UnavailableError: If a missing field has no safe default.
    """
    upgraded = {**_ADDED_FIELDS.get(reply_type, {}), **received}
    if reply_type is KeyHistory:
        upgraded.setdefault("served", upgraded.get("nodes"))  # Earlier releases report only the total for all chains.
    elif reply_type is SharesReply and isinstance(holders := upgraded.get("holders"), dict):
        upgraded.setdefault("shares", len(holders) if upgraded.get("epoch") else 0)
    for expected in fields(reply_type):
        if expected.required and expected.encode_name not in upgraded:
            raise UnavailableError(f"{_OTHER_RELEASE} does not report {expected.encode_name!r}. {_REMEDY}")
    return upgraded


def refuse_unknown(quoted_tag: str) -> Refusal:
    """Return the refusal for an unknown request, in a form that every release of the CLI recognizes."""
    return Refusal(f"{quoted_tag} {_UNKNOWN_SUFFIX}", UNKNOWN_REQUEST)


def error_for(refusal: Refusal) -> OperatorError | UnavailableError:
    """Convert a refusal from any release into an exception."""
    if refusal.code == UNKNOWN_REQUEST or refusal.reason.endswith(_UNKNOWN_SUFFIX):
        return UnknownRequestError(f"{_OTHER_RELEASE} does not support this command. {_REMEDY}")
    if refusal.code == TRY_AGAIN:
        return TryAgainError(refusal.reason)
    return OperatorError(refusal.reason)


# ---------------------------------------------------------------------------------------- requests that need a fallback


class Caller(Protocol):
    """A client that sends requests to one replica."""

    def call(self, request: Request[_Reply]) -> _Reply: ...


class _SingleKey(Struct, frozen=True):
    """The fields of `Progress` that every release reports."""

    key_id: KeyId = field(name="chain")
    in_shares: bool


class _GetSingleKey(Request[_SingleKey], tag="progress", frozen=True, kw_only=True):
    """A variant of `GetProgress` whose reply every release can provide."""


def served_keys(replica: Caller) -> list[ServedKey]:
    """Return a chain's live keys. Earlier releases accept commands only for the current key."""
    try:
        return replica.call(GetKeys()).keys
    except UnknownRequestError:
        key = replica.call(_GetSingleKey())
        return [ServedKey(key.key_id, in_shares=key.in_shares)]


def machines(replica: Caller) -> MachinesReply | None:
    """Return a replica's view of the cluster, or None if its release does not report one."""
    with suppress(UnknownRequestError):
        return replica.call(GetMachines())
    return None


def check_approvals(replica: Caller, request: CheckApprovals) -> None:
    """Send the request if the replica supports it. Earlier releases detect the problem when dealing shares."""
    with suppress(UnknownRequestError):
        replica.call(request)


class ChainSummary(Struct, frozen=True):
    """The fields of a chain's status that every release reports."""

    chain_id: str
    address: str = ""
    waiting_for: str = ""


class _StatusSummary(Struct, frozen=True):
    chains: tuple[ChainSummary, ...]


def configured_chains(replica: Caller) -> tuple[ChainSummary, ...]:
    """Return a replica's chains, even if its release uses a different status format."""
    return read_json_as(replica.call(GetStatus()).document, _StatusSummary).chains
