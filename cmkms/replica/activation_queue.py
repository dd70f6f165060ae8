"""Advance the activations of many keys in small batches, so that they do not delay the keys that are signing."""

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from cmkms.cluster.leadership import Leadership
from cmkms.core.votes.names import KeyId
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.peers.broadcast import StatusBroadcast
from cmkms.replica.peers.signature_exchange import SignatureExchange
from cmkms.replica.peers.voters import Voters
from cmkms.replica.ports import Environment
from cmkms.replica.rotation.rotation import KeyRotation

_ACTIVATIONS_AT_ONCE: Final = 8
"""Activations advanced between two polls of the network. Each may write to disk, and active keys must keep signing."""


class ActivationQueue:
    """The inactive keys that are due for their next activation step, in order."""

    def __init__(
        self,
        keys: Mapping[KeyId, OpenKey],
        key_rotation: KeyRotation,
        voters: Voters,
        signatures: SignatureExchange,
        leadership: Leadership,
        broadcast: StatusBroadcast,
        environment: Environment,
    ) -> None:
        self._keys = keys
        self._key_rotation = key_rotation
        self._voters = voters
        self._signatures = signatures
        self._leadership = leadership
        self._broadcast = broadcast
        self._environment = environment
        self._queued: dict[KeyId, None] = {}
        """An ordered set. While it is not empty, a call to `_advance` is scheduled."""

    def add(self, keys: Iterable[OpenKey]) -> None:
        """Queue those of `keys` that are inactive, and advance the first batch unless one is already scheduled."""
        is_scheduled = bool(self._queued)
        self._queued |= {key.key_id: None for key in keys if not key.is_active}
        if not is_scheduled:
            self._advance()

    def _advance(self) -> None:
        """Advance the first few queued activations, and schedule the rest."""
        batch = list(islice(self._queued, _ACTIVATIONS_AT_ONCE))
        for key_id in batch:
            del self._queued[key_id]
        if self._queued:
            self._environment.call_soon(self._advance)
        keys = [self._keys[key_id] for key_id in batch if key_id in self._keys]
        # Use a list, because `any` would stop advancing the keys after the first one that has changed.
        changed = [key.continue_activation(self._key_rotation.predecessor(key)) for key in keys]
        self._voters.follow_rosters()
        if any(changed):
            # Publish before a guard can close for a membership change. After that, a replica that lacks the last
            # signature could no longer reproduce it.
            self._signatures.publish_new(self._leadership.replicate)
            self._leadership.broadcast_signatures(batch)
            self._broadcast.announce()
