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

A watermark is only an upper bound on a key's last vote, because an operator or a state file can raise it to any height.
The states therefore depend on `voted_height`, which counts only what the key is known to have voted for.
"""

from collections.abc import Iterable, Mapping

from cmkms.common.reports import KeyState
from cmkms.config.home import Home
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.config.rotated_keys import RotatedKey, read_rotated_keys
from cmkms.core.guard.record_file import readable_record
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.votes.names import ChainId, KeyId, keys_of
from cmkms.keys.guard_files import read_last_issued
from cmkms.keys.state_file import SignState


def voted_height(record: GuardRecord | None, last_signed: SignState | None) -> int:
    """Return the height of the last vote that a guard's replica knows of, or 0 if it knows of none.

    A watermark without sign-bytes is not a vote. The last issued signature stands in for it, unless that is above the
    watermark and so predates a reset.
    """
    if record is None:
        return 0
    if record.sign_bytes is not None:
        return record.hrs.height
    if last_signed is None or last_signed.signature is None:
        return 0
    if last_signed.hrs > record.hrs:
        return 0
    return last_signed.hrs.height


def key_states(
    chain: ChainId, heights: Mapping[KeyId, int], stored: Mapping[KeyId, RotatedKey]
) -> dict[KeyId, KeyState]:
    """Return the state of each of a chain's keys, oldest first.

    Args:
        chain: The chain ID.
        heights: The `voted_height` of each live key.
        stored: The contents of `keys.json`.
    """
    entries = {key_id: stored.get(key_id, RotatedKey()) for key_id in keys_of(chain, {*heights, *stored})}
    eligible = [key_id for key_id, entry in entries.items() if not entry.has_ended and not entry.is_discarded]
    # The oldest eligible key signs until it is retired. A later key joins it once that key has voted at a greater
    # height.
    incumbent = eligible[0] if eligible else None
    incumbent_height = 0 if incumbent is None else heights.get(incumbent, 0)
    states: dict[KeyId, KeyState] = {}
    for key_id, entry in entries.items():
        has_taken_over = heights.get(key_id, 0) > incumbent_height and not entry.is_foreign
        if entry.has_ended:
            states[key_id] = KeyState.DELETED if entry.is_deleted else KeyState.RETIRED
        elif key_id == incumbent or has_taken_over:
            states[key_id] = KeyState.SIGNING
        else:
            states[key_id] = KeyState.DISCARDED if entry.is_discarded else KeyState.PENDING
    return states


def key_in_use(heights: Mapping[KeyId, int], states: Mapping[KeyId, KeyState]) -> KeyId:
    """Return the signing key that voted last or, if none is signing, the live key that did.

    `heights` must not be empty.
    """
    signing_keys = [key_id for key_id in heights if states[key_id] is KeyState.SIGNING]
    return max(signing_keys or heights, key=lambda key_id: heights[key_id])


def stored_heights(home: Home, key_ids: Iterable[KeyId]) -> dict[KeyId, int]:
    """Return each key's `voted_height` according to the files in the home. Safe to call while the replica runs."""
    return {
        key_id: voted_height(readable_record(home.guard_file(key_id)), _stored_signature(home, key_id))
        for key_id in key_ids
    }


def _stored_signature(home: Home, key_id: KeyId) -> SignState | None:
    # The key may be in an unreachable store, so we cannot verify the signature. The replica did before it saved it.
    return read_last_issued(home, key_id, lambda _sign_bytes, _signature: True)


def stored_key_in_use(config: NodeConfig, chain: ChainId) -> ChainConfig:
    """Return the chain's key that voted last, according to the files in the home. May raise `ConfigError`."""
    heights = stored_heights(config.home, (key.id for key in config.keys_of(chain)))
    key_id = key_in_use(heights, key_states(chain, heights, read_rotated_keys(config.home)))
    return next(key for key in config.keys_of(chain) if key.id == key_id)
