"""A revoked publication never returns, and one key server's word revokes nothing that the others serve."""

import asyncio
from itertools import permutations

import pytest
from msgspec.structs import replace

from cmkms.core.errors import DiskError, OperatorError
from cmkms.secrets import KMSClient
from cmkms.secrets.publications import Revocation
from cmkms.secrets.server.published import PublishedReleases
from tests.support.plain_http import HTTP
from tests.support.secrets.publishing import (
    DEVELOPER,
    SUCCESSOR,
    THIEF,
    accept,
    catching_up,
    configure,
    connected,
    images,
    log_of,
    merge,
    pin,
    pinned_servers,
    publication,
)
from tests.support.timeouts import eventually


@pytest.fixture
def servers(tmp_path):
    return pinned_servers(tmp_path)


@pytest.fixture
def server(servers):
    accept(servers[0], 1)
    return servers[0]


@pytest.fixture
def stored(tmp_path):
    return tmp_path / "node-1" / "data" / "releases.json"


def delist(server):
    configure(server, developers={})
    pin(server, DEVELOPER)


def exchange(servers):
    for server in [*servers] * 2:
        merge(server, {one.id: log for one in servers if one is not server and (log := one.published.logs.get("bank"))})


def test_only_a_new_publication_undoes_a_revocation(server, stored):
    delist(server)
    server.published = PublishedReleases(stored)
    pin(server, DEVELOPER)
    merge(server, dict.fromkeys("23", log_of(publication(1))))
    merge(server, dict.fromkeys("23", log_of(publication(1, image="simultaneous"))))
    with pytest.raises(OperatorError, match="has been revoked"):
        server.published.accept(server.published.logs["bank"].newest, server.service)
    assert images(server) == []
    accept(server, 2)
    assert images(server) == ["2"]


def test_revocation_that_only_its_own_file_records_is_restored(server, stored):
    before = stored.read_bytes()
    delist(server)
    stored.write_bytes(before)
    assert PublishedReleases(stored).logs["bank"] == server.published.logs["bank"]


def test_recorded_revocation_does_not_affect_the_next_publication(server, stored):
    delist(server)
    accept(server, 2)
    server.published = PublishedReleases(stored)
    assert (images(server), server.published.access("bank", server.service).revoked) == (["2"], (1,))


@pytest.mark.parametrize("order", [*permutations(range(3))])
@pytest.mark.parametrize("held", [([1], [1], [1]), ([1], [2], [2]), ([1], [], []), ([1], [], [1])])
def test_delisting_reaches_servers_that_were_offline_behind_or_new(servers, held, order):
    for server, numbers in zip(servers, held, strict=True):
        accept(server, *numbers)
    for server in servers[:2]:
        delist(server)
    exchange([servers[index] for index in order])
    assert [*map(images, servers)] == [[], [], []]


@pytest.mark.parametrize("developer", [DEVELOPER, SUCCESSOR], ids=["developer", "successor"])
@pytest.mark.parametrize("newest", [publication(1), publication(9, THIEF), publication(9, app="shop")])
def test_one_peer_cannot_revoke_a_publication(server, newest, developer):
    pin(server, developer)
    merge(server, {"2": replace(log_of(newest), revocation=Revocation())})
    assert images(server) == ["1"]


def test_later_publication_by_a_former_key_ends_the_earlier_one_without_being_served(server):
    pin(server, SUCCESSOR)
    merge(server, {"2": log_of(publication(2)), "3": log_of(publication(1))})
    assert images(server) == []


def test_restored_server_that_lost_the_approval_of_a_new_key_stops_serving_the_old_one(server):
    configure(server, unapproved_developers={"bank": bytes(SUCCESSOR.verify_key)})
    merge(server, {"2": log_of(publication(2, SUCCESSOR))})
    assert images(server) == []


@pytest.mark.parametrize("revoke", [delist, lambda server: merge(server, {"2": log_of(publication(2))})])
def test_revocation_takes_effect_although_the_disk_fails_and_is_stored_later(server, stored, revoke):
    service = server.service
    stored.unlink()
    stored.mkdir()
    with pytest.raises(DiskError):
        revoke(server)
    assert server.published.releases("bank", service) == ()
    stored.rmdir()
    server.published.save()
    assert PublishedReleases(stored).logs["bank"].revocation


def remove_for_good(server):
    """Drop the application from the file. The server keeps its pin."""
    configure(server, developers={}, pinned_developers={"bank": bytes(DEVELOPER.verify_key)})


async def test_new_server_copies_all_records_of_an_application_that_has_left_the_file(servers):
    new, *old = servers
    configure(new, developers={})
    for server in old:
        accept(server, 1)
        delist(server)
        accept(server, 2)
        remove_for_good(server)
    with connected(servers):
        async with catching_up(new):
            await eventually(lambda: {*new.published.revoked_numbers.get("bank", ())} == {1, 2})
    assert new.published.logs == old[0].published.logs
    assert new.developers.accept_config(new.service).pinned_key("bank") == bytes(DEVELOPER.verify_key)


@pytest.mark.slow
async def test_one_peer_cannot_plant_records_for_an_unlisted_application(servers):
    new, honest, faulty = servers
    configure(new, developers={})
    configure(honest, developers={})
    accept(faulty, 1 << 52)
    remove_for_good(faulty)
    with connected(servers):
        async with catching_up(new):
            await asyncio.sleep(2.5)  # Copying takes two rounds.
    assert (new.published.logs, new.developers.path.exists()) == ({}, False)


def test_pinned_key_lets_a_restored_server_copy_a_revocation_from_one_peer(servers, server):
    restored = servers[1]
    for one in (server, restored):
        remove_for_good(one)
    merge(restored, {"1": server.published.logs["bank"]})
    assert restored.published.logs == server.published.logs


def test_outdated_file_does_not_revoke_the_publication_of_an_application_that_it_lacks(servers):
    late = servers[0]
    configure(late, developers={})
    merge(late, dict.fromkeys("23", log_of(publication(1))))
    assert late.published.logs == {}


def test_starting_server_is_not_ready_but_serves_applications_without_a_developer(servers):
    for server in servers:
        server.catch_up.ready.clear()
    with connected(servers) as urls:
        assert HTTP.get(f"{urls[0]}/readyz").status_code == 503
        assert KMSClient(urls).retrieve_secrets("test-app").app_private_key


async def test_starting_server_waits_for_every_peer_rather_than_a_threshold(servers, server):
    accept(servers[1], 1)
    accept(servers[2], 2)
    server.catch_up.ready.clear()
    with connected(servers):
        operators = server.service.operators
        configure(servers[2], operators={"3": operators["3"]})  # It refuses the others for now.
        async with catching_up(server):
            await asyncio.sleep(1.5)
            assert not server.catch_up.ready.is_set()
            configure(servers[2], operators=operators)
            await eventually(server.catch_up.ready.is_set)
            assert images(server) == ["2"]
