"""Establish the type of a bare key: 32 bytes in base64, as tmkms stores them.

The same bytes make a valid Ed25519 key and a valid secp256k1 key, which belong to different validators, so we never
guess. Unless the key's reference ends in its public key, the type is that of the key that this home has activated, or
else that of the key in the chain's validator set.
"""

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from cmkms.config.home import Home
from cmkms.config.key_reference import KeyReference
from cmkms.config.model import ChainConfig
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.guard.activation_marker import readable_expected_guard
from cmkms.core.guard.record_file import readable_record
from cmkms.core.guard.roster_id import NO_ROSTER, key_hash, roster_hash
from cmkms.core.votes.names import KeyId
from cmkms.keys.file import UntypedKeyError
from cmkms.keys.types import address_of, type_of
lazy from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
lazy from cmkms.nodes.rpc.endpoint import RpcError


def load_typed[Result](home: Home, settings: ChainConfig, load: Callable[[KeyReference], Result]) -> Result:
    """Call `load` with a chain's key reference. If the key is bare, repeat that with its public key filled in."""
    try:
        return load(settings.key)
    except UntypedKeyError as error:
        untyped = error
    activated = (pub_key for pub_key in untyped.pub_keys if _was_activated(home, settings.id, pub_key))
    pub_key = next(activated, None)
    if pub_key is None:
        choices = (replace(settings.key, pub_key=pub_key.hex()).written(home.path) for pub_key in untyped.pub_keys)
        remedy = "set `key` in config.toml to " + " or ".join(f'"{choice}"' for choice in choices) + ", respectively"
        pub_key = ask_chain(untyped, settings.rpc, remedy)
    return load(replace(settings.key, pub_key=pub_key.hex()))


def _was_activated(home: Home, key_id: KeyId, pub_key: bytes) -> bool:
    """Return True if the home has had an active guard for this key, which after a hard fork is another chain's."""
    digest = key_hash(type_of(pub_key).name, pub_key)
    # A home that was restored from a backup has the marker, but no guard.
    marker = readable_expected_guard(home.activation_marker(key_id)) if key_id else None
    if marker is not None and marker.roster_id.hash == roster_hash(key_id, digest, marker.link, marker.members):
        return True
    records = map(readable_record, home.data_dir.glob("*/guard"))
    return any(record and record.key_hash == digest and record.roster_id != NO_ROSTER for record in records)


def ask_chain(untyped: UntypedKeyError, rpcs: Iterable[str], remedy: str) -> bytes:
    """Return the one reading of a bare key that is a validator. `remedy` says how the operator can state the type.

    Raises `UnavailableError` if an endpoint that might know has failed, and otherwise `OperatorError`.
    """
    error_type: type[OperatorError | UnavailableError] = OperatorError
    reason = "there is no RPC endpoint to ask"
    for url in rpcs:
        try:
            powers = ChainSnapshot(url).powers
        except RpcError as error:
            error_type = UnavailableError
            reason = f"the chain cannot be asked ({error})"
            continue
        validators = [pub_key for pub_key in untyped.pub_keys if address_of(pub_key) in powers]
        if len(validators) == 1:
            return validators[0]
        reason = "the validator set does not tell"
    raise error_type(f"{untyped}, and {reason}; {remedy}")
