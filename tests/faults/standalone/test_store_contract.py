"""The contract that every key store must meet, at startup and while signing.

Only the signing request is on the signing path, whatever still works is kept, and only a login that could lock an
account is retried slowly. A store that holds key files meets the second half by never being asked again.
"""

import asyncio
from contextlib import closing, contextmanager

import pytest

from cmkms.config.key_reference import parse_key_reference
from cmkms.core.errors import OperatorError
from cmkms.keys.consensus import is_async, key_problem, signs_of
from cmkms.keys.file import generate_key
from cmkms.keys.loading import KeyStores, Owner
from cmkms.keys.stores import async_key, credentials, http_client, pkcs11_hsm, vault_transit
from cmkms.problems.keys import KeyStoreFails
from tests.support import faulty_stores
from tests.support.faulty_stores import SECRET
from tests.support.key_stores import OpenBao
from tests.support.timeouts import eventually, within

STORES = ("vault", "infisical", "vault-transit", "aws-kms", "pkcs11")
OUTAGES = ("hung", "down", "error", "missing", "denied")
PROMPTLY = within(5)
"""Less than the 30 s for which a rejected login is not repeated."""


def only(*stores):
    return pytest.mark.parametrize("store", stores, indirect=True)


every_store = only(*STORES)
signing_stores = only("vault-transit", "aws-kms", "pkcs11")
expiring_credentials = only("vault-transit", "aws-kms")


class Replica:
    """Loads a key and signs with it as a replica does, and collects the warnings that it would log."""

    def __init__(self, home, store):
        self.warnings = []
        self._home, self._store = home, store
        self._owner, self._whole, self._started = Owner("kms-0", "testnet-1"), generate_key(), []
        self._reference = parse_key_reference(f"{store.reference}#{self._whole.pub_key.hex()}", home)
        KeyStores(home, store.tables).create(self._reference, self._owner, self._whole)

    def info(self, _event, **_fields):
        """Ignore the event."""

    def warning(self, event, **fields):
        self.warnings.append(f"{event} {fields}")

    async def start(self):
        stores = KeyStores(self._home, self._store.tables, self)
        self.key, _ = await asyncio.to_thread(stores.load_for_service, self._reference, self._owner, waits=True)
        if is_async(self.key):
            self.key.begin()
            self._started.append(self.key)

    def stop(self):
        while self._started:
            self._started.pop().end()

    def request(self, message=b"vote"):
        """Return a future that tells whether the signature is correct."""
        signed = asyncio.get_running_loop().create_future()
        signs_of(self.key)(message, lambda signature: signed.set_result(signature == self._whole.sign(message)))
        return signed

    async def signs(self):
        return await asyncio.wait_for(self.request(), PROMPTLY)


@pytest.fixture(scope="module")
def bao():
    with closing(OpenBao()) as server:
        server.allow(server.mount_transit() | {"secret/data/*": ["create", "read"]})
        server.add_role("cmkms", SECRET)
        yield server


@pytest.fixture
def store(request, monkeypatch, tmp_path):
    match request.param:
        case "vault":
            opened = faulty_stores.vault(request.getfixturevalue("bao"), "vault:secret/validator")
        case "vault-transit":
            opened = faulty_stores.vault(request.getfixturevalue("bao"), "vault-transit:validator")
        case "infisical":
            opened = faulty_stores.infisical()
        case "aws-kms":
            opened = faulty_stores.aws(monkeypatch, tmp_path)
        case "pkcs11":
            opened = faulty_stores.softhsm(monkeypatch, tmp_path)
    with opened as store:
        store.signs = request.param not in {"vault", "infisical"}
        yield store
        store.requests.heal()
        store.logins.heal()
        with pkcs11_hsm._MODULE_LOCK:  # Let a call that was hung return before the module is unloaded.
            pass


@pytest.fixture
async def replica(store, tmp_path):
    replica = Replica(tmp_path, store)
    yield replica
    replica.stop()
    assert SECRET not in "".join(replica.warnings)


@contextmanager
def short_timeouts():
    """Shorten the waits for a hung store."""
    timeouts = {
        http_client: "_TIMEOUT_SECONDS",
        pkcs11_hsm: "_DEADLINE_SECONDS",
        credentials: "LOGIN_SECONDS",
        vault_transit: "REQUEST_SECONDS",
    }
    with pytest.MonkeyPatch.context() as patch:
        for module, name in timeouts.items():
            patch.setattr(module, name, 0.3)
        yield


def counts(store):
    """Return the number of requests and of logins since the last call."""
    counted = store.requests.count, store.logins.count
    store.requests.count = store.logins.count = 0
    return counted


async def running(replica, store):
    await replica.start()
    assert await replica.signs()
    counts(store)
    replica.warnings.clear()


# ----------------------------------------------------------------------------------------------------------- at startup


@every_store
@pytest.mark.parametrize("fault", OUTAGES)
async def test_replica_starts_during_an_outage_and_signs_promptly_after_it(replica, store, fault):
    await replica.start()
    replica.stop()
    store.requests.fail(fault)
    with short_timeouts():
        await replica.start()
    held = replica.request()
    await eventually(lambda: fault == "hung" or isinstance(key_problem(replica.key), KeyStoreFails))
    assert (held.done(), bool(key_problem(replica.key))) == (False, True)
    store.requests.heal()
    assert await asyncio.wait_for(held, PROMPTLY)
    assert not key_problem(replica.key)


@every_store
@pytest.mark.parametrize("fault", ["hung", "down"])
async def test_replica_starts_while_logins_fail_and_signs_promptly_afterwards(replica, store, fault):
    store.logins.fail(fault)
    with short_timeouts():
        await replica.start()
    assert key_problem(replica.key)
    store.logins.heal()
    assert await replica.signs()


@every_store
@pytest.mark.parametrize("fault", ["error", "denied"])
async def test_one_failure_at_startup_is_retried(replica, store, fault):
    store.requests.fail(fault, once=True)
    await replica.start()
    assert await replica.signs()


@every_store
async def test_slow_store_signs(replica, store):
    store.requests.fail("slow")
    store.logins.fail("slow")
    await replica.start()
    assert not key_problem(replica.key)
    assert await replica.signs()


@every_store
async def test_key_that_this_replica_has_never_read_is_an_operator_error_if_missing(replica, store):
    store.requests.fail("missing")
    with pytest.raises(OperatorError, match="no such"):
        await replica.start()


@only("vault", "infisical", "vault-transit")
async def test_login_that_could_lock_the_account_is_not_repeated_promptly(replica, store, monkeypatch):
    monkeypatch.setattr(async_key, "_MAX_PAUSE_SECONDS", 0.01)
    counts(store)
    store.logins.fail("denied")
    await replica.start()
    await eventually(lambda: "locked out" in str(key_problem(replica.key)))
    assert counts(store) == (0, 1)


# -------------------------------------------------------------------------------------------------------- while signing


@every_store
async def test_signature_takes_at_most_one_request_and_no_login(replica, store):
    await running(replica, store)
    assert [await replica.signs() for _ in range(5)] == [True] * 5
    assert counts(store) == (5 if store.signs else 0, 0)


@every_store
@pytest.mark.parametrize("fault", ["down", "error", "missing"])
async def test_one_failure_costs_one_more_request_although_logins_fail_too(replica, store, fault, monkeypatch):
    monkeypatch.setattr(async_key, "_GRACE_SECONDS", PROMPTLY)
    monkeypatch.setattr(async_key, "SIGN_SECONDS", PROMPTLY)
    await running(replica, store)
    store.logins.fail("down")
    store.requests.fail(fault, once=True)
    assert await replica.signs()
    assert (counts(store), replica.warnings) == ((2 if store.signs else 0, 0), [])


@signing_stores
@pytest.mark.parametrize("fault", OUTAGES)
async def test_vote_is_held_during_an_outage_and_signed_promptly_after_it(replica, store, fault):
    await running(replica, store)
    store.requests.fail(fault)
    held = replica.request()
    await eventually(lambda: replica.key.problem)
    assert not held.done()
    store.requests.heal()
    assert await asyncio.wait_for(held, PROMPTLY)
    assert not replica.key.problem


@expiring_credentials
async def test_request_that_is_never_answered_is_sent_again(replica, store):
    await running(replica, store)
    store.requests.fail("hung", once=True)
    assert await replica.signs()
    assert counts(store) == (2, 0)


@only("vault-transit")
async def test_store_that_always_misses_the_first_timeout_still_signs(replica, store, monkeypatch):
    monkeypatch.setattr(vault_transit, "REQUEST_SECONDS", faulty_stores.SLOW_SECONDS / 2)
    await running(replica, store)
    store.requests.fail("slow")
    assert [await replica.signs() for _ in range(3)] == [True] * 3


@every_store
async def test_expired_credentials_are_replaced(replica, store):
    await running(replica, store)
    store.expire()
    assert await replica.signs()
    assert counts(store)[1] == (1 if store.signs else 0)


@only("vault", "infisical")
async def test_credentials_that_expired_during_an_outage_at_startup_are_replaced(replica, store, monkeypatch):
    monkeypatch.setattr(credentials, "_RETRY_SECONDS", 0.1)
    store.requests.fail("error")
    await replica.start()
    store.expire()
    store.requests.heal()
    assert await replica.signs()


@expiring_credentials
@pytest.mark.parametrize("fault", ["hung", "down", "denied"])
async def test_valid_credentials_survive_a_denied_request_while_logins_fail(replica, store, fault):
    await running(replica, store)
    store.logins.fail(fault)
    store.requests.fail("denied", once=True)
    assert await replica.signs()


@expiring_credentials
async def test_credentials_are_renewed_before_they_expire_and_no_vote_waits_for_that(replica, store, monkeypatch):
    monkeypatch.setattr(credentials, "_RENEW_AFTER", 0.0)
    await running(replica, store)
    store.logins.fail("hung")
    while not store.logins.count:
        assert await replica.signs()
    counts(store)
    assert [await replica.signs() for _ in range(5)] == [True] * 5
    assert counts(store) == (5, 0)


@expiring_credentials
@pytest.mark.parametrize("fault", ["hung", "down"])
async def test_failing_renewal_is_reported_while_votes_are_still_signed(replica, store, fault, monkeypatch):
    for name, value in {"_RENEW_AFTER": 0.0, "_RETRY_SECONDS": 0.1}.items():
        monkeypatch.setattr(credentials, name, value)
    await running(replica, store)

    async def sign_until(holds):
        async with asyncio.timeout(PROMPTLY):
            while not holds():
                assert await replica.signs()
                await asyncio.sleep(0.02)

    store.logins.fail(fault)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(credentials, "LOGIN_SECONDS", 0.3)
        await sign_until(lambda: "cannot renew" in "".join(replica.warnings))
    assert "will stop signing when they expire" in str(replica.key.warning)
    store.logins.heal()
    await sign_until(lambda: not replica.key.warning)


@only("pkcs11")
async def test_rejected_pin_is_never_sent_again(replica, store, monkeypatch):
    monkeypatch.setattr(async_key, "_MAX_PAUSE_SECONDS", 0.01)
    await running(replica, store)
    store.logins.fail("denied")
    store.expire()
    replica.request()
    await eventually(lambda: "Restart this replica" in str(replica.key.problem))
    with pytest.raises(OperatorError, match="the PIN was rejected"):
        replica.key.sign(b"another vote")
    assert counts(store)[1] == 1


@only("pkcs11")
async def test_another_chain_signs_at_its_first_attempt_after_the_module_was_reinitialized(replica, store):
    await replica.start()
    other = replica.key
    await replica.start()
    store.expire()
    assert await replica.signs()
    assert other.sign(b"vote") == replica.key.sign(b"vote")
