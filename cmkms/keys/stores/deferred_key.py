"""Asynchronous signing with a key that is slow or temporarily unreachable, such as one in an HSM or a remote store.

A running replica signs with such a key on a worker thread, so the event loop never blocks. The thread retries a message
at least every two seconds for as long as the store is failing, whatever the error. That cannot lock an account, because
each store limits its own logins.

If the store fails on one message but signs others, that message is rejected instead, so that later votes do not queue
up behind it. A message above the store's known size limit is rejected without asking the store.
"""

import asyncio
import contextlib
import queue
import threading
import time
from collections.abc import Callable
from math import inf
from typing import Any, Final

from cmkms.common.durations import Durations
from cmkms.core.errors import CmkmsError, UnavailableError
from cmkms.core.key import OnSignature, Unsignable
from cmkms.keys.consensus import ConsensusKey
from cmkms.keys.stores.credentials import Credentials
from cmkms.keys.stores.store import PROBE, BusyError, InputRejectedError, KeyLog, as_store_error
from cmkms.keys.types import address_of, signed_by, type_of
from cmkms.problems import Problem, Verbatim
from cmkms.problems.keys import CredentialsNotRenewed, KeyNotRead, KeyStoreFails, KeyTimesOut

Sign = Callable[[bytes], bytes]
"""A signing function. It raises `UnavailableError` or `OperatorError`, and reconnects by itself if it has to."""

SIGN_SECONDS: Final = 1.0
"""The signing latency above which a store counts as failing. A YubiHSM takes about 0.1 s."""
_SLOW_TIMEOUTS: Final = 4
"""The timeout for a store that is known to be slow, in `SIGN_SECONDS`. It is still within a node's 5 s.

Without it, a store that is slow for all replicas would seem to fail on whichever one is leading.
"""
_FIRST_PAUSE_SECONDS: Final = 0.025
"""The initial backoff. It doubles after each attempt."""
_MAX_PAUSE_SECONDS: Final = 2.0
_GRACE_SECONDS: Final = 0.1
"""How long a store may fail before that is reported. Another attempt is cheaper than a change of leader."""
_END: Final = b""
"""The sentinel job that stops the thread."""
PROBE_SECONDS: Final = 30.0
"""How long a key may be idle before it is probed. Without probes, only the leader would notice a dead device."""
_ORDINARY_BYTES: Final = 512
"""A size that every store accepts. Votes and proposals are smaller; only extensions and raw bytes exceed it."""
_UNEXPLAINED_FAILURES: Final = 3
"""The number of unexplained failures, each followed by a successful probe, after which a large message is rejected."""
_REJECTION_SECONDS: Final = 3600.0
"""How long the status shows a rejection: long enough for an alert to fire and for an operator to read the size."""


class DeferredKey:
    """An `AsyncKey` that signs with a blocking function."""

    def __init__(
        self,
        pub_key: bytes,
        sign: Sign,
        log: KeyLog,
        *,
        limit: int | None = None,
        credentials: Credentials[Any] | None = None,
    ) -> None:
        """Pass the store's `size_limit`, and the `credentials` that `sign` uses if they can expire."""
        self.type_name: Final = type_of(pub_key).name
        self.pub_key: Final = pub_key
        self.address: Final = address_of(pub_key)
        self.problem: Problem | None = None
        """The problem that currently prevents the key from signing, if known."""
        self.durations: Final = Durations()
        self._sign = sign
        self._credentials = credentials
        self._logged_renewal_problem: Problem | None = None
        self._log = log
        self._max_message_bytes = limit
        self._longest_signed_bytes = 0
        """The size of the longest message signed so far, which is a lower bound on the store's limit."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._pending: dict[bytes, list[OnSignature]] = {}
        """The callbacks waiting for a signature, keyed by sign-bytes."""
        self._jobs: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        """The worker thread's queue. `end` replaces it, which tells that thread and the probe timer to stop."""
        self._has_signed_since_probe = False
        """Whether the key has signed a request since the last probe interval."""
        self._rejection: Problem | None = None
        self._rejected_at = 0.0

    @property
    def warning(self) -> Problem | None:
        if problem := self._renewal_problem():
            return problem
        is_recent = time.monotonic() < self._rejected_at + _REJECTION_SECONDS
        return self._rejection if is_recent else None

    def begin(self) -> None:
        """Start the worker thread and the probes for the running event loop, unless that has been done."""
        loop = asyncio.get_running_loop()
        if self._loop is loop:
            return
        # After an in-process restart, the previous loop's worker may still be running. Nothing awaits its requests.
        self.end()
        self._loop = loop
        self._pending = {}
        self._jobs = queue.SimpleQueue()
        if self.problem:
            self._log_problem(self.problem)
            self.sign_soon(PROBE, lambda _signature: None)
        threading.Thread(target=self._work, args=(self._jobs,), name="consensus key", daemon=True).start()
        # Spread out the probes of a store's keys, so that no vote has to queue behind all of them.
        jitter = self.pub_key[1] / 256  # A byte of the key serves as a random fraction.
        loop.call_later(PROBE_SECONDS * (0.5 + jitter), self._probe, self._jobs)

    def end(self) -> None:
        self._loop = None
        old_jobs = self._jobs
        self._jobs = queue.SimpleQueue()
        old_jobs.put(_END)

    def sign_soon(self, sign_bytes: bytes, done: OnSignature) -> None:
        """Queue a message for the worker thread. `done` later receives its signature, or a rejection."""
        if self._max_message_bytes is not None and len(sign_bytes) > self._max_message_bytes:
            rejection = _unsignable(sign_bytes, f"it accepts at most {self._max_message_bytes:,} bytes")
            self._record_rejection(rejection)
            done(rejection)
            return
        callbacks = self._pending.setdefault(sign_bytes, [])
        callbacks.append(done)
        is_first_request = len(callbacks) == 1  # A node repeats an unanswered request, but one signature serves all.
        if is_first_request:
            self._jobs.put(sign_bytes)
            is_known_slow = SIGN_SECONDS / 2 <= self.durations.high < inf
            timeout = SIGN_SECONDS * _SLOW_TIMEOUTS if is_known_slow else SIGN_SECONDS
            asyncio.get_running_loop().call_later(timeout, self._check_timeout, sign_bytes, callbacks, timeout)

    def sign(self, sign_bytes: bytes) -> bytes:
        """Sign synchronously, for use by commands and the worker thread. Raises the same errors as `Sign`."""
        signature = self._sign(sign_bytes)
        if not signed_by(self.pub_key, sign_bytes, signature):
            raise UnavailableError("the consensus key's device returned a signature that does not match the key")
        self._longest_signed_bytes = max(self._longest_signed_bytes, len(sign_bytes))
        return signature

    def _work(self, jobs: queue.SimpleQueue[bytes]) -> None:
        """Sign messages in order on the worker thread."""
        with contextlib.suppress(RuntimeError):  # the replica has stopped and closed its loop
            while (message := jobs.get()) != _END:
                self._sign_with_retries(message, jobs)

    def _sign_with_retries(self, message: bytes, jobs: queue.SimpleQueue[bytes]) -> None:
        """Retry until the message is signed or rejected, or until `end` replaces the queue."""
        began = time.monotonic()
        pause = _FIRST_PAUSE_SECONDS
        while jobs is self._jobs:
            problem = self._attempt(message)
            if problem is None:
                return
            # Report a new problem only once it has lasted a moment, but keep a known one up to date.
            if self.problem or time.monotonic() >= began + _GRACE_SECONDS:
                self._call_on_loop(self._set_problem, problem)
            time.sleep(pause)
            pause = min(2 * pause, _MAX_PAUSE_SECONDS)

    def _attempt(self, message: bytes) -> Problem | None:
        """Sign a message and deliver the result, or return the problem that prevented it."""
        began = time.monotonic()
        try:
            result = self._sign_or_reject(message)
        except Exception as error:  # noqa: BLE001 - if this thread died, nothing would be signed or reported
            return KeyStoreFails(str(as_store_error(error)))
        self._call_on_loop(self._deliver, message, result, time.monotonic() - began)
        return None

    def _sign_or_reject(self, message: bytes) -> bytes | Unsignable:
        """Sign a message, or establish that the message is at fault. If the store is at fault, raise its error.

        The error alone does not distinguish the two: Vault also returns 400 for a missing key version, and proxies and
        devices report an oversized message in many ways. We therefore blame the message only if the store signs a probe
        right after the failure.
        """
        failures = 0
        while True:
            try:
                return self.sign(message)
            except Exception as error:
                store_blames_message = isinstance(error, InputRejectedError)
                may_be_message_fault = store_blames_message or len(message) > _ORDINARY_BYTES
                if isinstance(error, BusyError) or not may_be_message_fault:
                    raise
                self.sign(PROBE)  # This raises if the store is failing for every message.
                failures += 1
                if store_blames_message or failures == _UNEXPLAINED_FAILURES:
                    limit = f"the longest that it has signed had {self._longest_signed_bytes:,} bytes"
                    return _unsignable(message, f"{as_store_error(error)}; {limit}")

    def _call_on_loop(self, callback: Callable[..., None], *arguments: object) -> None:
        if self._loop is not None:
            self._loop.call_soon_threadsafe(callback, *arguments)

    def _probe(self, jobs: queue.SimpleQueue[bytes]) -> None:
        """Sign a test message if the key has been idle, and schedule the next check."""
        if jobs is not self._jobs:
            return  # `end` has been called since this probe was scheduled.
        if not self._has_signed_since_probe and not self._pending:
            self.sign_soon(PROBE, lambda _signature: None)
        self._has_signed_since_probe = False
        asyncio.get_running_loop().call_later(PROBE_SECONDS, self._probe, jobs)

    def _deliver(self, sign_bytes: bytes, signature: bytes | Unsignable, seconds: float) -> None:
        """Pass a result from the worker thread to its callbacks, on the event loop, and update the key's health."""
        self._set_problem(None)
        self.durations.record(seconds)
        if sign_bytes != PROBE:
            self._has_signed_since_probe = True
        if isinstance(signature, Unsignable):
            self._record_rejection(signature)
        for done in self._pending.pop(sign_bytes, ()):
            done(signature)
        renewal_problem = self._renewal_problem()
        if renewal_problem and renewal_problem != self._logged_renewal_problem:
            self._log.warning(
                "cannot renew the key store's credentials", address=self.address, reason=renewal_problem.reason
            )
        self._logged_renewal_problem = renewal_problem

    def _renewal_problem(self) -> CredentialsNotRenewed | None:
        error = self._credentials.error if self._credentials else None
        return CredentialsNotRenewed(str(error)) if error else None

    def _record_rejection(self, unsignable: Unsignable) -> None:
        self._rejected_at = time.monotonic()
        self._rejection = Verbatim(
            f"{unsignable.reason}. Other messages are still being signed. If this recurs, use a key store that "
            "accepts messages of this size"
        )

    def _check_timeout(self, sign_bytes: bytes, callbacks: list[OnSignature], timeout: float) -> None:
        """Report a timeout if the request that created this list of `callbacks` is still unanswered."""
        if self._pending.get(sign_bytes) is callbacks and not self.problem:
            self.durations.record(timeout)
            self._set_problem(KeyTimesOut(timeout))

    def _set_problem(self, problem: Problem | None) -> None:
        """Set or clear the key's problem, and log any change."""
        if problem and problem != self.problem:
            self._log_problem(problem)
        elif self.problem and not problem:
            self._log.info("the consensus key is available again", address=self.address)
        self.problem = problem

    def _log_problem(self, problem: Problem) -> None:
        self._log.warning(
            "the key store is unavailable, so this replica cannot sign", address=self.address, reason=str(problem)
        )


class UnloadedKey(DeferredKey):
    """A key that is loaded on first use, for example because its store was down at startup. It is loaded only once."""

    def __init__(
        self,
        pub_key: bytes,
        load: Callable[[], ConsensusKey],
        log: KeyLog,
        *,
        limit: int | None,
        failure: CmkmsError | None = None,
    ) -> None:
        """Pass the store's `failure` if it has been tried. A reload may reject this key without trying it again."""
        super().__init__(pub_key, self._load_and_sign, log, limit=limit)
        self.problem = KeyStoreFails(str(failure)) if failure else KeyNotRead()
        self._load = load

    def _load_and_sign(self, sign_bytes: bytes) -> bytes:
        key = self._load()
        # Replace the signing function, so that later signatures go straight to the loaded key.
        if isinstance(key, DeferredKey):
            self._sign = key._sign  # noqa: SLF001 - our base class
            self._credentials = key._credentials  # noqa: SLF001 - our base class
        else:
            self._sign = key.sign
            self._credentials = None
        return self._sign(sign_bytes)


def _unsignable(message: bytes, reason: str) -> Unsignable:
    return Unsignable(f"the key store rejected a message of {len(message):,} bytes: {reason}")
