"""Handlers for key shares. They also work for a key that is not being served because it has no share yet."""

from typing import Final

from msgspec.structs import asdict

from cmkms.config.ids import key_named
from cmkms.core.errors import OperatorError
from cmkms.keys.types import KEY_TYPES, WholeKey
from cmkms.replica.commands.context import Context, list_chains
from cmkms.replica.control.replies import (
    SharesReply,
)
from cmkms.replica.control.requests import (
    AnyRequest,
    DeleteOldShares,
    GetShares,
    RenewShares,
    SetThreshold,
    SplitKey,
)
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.replica import Replica
from cmkms.signing.shares.sharing import Sharing, whole_key_status

_IS_WHOLE: Final = "every replica holds the whole key; run `cmkms cluster change --shares` to split it into shares"


def get_shares(context: Context, request: GetShares) -> SharesReply:
    sharing_or_key = _find(context.replica, request)
    if isinstance(sharing_or_key, Sharing):
        return _status(sharing_or_key)
    key = sharing_or_key
    members = [member.replica for member in key.availability.participants]
    status = whole_key_status(key.key_id, key.pub_key, members)
    # A key can be split only if the replica has a copy of it, and then only after it has been reopened.
    has_copy = isinstance(key.consensus_key, WholeKey)
    return SharesReply(**asdict(status), needs_reopening=has_copy, is_external=not has_copy)


def renew_shares(context: Context, request: RenewShares) -> SharesReply:
    sharing = _require_shares(context.replica, request)
    sharing.renew()
    return _status(sharing)


def set_threshold(context: Context, request: SetThreshold) -> SharesReply:
    sharing = _require_shares(context.replica, request)
    open_key = context.replica.keys.get(sharing.key_id)
    roster = None if open_key is None else open_key.roster
    # Once a key has a roster, only a membership change can alter its threshold.
    if roster is not None and roster.needed != request.threshold:
        raise OperatorError(f"the current threshold is {roster.needed}; use `cmkms shares threshold` to change it")
    sharing.set_threshold(request.threshold, request.reason)
    return _status(sharing)


def delete_old_shares(context: Context, request: DeleteOldShares) -> SharesReply:
    sharing = _require_shares(context.replica, request)
    sharing.delete_old()
    return _status(sharing)


def split_key(context: Context, request: SplitKey) -> SharesReply:
    sharing_or_key = _find(context.replica, request)
    if not isinstance(sharing_or_key, Sharing):
        raise OperatorError(_IS_WHOLE)
    if not sharing_or_key.is_whole:
        raise OperatorError("the key is already split into shares")
    sharing_or_key.split_whole_key()
    return _status(sharing_or_key)


def _find(replica: Replica, request: AnyRequest) -> Sharing | OpenKey:
    """Return the requested key's `Sharing`, or its `OpenKey` if the key is whole and not ready to be split.

    Raises:
        OperatorError: If the key is unknown or can never be split.
    """
    key_ids = list(dict.fromkeys([*replica.keys, *replica.sharings]))  # A key can be in both.
    is_implied = request.chain is None and len(key_ids) == 1
    key_id = key_ids[0] if is_implied else key_named(request.chain or "")
    if (sharing := replica.sharings.get(key_id)) is not None:
        return sharing
    if (key := replica.keys.get(key_id)) is None:
        raise OperatorError(f"specify a chain; this replica serves {list_chains(key_ids)}")
    if reason := KEY_TYPES[key.consensus_key.type_name].why_not_in_shares:
        raise OperatorError(reason)
    if key.files.is_standalone:
        raise OperatorError("a standalone replica has no key shares")
    return key


def _require_shares(replica: Replica, request: AnyRequest) -> Sharing:
    sharing_or_key = _find(replica, request)
    if not isinstance(sharing_or_key, Sharing) or sharing_or_key.is_whole:
        raise OperatorError(_IS_WHOLE)
    return sharing_or_key


def _status(sharing: Sharing) -> SharesReply:
    return SharesReply(**asdict(sharing.status()))
