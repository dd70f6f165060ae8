"""Keys in a PKCS#11 device, such as an HSM or SoftHSM, which signs (`CKM_EDDSA`, PKCS#11 3.0) but never reveals them.

Requires the `cmkms[pkcs11]` extra. We never retry a PIN that was rejected. A session survives a single error, because a
new one needs a login and ends the sessions of all other chains.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Generator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from cmkms.core.errors import AlreadyThereError, ConfigError, CredentialError, OperatorError, UnavailableError
from cmkms.keys.ed25519 import SEED_BYTES
from cmkms.keys.stores.async_key import DeferredKey, Sign
from cmkms.keys.stores.store import (
    PROBE,
    InputRejectedError,
    KeyLog,
    MissingKeyError,
    SigningStore,
    StoreTable,
    seed_of,
    size_limit,
)
from cmkms.keys.types import WholeKey, signed_by

try:
    import pkcs11
    from pkcs11 import Attribute, KeyType, Mechanism, ObjectClass
except ImportError:
    raise OperatorError(
        "a key in a PKCS#11 device requires an optional dependency: pip install 'cmkms[pkcs11]'"
    ) from None

_ED25519: Final = (bytes.fromhex("06032b6570"), b"\x13\x0cedwards25519")
"""The DER values of `CKA_EC_PARAMS` for Ed25519: OID 1.3.101.112 (RFC 8410), or the curve name for a YubiHSM 2."""
_POINT_FORMS: Final = (b"\x04\x20", b"", b"\x03\x21\x00")
"""The prefixes that may precede the 32-byte public key in `CKA_EC_POINT`.

They are a DER OCTET STRING header (PKCS#11 2.40, SoftHSM, OpenSC up to 0.26), nothing (PKCS#11 3.1, section 6.3.5) and
a DER BIT STRING header (PKCS#11 3.0, section 2.3.5).
"""
_BY_ID: Final = "id="
"""The prefix that marks a key name as an ID rather than a label."""
_DEADLINE_SECONDS: Final = 10.0
"""How long to wait for a key to load, or for another call to return. A PKCS#11 call cannot be canceled."""
_MODULE_LOCK: Final = threading.Lock()
"""Serializes calls, because modules are initialized without locking (`C_Initialize`) and may serve several chains."""
_restarts: Final[dict[str, int]] = {}
"""How many times each module has been reinitialized. A reconnect requires this, but it closes all sessions."""
_PIN_REFUSED: Final = (pkcs11.PinIncorrect, pkcs11.PinLocked, pkcs11.PinExpired, pkcs11.PinInvalid, pkcs11.PinLenRange)


class Device(SigningStore):
    """One PKCS#11 token, configured by the `[pkcs11]` table. Names are key labels."""

    def __init__(self, table: StoreTable) -> None:
        self._module = table.needed("module")
        if not Path(self._module).is_file():
            raise ConfigError(
                f"[pkcs11] module: {self._module} is not a file; expected the path of the device vendor's PKCS#11 "
                "library"
            )
        self._token = table.needed("token")
        self._serial = table.get("serial").encode() or None
        # Require a PIN, because an empty one would count as a failed attempt.
        table.needed("pin")
        self._pin = table.secret("pin")
        self._limit = size_limit(table)
        self._session: Any = None
        self._restarts = 0
        """The module's count in `_restarts` when the last session was opened."""
        self._failures = 0
        """The number of consecutive errors."""
        self._pin_error: type[Exception] | None = None
        """The device's reason for rejecting the PIN, if it has."""

    def load(self, name: str, pub_key: str, log: KeyLog) -> DeferredKey:
        """Open a key on another thread, so that a hung device cannot keep the replica from starting."""
        loaded = Future[DeferredKey]()

        def run() -> None:
            try:
                loaded.set_result(self._load(name, pub_key, log))
            except Exception as error:  # noqa: BLE001 - raised again in the calling thread
                loaded.set_exception(error)

        threading.Thread(target=run, name="PKCS#11 load", daemon=True).start()
        try:
            return loaded.result(_DEADLINE_SECONDS)
        except TimeoutError:
            raise self._hung(name) from None

    def _load(self, name: str, pub_key: str, log: KeyLog) -> DeferredKey:
        with self._use_session(name) as session:
            privates, publics = _find_key_objects(session, name)
            found = {_public_key(bytes(half[Attribute.EC_POINT])): _id_of(half) for half in publics}
            if not found and pub_key:
                # Some tokens store only the private key. Every signature is verified against the given public key.
                found = {bytes.fromhex(pub_key): _id_of(privates[0])}
        if not found:
            raise OperatorError(
                f"pkcs11:{name}: the token has the private key but not its public key. Append the public key, as "
                f"shown by `cmkms key show` on a replica that has the key: pkcs11:{name}#PUBLIC_KEY"
            )
        if len(found) > 1 and bytes.fromhex(pub_key) not in found:
            raise OperatorError(
                f"pkcs11:{name}: several keys have this label; select one with pkcs11:{name}#PUBLIC_KEY"
            )
        public = bytes.fromhex(pub_key) if len(found) > 1 else next(iter(found))
        if len(public) != SEED_BYTES:
            raise OperatorError(
                f"pkcs11:{name} is not an Ed25519 key, which is the only type that this release supports in a device"
            )
        sign = self._signer(name, found[public])
        if not publics and not signed_by(public, PROBE, sign(PROBE)):
            raise OperatorError(
                f"pkcs11:{name}: the token's private key does not match the public key {public.hex()}; correct one of "
                "them"
            )
        return DeferredKey(public, sign, log, limit=self._limit)

    def _signer(self, name: str, key_id: bytes) -> Sign:
        """Return a signing function that looks up the private key once for each session."""
        private: Any = None
        found_in: Any = None

        def find(session: Any) -> Any:
            nonlocal private, found_in
            if session is not found_in:
                keys, _ = _find_key_objects(session, name)
                # Both halves of a pair should have the same ID, but if there is only one pair it does not matter.
                private, found_in = next((half for half in keys if _id_of(half) == key_id), keys[0]), session
            return private

        def sign(sign_bytes: bytes) -> bytes:
            with self._use_session(name) as session:
                return bytes(find(session).sign(sign_bytes, mechanism=Mechanism.EDDSA))

        with self._use_session(name) as session:
            find(session)
        return sign

    def create(self, name: str, key: WholeKey) -> None:
        seed = seed_of(key, f"pkcs11:{name}")
        if name.startswith(_BY_ID):
            raise OperatorError(
                f"pkcs11:{name}: an ID can refer only to an existing key; use a label to name a new one"
            )
        common = {Attribute.KEY_TYPE: KeyType.EC_EDWARDS, Attribute.TOKEN: True, Attribute.LABEL: name}
        common |= {Attribute.ID: key.pub_key[:8]}
        private = {Attribute.CLASS: ObjectClass.PRIVATE_KEY, Attribute.VALUE: seed}
        private |= {Attribute.SIGN: True, Attribute.PRIVATE: True}
        private |= {Attribute.SENSITIVE: True, Attribute.EXTRACTABLE: False}
        public = {Attribute.CLASS: ObjectClass.PUBLIC_KEY, Attribute.VERIFY: True}
        points = [header + key.pub_key for header in _POINT_FORMS]
        with self._use_session(name, writes=True) as session:
            if list(session.get_objects({Attribute.LABEL: name})):
                raise AlreadyThereError(f"pkcs11:{name}")
            curve, written = _create(session, common | private, Attribute.EC_PARAMS, _ED25519)
            try:
                # Some devices create the public key object automatically.
                if not list(session.get_objects({Attribute.LABEL: name, Attribute.CLASS: ObjectClass.PUBLIC_KEY})):
                    _create(session, common | public | {Attribute.EC_PARAMS: curve}, Attribute.EC_POINT, points)
            except pkcs11.PKCS11Error:
                written.destroy()
                raise

    @contextmanager
    def _use_session(self, name: str, *, writes: bool = False) -> Generator[Any]:
        """Yield a session, translating the device's errors into ours."""
        where = self._where(name)
        if not _MODULE_LOCK.acquire(timeout=_DEADLINE_SECONDS):
            raise self._hung(name)
        try:
            yield self._open(writes=writes)
            self._failures = 0
        except _PIN_REFUSED as error:
            self._pin_error = type(error)
            why = f"access denied: the PIN was rejected ({type(error).__name__})"
            raise CredentialError(f"{where}: {why}; a few more failed attempts may lock the device") from None
        except pkcs11.NoSuchKey:
            raise MissingKeyError(f"{where}: no such key; list the labels with `pkcs11-tool --list-objects`") from None
        except pkcs11.MultipleTokensReturned:
            raise ConfigError(
                f"{where}: several tokens have this label; select one with serial = {self._list_tokens('serial')}"
            ) from None
        except (pkcs11.DataLenRange, pkcs11.DataInvalid) as error:
            # The session is still intact, and reinitializing the module would also close other chains' sessions.
            raise InputRejectedError(f"{where}: {type(error).__name__}") from None
        except pkcs11.PKCS11Error as error:
            self._failures += 1
            why = f"{type(error).__name__} {error}".rstrip()
            raise UnavailableError(f"{where}: currently unavailable: {why}{self._hint(error)}") from None
        finally:
            _MODULE_LOCK.release()

    def _where(self, name: str) -> str:
        return f"pkcs11:{name}: token {self._token!r} of {self._module}"

    def _hung(self, name: str) -> UnavailableError:
        return UnavailableError(
            f"{self._where(name)}: currently unavailable: no response within {_DEADLINE_SECONDS:g} s; check the device "
            "and its connection"
        )

    def _hint(self, error: pkcs11.PKCS11Error) -> str:
        """Return the most likely cause of an error that comes without a message."""
        match error:
            case pkcs11.NoSuchToken():
                tokens = self._list_tokens("label")
                return (
                    f"; the tokens visible to user {os.geteuid()} are: {tokens} (tokens created by other users "
                    "are not visible)"
                )
            case pkcs11.GeneralError():
                return (
                    f"; check that user {os.geteuid()} can read the module's configuration (for SoftHSM, "
                    "SOFTHSM2_CONF sets its path)"
                )
            case _:
                return ""

    def _list_tokens(self, attribute: str) -> str:
        """List the labels or serial numbers of the module's tokens."""
        tokens = pkcs11.lib(self._module).get_tokens()
        names = [getattr(token, attribute) for token in tokens if attribute == "label" or token.label == self._token]
        shown = [repr(name.decode(errors="replace") if isinstance(name, bytes) else name) for name in names if name]
        return " or ".join(shown) or "none"

    def _open(self, *, writes: bool) -> Any:
        """Return the current session, or log in if there is none or it has failed twice in a row."""
        if self._pin_error is not None:
            raise self._pin_error
        is_current = self._restarts == _restarts.get(self._module, 0)
        is_broken = self._failures > (0 if self._session is None else 1)
        if self._session is not None and is_current and not is_broken and not writes:
            return self._session
        module, self._session = pkcs11.lib(self._module), None
        if is_current and is_broken:
            _restarts[self._module] = self._restarts + 1
            module.reinitialize()
        self._restarts, self._failures = _restarts.get(self._module, 0), 0
        token = module.get_token(token_label=self._token, token_serial=self._serial)
        try:
            self._session = token.open(rw=writes, user_pin=self._pin)
        except pkcs11.UserAlreadyLoggedIn:
            # A login applies to all of a process's sessions.
            self._session = token.open(rw=writes)
        return self._session


def _find_key_objects(session: Any, name: str) -> tuple[list[Any], list[Any]]:
    """Return the private and public key objects with this name. There may be no public ones.

    The name is a label, or an ID written as in a PKCS#11 URI (`id=%00%01`, RFC 7512). If the two objects have different
    labels, the other one is found by their shared ID. There may be two of each if two replicas wrote the same key
    concurrently.
    """
    by_id = name.startswith(_BY_ID)
    wanted = {Attribute.ID: unquote_to_bytes(name.removeprefix(_BY_ID))} if by_id else {Attribute.LABEL: name}
    privates = list(session.get_objects({Attribute.CLASS: ObjectClass.PRIVATE_KEY, **wanted}))
    publics = list(session.get_objects({Attribute.CLASS: ObjectClass.PUBLIC_KEY, **wanted}))
    privates = privates or _with_ids_of(publics, session, ObjectClass.PRIVATE_KEY)
    publics = publics or _with_ids_of(privates, session, ObjectClass.PUBLIC_KEY)
    if publics and not privates:
        raise MissingKeyError(
            f"pkcs11:{name}: the token has the public key, but its private key is missing or not visible with this "
            "PIN; write the key to the token again from its copy with: cmkms key move"
        )
    if not privates:
        raise pkcs11.NoSuchKey
    return privates, publics


def _with_ids_of(halves: list[Any], session: Any, kind: ObjectClass) -> list[Any]:
    ids = {key_id for half in halves if (key_id := _id_of(half))}
    return [half for key_id in ids for half in session.get_objects({Attribute.CLASS: kind, Attribute.ID: key_id})]


def _id_of(key: Any) -> bytes:
    """Return the `CKA_ID` that links the two halves of a key pair, or empty bytes if the token has none."""
    try:
        return bytes(key[Attribute.ID])
    except (KeyError, pkcs11.PKCS11Error):
        return b""


def _public_key(point: bytes) -> bytes:
    """Extract the public key from a `CKA_EC_POINT`. The length matters, because a key may start like a DER header."""
    return point[-SEED_BYTES:] if point[:-SEED_BYTES] in _POINT_FORMS else point


def _create(session: Any, given: dict[Attribute, Any], name: Attribute, forms: Sequence[bytes]) -> tuple[bytes, Any]:
    """Create an object, setting `name` to the first of `forms` that the device accepts.

    Return that form and the object.
    """
    for form in forms[:-1]:
        with suppress(pkcs11.PKCS11Error):
            return form, session.create_object(given | {name: form})
    return forms[-1], session.create_object(given | {name: forms[-1]})
