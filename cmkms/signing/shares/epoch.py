"""Epochs (share sets): one generation of a key's shares. Shares from different epochs cannot be combined.

The key is the same in every epoch, so resharing makes shares stolen from an earlier epoch worthless.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from msgspec import Struct, ValidationError, convert

from cmkms.common.unpicklable import Unpicklable
from cmkms.core.json_text import read_json
from cmkms.signing.shares.group import ED25519, Element, Group, Scalar
from cmkms.signing.shares.shamir import polynomial, value_at


@dataclass(frozen=True, slots=True)
class Epoch(Unpicklable):
    """One holder's copy of an epoch.

    `holders` maps each replica ID to an index, which is at least 1 and never reused.
    """

    id: bytes
    """The 32-byte ID of the session that created it."""
    number: int
    """The epoch number, which is higher than that of any earlier epoch."""
    since: int
    """When it was stored here (Unix time). It is 0 if one host had the whole key, so that a resharing is due."""
    threshold: int
    group_key: Element
    """The public key, which is the same in every epoch."""
    holders: Mapping[str, int]
    public_shares: Mapping[int, Element]
    """Each holder's public share, by index, if it is known."""
    last_index: int
    """The highest index ever assigned. The next new holder gets the following index."""
    index: int
    secret_share: Scalar = field(repr=False)

    @property
    def is_whole(self) -> bool:
        """Whether this is epoch 0, which stands for a key that has not been split (see `whole_key`)."""
        return self.number == 0

    def is_of(self, group: Group, holder: str) -> bool:
        """Return True if the secret share belongs to this holder and matches its public share."""
        public = self.public_shares.get(self.index)
        return self.holders.get(holder) == self.index and group.base(self.secret_share) == public


def share_of_another(group: Group, known: Iterable[Epoch], claimed: Epoch) -> Epoch | None:
    """Return another holder's share of a known epoch, or None if it does not match.

    Only the index and the secret share are taken from `claimed`, because the rest cannot be trusted.
    """
    known_epoch = next((epoch for epoch in known if epoch.id == claimed.id), None)
    if known_epoch is None or group.base(claimed.secret_share) != known_epoch.public_shares.get(claimed.index):
        return None
    return replace(known_epoch, index=claimed.index, secret_share=claimed.secret_share)


def split_key(group: Group, secret: Scalar, threshold: int, replicas: Sequence[str]) -> dict[str, Epoch]:
    """Split a whole key, given as its scalar, and return each replica's copy of epoch 1."""
    coefficients = polynomial(group, secret, threshold)
    shares = {replica: (index, value_at(group, coefficients, index)) for index, replica in enumerate(replicas, 1)}
    return take_shares(group, group.base(secret), threshold, shares)


def whole_key(group_key: bytes, secret: bytes, replicas: Sequence[str], me: str) -> Epoch:
    """Return epoch 0, in which every replica holds the whole Ed25519 key and the threshold is 1."""
    public = ED25519.decode_element(group_key)
    holders = {replica: index for index, replica in enumerate(sorted(replicas), 1)}
    return Epoch(
        id=hashlib.sha256(b"cmkms whole key" + group_key).digest(),
        number=0,
        since=0,
        threshold=1,
        group_key=public,
        holders=holders,
        public_shares=dict.fromkeys(holders.values(), public),
        last_index=len(holders),
        index=holders[me],
        secret_share=ED25519.decode_scalar(secret),
    )


def take_shares(
    group: Group, group_key: Element, threshold: int, shares: Mapping[str, tuple[int, Scalar]]
) -> dict[str, Epoch]:
    """Return each replica's copy of epoch 1 for an imported key. `shares` maps each replica to its index and share."""
    holders = {replica: index for replica, (index, _) in shares.items()}
    public_shares = {index: group.base(share) for index, share in shares.values()}
    epoch_id = hashlib.sha256(b"".join(public_shares.values())).digest()
    return {
        replica: Epoch(
            id=epoch_id,
            number=1,
            since=0,
            threshold=threshold,
            group_key=group_key,
            holders=holders,
            public_shares=public_shares,
            last_index=max(public_shares),
            index=index,
            secret_share=share,
        )
        for replica, (index, share) in shares.items()
    }


class _Body(Struct, forbid_unknown_fields=True):
    """The file representation of an epoch, with bytes in hex."""

    id: str
    number: int
    since: int
    threshold: int
    group_key: str
    holders: dict[str, int]
    public_shares: dict[int, str]
    last_index: int
    index: int
    secret_share: str


def encode_epoch(epoch: Epoch) -> bytes:
    """Encode an epoch as JSON with a checksum. The result contains the secret share."""
    body = {
        "id": epoch.id.hex(),
        "number": epoch.number,
        "since": epoch.since,
        "threshold": epoch.threshold,
        "group_key": epoch.group_key.hex(),
        "holders": dict(epoch.holders),
        "public_shares": {str(index): share.hex() for index, share in epoch.public_shares.items()},
        "last_index": epoch.last_index,
        "index": epoch.index,
        "secret_share": epoch.secret_share.hex(),
    }
    return json.dumps({"epoch": body, "sha256": _checksum(body)}, indent=1).encode() + b"\n"


def decode_epoch(group: Group, data: bytes) -> Epoch:
    """Decode an epoch file. If it is corrupt, raise a `ValueError` that reveals none of its contents."""
    try:
        document = read_json(data)
        if document["sha256"] != _checksum(document["epoch"]):
            raise ValueError  # noqa: TRY301 - handled like any other corruption
        # Validate the values too, because another replica may have written this with a correct checksum.
        body = convert(document["epoch"], _Body, str_keys=True)
        return Epoch(
            id=bytes.fromhex(body.id),
            number=body.number,
            since=body.since,
            threshold=body.threshold,
            group_key=group.decode_element(bytes.fromhex(body.group_key)),
            holders=body.holders,
            secret_share=group.decode_scalar(bytes.fromhex(body.secret_share)),
            index=body.index,
            public_shares=_decode_public_shares(group, body.public_shares),
            last_index=body.last_index,
        )
    except ValueError, KeyError, TypeError, ValidationError:
        raise ValueError("corrupt: checksum mismatch") from None


def _decode_public_shares(group: Group, encoded: Mapping[int, str]) -> dict[int, Element]:
    """Decode the valid public shares, and treat the others as unknown.

    In earlier releases, a key server could make the identity its own public share. That must not cost the other servers
    their shares.
    """
    decoded = {}
    for index, text in encoded.items():
        with suppress(ValueError):
            decoded[index] = group.decode_element(bytes.fromhex(text))
    return decoded


def _checksum(body: Any) -> str:
    return hashlib.sha256(json.dumps(body, sort_keys=True).encode()).hexdigest()
