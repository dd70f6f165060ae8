"""Synchronize each key's last signature with the Raft-replicated state.

Any member can write to the replicated state, so a signature is accepted only if it verifies under its key.
"""

from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from cmkms.cluster.replicated_state import LocalView, View
from cmkms.core.guard.roster_id import FIRST_ROSTER
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.hrs import chain_and_hrs_of
from cmkms.core.votes.names import KeyId, signs_for
from cmkms.keys.state_file import SignState
from cmkms.replica.key.open_key import OpenKey


class SignatureExchange:
    """Publishes each key's last signature to the replicated state, and adopts newer signatures from it."""

    def __init__(self, keys: Mapping[KeyId, OpenKey]) -> None:
        """Initialize the exchange. `keys` is a live mapping that may still be empty."""
        self._keys = keys
        self._published: dict[KeyId, SignState | None] = {}
        self.view: Final = LocalView(self._admit, self._adopt)

    def start_from(self, key: OpenKey) -> None:
        """Seed the view with the signature from the local disk, before any peer connects."""
        if key.signatures.last is not None:
            self.view.states[key.key_id] = key.signatures.last

    def publish_new(self, replicate: Callable[[View], None]) -> None:
        """Publish any signatures that this replica has issued since the last call."""
        for key_id, key in self._keys.items():
            issued = key.signatures.last
            if issued is None or issued.signature is None:
                continue
            if issued is not self._published.get(key_id):
                self._published[key_id] = issued
                replicate(View({key_id: issued}))

    def _admit(self, key_id: KeyId, state: SignState) -> SignState | None:
        """Validate a replicated signature: its HRS must match the sign-bytes, and our key must have signed them."""
        key = self._keys.get(key_id)
        if key is None or state.sign_bytes is None or state.signature is None:
            return None
        if state is key.signatures.last:
            return state  # We issued this signature or have already verified it.
        try:
            chain_id, hrs = chain_and_hrs_of(state.sign_bytes)
        except SignBytesError:
            return None
        if hrs != state.hrs or not signs_for(key_id, chain_id):
            return None
        if not key.files.verify(state.sign_bytes, state.signature):
            return None
        # The signature does not cover the roster number, so cap it. A future number would take precedence over all
        # later signatures.
        current_number = key.roster.number if key.roster is not None else FIRST_ROSTER
        return replace(state, roster_number=min(state.roster_number, current_number))

    def _adopt(self, key_id: KeyId) -> None:
        """Adopt a newer signature from the replicated state, so that we can answer repeated requests with it."""
        state = self.view.last_issued(key_id)
        if state is not None and state is not self._keys[key_id].signatures.last:
            self._published[key_id] = state
            self._keys[key_id].signatures.learn(state)
