"""Keep a key store's credentials current, so that a signature does not wait for a login.

Credentials are renewed on a background thread well before they expire, and only the store decides when they have
stopped working. An outage of whatever issues them therefore costs nothing for as long as they are valid.

Renewal is triggered by use, so there is nothing to stop. A replica probes an idle signing key often enough for that.
"""

import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, wait
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from cmkms.common.background import in_background
from cmkms.core.errors import CmkmsError, UnavailableError
from cmkms.keys.stores.store import RECONNECT_SECONDS, LockoutError, as_store_error

LOGIN_SECONDS: Final = 15.0
"""The deadline for a login, after which another may start. Credentials that arrive later are still used."""
_RENEW_AFTER: Final = 2 / 3
"""The fraction of their lifetime after which credentials are renewed."""
_RETRY_SECONDS: Final = 5.0
"""The delay before a failed renewal is repeated, and before a rejection causes yet another login."""
_REPLACEMENT_SECONDS: Final = 0.5
"""How long a rejected request waits for new credentials. It then fails, so that a retry can use the old ones again."""
_FIRST_LOCKOUT_SECONDS: Final = 30.0
"""The delay after a login at a locked account. It doubles up to `_MAX_LOCKOUT_SECONDS`."""
_MAX_LOCKOUT_SECONDS: Final = 600.0


@dataclass(frozen=True, slots=True, repr=False)
class Issued[Secret]:
    """The result of a login."""

    secret: Secret
    lifetime: float | None
    """In seconds, and None if the issuer does not state it."""
    log_out: Callable[[], object] | None = field(default=None, compare=False)
    """Revokes the secret, if the login created a session in the store."""


class Credentials[Secret]:
    """The credentials for one store, which all of its keys share. Any thread may use them."""

    def __init__(self, store: str, log_in: Callable[[], Issued[Secret]], rejection: type[CmkmsError]) -> None:
        """`store` names the store in errors. A request raises `rejection` if the store denies it access."""
        self.error: CmkmsError | None = None
        """Why the latest login failed, or None if it succeeded."""
        self._store = store
        self._log_in = log_in
        self._rejection_type = rejection
        self._lock = threading.Lock()
        self._newest: Issued[Secret] | None = None
        self._last_accepted: Issued[Secret] | None = None
        """The credentials that last worked. New ones can take a while to reach every server."""
        self._open_sessions: list[Issued[Secret]] = []
        """The credentials that have yet to be logged out."""
        self._login: Future[None] | None = None
        self._is_newest_rejected = False
        """Whether a request has been rejected since `_newest` was issued."""
        self._may_replace_at = -math.inf
        """If `_newest` replaced rejected credentials, the time from which another rejection may cause a login."""
        self._login_started_at = 0.0
        self._renew_at = math.inf
        self._logins_blocked_until = 0.0
        self._lockout_pause = 0.0

    def use[Result](self, request: Callable[[Secret], Result]) -> Result:
        """Make a request. It waits for a login only if there are no credentials yet, or if the store rejects them."""
        rejection = None
        for issued in self._candidates():
            try:
                result = request(issued.secret)
            except self._rejection_type as error:
                rejection = error
            else:
                self._last_accepted = issued
                return result
        if login_error := self.error:
            # Raise a copy, because the traceback of a shared error would grow each time that it is raised.
            raise copy(login_error)
        raise rejection or self._timeout_error()

    def _candidates(self) -> Iterator[Issued[Secret]]:
        """Yield the credentials to try, in order: the newest, those that last worked, and those from a new login.

        The caller asks for the next only after a rejection, so the code after each `yield` runs only in that case.
        """
        newest = self._newest
        last_accepted = self._last_accepted
        if newest is None:
            self._renew(newest, wait_seconds=LOGIN_SECONDS)
        else:
            if time.monotonic() >= self._renew_at:
                self._renew(newest, wait_seconds=0.0)
            yield newest
            if last_accepted is not None and last_accepted != newest:
                yield last_accepted
            is_too_soon = self._is_too_soon_to_log_in(newest, has_worked=newest == last_accepted)
            if self._newest is newest and not is_too_soon:
                self._is_newest_rejected = True
                self._renew(newest, wait_seconds=_REPLACEMENT_SECONDS)
        if self._newest is not None and self._newest != newest:
            yield self._newest

    def _is_too_soon_to_log_in(self, rejected: Issued[Secret], *, has_worked: bool) -> bool:
        """Return True if a rejection should not cause another login yet.

        If new credentials are rejected too, a policy is probably missing, so further logins are spaced out. A static
        secret is exempt, since it is merely read again.
        """
        not_before = self._may_replace_at if has_worked else self._login_started_at + _RETRY_SECONDS
        is_from_issuer = bool(rejected.lifetime or rejected.log_out)
        return is_from_issuer and time.monotonic() < not_before

    def _renew(self, current: Issued[Secret] | None, wait_seconds: float) -> None:
        """Start a login to replace `current`, unless one is running or has just failed, and wait a while for it."""
        with self._lock:
            if self._newest is not current:
                return  # Another thread's login has finished in the meantime.
            now = time.monotonic()
            is_login_overdue = self._login is not None and now >= self._login_started_at + LOGIN_SECONDS
            if is_login_overdue:  # Give up on it, so that another can start.
                self._login = None
                self.error = self._timeout_error()
            if self._login is None and now >= self._logins_blocked_until:
                self._login = in_background("key store login", partial(self._run_login, began=now))
                self._login_started_at = now
            login = self._login
            remaining = self._login_started_at + LOGIN_SECONDS - now
        if login is not None:
            wait([login], min(wait_seconds, remaining))

    def _run_login(self, began: float) -> None:
        """Log in on the login thread, record the result, and log out of any sessions that it supersedes."""
        try:
            issued = self._log_in()
        except Exception as error:  # noqa: BLE001 - credential providers raise all kinds of exceptions
            with self._lock:
                self._record_failure(as_store_error(error), began)
        else:
            with self._lock:
                self._record_success(issued, began)
                superseded = self._replace_sessions(issued)
            if superseded:
                in_background("key store logout", partial(_log_out, superseded))

    def _record_success(self, issued: Issued[Secret], began: float) -> None:
        self._newest = issued
        self._login = None
        self.error = None
        self._lockout_pause = 0.0
        self._renew_at = began + _RENEW_AFTER * issued.lifetime if issued.lifetime else math.inf
        self._may_replace_at = began + _RETRY_SECONDS if self._is_newest_rejected else -math.inf
        self._is_newest_rejected = False

    def _replace_sessions(self, issued: Issued[Secret]) -> list[Issued[Secret]]:
        """Track a new login's session, and return the earlier sessions that should now be logged out."""
        # Keep the session that last worked, because the new one may not have reached every server yet.
        superseded = [session for session in self._open_sessions if session != self._last_accepted]
        self._open_sessions = [session for session in self._open_sessions if session not in superseded]
        if issued.log_out and issued not in superseded:
            self._open_sessions.append(issued)
        return superseded

    def _record_failure(self, error: CmkmsError, began: float) -> None:
        """Record a failed login, and delay the next one, with exponential backoff if the account is locked."""
        now = time.monotonic()
        if isinstance(error, LockoutError):
            pause = max(2 * self._lockout_pause, _FIRST_LOCKOUT_SECONDS)
            self._lockout_pause = min(pause, _MAX_LOCKOUT_SECONDS)
            self._logins_blocked_until = now + self._lockout_pause
        elif self._login is None or began != self._login_started_at:
            return  # This login missed its deadline, and has been superseded.
        self._login = None
        self.error = error
        self._renew_at = now + _RETRY_SECONDS
        self._logins_blocked_until = max(self._logins_blocked_until, now + RECONNECT_SECONDS)

    def _timeout_error(self) -> CmkmsError:
        return UnavailableError(
            f"{self._store}: no credentials were issued within {LOGIN_SECONDS:g} s; check the service or program that "
            "issues them"
        )


def _log_out[Secret](sessions: Iterable[Issued[Secret]]) -> None:
    for session in sessions:
        with suppress(CmkmsError):  # A session that cannot be logged out expires by itself.
            if session.log_out:
                session.log_out()
