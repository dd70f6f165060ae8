"""Keys in a PKCS#11 device, such as an HSM or SoftHSM, which signs (`CKM_EDDSA`, PKCS#11 3.0) but never reveals them.

Requires the `cmkms[pkcs11]` extra.
"""

import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from cmkms.common.background import in_background
from cmkms.core.errors import AlreadyThereError, OperatorError
from cmkms.keys.consensus import ConsensusKey
from cmkms.keys.ed25519 import SEED_BYTES
from cmkms.keys.stores.connections import CONNECTIONS
from cmkms.keys.stores.deferred_key import DeferredKey, Sign
from cmkms.keys.stores.store import (
    PROBE,
    KeyLog,
    MissingKeyError,
    SigningStore,
    StoreTable,
    seed_of,
)
from cmkms.keys.types import WholeKey, signed_by

try:
    import pkcs11
    from pkcs11 import Attribute, KeyType, Mechanism, ObjectClass

    from cmkms.keys.stores.pkcs11_token import DEADLINE_SECONDS, Token
except ImportError:
    raise OperatorError(
        f"a key in a PKCS#11 device requires an optional dependency: {sys.executable} -m pip install 'cmkms[pkcs11]'"
    ) from None


_ED25519_PARAMS: Final = (bytes.fromhex("06032b6570"), b"\x13\x0cedwards25519")
"""The DER values of `CKA_EC_PARAMS` for Ed25519: OID 1.3.101.112 (RFC 8410), or the curve name for a YubiHSM 2."""
_POINT_PREFIXES: Final = (b"\x04\x20", b"", b"\x03\x21\x00")
"""The prefixes that may precede the 32-byte public key in `CKA_EC_POINT`.

They are a DER OCTET STRING header (PKCS#11 2.40, SoftHSM, OpenSC up to 0.26), nothing (PKCS#11 3.1, section 6.3.5) and
a DER BIT STRING header (PKCS#11 3.0, section 2.3.5).
"""
_ID_PREFIX: Final = "id="
"""The prefix that marks a key name as an ID rather than a label."""


def connect(table: StoreTable) -> Device:
    """Return the store that all keys with these settings share."""
    return CONNECTIONS.get(table, Device)


class Device(SigningStore):
    """The keys in one PKCS#11 token. Names are key labels."""

    def __init__(self, table: StoreTable) -> None:
        self._token = Token(table)
        self._max_message_bytes = table.size_limit
        self._load_lock = threading.Lock()
        """Lets one key be loaded or probed at a time, so that a vote never queues behind all of them."""

    def close(self) -> None:
        self._token.close()

    def load(self, name: str, pub_key: str, log: KeyLog) -> DeferredKey:
        return self._call_with_deadline(name, partial(self._load, name, pub_key, log))

    def probe(self, key: ConsensusKey, name: str) -> None:
        self._call_with_deadline(name, partial(key.sign, PROBE))

    def _call_with_deadline[Result](self, name: str, call: Callable[[], Result]) -> Result:
        """Run `call` on another thread, so that a hung device cannot block a command or a replica's startup."""
        with self._load_lock:
            try:
                return in_background("PKCS#11 load", call).result(DEADLINE_SECONDS)
            except TimeoutError:
                raise self._token.timeout_error(name) from None

    def _load(self, name: str, pub_key: str, log: KeyLog) -> DeferredKey:
        """Find a key in the token, and return it once its public key is established."""
        with self._token.session(name) as session:
            private_objects, public_objects = _find_key_objects(session, name)
            ids_by_pub_key = {
                _public_key(bytes(key_object[Attribute.EC_POINT])): _id_of(key_object) for key_object in public_objects
            }
            if not ids_by_pub_key and pub_key:
                # Some tokens store only the private key. Every signature is verified against the given public key.
                ids_by_pub_key = {bytes.fromhex(pub_key): _id_of(private_objects[0])}
        if not ids_by_pub_key:
            raise OperatorError(
                f"pkcs11:{name}: the token has the private key but not its public key. Append the public key, as "
                f"shown by `cmkms key show` on a replica that has the key: pkcs11:{name}#PUBLIC_KEY"
            )
        is_unambiguous = len(ids_by_pub_key) == 1
        public_key = next(iter(ids_by_pub_key)) if is_unambiguous else bytes.fromhex(pub_key)
        if public_key not in ids_by_pub_key:
            raise OperatorError(
                f"pkcs11:{name}: several keys have this label; select one with pkcs11:{name}#PUBLIC_KEY"
            )
        if len(public_key) != SEED_BYTES:
            raise OperatorError(
                f"pkcs11:{name} is not an Ed25519 key, which is the only type that this release supports in a device"
            )
        sign = self._signer(name, ids_by_pub_key[public_key])
        # If the public key came from the configuration, only a signature can show that it is the right one.
        if not public_objects and not signed_by(public_key, PROBE, sign(PROBE)):
            raise OperatorError(
                f"pkcs11:{name}: the token's private key does not match the public key {public_key.hex()}; correct one "
                "of them"
            )
        return DeferredKey(public_key, sign, log, limit=self._max_message_bytes)

    def _signer(self, name: str, object_id: bytes) -> Sign:
        """Return a signing function that looks up the private key once for each session."""
        private: Any = None
        searched_session: Any = None

        def find_private_key(session: Any) -> Any:
            nonlocal private, searched_session
            if session is not searched_session:
                keys, _ = _find_key_objects(session, name)
                # Both halves of a pair should have the same ID, but if there is only one pair it does not matter.
                private = next((key_object for key_object in keys if _id_of(key_object) == object_id), keys[0])
                searched_session = session
            return private

        def sign(sign_bytes: bytes) -> bytes:
            with self._token.session(name) as session:
                private_key = find_private_key(session)
                # python-pkcs11 gives a key this method only if it has read that the key may sign.
                if not hasattr(private_key, "sign"):
                    raise OperatorError(
                        f"pkcs11:{name}: the device does not report that this key may sign (CKA_SIGN); allow that with "
                        "the vendor's tools, or see the supported devices in docs/reference/KEY_STORES.md"
                    )
                return bytes(private_key.sign(sign_bytes, mechanism=Mechanism.EDDSA))

        with self._token.session(name) as session:
            find_private_key(session)  # Fail now, rather than at the first vote, if the key is missing.
        return sign

    def create(self, name: str, key: WholeKey) -> None:
        """Import a key as a pair of objects: a private key that cannot be extracted, and its public key."""
        seed = seed_of(key, f"pkcs11:{name}")
        if name.startswith(_ID_PREFIX):
            raise OperatorError(
                f"pkcs11:{name}: an ID can refer only to an existing key; use a label to name a new one"
            )
        common = {
            Attribute.KEY_TYPE: KeyType.EC_EDWARDS,
            Attribute.TOKEN: True,
            Attribute.LABEL: name,
            Attribute.ID: key.pub_key[:8],
        }
        private = {
            Attribute.CLASS: ObjectClass.PRIVATE_KEY,
            Attribute.VALUE: seed,
            Attribute.SIGN: True,
            Attribute.PRIVATE: True,
            Attribute.SENSITIVE: True,
            Attribute.EXTRACTABLE: False,
        }
        public = {Attribute.CLASS: ObjectClass.PUBLIC_KEY, Attribute.VERIFY: True}
        point_encodings = [header + key.pub_key for header in _POINT_PREFIXES]
        # The shared session is read-only, but its login applies to this one too.
        with self._token.session(name) as shared, shared.token.open(rw=True) as session:
            if list(session.get_objects({Attribute.LABEL: name})):
                raise AlreadyThereError(f"pkcs11:{name}")
            curve, private_object = _create_object(session, common | private, Attribute.EC_PARAMS, _ED25519_PARAMS)
            try:
                # Some devices create the public key object automatically.
                if not list(session.get_objects({Attribute.LABEL: name, Attribute.CLASS: ObjectClass.PUBLIC_KEY})):
                    template = common | public | {Attribute.EC_PARAMS: curve}
                    _create_object(session, template, Attribute.EC_POINT, point_encodings)
            except pkcs11.PKCS11Error:
                private_object.destroy()
                raise


def _find_key_objects(session: Any, name: str) -> tuple[list[Any], list[Any]]:
    """Return the private and public key objects with this name. There may be no public ones.

    The name is a label, or an ID written as in a PKCS#11 URI (`id=%00%01`, RFC 7512). If the two objects have different
    labels, the other one is found by their shared ID. There may be two of each if two replicas wrote the same key
    concurrently.
    """
    by_id = name.startswith(_ID_PREFIX)
    wanted = {Attribute.ID: unquote_to_bytes(name.removeprefix(_ID_PREFIX))} if by_id else {Attribute.LABEL: name}
    private_objects = list(session.get_objects({Attribute.CLASS: ObjectClass.PRIVATE_KEY, **wanted}))
    public_objects = list(session.get_objects({Attribute.CLASS: ObjectClass.PUBLIC_KEY, **wanted}))
    private_objects = private_objects or _with_ids_of(public_objects, session, ObjectClass.PRIVATE_KEY)
    public_objects = public_objects or _with_ids_of(private_objects, session, ObjectClass.PUBLIC_KEY)
    if public_objects and not private_objects:
        raise MissingKeyError(
            f"pkcs11:{name}: the token has the public key, but its private key is missing or not visible with this "
            "PIN; write the key to the token again from its copy with: cmkms key move"
        )
    if not private_objects:
        raise pkcs11.NoSuchKey
    return private_objects, public_objects


def _with_ids_of(key_objects: list[Any], session: Any, kind: ObjectClass) -> list[Any]:
    """Return the objects of class `kind` that share an ID, and thus a key pair, with one of `key_objects`."""
    all_ids = [_id_of(key_object) for key_object in key_objects]
    ids = {object_id for object_id in all_ids if object_id}
    return [*session.get_objects({Attribute.CLASS: kind, Attribute.ID: object_id}) for object_id in ids]


def _id_of(key: Any) -> bytes:
    """Return the `CKA_ID` that links the two halves of a key pair, or empty bytes if the token has none."""
    try:
        return bytes(key[Attribute.ID])
    except KeyError, pkcs11.PKCS11Error:
        return b""


def _public_key(point: bytes) -> bytes:
    """Extract the public key from a `CKA_EC_POINT`, or return the point unchanged if it is not an Ed25519 key.

    The prefix is taken to be whatever precedes the last 32 bytes, because a bare key may happen to start like a DER
    header.
    """
    return point[-SEED_BYTES:] if point[:-SEED_BYTES] in _POINT_PREFIXES else point


def _create_object(
    session: Any, template: dict[Attribute, Any], attribute: Attribute, encodings: Sequence[bytes]
) -> tuple[bytes, Any]:
    """Create an object with `attribute` set to the first of `encodings` that the device accepts.

    Return that encoding and the object. If the device accepts none, the last attempt's error is raised.
    """
    for encoding in encodings[:-1]:
        with suppress(pkcs11.PKCS11Error):
            return encoding, session.create_object(template | {attribute: encoding})
    return encodings[-1], session.create_object(template | {attribute: encodings[-1]})
