"""When the key servers differ, the reports say what a client gets from all of them together."""

import pytest
from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.cli.commands.secrets.server import kms_server
from cmkms.secrets import CmkmsError, KMSClient
from cmkms.secrets.client import NotFoundError
from cmkms.secrets.encoding import to_base64
from cmkms.secrets.releases import Release
from cmkms.secrets.server.agreement import Agreement
from cmkms.secrets.server.doctor import diagnose_servers
from tests.secrets.key_servers import served
from tests.secrets.operated import run
from tests.secrets.publishing import DEVELOPER, accept, configure, pin, pinned_servers

APP_KEY = bytes(range(32))


@pytest.fixture
def servers(tmp_path):
    return pinned_servers(tmp_path)


def install(servers, *files):
    """Give each server releases of `shop`, with one image for each letter of its file."""
    key = to_base64(bytes(SigningKey(APP_KEY).verify_key))
    for server, images in zip(servers, files, strict=True):
        releases = tuple(Release(app_id="shop", image_digest=image, keys=(key,)) for image in images)
        configure(server, releases={"shop": releases})


def revoke_and_relist(server):
    configure(server, developers={})
    pin(server, DEVELOPER)


def agreement_of(client, apps=("bank", "shop")):
    return Agreement(client.get_status(), client.get_access(apps))


def is_served(urls, app, image="", key=None):
    client = KMSClient(urls, key=key)
    client.patience = 0.5
    try:
        client.retrieve_secrets(app, image)
    except CmkmsError:
        return False
    return True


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
    assert agreement.unserved(expected=()) == unserved
    assert [finding.text.partition(",")[0] for finding in agreement.diagnose()] == findings


@pytest.mark.slow
@pytest.mark.parametrize(
    ("files", "unserved"),
    [
        (("ab", "ab", "ba"), []),
        (("abc", "bca", "cab"), ["shop if it names no image"]),
        (("a", "ab", "ac"), ["shop if it names no image"]),
        (("a", "b", "c"), ["shop"]),
        (("a", "", ""), ["shop"]),
        (("", "", ""), ["shop"]),
    ],
)
def test_unserved_applications_are_those_that_a_client_cannot_start(servers, files, unserved):
    install(servers, *files)
    with served(servers) as urls:
        assert agreement_of(KMSClient(urls)).unserved(expected=["shop"]) == unserved
        assert is_served(urls, "shop", key=APP_KEY) == (not unserved)
        assert is_served(urls, "shop", "a", APP_KEY) == ("shop" not in unserved)


def test_server_that_sends_no_report_may_be_serving_but_an_offline_one_is_not(servers):
    for server in servers:
        accept(server, 1)
    revoke_and_relist(servers[0])
    with served(servers) as urls:
        client = KMSClient(urls)
        statuses = dict(client.get_status())
        reports = dict(client.get_access(["bank"])) | {urls[2]: NotFoundError("not found")}
    assert Agreement(statuses, reports).unserved(expected=()) == []
    assert Agreement(statuses | {urls[2]: "no response"}, reports).unserved(expected=()) == ["bank"]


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


@pytest.mark.parametrize("command", [("status",), ("wait", "--timeout", 0)], ids=["status", "wait"])
def test_commands_warn_about_servers_that_disagree_even_without_the_signed_releases(servers, tmp_path, command):
    install(servers, "abc", "bca", "cab")
    developer = bytes(DEVELOPER.verify_key)
    for server in servers:
        configure(server, developers={"shop": developer})
    with served(servers) as urls:
        entries = "".join(f'[[operator]]\nid = {number}\nurl = "{url}"\n' for number, url in enumerate(urls, 1))
        config = tmp_path / "kms.toml"
        config.write_text(f'releases = "signed.toml"\n{entries}[developers]\nshop = "{to_base64(developer)}"\n')
        result = run(kms_server, *command, "--config", config)
    assert (result.exit_code, "shop: gets no secrets if it names no image" in result.stderr) == (0, True)


def test_doctor_does_not_extend_differing_publications_to_other_applications(servers):
    with served(servers) as urls:
        statuses = {url: replace(status, published=url) for url, status in KMSClient(urls).get_status().items()}
        assert is_served(urls, "test-app")
    [*_, found] = diagnose_servers(statuses, servers[0].service)
    assert found.text.startswith("cannot retrieve their secrets where their publications differ")
