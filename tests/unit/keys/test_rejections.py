"""When a replica presents a rejected secret ID again, and to which server of a simulated Vault cluster."""

import itertools
import json
import os
import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from cmkms.core.errors import CredentialError, UnavailableError
from cmkms.keys.stores import credentials, rejections
from cmkms.keys.stores.connections import CONNECTIONS
from cmkms.keys.stores.rejections import Rejections
from cmkms.keys.stores.store import LoginSuspendedError, MissingKeyError, StoreTable
from cmkms.keys.stores.vault import Vault
from tests.support.web_server import web

EXPIRY = 20 * 60
YEAR = 365 * 24 * 3600
APPROLE = {"role_id": "cmkms", "secret_id": "s3cret"}


class Server:
    """A server that refuses logins and reads unless it `has_data`."""

    def __init__(self, *, is_active):
        self.is_active = self.has_data = is_active
        self.is_up = True
        self.position = 7
        self.leader = ""
        self.requests = self.logins = 0

    def __call__(self, _method, path, _body):
        self.requests += 1
        if not self.is_up:
            return 503, b"{}"
        if path.endswith("/sys/leader"):
            role = {"ha_enabled": True, "is_self": self.is_active, "leader_address": self.leader}
            return 200, json.dumps(role | {"raft_applied_index": self.position}).encode()
        if path.endswith("/login"):
            self.logins += 1
            return (200, b'{"auth": {"client_token": "token"}}') if self.has_data else (400, b"{}")
        return (200, b'{"data": {"data": {"passphrase": "found"}}}') if self.has_data else (404, b"{}")


class Replica:
    """Reads a secret as a replica does, on a host whose clocks the test controls."""

    def __init__(self, home, stack):
        (home / "data").mkdir()
        self.home = home
        self.record = home / "data" / "@rejected-vault"
        self.monotonic = self.step = 0
        self.serve = lambda server: stack.enter_context(web(server))
        self.restart()

    def configure(self, *servers, login=APPROLE):
        self._table = StoreTable("vault", self.home, {"addr": ",".join(map(self.serve, servers)), **login})

    def restart(self):
        CONNECTIONS.close()
        CONNECTIONS.is_unattended = True

    def reads(self, after=0):
        self.monotonic += after
        try:
            return Vault(self._table).read("secret/validator") == b"found"
        except UnavailableError:
            return False

    def age_record(self, seconds):
        os.utime(self.record, (time.time() - seconds,) * 2)


@pytest.fixture
def replica(tmp_path, monkeypatch):
    with ExitStack() as stack:
        replica = Replica(tmp_path, stack)
        clocks = SimpleNamespace(monotonic=lambda: replica.monotonic, time=lambda: time.time() + replica.step)
        monkeypatch.setattr(rejections, "time", clocks)
        monkeypatch.setattr(credentials, "RECONNECT_SECONDS", 0.0)
        yield replica
    CONNECTIONS.close()


@pytest.fixture
def active():
    return Server(is_active=True)


@pytest.fixture
def standby():
    return Server(is_active=False)


@pytest.fixture
def rejected(replica, active):
    """A replica whose secret ID was rejected, but has since become valid."""
    replica.configure(active)
    active.has_data = False
    assert not replica.reads()
    active.has_data = True
    return replica


@pytest.mark.parametrize("login", [APPROLE, {"token": "token"}, {"role": "cmkms", "jwt_file": "jwt"}], ids=min)
def test_active_server_overrules_a_lagging_standby(replica, standby, active, login):
    (replica.home / "jwt").write_text("jwt")
    replica.configure(standby, active, login=login)
    assert (replica.reads(), replica.record.exists()) == (True, False)


def test_standby_that_has_the_data_keeps_serving_reads(replica, standby, active):
    standby.has_data = True
    replica.configure(standby, active)
    assert replica.reads()
    before = active.requests
    assert (replica.reads(), active.requests) == (True, before)


def test_key_is_missing_only_once_the_active_server_says_so(replica, standby, active):
    replica.configure(standby, active, login={"token": "token"})
    active.is_up = active.has_data = False
    assert not replica.reads()
    active.is_up = True
    with pytest.raises(MissingKeyError):
        replica.reads()


def test_wrong_secret_is_presented_once_in_the_whole_cluster(replica, standby, active):
    active.has_data = False
    replica.configure(standby, active)
    assert not any(replica.reads(after=100) for _ in range(5))
    assert (standby.logins, active.logins) == (0, 1)


def test_address_that_a_standby_names_is_not_contacted(replica, standby, active):
    standby.leader = replica.serve(active)
    replica.configure(standby)
    assert (replica.reads(), active.requests) == (False, 0)


def test_active_server_is_asked_as_soon_as_it_is_back(replica, standby, active):
    active.is_up = False
    replica.configure(standby, active)
    for _ in range(6):
        replica.restart()
        assert not replica.reads()
    active.is_up = True
    assert (replica.reads(), standby.logins) == (True, 1)


def test_standby_is_asked_again_only_after_it_has_advanced(replica, standby):
    replica.configure(standby)
    assert not any(replica.reads(after=100) for _ in range(5))
    standby.has_data = True
    standby.position = 8
    assert (replica.reads(), standby.logins) == (True, 2)


def test_load_balancer_is_not_mistaken_for_the_active_server(replica, standby, active):
    turns = itertools.cycle([active, standby, standby])
    replica.configure(lambda *request: next(turns)(*request))  # noqa: PLW0108 - a server for each request
    assert not replica.reads()
    standby.has_data = True
    standby.position = 8
    assert replica.reads(after=5)


@pytest.mark.parametrize("progress", [0, 1], ids=["no position", "advancing"])
def test_attempts_at_a_standby_stay_below_the_lockout_threshold(replica, standby, progress):
    replica.configure(standby)
    standby.position = 0
    for seconds, logins in (0, 1), (4, 1), (1, 2), (59, 2), (1, 3), (EXPIRY - 1, 3), (1, 4):
        standby.position += progress
        assert (replica.reads(after=seconds), standby.logins) == (False, logins)


@pytest.mark.parametrize("step", [0, YEAR, -YEAR])
def test_rejection_expires_on_time_although_the_clock_is_stepped(rejected, step):
    rejected.step = step
    assert (rejected.reads(after=EXPIRY - 1), rejected.reads(after=1)) == (False, True)


def test_restart_continues_the_wait(rejected):
    rejected.age_record(EXPIRY - 60)
    rejected.restart()
    assert (rejected.reads(), rejected.reads(after=61)) == (False, True)


def test_record_from_the_future_counts_from_when_it_is_first_read(rejected):
    rejected.age_record(-YEAR)
    rejected.restart()
    assert not rejected.reads()
    rejected.step = EXPIRY + 1
    rejected.restart()
    assert rejected.reads()


def test_rejection_that_cannot_be_saved_expires_too(replica, active):
    replica.record.parent.rmdir()
    replica.configure(active)
    active.has_data = False
    for seconds, logins in (0, 1), (EXPIRY - 1, 1), (1, 2), (1, 2):
        assert (replica.reads(after=seconds), active.logins) == (False, logins)


def test_record_of_an_earlier_release_is_honored_and_expires(replica):
    replica.record.write_text('{"01b3": "the AppRole login was rejected"}')
    record = Rejections(StoreTable("vault", replica.home, APPROLE), CredentialError, expires=True)
    with pytest.raises(LoginSuspendedError, match="the AppRole login was rejected"):
        record.check("s3cret")
    replica.age_record(EXPIRY + 1)
    record.check("s3cret")
