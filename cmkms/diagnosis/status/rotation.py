"""Describe a chain's keys and key rotation progress for `cmkms status`."""

from collections.abc import Iterable, Iterator

from cmkms.common.reports import KeyState
from cmkms.config.rotated_keys import RotatedKey
from cmkms.core.votes.names import KeyId
from cmkms.keys.types import address_of
from cmkms.monitoring.chain_status import KeyStatus
from cmkms.monitoring.times import rfc3339
from cmkms.problems import Problem, text_of
from cmkms.problems.keys import FetchingKey, KeyMissing
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.rotation.rotation import KeyRotation
from cmkms.replica.rotation.validator_keys import ValidatorKeys


def key_statuses(keys: ValidatorKeys) -> tuple[KeyStatus, ...]:
    statuses = (KeyStatus(_address(keys, key_id), state) for key_id, state in keys.states.items())
    return tuple(status for status in statuses if status.address or status.state is not KeyState.DELETED)


def missing_key(rotation: KeyRotation, keys: ValidatorKeys) -> Problem | None:
    """Return the problem to report if this replica serves no node because it is missing a key."""
    explanation = rotation.exchange.local_problem(keys) or FetchingKey()
    missing = tuple(address_of(report.pub_key) for report in rotation.exchange.missing_keys(keys))
    return KeyMissing(missing, explanation) if missing else None


def rotation_note(rotation: KeyRotation, keys: ValidatorKeys, served: Iterable[OpenKey]) -> str:
    """Describe a rotation's progress and the operator's next step. `served` holds the keys of all chains."""
    return text_of(missing_key(rotation, keys)) or ". ".join(_notes(rotation, keys, served))


def _notes(rotation: KeyRotation, keys: ValidatorKeys, served: Iterable[OpenKey]) -> Iterator[str]:
    """Yield a note about a pending key, one about a replaced or retired key, and one about a discarded key."""
    if (pending := keys.pending) is not None:
        if (obstacle := rotation.obstacle(keys, pending)) is None:
            yield (
                f"the pending key {_address(keys, pending)} is ready and will start signing two blocks after its "
                "transaction, which `cmkms key rotate` prints"
            )
        else:
            remedy = "" if obstacle.needs_operator else "; run `cmkms key rotate` to finish the rotation"
            yield f"the pending key is not ready, so do not send its transaction: {obstacle.problem}{remedy}"
    replaced = [key_id for key_id in keys.in_state(KeyState.SIGNING) if key_id != keys.in_use.key_id]
    retired = [entry for entry in map(keys.entry, keys.in_state(KeyState.RETIRED)) if not entry.is_discarded]
    if replaced:
        first_height = max((keys.last_height(key_id) for key_id in replaced if key_id in keys.served), default=0) + 1
        yield (
            f"a new key has been signing since height {first_height}; the old one will be retired once it leaves "
            "the validator set"
        )
    elif retired:
        yield _retired_note(max(retired, key=lambda entry: entry.last_height), served)
    if keys.in_state(KeyState.DISCARDED):
        yield "a discarded key is being kept in case its transaction was sent; see `cmkms key show`"


def _retired_note(key: RotatedKey, served: Iterable[OpenKey]) -> str:
    since = f"a new key has been signing since height {key.last_height + 1}"
    address = address_of(bytes.fromhex(key.pub_key))
    if users := sorted({other.chain_id for other in served if other.address == address}):
        return (
            f"{since}; keep the retired key {address}, which still signs for {', '.join(users)} (`cmkms key "
            "delete-retired` will not delete it)"
        )
    return f"{since}; delete the retired key {address} with `cmkms key delete-retired`: {danger_of(key)}"


def _address(keys: ValidatorKeys, key_id: KeyId) -> str:
    """Return a key's address, which is empty while its public key is unknown."""
    if (key := keys.served.get(key_id)) is not None:
        return key.address
    pub_key = keys.entry(key_id).pub_key
    return pub_key and address_of(bytes.fromhex(pub_key))


def danger_of(key: RotatedKey) -> str:
    """Return a warning about how long a stolen retired key can still get the validator slashed."""
    until = (
        f"until both {rfc3339(key.evidence_until)[:10]} and height {key.evidence_height} have passed"
        if key.evidence_until
        else "until the unbonding period ends and evidence against it expires"
    )
    return f"{until}, anyone who steals it can get the validator slashed by double-signing"
