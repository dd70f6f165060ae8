"""`check`, `wait`, `doctor` and `history` report exactly what the key servers serve."""

import re

import pytest
from msgspec.structs import replace

from cmkms.cli.commands.secrets.server import kms_server
from cmkms.core.errors import ConfigError, UnavailableError
from cmkms.monitoring.logs import configure_logging
from cmkms.secrets import KMSClient
from cmkms.secrets.access import MAX_APPS_PER_REQUEST
from cmkms.secrets.config import TokenRules
from cmkms.secrets.server.audit import predict_access, verify_access
from tests.support.plain_http import HTTP
from tests.support.secrets.key_servers import holders, served
from tests.support.secrets.operated import APP, CURRENT, LEAKED, File, OperatedServer, predicted, public, run, tables
from tests.support.secrets.publishing import accept, configure, pinned_servers

COPY = File(is_copy=True)
JWT = '[jwt]\njwks = "jwks.json"\nissuer = "issuer"\naudience = "kms"\n'


@pytest.fixture
def server(tmp_path):
    with OperatedServer(tmp_path, File("ann")) as server:
        assert server.publish("ann", CURRENT)
        yield server


def test_check_warns_of_a_revocation_but_not_of_a_hand_over(server):
    output = server.check(File())
    assert (predicted(output), "permanently revokes" in output) == ([("second-image", "current", "loses")], True)
    assert "nobody gains or loses access" in server.check(File("bob", "ann"))


@pytest.mark.parametrize(("value", "warning"), [("09" * 32, "can read every secret"), ("none", "loses every secret")])
def test_check_warns_of_a_file_that_overrides_the_servers_own_recovery_keys(server, value, warning):
    output = server.check(File("ann", settings=f'recovery = "{value}"'))
    assert ("the recovery key: changed" in output, warning in output) == (True, True)


@pytest.mark.parametrize(("file", "revokes"), [(File(), True), (File("bob", "ann"), False), (COPY, False)])
def test_check_allows_for_a_publication_if_the_servers_are_unreachable(server, file, revokes):
    server.close()
    output = server.check(file)
    assert ("the effect is unknown" in output, "revokes any publication" in output) == (True, revokes)


@pytest.mark.parametrize(
    "file",
    [
        File(),
        File("bob", "ann"),
        File("ann", settings=f'recovery = "{"09" * 32}"'),
        File("ann", settings="renew_seconds = 3600"),
        File("ann", settings='trusted_proxies = ["10.0.0.0/8"]'),
    ],
    ids=["removal", "hand-over", "recovery-key", "interval", "proxies"],
)
def test_wait_and_doctor_fail_until_the_file_is_installed(server, file):
    for result in (server.wait(file), server.doctor(file)):
        assert (result.exit_code, "install it on every key server" in result.output) == (1, True)
    server.install(file)
    assert (server.wait(file).exit_code, "install it" in server.doctor(file).output) == (0, False)


@pytest.mark.parametrize("file", [File("ann"), COPY._replace(settings="renew_seconds = 3600")])
def test_wait_fails_until_a_new_service_has_its_first_change(tmp_path, file):
    with OperatedServer(tmp_path, COPY) as server:
        assert (server.wait(COPY).exit_code, server.wait(file).exit_code) == (0, 1)
        server.install(file)
        assert server.wait(file).exit_code == 0


def test_wait_fails_until_a_new_developer_key_is_approved(server):
    server.install(File("bob"))
    assert "accept-developer" in server.wait(File("bob")).stderr
    assert (server.wait(File("bob")).exit_code, server.served()) == (1, {CURRENT[:2]: "new"})
    server.approve()
    assert server.wait(File("bob")).exit_code == 0


def test_wait_fails_while_the_token_issuer_is_not_in_effect(server):
    server.install(File("ann", settings=JWT))
    assert (server.wait(server.file).exit_code, server.ask(*CURRENT[:2])["public_env"]) == (1, {"VALUE": "new"})
    assert "[jwt] differs" in server.wait(File("ann", settings=JWT.replace("jwks.json", "other.json"))).stderr


def test_wait_does_not_compare_a_clients_copy_but_doctor_does(server):
    waited = server.wait(COPY)
    assert (waited.exit_code, "client's copy" in waited.stderr, server.doctor(COPY).exit_code) == (0, True, 1)
    assert server.wait(COPY._replace(settings="renew_seconds = 600")).exit_code == 1


@pytest.mark.parametrize("restarts", [False, True])
def test_clients_copy_admits_nobody_but_revokes_nothing(server, restarts):
    server.install(COPY)
    if restarts:
        server.restart()
    assert (server.served(), "is suspended" in server.ask(*CURRENT[:2])["error"]) == ({}, True)
    for result in (server.wait(COPY), server.doctor(COPY), run(kms_server, "status", "--config", server.config)):
        assert (result.exit_code, "has no [developers] table" in result.output) == (1, True)
    assert "cannot retrieve" in HTTP.get(server.url).text
    server.install(File("ann"))
    assert (server.served(), server.wait(File("ann")).exit_code) == ({CURRENT[:2]: "new"}, 0)


def test_empty_table_after_a_clients_copy_revokes_for_good(server):
    for file in (COPY, File(), File("ann")):
        server.install(file)
    assert server.served() == {}


@pytest.mark.parametrize("leftover", [tables([LEAKED]), 'releases = "signed.toml"'], ids=["table", "signed-file"])
def test_leftover_releases_do_not_defeat_a_lock_out_and_stop_the_next_start(server, leftover):
    file = File(settings=leftover)
    for command in (server.check, server.wait, server.doctor):
        with pytest.raises(ConfigError, match="cmkms kms-client migrate"):
            command(file)
    server.install(file)
    assert (server.served(), "file has releases" in HTTP.get(f"{server.url}/status").text) == ({}, True)
    assert KMSClient(config=server.config).get_pubkey()
    with pytest.raises(ConfigError, match="cmkms kms-client migrate"):
        server.restart()


@pytest.mark.parametrize(("claims", "is_named"), [("", True), ("claims = {}", False)])
def test_check_and_the_log_name_a_stored_release_without_claims(server, capfd, claims, is_named):
    assert server.publish("ann", CURRENT, more=claims)
    server.install(File("ann", settings=JWT))
    configure_logging("info", "json")
    server.restart()
    for text in (capfd.readouterr().err, server.check(server.file)):
        assert bool(re.search("second-image.*accepts no token|accepts no token.*second-image", text)) == is_named
    assert server.served() == {CURRENT[:2]: "new"}


@pytest.mark.parametrize("files", [[File()], [File(), File("ann")], [File(), File("bob", "ann")]])
def test_revocation_is_reported_with_a_way_back_that_works(server, files):
    for file in files:
        server.install(file)
    for text in (server.ask(*CURRENT[:2])["error"], server.history().output, server.doctor(server.file).output):
        assert re.search(r"revoked.*publish again", text)
        assert ("[developers]" in text) == (not server.file.developer)
    server.install(server.file._replace(developer=server.file.developer or "ann"))
    assert server.publish(server.file.developer, CURRENT)
    assert server.served() == {CURRENT[:2]: "new"}
    history = server.history()
    assert [line.endswith("[revoked]") for line in history.stdout.splitlines()] == [True, False]
    assert "is in effect, for second-image" in history.stderr
    assert "revoked" not in server.doctor(server.file).output


def test_report_names_no_other_application_and_no_whole_key(server):
    for apps, private in (([], APP), ([APP], public("current")), ([APP], "VALUE")):
        report = HTTP.post(f"{server.url}/access", json={"apps": apps, "nonce": "0" * 32}).raise_for_status()
        assert private not in report.text


def errors(reports, service):
    return [finding.about for finding in verify_access(reports, service) if finding.kind == "bad"]


def test_one_server_that_missed_the_file_is_named(tmp_path):
    servers = pinned_servers(tmp_path)
    for server in servers:
        accept(server, 1)
    for server in servers[:2]:
        configure(server, developers={})
    service = servers[0].service
    with served(servers) as urls:
        assert errors(KMSClient(urls).get_access([]), service) == ["access (key server 3)"]
    assert errors({urls[2]: UnavailableError("no response")}, service) == ["access"]


RULES = TokenRules(jwks="jwks.json", issuer="issuer", audience="kms")


@pytest.mark.parametrize(
    ("tokens", "text"),
    [
        (None, "any claims) loses access"),
        (RULES.model_copy(update={"audience": "other"}), "any claims) loses access"),
        (RULES.model_copy(update={"jwks": "other.json"}), "whoever controls"),
        (RULES.model_copy(update={"jwks": "next/jwks.json"}), "nobody gains"),
    ],
    ids=["no-issuer", "audience", "other-keys", "other-directory"],
)
def test_check_reports_a_change_of_token_issuer(tmp_path, tokens, text):
    server, *_ = holders(tmp_path, releases=f'[[release]]\napp_id = "{APP}"\nimage_digest = "one"\nclaims = {{}}')
    configure(server, tokens=RULES)
    with served([server]) as urls:
        reports = KMSClient(urls).get_access([APP])
    assert text in next(predict_access(reports, server.service, replace(server.service, tokens=tokens))).text


@pytest.mark.parametrize("count", [MAX_APPS_PER_REQUEST, MAX_APPS_PER_REQUEST + 1])
def test_all_applications_are_verified_however_many_requests_that_takes(tmp_path, count):
    server, *_ = holders(tmp_path)
    configure(server, developers={f"app-{number}": bytes(32) for number in range(count)})
    with served([server]) as urls:
        reports = KMSClient(urls).get_access(list(server.service.developers))
    assert errors(reports, server.service) == []
    assert len(errors(reports, replace(server.service, developers={}))) == count
