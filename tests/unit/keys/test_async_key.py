"""`DeferredKey`: asynchronous signing with retries and health probes for a slow or unreachable key store."""

import asyncio
import threading

import pytest

from cmkms.core.errors import UnavailableError
from cmkms.core.key import Unsignable
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.stores import deferred_key
from cmkms.keys.stores.deferred_key import DeferredKey, UnloadedKey
from cmkms.keys.stores.store import SILENT, InputRejectedError
from cmkms.problems.keys import KeyStoreFails, KeyTimesOut
from tests.support.timeouts import eventually

KEY = Ed25519Key(bytes(range(32)))


def signature_of(key, sign_bytes):
    key.begin()
    taken = asyncio.get_running_loop().create_future()
    key.sign_soon(sign_bytes, taken.set_result)
    return taken


async def test_signing_is_retried_until_the_store_responds():
    online = threading.Event()

    def load():
        if not online.is_set():
            raise UnavailableError("sealed")
        return KEY

    key = UnloadedKey(KEY.pub_key, load, SILENT, limit=None)
    signed = signature_of(key, b"vote")
    await eventually(lambda: key.problem == KeyStoreFails("sealed"))
    online.set()
    assert await signed == KEY.sign(b"vote")
    assert key.problem is None


async def test_error_in_device_library_is_reported_and_retried():
    fixed = threading.Event()

    def sign(sign_bytes):
        if not fixed.is_set():
            raise RuntimeError(KEY.expose_secret())
        return KEY.sign(sign_bytes)

    key = DeferredKey(KEY.pub_key, sign, SILENT)
    signed = signature_of(key, b"vote")
    await eventually(lambda: "the key store failed: RuntimeError" in str(key.problem))
    fixed.set()
    assert await signed == KEY.sign(b"vote")


@pytest.mark.parametrize("error", [InputRejectedError("400"), UnavailableError("500"), RuntimeError("a secret")])
async def test_message_that_a_healthy_store_fails_on_is_rejected_and_next_is_signed(error):
    def sign(sign_bytes):
        if len(sign_bytes) > 2019:
            raise error
        return KEY.sign(sign_bytes)

    key = DeferredKey(KEY.pub_key, sign, SILENT)
    await signature_of(key, bytes(2000))
    large = signature_of(key, bytes(2500))
    vote = signature_of(key, b"vote")
    assert isinstance(await large, Unsignable)
    assert await vote == KEY.sign(b"vote")
    assert (key.problem, "2,500 bytes" in str(key.warning), "a secret" in str(key.warning)) == (None, True, False)
    assert "the longest that it has signed had 2,000 bytes" in str(key.warning)


@pytest.mark.parametrize(
    ("message", "error", "failures"),
    [
        pytest.param(bytes(2500), InputRejectedError("400"), [True] * 4, id="the probe is rejected too"),
        pytest.param(bytes(2500), UnavailableError("503"), [True, False] * 2, id="a large message fails twice"),
        pytest.param(b"vote", UnavailableError("503"), [True] * 4, id="a vote fails repeatedly"),
    ],
)
async def test_message_is_held_rather_than_rejected_while_the_store_is_at_fault(monkeypatch, message, error, failures):
    monkeypatch.setattr(deferred_key, "_MAX_PAUSE_SECONDS", 0.01)
    outcomes = iter(failures)

    def sign(sign_bytes):
        if next(outcomes, False):
            raise error
        return KEY.sign(sign_bytes)

    key = DeferredKey(KEY.pub_key, sign, SILENT)
    assert await signature_of(key, message) == KEY.sign(message)
    assert key.warning is None


async def test_hanging_device_is_reported_and_its_late_signature_is_used():
    free = threading.Event()

    def slow(sign_bytes):
        free.wait(60)
        return KEY.sign(sign_bytes)

    key = DeferredKey(KEY.pub_key, slow, SILENT)
    signed = signature_of(key, b"vote")
    await eventually(lambda: isinstance(key.problem, KeyTimesOut))
    free.set()
    assert await signed == KEY.sign(b"vote")
    assert key.problem is None


async def test_invalid_signature_is_never_returned():
    answers = [Ed25519Key(bytes(32)), KEY]
    key = DeferredKey(KEY.pub_key, lambda _message: answers.pop(0).sign(b"vote"), SILENT)
    assert await signature_of(key, b"vote") == KEY.sign(b"vote")
    with pytest.raises(IndexError):
        answers.pop()


async def test_dead_device_is_detected_without_a_request(monkeypatch):
    monkeypatch.setattr(deferred_key, "PROBE_SECONDS", 0.01)
    unplugged = threading.Event()

    def sign(sign_bytes):
        if unplugged.is_set():
            raise UnavailableError("unplugged")
        return KEY.sign(sign_bytes)

    key = DeferredKey(KEY.pub_key, sign, SILENT)
    key.begin()
    unplugged.set()
    await eventually(lambda: key.problem == KeyStoreFails("unplugged"))
    unplugged.clear()
    await eventually(lambda: not key.problem)


def test_signs_again_after_chain_or_event_loop_restart():
    asked = []

    def load():
        asked.append("the store")
        return KEY

    key = UnloadedKey(KEY.pub_key, load, SILENT, limit=None)

    async def life():
        assert await signature_of(key, b"vote") == KEY.sign(b"vote")
        assert await signature_of(key, b"another vote") == KEY.sign(b"another vote")
        key.end()
        assert await signature_of(key, b"a third vote") == KEY.sign(b"a third vote")

    asyncio.run(life())
    asyncio.run(life())
    assert asked == ["the store"]


async def test_repeated_message_does_not_inherit_the_timeout_of_an_earlier_request(monkeypatch):
    responses = threading.Semaphore(1)

    def sign(sign_bytes):
        responses.acquire()
        return KEY.sign(sign_bytes)

    key = DeferredKey(KEY.pub_key, sign, SILENT)
    monkeypatch.setattr(deferred_key, "SIGN_SECONDS", 0.05)
    await signature_of(key, b"probe")
    monkeypatch.setattr(deferred_key, "SIGN_SECONDS", 60.0)
    signed = signature_of(key, b"probe")
    await asyncio.sleep(0.25)
    assert key.problem is None
    responses.release()
    await signed


async def test_store_that_is_known_to_be_slow_gets_longer_until_it_has_been_prompt_for_a_while(monkeypatch):
    monkeypatch.setattr(deferred_key, "SIGN_SECONDS", 0.05)
    responses = threading.Semaphore(0)

    def sign(sign_bytes):
        responses.acquire()
        return KEY.sign(sign_bytes)

    key = DeferredKey(KEY.pub_key, sign, SILENT)
    for timeout in (0.05, 0.2):
        signed = signature_of(key, f"vote {timeout}".encode())
        await eventually(lambda: key.problem)
        assert key.problem == KeyTimesOut(timeout)
        await asyncio.sleep(0.05)
        responses.release()
        await signed
        assert key.problem is None
    monkeypatch.setattr(deferred_key, "SIGN_SECONDS", 60.0)
    for _ in range(3):
        assert key.durations.high >= 0.2
        responses.release()
        await signature_of(key, b"prompt")
    assert key.durations.high < 0.2
