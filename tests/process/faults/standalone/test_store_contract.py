"""The contract that every key store must meet, at startup and while signing.

Only the signing request is on the signing path, whatever still works is kept, and a credential that could lock an
account is presented once. All of a store's keys share one login, but no key's failure affects another. A store that
holds key files meets the part about signing by never being asked again.
"""

import asyncio
import json
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from cmkms.common.background import in_background
from cmkms.config.key_reference import parse_key_reference
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.daemon import key_loader
from cmkms.daemon.startup import load_keys
from cmkms.keys.consensus import is_async, key_problem, signing_function_of
from cmkms.keys.file import generate_key
from cmkms.keys.key_stores import KeyStores, Owner
from cmkms.keys.stores import (
    aws_client,
    aws_kms,
    credentials,
    deferred_key,
    pkcs11_device,
    pkcs11_token,
    store_client,
    vault_transit,
)
from cmkms.keys.stores.connections import CONNECTIONS
from cmkms.keys.stores.store import POOL_SIZE, PROBE, LoginSuspendedError
from cmkms.monitoring.logs import Log
from cmkms.problems.keys import KeyStoreFails
from tests.support import faulty_stores
from tests.support.faulty_stores import SECRET
from tests.support.key_stores import OpenBao
from tests.support.operator import Operator
from tests.support.timeouts import eventually, wait_until, within

STORES = ("vault", "infisical", "vault-transit", "aws-kms", "pkcs11")
OUTAGES = ("hung", "down", "error", "missing", "denied")
PROMPTLY = within(5)
"""Less than the 30 s for which a rejected login is not repeated."""


def only(*stores):
    return pytest.mark.parametrize("store", stores, indirect=True)


every_store = only(*STORES)
signing_stores = only("vault-transit", "aws-kms", "pkcs11")
locking_stores = only("vault", "infisical", "vault-transit", "pkcs11")
expiring_credentials = only("vault-transit", "aws-kms")
at_startup_and_on_reload = pytest.mark.parametrize("at_startup", [True, False], ids=["startup", "reload"])


def new_process():
    """Forget everything that a replica keeps in memory."""
    CONNECTIONS.close()
    CONNECTIONS.is_unattended = True
    aws_kms._RESOLVED.clear()


class Replica:
    """Loads a key and signs with it as a replica does, and collects the warnings that it would log."""

    def __init__(self, home, store):
        self.warnings = []
        self._home = home
        self._store = store
        self._owner = Owner("kms-0", "testnet-1")
        self._whole = generate_key()
        self._started = []
        self._reference = parse_key_reference(f"{store.reference}#{self._whole.pub_key.hex()}", home)
        KeyStores(home, store.tables).create(self._reference, self._owner, self._whole)
        new_process()

    def info(self, _event, **_fields):
        """Ignore the event."""

    def warning(self, event, **fields):
        self.warnings.append(f"{event} {fields}")

    async def load(self, *, at_startup):
        """Return the key without putting it into service. That is all that a reload knows when it rejects a key."""
        stores = KeyStores(self._home, self._store.tables, self)
        key, _ = await asyncio.to_thread(stores.load_for_service, self._reference, self._owner, waits=at_startup)
        return key

    async def start(self):
        self.key = await self.load(at_startup=True)
        if is_async(self.key):
            self.key.begin()
            self._started.append(self.key)

    def stop(self):
        while self._started:
            self._started.pop().end()

    def request(self, message=b"vote"):
        """Return a future that tells whether the signature is correct."""
        signed = asyncio.get_running_loop().create_future()
        signing_function_of(self.key)(
            message, lambda signature: signed.set_result(signature == self._whole.sign(message))
        )
        return signed

    async def signs(self):
        return await asyncio.wait_for(self.request(), PROMPTLY)


@pytest.fixture(scope="module")
def bao():
    with closing(OpenBao()) as server:
        server.allow(server.mount_transit() | {"secret/data/*": ["create", "read"]})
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
    earlier_threads = {*threading.enumerate()}
    with opened as store:
        store.signs = request.param not in {"vault", "infisical"}
        yield store
        store.requests.heal()
        store.logins.heal()
        # Let a call that was hung return before the module is unloaded.
        callers = {"key load", "PKCS#11 load", "consensus key"}
        wait_until(lambda: not callers & {one.name for one in {*threading.enumerate()} - earlier_threads})
        CONNECTIONS.close()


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
        store_client: "_TIMEOUT_SECONDS",
        pkcs11_device: "DEADLINE_SECONDS",
        pkcs11_token: "DEADLINE_SECONDS",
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
    new_process()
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
@pytest.mark.parametrize("fault", OUTAGES)
@at_startup_and_on_reload
async def test_key_that_cannot_be_read_has_the_stores_reason_at_once(replica, store, fault, at_startup):
    await replica.load(at_startup=True)
    new_process()
    store.requests.fail(fault)
    with short_timeouts():
        key = await replica.load(at_startup=at_startup)
    assert isinstance(key_problem(key), KeyStoreFails)


@signing_stores
@pytest.mark.parametrize("fault", ["down", "error", "denied"])
@at_startup_and_on_reload
async def test_key_that_cannot_sign_has_the_stores_reason_at_once(replica, store, fault, at_startup):
    store.requests.fail(fault, key=store.probe_marker)
    key = await replica.load(at_startup=at_startup)
    with pytest.raises(CmkmsError) as refusal:
        await asyncio.to_thread(key.sign, PROBE)
    assert key_problem(key) == KeyStoreFails(str(refusal.value))


@signing_stores
@pytest.mark.parametrize("fault", ["error", "denied"])
async def test_key_that_loads_but_does_not_sign_has_a_problem_from_the_start(replica, store, fault):
    store.requests.fail(fault, key=store.probe_marker)
    await replica.start()
    assert isinstance(key_problem(replica.key), KeyStoreFails)
    assert "the key store is unavailable" in replica.warnings[-1]
    store.requests.heal()
    await eventually(lambda: not key_problem(replica.key))
    assert await replica.signs()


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
async def test_login_at_a_locked_account_is_not_repeated_promptly(replica, store, monkeypatch):
    monkeypatch.setattr(deferred_key, "_MAX_PAUSE_SECONDS", 0.01)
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
    monkeypatch.setattr(deferred_key, "_GRACE_SECONDS", PROMPTLY)
    monkeypatch.setattr(deferred_key, "SIGN_SECONDS", PROMPTLY)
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


@expiring_credentials
async def test_failed_replacement_of_credentials_is_repeated_promptly(replica, store, monkeypatch):
    monkeypatch.setattr(credentials, "_RETRY_SECONDS", 10 * PROMPTLY)
    await running(replica, store)
    store.expire()
    store.logins.fail("down")
    held = replica.request()
    await eventually(lambda: replica.key.problem)
    store.logins.heal()
    assert await asyncio.wait_for(held, PROMPTLY)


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
async def test_pin_that_is_rejected_at_a_reconnection_is_not_sent_again(replica, store, monkeypatch):
    monkeypatch.setattr(deferred_key, "_MAX_PAUSE_SECONDS", 0.01)
    await running(replica, store)
    store.logins.fail("denied")
    store.expire()
    replica.request()
    await eventually(lambda: "the PIN was rejected" in str(replica.key.problem))
    with pytest.raises(LoginSuspendedError, match="the PIN was rejected"):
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


# ---------------------------------------------------------------------------------------------- many keys in one store


class Chains:
    """A home with one chain whose key is in a file, and `count` chains whose keys are in the store."""

    def __init__(self, folder, store, count):
        self.operator = Operator(folder / "home")
        self._store = store
        assert self.operator.init("--standalone").code == 0
        assert self.operator.at_home("key", "generate").code == 0
        self.keys = {f"chain-{number}": generate_key() for number in range(count)}
        [(name, table)] = store.tables.items()
        if store.credential:
            self.set_credential(SECRET)
            table = table | {store.credential: "file:priv/credential"}
        lines = ['id = "kms-0"', 'peer = "kms-0=127.0.0.1:1"', f"[{name}]"]
        lines += [f"{setting} = {json.dumps(value)}" for setting, value in table.items()]
        places = {chain: f"{store.reference}-{chain}-key#{key.pub_key.hex()}" for chain, key in self.keys.items()}
        for chain, place in (places | {"in-file": str(self.operator.key_file)}).items():
            lines += ["[[chain]]", f'id = "{chain}"', f'key = "{place}"', f'validator_addr = "unix:///{chain}"']
        self.operator.config_file.write_text("\n".join(lines))
        self.config = self.operator.config()
        self.config.home.data_dir.mkdir(0o700, exist_ok=True)
        self._stores = lambda: KeyStores(self.config.home.path, self.config.key_stores)
        self._references = {chain.id: chain.key for chain in self.config.chains}
        for chain, key in self.keys.items():
            self._stores().create(self._references[chain], Owner("kms-0", chain), key)
        store.expire()
        new_process()
        counts(store)

    def set_credential(self, text):
        os.utime(self.operator.write_secret("credential", text), (0, 0))

    def signs(self, chain="chain-0"):
        """Load a key and sign with it once. Return False if the store fails."""
        try:
            key = self._stores().load(self._references[chain], Owner("kms-0", chain))
            return key.sign(b"vote") == self.keys[chain].sign(b"vote")
        except CmkmsError:
            return False

    def start(self):
        """Load all keys as a replica that starts, and return those in the store that can sign."""
        loads = key_loader.KeyLoader(Log()).load_at_startup(self.config, {})
        assert loads.keys() == {*self.keys, "in-file"}
        keys = {chain: load.key if isinstance(load.key, CmkmsError) else load.key.key for chain, load in loads.items()}
        del keys["in-file"]
        return {chain: key for chain, key in keys.items() if not isinstance(key, CmkmsError) and not key_problem(key)}


@pytest.fixture
def chains(store, tmp_path, monkeypatch):
    """Return a function that creates `Chains`, whose startup waits for every key."""
    monkeypatch.setattr(key_loader, "GRACE_SECONDS", within(60))
    # The store shares this host, and serves 100 concurrent requests slowly.
    monkeypatch.setattr(store_client, "_TIMEOUT_SECONDS", within(10))
    for module in (aws_client, aws_kms, vault_transit):
        monkeypatch.setattr(module, "REQUEST_SECONDS", within(10))
    return lambda count: Chains(tmp_path, store, count)


@pytest.fixture
def no_pauses(monkeypatch):
    """Allow a login whenever a key asks for one."""
    for module in (credentials, pkcs11_token):
        monkeypatch.setattr(module, "RECONNECT_SECONDS", 0.0)
    monkeypatch.setattr(credentials, "_RETRY_SECONDS", 0.0)


@every_store
@pytest.mark.parametrize("count", [3, pytest.param(100, marks=[pytest.mark.slow, pytest.mark.timeout(300)])])
def test_all_keys_share_one_login(chains, store, count):
    home = chains(count)
    loaded = home.start()
    with ThreadPoolExecutor(count) as pool:
        signatures = [*pool.map(lambda key: key.sign(b"vote"), loaded.values())]
    assert signatures == [key.sign(b"vote") for key in home.keys.values()]
    assert (counts(store)[1], store.sessions() <= 1) == (1, True)
    assert json.loads(home.config.home.public_keys_file.read_text()).keys() == home.keys.keys()
    wait_until(lambda: len(store.sockets) <= POOL_SIZE + 1)


@every_store
def test_failed_login_stands_for_all_keys(chains, store, monkeypatch):
    for module in (credentials, pkcs11_token):
        monkeypatch.setattr(module, "RECONNECT_SECONDS", within(60))
    home = chains(1)
    store.logins.fail("down")
    assert not any(home.signs() for _ in range(2))
    counts(store)
    assert not any(home.signs() for _ in range(20))
    assert counts(store) == (0, 0)


@locking_stores
def test_wrong_credential_is_presented_once_despite_retries_and_restarts(chains, store, no_pauses):
    home = chains(6)
    home.set_credential("mistyped-credential")
    for _ in range(3):
        assert (home.start(), home.start(), home.signs()) == ({}, {}, False)
        new_process()
    assert counts(store) == (0, 1)
    [record] = home.config.home.data_dir.glob("@rejected-*")
    assert "mistyped" not in record.read_text()


@locking_stores
def test_rejected_credential_is_tried_again_once_it_changes_or_the_record_is_deleted(chains, store, no_pauses):
    home = chains(1)
    for wrong in ("first-typo", "second-typo", "first-typo"):
        home.set_credential(wrong)
        assert not home.signs()
    assert counts(store)[1] == 2
    [record] = home.config.home.data_dir.glob("@rejected-*")
    record.unlink()
    assert (home.signs(), home.signs(), counts(store)[1]) == (False, False, 1)
    home.set_credential(SECRET)
    assert (home.signs(), counts(store)[1], record.exists()) == (True, 1, False)


@locking_stores
def test_rejection_expires_unless_the_lockout_would_be_permanent(chains, store, no_pauses):
    home = chains(1)
    home.set_credential("mistyped")
    assert (home.signs(), counts(store)[1]) == (False, 1)
    [record] = home.config.home.data_dir.glob("@rejected-*")
    os.utime(record, (0, 0))
    for _ in range(2):
        new_process()
        assert (home.signs(), home.signs()) == (False, False)
    assert counts(store)[1] == (0 if store.credential == "pin" else 1)


@locking_stores
def test_wrong_credential_is_presented_once_if_the_rejection_cannot_be_saved(chains, store, no_pauses):
    home = chains(1)
    home.config.home.data_dir.rmdir()
    home.set_credential("mistyped")
    assert (home.signs(), home.signs(), counts(store)[1]) == (False, False, 1)


@locking_stores
@pytest.mark.parametrize("command", [("key", "check"), ("doctor",)], ids=" ".join)
def test_command_presents_a_wrong_credential_once_for_all_chains(chains, store, no_pauses, command):
    home = chains(6)
    home.set_credential("mistyped")
    assert not home.signs()
    CONNECTIONS.close()
    counts(store)
    ran = home.operator.at_home(*command)
    assert (ran.code != 0, "was rejected" in ran.out + ran.err, counts(store)) == (True, True, (0, 1))


@signing_stores
@pytest.mark.parametrize("fault", ["error", "denied"])
def test_checks_fail_if_the_store_shows_a_key_but_does_not_sign(chains, store, no_pauses, fault):
    operator = chains(1).operator
    store.requests.fail(fault, key=store.probe_marker)
    error = operator.at_home("key", "check").failed.removeprefix("cmkms: chain-0: ").strip()
    assert error in operator.at_home("config", "check").refused
    findings = json.loads(operator.at_home("doctor", "--output", "json").out)
    assert [finding["kind"] for finding in findings if error in finding["text"]] == ["bad"]
    assert operator.at_home("key", "show").code == 0

    store.requests.heal()
    assert operator.at_home("key", "check").code == 0


@only("vault-transit", "pkcs11")
def test_key_check_does_not_wait_for_a_hung_signature(chains, store):
    operator = chains(1).operator
    store.requests.fail("hung", key=store.probe_marker)
    with short_timeouts():
        assert "chain-0: " in operator.at_home("key", "check").failed

    store.requests.heal()
    assert operator.at_home("key", "check").code == 0


@every_store
def test_twenty_reconnections_leave_no_sessions_behind(chains, store, no_pauses):
    home = chains(1)
    assert home.signs()
    for _ in range(20):
        logins = store.logins.count
        store.requests.fail("denied")
        wait_until(lambda: not home.signs() and store.logins.count > logins)  # noqa: B023 - called at once
        store.requests.heal()
        wait_until(home.signs)
    # Vault and Infisical also keep the previous token, in case a server does not know the new one yet.
    wait_until(lambda: store.sessions() <= (1 if store.credential == "pin" else 2) and len(store.sockets) <= 4)


@only("pkcs11")
def test_command_logs_out_of_the_device(chains, store):
    assert (chains(2).operator.at_home("key", "check").code, store.sessions()) == (0, 0)


@every_store
def test_hung_store_delays_no_other_chain_and_its_keys_arrive_later(chains, store, monkeypatch):
    home = chains(2)
    loader = key_loader.KeyLoader(Log())
    monkeypatch.setattr(key_loader, "GRACE_SECONDS", 0.05)
    store.requests.fail("hung")
    keys, errors = load_keys(home.config, loader, {})
    assert [key.config.id for key in keys.loaded] == ["in-file"]
    assert {*map(type, errors.values())} == {key_loader.StillLoadingError}
    store.requests.heal()
    arrived = {}

    def collect():
        waiting = [chain for chain in home.config.chains if chain.id in loader.pending]
        arrived.update(loader.load(home.config, waiting, {}, ()))
        return not loader.pending

    wait_until(collect)
    assert {chain: load.key.key.pub_key for chain, load in arrived.items()} == {
        chain: key.pub_key for chain, key in home.keys.items()
    }


@every_store
@pytest.mark.parametrize("fault", ["error", "missing", "denied"])
def test_failing_key_does_not_disturb_the_other_keys_in_its_store(chains, store, fault, monkeypatch):
    monkeypatch.setattr(credentials, "_RETRY_SECONDS", within(60))
    monkeypatch.setattr(pkcs11_token, "RECONNECT_SECONDS", 0.0)
    monkeypatch.setattr(aws_client, "_PAUSES", ())
    home = chains(2)
    store.requests.fail(fault, key="chain-1-key")
    for _ in range(8):
        assert home.signs("chain-0")
        assert not any(home.signs("chain-1") for _ in range(3))
    assert counts(store)[1] <= 2


@only("vault", "infisical", "vault-transit", "aws-kms")
def test_hung_request_does_not_delay_the_other_keys_in_its_store(chains, store):
    """A PKCS#11 module is exempt, because it takes one call at a time."""
    home = chains(2)
    store.requests.fail("hung", key="chain-1-key")
    hung = in_background("key load", lambda: home.signs("chain-1"))
    wait_until(lambda: store.requests.count)
    assert (home.signs("chain-0"), hung.done()) == (True, False)
