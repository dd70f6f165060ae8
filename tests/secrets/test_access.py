"""`check`, `wait`, `doctor` and `history` report exactly what the key servers serve."""

import re

import pytest
from msgspec.structs import replace

from cmkms.core.errors import UnavailableError
from cmkms.secrets import KMSClient
from cmkms.secrets.access import MAX_APPS_PER_REQUEST
from cmkms.secrets.config import TokenRules
from cmkms.secrets.releases import Release
from cmkms.secrets.server.audit import predict_access, verify_access
from tests.secrets.key_servers import holders, served
from tests.secrets.operated import (
    APP,
    CURRENT,
    LEAKED,
    File,
    OperatedServer,
    predicted,
    public,
)
from tests.secrets.publishing import accept, configure, pinned_servers


@pytest.fixture
def server(tmp_path):
    """A server on which a publication has locked out the leaked key that the file still lists."""
    with OperatedServer(tmp_path, File("ann", (LEAKED,))) as server:
        assert server.publish("ann", CURRENT)
        yield server


def test_check_warns_that_signing_the_file_again_readmits_a_leaked_key(server):
    output = server.check(File("bob", (LEAKED,), "ann"))
    assert predicted(output) == [("first-image", "leaked", "gains"), ("second-image", "current", "loses")]
    assert "warning shop: this file permanently revokes the publication" in output
    assert "nobody gains or loses access" in server.check(File("bob", (), "ann"))


def test_leftover_release_is_reported_as_keeping_the_application_served(server):
    output = server.check(leftover := File("", (LEAKED,)))
    assert ("still serve the publication" in output, "revokes" in output) == (True, False)
    server.install(leftover)
    for result in (server.wait(leftover), server.doctor(leftover)):
        assert (result.exit_code, "remove its [[release]] tables too" in result.output) == (1, True)


def test_check_warns_that_editing_an_overridden_release_has_no_effect(server):
    assert "have no effect" in server.check(File("ann", (("second-image", "leaked", "new"),)))


@pytest.mark.parametrize(
    ("file", "revokes"),
    [(File(), True), (File("bob", (LEAKED,), "ann"), True), (File("", (LEAKED,)), False), (File("ann"), False)],
)
def test_check_allows_for_a_publication_if_the_servers_are_unreachable(server, file, revokes):
    server.close()
    output = server.check(file)
    assert ("only the files are compared" in output, "revokes any publication" in output) == (True, revokes)
    assert "nobody gains" not in output


@pytest.mark.parametrize("file", [File("bob", (), "ann"), File("bob", (LEAKED,), "ann")])
def test_wait_and_doctor_fail_until_the_file_is_installed(server, file):
    for result in (server.wait(file), server.doctor(file)):
        assert (result.exit_code, "install it on every key server" in result.output) == (1, True)
    server.install(file)
    assert (server.wait(file).exit_code, "install it" in server.doctor(file).output) == (0, False)


def test_wait_only_warns_about_a_clients_copy_but_doctor_fails(server):
    unnamed = server.wait(File())
    assert (unnamed.exit_code, "still granted to 1 application" in unnamed.stderr) == (0, True)
    named = server.wait(File(), "--against", server.config)
    assert named.exit_code == 0
    assert "shop: secrets that this file does not allow still go to image second-image" in named.stderr
    assert server.doctor(File()).exit_code == 1
    server.install(File())
    assert server.wait(File()).stderr == ""


@pytest.mark.parametrize(
    ("installed", "has_published"),
    [(File("ann"), True), (File("ann"), False), (File("ann", (LEAKED,)), False), (File("", (LEAKED,)), False)],
    ids=["publication", "developer-only", "signed-release", "unsigned-release"],
)
def test_wait_and_doctor_fail_until_the_last_application_is_removed(tmp_path, installed, has_published):
    emptied = File(settings="[developers]")
    with OperatedServer(tmp_path, installed) as server:
        if has_published:
            assert server.publish("ann", CURRENT)
        for result in (server.wait(emptied), server.wait(emptied, "--against", server.config), server.doctor(emptied)):
            assert (result.exit_code, "install it on every key server" in result.output) == (1, True)
            assert "client's copy" not in result.output

        server.install(emptied)
        assert server.served() == {}
        assert server.wait(emptied).exit_code == 0
        assert "install it" not in server.doctor(emptied).output


def test_wait_fails_if_a_file_with_other_applications_has_not_revoked_this_one(server):
    assert server.wait(File(settings=f'[developers]\nbank = "{public("bob")}"')).exit_code == 1


@pytest.mark.parametrize(
    ("file", "warning"),
    [
        (File("", (LEAKED, CURRENT)), "still refused to image second-image"),
        (File("", (LEAKED, ("second-image", "leaked", "new"))), "still refused to image second-image"),
        (File("", (LEAKED,), settings=f'recovery = "{"09" * 32}"'), "differs from this file"),
        (File("", (LEAKED,), settings="renew_seconds = 3600"), "differs from this file"),
    ],
    ids=["release", "release-with-the-same-key", "recovery-key", "interval"],
)
def test_wait_warns_until_an_addition_is_installed(tmp_path, file, warning):
    with OperatedServer(tmp_path, File("", (LEAKED,))) as server:
        result = server.wait(file)
        assert (result.exit_code, warning in result.stderr) == (0, True)
        server.install(file)
        assert server.wait(file).stderr == ""


@pytest.mark.parametrize(("key", "exit_code"), [("leaked", 1), ("current", 0)])
def test_order_of_releases_counts_only_if_they_share_a_key(tmp_path, key, exit_code):
    releases = LEAKED, ("second-image", key, "new")
    reordered = File("", releases[::-1])
    with OperatedServer(tmp_path, File("", releases)) as server:
        assert "the order of the releases: changed" in server.check(reordered)
        assert server.wait(reordered).exit_code == exit_code
        assert ("in a different order" in server.doctor(reordered).output) == bool(exit_code)


def test_wait_accepts_a_copy_without_the_signed_releases_but_says_so(tmp_path):
    with OperatedServer(tmp_path, File("ann", (LEAKED,))) as server:
        result = server.wait(copy := File("ann", settings='releases = "signed.toml"'))
        assert (result.exit_code, "are not verified" in result.stderr) == (0, True)
        assert server.wait(copy._replace(developer="bob")).exit_code == 1
        (tmp_path / "signed.toml").touch()
        assert server.wait(copy).exit_code == 1


@pytest.mark.parametrize("files", [[File()], [File(), File("ann")], [File("bob", (LEAKED,), "ann")]])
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


def test_report_names_no_other_application_and_no_unpublished_image(server):
    for apps, private in (([], APP), ([APP], "first-image"), ([APP], public("current")), ([APP], "VALUE")):
        assert (
            private not in server.http.post("/access", json={"apps": apps, "nonce": "0" * 32}).raise_for_status().text
        )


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
        assert errors(KMSClient(urls).get_access(service.applications), service) == ["access (key server 3)"]
    assert errors({urls[2]: UnavailableError("no response")}, service) == ["access"]


RULES = TokenRules(jwks="jwks.json", issuer="issuer", audience="kms")
OPEN = Release(app_id=APP, image_digest="one")


@pytest.mark.parametrize(
    "change",
    [
        {"tokens": None},
        {"tokens": RULES.model_copy(update={"audience": "other"})},
        {"releases": {APP: (Release(app_id=APP, image_digest="one", claims={"project": "ours"}),)}},
    ],
    ids=["no-issuer", "audience", "claims"],
)
def test_tokens_count_as_access(tmp_path, change):
    server, *_ = holders(tmp_path)
    configure(server, tokens=RULES, releases={APP: (OPEN,)})
    new = replace(server.service, **change)
    with served([server]) as urls:
        reports = KMSClient(urls).get_access([APP])
    assert (errors(reports, server.service), errors(reports, new)) == ([], [APP])
    assert next(predict_access(reports, None, new)).text.endswith("any claims) loses access")


@pytest.mark.parametrize(("jwks", "text"), [("next/jwks.json", "nobody gains"), ("other.json", "whoever controls")])
def test_check_warns_about_another_source_of_token_keys(tmp_path, jwks, text):
    server, *_ = holders(tmp_path)
    configure(server, tokens=RULES, releases={APP: (OPEN,)})
    new = replace(server.service, tokens=RULES.model_copy(update={"jwks": jwks}))
    with served([server]) as urls:
        [finding] = predict_access(KMSClient(urls).get_access([APP]), server.service, new)
    assert finding.text.startswith(text)


@pytest.mark.parametrize("count", [MAX_APPS_PER_REQUEST, MAX_APPS_PER_REQUEST + 1])
def test_all_applications_are_verified_however_many_requests_that_takes(tmp_path, count):
    server, *_ = holders(tmp_path)
    configure(server, releases={f"app-{n}": (Release(app_id=f"app-{n}", image_digest="one"),) for n in range(count)})
    with served([server]) as urls:
        reports = KMSClient(urls).get_access(server.service.applications)
    assert errors(reports, server.service) == []
    assert len(errors(reports, replace(server.service, releases={}))) == count
