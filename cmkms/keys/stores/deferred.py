"""A consensus key that is slow or temporarily unreachable: in a device, or in a store that did not answer.

A running replica signs with it in a thread, so the event loop never waits for it. The thread retries a message for as
long as the store is failing. If the store fails on one message but signs others, that message is rejected instead, so
that later votes do not queue behind it.
"""

from __future__ import annotations

import asyncio
import contextlib
import queue
import threading
import time
from collections.abc import Callable
from typing import Final

from cmkms.core.errors import CmkmsError, CredentialError, RefusedError, UnavailableError
from cmkms.core.key import OnSignature, Unsignable
from cmkms.keys.stores.store import PROBE, InputRejectedError, KeyLog
from cmkms.keys.types import address_of, signed_by, type_of
from cmkms.problems import Problem, Verbatim
from cmkms.problems.keys import KeyNotRead, KeyStoreFails, KeyTimesOut

Sign = Callable[[bytes], bytes]
"""Signs. Raises UnavailableError for a temporary error, and OperatorError."""

SIGN_SECONDS: Final = 1.0
"""After this time a signature is late, and the leadership moves to another replica. A YubiHSM needs a tenth of a
second.
"""
_OFFLINE_PAUSE_SECONDS: Final = 2.0
"""The longest pause between two attempts while the store or device is unreachable."""
_REFUSED_SECONDS: Final = 600.0
"""The longest pause after a refusal, because frequent attempts may lock the account."""
_FIRST_PAUSE: Final = 1 / 20
"""The first pause, as a fraction of the longest. Each is twice as long as the previous one."""
_END: Final = b""
"""The job that ends the thread."""
PROBE_SECONDS: Final = 30.0
"""A key without a signature for so long is tested, because otherwise only the leader would notice a dead device."""
_ORDINARY_BYTES: Final = 512
"""Votes and proposals are shorter than this, and every store accepts them. Only extensions and raw bytes exceed it."""
_UNEXPLAINED_FAILURES: Final = 3
"""How often a large message must fail, with a successful probe after each failure, if the store gives no reason."""
_REJECTION_SECONDS: Final = 3600.0
"""How long the status shows a rejection: long enough for an alert to fire and for an operator to read the size."""


class DeferredKey:
    """A `AsyncKey`. `connect` returns a function that signs; it is called again after each error."""

    def __init__(self, pub_key: bytes, connect: Callable[[], Sign], log: KeyLog, sign: Sign | None = None) -> None:
        """`sign`: a result of `connect`."""
        self.type_name: Final = type_of(pub_key).name
        self.pub_key: Final = pub_key
        self.address: Final = address_of(pub_key)
        self.trouble: Problem | None = None if sign is not None else KeyNotRead()
        """Why the key cannot sign now; None if no reason is known."""
        self.trouble_since = time.time()
        """Unix time when trouble began or ended."""
        self._connect = connect
        self._connected = sign
        self._log = log
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pending: dict[bytes, list[OnSignature]] = {}
        """Callbacks of pending signatures, by sign-bytes."""
        self._jobs: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._has_signed = False
        """Since the last test."""
        self._rejection: Problem | None = None
        self._rejected_at = 0.0

    @property
    def rejection(self) -> Problem | None:
        return self._rejection if time.monotonic() < self._rejected_at + _REJECTION_SECONDS else None

    def begin(self) -> None:
        if self._loop is (loop := asyncio.get_running_loop()):
            return
        # After a restart within the process, nobody waits for the requests of the former loop.
        self.end()
        self._loop, self._pending, self._jobs = loop, {}, queue.SimpleQueue()
        if self._connected is None:
            self._jobs.put(None)
        threading.Thread(target=self._work, args=(self._jobs,), name="consensus key", daemon=True).start()
        loop.call_later(PROBE_SECONDS, self._probe, self._jobs)

    def end(self) -> None:
        self._loop = None
        former, self._jobs = self._jobs, queue.SimpleQueue()
        former.put(_END)

    def sign_soon(self, sign_bytes: bytes, done: OnSignature) -> None:
        waiting = self._pending.setdefault(sign_bytes, [])
        waiting.append(done)
        if len(waiting) == 1:
            # A node repeats a request that was not answered.
            self._jobs.put(sign_bytes)
            asyncio.get_running_loop().call_later(SIGN_SECONDS, self._check_timeout, sign_bytes)

    def sign(self, sign_bytes: bytes) -> bytes:
        """Sign and wait, for a command. Raises as `Sign`."""
        sign = self._connected or self._connect()
        self._connected = None
        signature = sign(sign_bytes)
        if not signed_by(self.pub_key, sign_bytes, signature):
            raise UnavailableError("the consensus key's device gives signatures that are not this key's")
        self._connected = sign
        return signature

    def _work(self, jobs: queue.SimpleQueue[bytes | None]) -> None:
        """Run the jobs in order, in a thread."""
        with contextlib.suppress(RuntimeError):  # the loop is closed: the replica has stopped
            while (job := jobs.get()) != _END:
                pause = 0.0
                while jobs is self._jobs and (longest := self._attempt(job)):
                    pause = min(max(2 * pause, _FIRST_PAUSE * longest), longest)
                    time.sleep(pause)

    def _attempt(self, job: bytes | None) -> float:
        """Try a job. Returns 0 after success, else the maximum pause before the next attempt."""
        try:
            if job is None:
                self._connected = self._connect()
                self._in_loop(self._set_trouble, None)
            else:
                self._in_loop(self._deliver, job, self._sign_or_reject(job))
        except CredentialError as error:
            self._in_loop(self._set_trouble, KeyStoreFails(f"{error}. Restart this replica then"))
            threading.Event().wait()
        except Exception as error:  # noqa: BLE001 - without this thread nothing would be signed here, or reported
            is_offline = isinstance(error, UnavailableError) and not isinstance(error, RefusedError)
            hint = "" if is_offline else ". It is asked again ever more slowly, and at a restart of this replica"
            self._in_loop(self._set_trouble, KeyStoreFails(f"{_describe(error)}{hint}"))
            return _OFFLINE_PAUSE_SECONDS if is_offline else _REFUSED_SECONDS
        return 0

    def _sign_or_reject(self, message: bytes) -> bytes | Unsignable:
        """Sign a message, or establish that the message is at fault. Raises as `Sign` if the store is.

        An error alone does not tell the two apart: Vault answers 400 for a missing key version too, and proxies and
        devices report an oversized message in many ways. So the store has to sign the probe right after the failure.
        """
        failures = 0
        while True:
            try:
                return self.sign(message)
            except Exception as error:
                is_explicit = isinstance(error, InputRejectedError)
                if isinstance(error, CredentialError) or not (is_explicit or len(message) > _ORDINARY_BYTES):
                    raise
                self.sign(PROBE)
                failures += 1
                if is_explicit or failures == _UNEXPLAINED_FAILURES:
                    return Unsignable(f"the key store rejected a message of {len(message):,} bytes: {_describe(error)}")

    def _in_loop(self, callback: Callable[..., None], *arguments: object) -> None:
        if self._loop is not None:
            self._loop.call_soon_threadsafe(callback, *arguments)

    def _probe(self, jobs: queue.SimpleQueue[bytes | None]) -> None:
        if jobs is not self._jobs:
            return
        if not self._has_signed and not self._pending:
            self.sign_soon(PROBE, lambda _signature: None)
        self._has_signed = False
        asyncio.get_running_loop().call_later(PROBE_SECONDS, self._probe, jobs)

    def _deliver(self, sign_bytes: bytes, signature: bytes | Unsignable) -> None:
        self._set_trouble(None)
        self._has_signed = True
        if isinstance(signature, Unsignable):
            self._rejected_at = time.monotonic()
            self._rejection = Verbatim(
                f"{signature.reason}. Other messages are signed. If this recurs, use a store that accepts this size"
            )
        for done in self._pending.pop(sign_bytes, ()):
            done(signature)

    def _check_timeout(self, sign_bytes: bytes) -> None:
        if sign_bytes in self._pending and not self.trouble:
            self._set_trouble(KeyTimesOut(SIGN_SECONDS))

    def _set_trouble(self, trouble: Problem | None) -> None:
        if trouble and trouble != self.trouble:
            self._log.warning("nothing is signed here for now", address=self.address, reason=str(trouble))
        elif self.trouble and not trouble:
            self._log.info("the consensus key signs again", address=self.address)
        if bool(trouble) != bool(self.trouble):
            self.trouble_since = time.time()
        self.trouble = trouble


def _describe(error: Exception) -> str:
    """Describe an error without quoting a library, whose text might contain a secret."""
    return str(error) if isinstance(error, CmkmsError) else f"the consensus key's store failed: {type(error).__name__}"
