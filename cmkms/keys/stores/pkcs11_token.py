"""The connection to a PKCS#11 token: one session and one login, which all of its keys share.

A session survives a single error, because a new one interrupts every chain. It is always logged out before it is
dropped. Finalizing the module is not enough: a YubiHSM 2 would keep each of its 16 sessions reserved for another 30 s.
"""

import math
import os
import threading
import time
from collections.abc import Generator
from concurrent.futures import wait
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import pkcs11
from pkcs11 import SlotFlag, TokenFlag

from cmkms.common.background import in_background
from cmkms.common.binary import inert
from cmkms.core.errors import ConfigError, CredentialError, UnavailableError
from cmkms.keys.stores.deferred_key import PROBE_SECONDS
from cmkms.keys.stores.rejections import Rejections
from cmkms.keys.stores.store import RECONNECT_SECONDS, InputRejectedError, MissingKeyError, StoreTable

DEADLINE_SECONDS: Final = 10.0
"""How long to wait for a key to load, or for another call to return. A PKCS#11 call cannot be canceled."""
_LOGOUT_SECONDS: Final = 1.0
"""How long the process waits for the logout when it exits."""
_PIN_REJECTED: Final = (pkcs11.PinIncorrect, pkcs11.PinLocked, pkcs11.PinExpired, pkcs11.PinInvalid, pkcs11.PinLenRange)
_FAILED_LOGINS: Final = TokenFlag.USER_PIN_COUNT_LOW | TokenFlag.USER_PIN_FINAL_TRY | TokenFlag.USER_PIN_LOCKED
_WORKING_SECONDS: Final = 2 * PROBE_SECONDS
"""How long one key's success shows that the session works. A key that is being served is used at least that often."""


class _Module:
    """A loaded PKCS#11 library. It can serve several tokens, or one token under its old and its new settings."""

    def __init__(self) -> None:
        self.sessions: dict[tuple[str, str], Any] = {}
        """The logged-in session of each token, by label and serial number."""
        self._lock = threading.Lock()
        """Serializes calls, because modules are initialized without locking (`C_Initialize`)."""
        self._busy_since = math.inf

    @contextmanager
    def exclusive_access(self, timeout_error: UnavailableError) -> Generator[None]:
        """Reserve the module, or raise `timeout_error`.

        We wait only until the call in progress reaches its deadline, so once a call has hung, later ones fail at once.
        """
        busy_seconds = max(0.0, time.monotonic() - self._busy_since)  # 0 if the module is idle
        if not self._lock.acquire(timeout=max(0.0, DEADLINE_SECONDS - busy_seconds)):
            raise timeout_error
        self._busy_since = time.monotonic()
        try:
            yield
        finally:
            self._busy_since = math.inf
            self._lock.release()

    def log_out(self) -> None:
        while self.sessions:
            with suppress(pkcs11.PKCS11Error):  # The device has gone, or has already ended the session.
                _, session = self.sessions.popitem()
                session.close()


_MODULES: Final[dict[Path, _Module]] = {}


class Token:
    """One token, configured by the `[pkcs11]` table."""

    def __init__(self, table: StoreTable) -> None:
        self._table = table
        self._module_path = str(table.home / table.require("module"))
        if not Path(self._module_path).is_file():
            raise ConfigError(
                f"[pkcs11] module: {self._module_path} is not a file; expected the path of the device vendor's "
                "PKCS#11 library"
            )
        self._module = _MODULES.setdefault(Path(self._module_path).resolve(), _Module())
        self._label = table.require("token")
        self._serial = table.get("serial")
        self._description = f"token {self._label!r} of {self._module_path}"
        # Require a PIN, because an empty one would count as a failed attempt.
        table.require("pin")
        self._accepted_pin = ""
        """The PIN that last worked. Its source is read again only if the token rejects it."""
        self._rejections = Rejections(table, CredentialError, expires=False)
        self._consecutive_failures = 0
        self._last_failure_reason = ""
        self._reconnected_at = -math.inf
        self._keys_failing_since_reconnect: set[str] = set()
        """The keys that have caused a reconnection, and have not worked since."""
        self._last_success_at = -math.inf
        """When an operation last succeeded in the current session."""

    def close(self) -> None:
        def log_out() -> None:
            with self._module.exclusive_access(self.timeout_error(key_name="")):
                self._module.log_out()

        wait([in_background("PKCS#11 logout", log_out)], _LOGOUT_SECONDS)

    @contextmanager
    def session(self, key_name: str) -> Generator[Any]:
        """Yield the session for an operation on the key named `key_name`, translating the device's errors into ours."""
        where = f"pkcs11:{key_name}: {self._description}"
        with self._module.exclusive_access(self.timeout_error(key_name)):
            try:
                yield self._connect(key_name)
                self._consecutive_failures = 0
                self._last_success_at = time.monotonic()
                self._keys_failing_since_reconnect.discard(key_name)
            except pkcs11.NoSuchKey:
                listing = "list the labels with `pkcs11-tool --list-objects`"
                raise MissingKeyError(f"{where}: no such key; {listing}") from None
            except pkcs11.MultipleTokensReturned:
                raise ConfigError(
                    f"{where}: several tokens have this label; select one with serial = {self._list_tokens('serial')}"
                ) from None
            except (pkcs11.DataLenRange, pkcs11.DataInvalid) as error:
                raise InputRejectedError(f"{where}: {type(error).__name__}") from None
            except pkcs11.PKCS11Error as error:
                reason = f"{type(error).__name__} {error}".rstrip()
                if isinstance(error, pkcs11.NoSuchToken):
                    reason += f"; the tokens visible to user {os.geteuid()} are: {self._list_tokens('label')}"
                self._count_failure(key_name, reason)
                raise self._unavailable_error(key_name, reason) from None

    def _count_failure(self, key_name: str, reason: str) -> None:
        """Count a failure toward replacing the session, unless the fault seems to lie with this one key.

        A new session interrupts every key. It is pointless if this key has already caused one, while others work.
        """
        session_works = time.monotonic() <= self._last_success_at + _WORKING_SECONDS
        only_this_key_fails = session_works and key_name in self._keys_failing_since_reconnect
        if not only_this_key_fails:
            self._consecutive_failures += 1
            self._last_failure_reason = reason

    def timeout_error(self, key_name: str) -> UnavailableError:
        """Return the error for an operation on `key_name` that has missed its deadline."""
        return self._unavailable_error(
            key_name, f"no response within {DEADLINE_SECONDS:g} s; check the device and its connection"
        )

    def _unavailable_error(self, key_name: str, reason: str) -> UnavailableError:
        return UnavailableError(f"pkcs11:{key_name}: {self._description}: currently unavailable: {reason}")

    def _connect(self, key_name: str) -> Any:
        """Return the current session, or log in if there is none or it has failed twice in a row."""
        sessions = self._module.sessions
        token_id = (self._label, self._serial)
        now = time.monotonic()
        may_reconnect = now >= self._reconnected_at + RECONNECT_SECONDS
        should_replace = self._consecutive_failures > 1 and may_reconnect
        if token_id in sessions and not should_replace:
            return sessions[token_id]
        pin = self._accepted_pin or self._table.secret("pin")
        self._rejections.check(pin)
        if self._consecutive_failures:
            if not may_reconnect:
                raise self._unavailable_error(key_name, self._last_failure_reason)
            self._reset_module(key_name, now)
        self._last_success_at = -math.inf
        sessions[token_id] = self._log_in(pin)
        return sessions[token_id]

    def _reset_module(self, key_name: str, now: float) -> None:
        """Log out and reinitialize the module, because many modules notice only then that a device is back."""
        self._reconnected_at = now
        self._consecutive_failures = 0
        self._keys_failing_since_reconnect.add(key_name)
        self._module.log_out()
        pkcs11.lib(self._module_path).reinitialize()

    def _log_in(self, pin: str) -> Any:
        """Open a session with this PIN. If the token rejects the PIN, record that so that it is not tried again."""
        token = pkcs11.lib(self._module_path).get_token(
            token_label=self._label, token_serial=self._serial.encode() or None
        )
        # Some modules list a device that is locked or starting. Its answer to a login would say nothing about the PIN.
        if SlotFlag.TOKEN_PRESENT not in token.slot.flags:
            raise pkcs11.TokenNotPresent
        try:
            session = token.open(user_pin=pin)
        except pkcs11.UserAlreadyLoggedIn:
            return token.open()  # A login applies to all of a process's sessions.
        except pkcs11.PKCS11Error as error:
            if not _is_pin_rejection(error, token):
                raise
            code = str(error) or type(error).__name__
            self._accepted_pin = ""
            # The failed login has left a session open. Counting a failure makes `_connect` reset the module next time.
            self._consecutive_failures = 1
            self._last_failure_reason = code
            reason = f"pkcs11: {self._description}: access denied: the PIN was rejected ({code})"
            raise self._rejections.reject(pin, f"{reason}; a few more failed attempts may lock the device") from None
        self._accepted_pin = pin
        self._rejections.clear()
        return session

    def _list_tokens(self, attribute: str) -> str:
        """List the labels of all of the module's tokens, or the serial numbers of those with the configured label."""
        shown = []
        for token in pkcs11.lib(self._module_path).get_tokens():
            if attribute != "label" and token.label != self._label:
                continue
            if value := getattr(token, attribute):
                text = value.decode(errors="replace") if isinstance(value, bytes) else value
                shown.append(repr(text))
        return inert(" or ".join(shown)) or "none"


def _is_pin_rejection(error: pkcs11.PKCS11Error, token: Any) -> bool:
    """Return True if a login failed because of the PIN. `token` holds the flags from before the login."""
    if isinstance(error, _PIN_REJECTED):
        return True
    # Vendors use other codes too, so check whether the token has counted a failed attempt.
    with suppress(pkcs11.PKCS11Error):
        current_flags = token.slot.get_token().flags
        new_flags = current_flags & ~token.flags
        return bool(new_flags & _FAILED_LOGINS)
    return False
