"""The lifecycle of a validator's consensus keys during key rotation: key states and the choice of the current key.

| From      | To        | When                                                                          |
|-----------|-----------|-------------------------------------------------------------------------------|
| pending   | signing   | The chain has applied the rotation transaction, and the key has voted.        |
| pending   | discarded | The rotation is aborted, the membership changes, or another key is created.   |
| discarded | signing   | As for a pending key, since its transaction may already have been broadcast.  |
| signing   | retired   | Its successor has signed a block, and it has left the validator set.          |
| retired   | deleted   | An operator deletes it from this host.                                        |
| discarded | deleted   | An operator deletes it from this host.                                        |

Pending, signing and discarded keys are *live*: the replica serves them, and `NodeConfig.chains` lists them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from cmkms.common.reports import KeyState
from cmkms.config.home import Home
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.config.rotation import RotatedKey, read_rotated_keys
from cmkms.core.guard.record_file import readable_record
from cmkms.core.votes.names import ChainId, KeyId, keys_of


def key_states(
    chain: ChainId, heights: Mapping[KeyId, int], stored: Mapping[KeyId, RotatedKey]
) -> dict[KeyId, KeyState]:
    """Return the state of each of a chain's keys, oldest first.

    Args:
        chain: The chain ID.
        heights: The height of each live key's guard.
        stored: The contents of `keys.json`.
    """
    entries = {key_id: stored.get(key_id, RotatedKey()) for key_id in keys_of(chain, {*heights, *stored})}
    incumbent = next((key_id for key_id, entry in entries.items() if not (entry.has_ended or entry.is_discarded)), None)
    # Commands raise all of a chain's guards equally, so only a strictly greater height shows that a key has voted.
    last_vote = 0 if incumbent is None else heights.get(incumbent, 0)
    states: dict[KeyId, KeyState] = {}
    for key_id, entry in entries.items():
        if entry.has_ended:
            states[key_id] = KeyState.DELETED if entry.is_deleted else KeyState.RETIRED
        elif key_id == incumbent or (heights.get(key_id, 0) > last_vote and not entry.is_foreign):
            states[key_id] = KeyState.SIGNING
        else:
            states[key_id] = KeyState.DISCARDED if entry.is_discarded else KeyState.PENDING
    return states


def key_in_use(heights: Mapping[KeyId, int], states: Mapping[KeyId, KeyState]) -> KeyId:
    """Return the signing key that voted last. `heights` must not be empty."""
    return max(heights, key=lambda key_id: (states[key_id] is KeyState.SIGNING, heights[key_id]))


def stored_heights(home: Home, key_ids: Iterable[KeyId]) -> dict[KeyId, int]:
    """Return the height of each key's local guard. Safe to call while the replica is running."""
    records = {key_id: readable_record(home.guard_file(key_id)) for key_id in key_ids}
    return {key_id: 0 if record is None else record.hrs.height for key_id, record in records.items()}


def stored_key_in_use(config: NodeConfig, chain: ChainId) -> ChainConfig:
    """Return the chain's key that voted last, according to the files in the home. May raise `ConfigError`."""
    heights = stored_heights(config.home, (key.id for key in config.keys_of(chain)))
    key_id = key_in_use(heights, key_states(chain, heights, read_rotated_keys(config.home)))
    return next(key for key in config.keys_of(chain) if key.id == key_id)
