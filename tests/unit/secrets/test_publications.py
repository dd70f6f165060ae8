"""Publications converge on all key servers, and a minority of them cannot forge, roll back or read one."""

import json
from itertools import permutations

import httpx
import msgspec
import pytest
from msgspec.structs import replace

from cmkms.core.errors import OperatorError
from cmkms.secrets import KMSClient
from cmkms.secrets.inventory import InventoryRequest
from cmkms.secrets.publications import ReleaseChange
from cmkms.secrets.server.doctor import count_ready_and_needed, diagnose_servers
from cmkms.secrets.server.published import PublishedReleases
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

pytestmark = pytest.mark.heavy


@pytest.fixture
def servers(tmp_path):
    return pinned_servers(tmp_path)


@pytest.fixture
def urls(servers):
    with connected(servers) as urls:
        yield urls


def test_log_does_not_depend_on_the_order_of_arrival():
    publications = publication(1), publication(2), publication(2, image="simultaneous"), publication(3)
    for first, *others in permutations(publications):
        log = log_of(first)
        for other in others:
            log = log_of(*log.signers, other, changes=log.changes)
        assert log == log_of(*publications)


@pytest.mark.parametrize(("length", "kept"), [(1, 32), (50_000, 2)])
def test_new_server_gets_a_history_that_is_longer_than_the_kept_publications(servers, length, kept):
    log = log_of(*(publication(number, image=f"{number:0{length}}") for number in range(1, 41)))
    merge(servers[0], {"2": log})
    assert len(servers[0].published.changes("bank")) == kept + 1
    merge(servers[0], {"2": log, "3": log})
    assert (servers[0].published.logs, len(log.changes)) == ({"bank": log}, 40)


@pytest.mark.parametrize(
    "forged",
    [
        log_of(publication(9, THIEF)),
        log_of(replace(publication(1), number=9)),
        log_of(replace(publication(5), signature=f"{publication(5).signature} ")),
        log_of(publication(9, app="shop")),
        log_of(publication(5), changes=[ReleaseChange(3, "00", ("invented",))]),
    ],
    ids=["other-key", "renumbered", "padded", "other-application", "invented-history"],
)
def test_one_peer_cannot_forge_anything(servers, forged):
    accept(servers[0], 5)
    merge(servers[0], {"2": forged, "3": log_of(publication(5))})
    assert servers[0].published.logs == {"bank": log_of(publication(5))}


def test_old_publication_never_comes_back(servers):
    accept(servers[0], 5)
    merge(servers[0], dict.fromkeys("23", log_of(publication(1))))
    with pytest.raises(OperatorError, match="already have newer"):
        accept(servers[0], 2)
    assert images(servers[0]) == ["5"]


def test_former_keys_publication_is_accepted_only_from_a_threshold(servers):
    pin(servers[0], SUCCESSOR)
    merge(servers[0], {"2": log_of(publication(1))})
    assert images(servers[0]) == []
    merge(servers[0], dict.fromkeys("23", log_of(publication(1))))
    assert images(servers[0]) == ["1"]


def test_former_keys_publication_lasts_until_the_new_key_publishes(servers):
    server = servers[0]
    accept(server, 1)
    pin(server, SUCCESSOR)
    with pytest.raises(OperatorError, match="not signed by its developer"):
        accept(server, 2)
    assert images(server) == ["1"]
    server.published.accept(publication(3, SUCCESSOR), server.service)
    assert images(server) == ["3"]
    configure(server, developers={})
    assert images(server) == []


def test_file_of_an_earlier_release_keeps_its_history(servers, tmp_path):
    path = tmp_path / "releases.json"
    log = msgspec.to_builtins(log_of(publication(1), publication(2)))
    path.write_text(json.dumps({"bank": {"newest": log["newest"], "changes": log["changes"]}}))
    PublishedReleases(path).accept(publication(3), servers[0].service)
    assert PublishedReleases(path).changes("bank") == log_of(*map(publication, (1, 2, 3))).changes


@pytest.mark.usefixtures("urls")
async def test_servers_that_missed_different_publications_converge(servers):
    for server, numbers in zip(servers, [(1, 2), (2, 3), (1, 3)], strict=True):
        accept(server, *numbers)
    complete = {"bank": log_of(*map(publication, (1, 2, 3)))}
    async with catching_up(*servers):
        await eventually(lambda: all(server.published.logs == complete for server in servers))


async def test_server_that_cannot_store_a_publication_reports_it_until_it_can(servers, urls, tmp_path):
    (obstacle := tmp_path / "node-1" / "data" / "releases.json").mkdir()
    for server in servers[1:]:
        accept(server, 1)
    async with catching_up(servers[0]):
        await eventually(lambda: servers[0].catch_up.trouble)
        assert "releases on key server 2, 3 differ" in (await servers[0].http.get(urls[0])).text
        obstacle.rmdir()
        await eventually(lambda: not servers[0].catch_up.trouble)
    assert images(servers[0]) == ["1"]


def test_developer_can_publish_while_no_two_histories_agree(servers, urls):
    for server, number in zip(servers, (1, 2, 1 << 52), strict=True):
        accept(server, number)
    client = KMSClient(urls)
    client.patience = 3
    assert client.publish(publication(1, image="new").releases, bytes(DEVELOPER)) == 2
    assert [images(server) for server in servers[:2]] == [["new"], ["new"]]


@pytest.mark.parametrize(
    ("difference", "text"), [({"published": "other"}, "releases differ"), ({"epoch": 7}, "different renewal")]
)
def test_doctor_does_not_count_a_server_that_differs(servers, urls, difference, text):
    reported = dict(KMSClient(urls).get_status())
    reported[urls[1]] = replace(reported[urls[1]], **difference)
    found = {finding.about: finding for finding in diagnose_servers(reported, servers[0].service)}
    assert (found[urls[1]].kind, text in found[urls[1]].text) == ("bad", True)
    assert "no more key servers can fail" in found["applications"].text


def test_status_shows_a_missed_publication(servers, urls):
    for server, count in zip(servers, (2, 2, 3), strict=True):
        accept(server, 1)
        assert count_ready_and_needed(KMSClient(urls).get_status()) == (count, 2)


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (InventoryRequest.create("bank", DEVELOPER), 200),
        (InventoryRequest.create("bank", THIEF), 403),
        (replace(InventoryRequest.create("bank", THIEF), public_key=bytes(DEVELOPER.verify_key)), 403),
        (InventoryRequest.create("test-app", DEVELOPER), 403),
        (InventoryRequest.create("", DEVELOPER), 403),
    ],
)
def test_developer_can_read_only_their_own_releases(servers, urls, request_, status):
    servers[0].published.accept(publication(1, image="private-image"), servers[0].service)
    response = httpx.post(f"{urls[0]}/publications", content=msgspec.json.encode(request_), trust_env=False)
    assert (response.status_code, "private-image" in response.text) == (status, False)
