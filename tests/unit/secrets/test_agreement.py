"""When the key servers differ, the reports say what a client gets from all of them together."""

import pytest
from msgspec.structs import replace

from cmkms.secrets import KMSClient, UnavailableError
from cmkms.secrets.server.agreement import Agreement
from cmkms.secrets.server.doctor import diagnose_servers
from tests.support.secrets.key_servers import served
from tests.support.secrets.publishing import DEVELOPER, accept, configure, pin, pinned_servers


@pytest.fixture
def servers(tmp_path):
    return pinned_servers(tmp_path)


def revoke_and_relist(server):
    configure(server, developers={})
    pin(server, DEVELOPER)


def agreement_of(client, apps=("bank",)):
    return Agreement(client.get_status(), client.get_access(apps))


@pytest.mark.parametrize(
    ("revokers", "unserved", "findings"),
    [(0, [], []), (1, [], ["still gets its secrets"]), (2, ["bank"], ["gets no secrets"]), (3, ["bank"], [])],
)
def test_application_is_locked_out_only_if_too_few_servers_serve_it(servers, revokers, unserved, findings):
    for server in servers:
        accept(server, 1)
    for server in servers[:revokers]:
        revoke_and_relist(server)
    with served(servers) as urls:
        agreement = agreement_of(KMSClient(urls))
    assert agreement.unserved() == unserved
    assert [finding.text.partition(",")[0] for finding in agreement.diagnose()] == findings


def test_server_that_sends_no_report_may_be_serving_but_an_offline_one_is_not(servers):
    for server in servers:
        accept(server, 1)
    revoke_and_relist(servers[0])
    with served(servers) as urls:
        client = KMSClient(urls)
        statuses = dict(client.get_status())
        reports = dict(client.get_access(["bank"])) | {urls[2]: UnavailableError("not found")}
    assert Agreement(statuses, reports).unserved() == []
    assert Agreement(statuses | {urls[2]: "no response"}, reports).unserved() == ["bank"]


def test_server_that_lacks_a_revocation_is_named_without_knowing_the_application(servers):
    for server in servers[:2]:
        accept(server, 1)
    for server in servers:
        configure(server, developers={})
    with served(servers) as urls:
        for apps in ([], ["bank"]):
            [finding] = agreement_of(KMSClient(urls), apps).diagnose()
            assert finding.text.startswith("key server 3 lacks a revocation")


def test_server_that_missed_the_file_is_not_told_to_copy_the_revocation(servers):
    for server in servers:
        accept(server, 1)
    for server in servers[:2]:
        configure(server, developers={})
    with served(servers) as urls:
        assert list(agreement_of(KMSClient(urls), apps=[]).diagnose()) == []


def test_doctor_does_not_extend_differing_publications_to_other_applications(servers):
    with served(servers) as urls:
        statuses = {url: replace(status, published=url) for url, status in KMSClient(urls).get_status().items()}
        assert KMSClient(urls).retrieve_secrets("test-app").app_private_key
    [*_, found] = diagnose_servers(statuses, servers[0].service)
    assert found.text.startswith("cannot retrieve their secrets where their publications differ")
