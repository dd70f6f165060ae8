"""Key server configuration: parsing and validating `kms.toml`, its defaults, and releases files."""

from pathlib import Path

import pytest
from typer.main import get_command

from cmkms.cli.commands.secrets.server import kms_server
from cmkms.core.errors import ConfigError
from cmkms.secrets.config import DEV_CHAIN, check_service, read_service
from cmkms.secrets.publications import read_releases
from cmkms.secrets.releases import check_distinct
from cmkms.secrets.server.key_server import Options

DIGEST = "ab" * 32


def test_development_server_port_comes_from_the_server_list(tmp_path):
    for number, operator in read_service(None, DEV_CHAIN).operators.items():
        address = Options(int(number), DEV_CHAIN, Path()).address(None)
        assert (address.host, f"http://localhost:{address.port}") == ("127.0.0.1", operator.url)
    own = read(tmp_path, '[[operator]]\nid = 1\nurl = "http://localhost:8000"\n').operators["1"]
    assert Options(1, DEV_CHAIN, Path()).address(own).port == 8000
    assert str(Options(node_id=7, chain_id=1, home=Path(), host="10.0.0.7").address(None)) == "10.0.0.7:8000"


def test_replaced_bind_mounted_file_is_rejected(tmp_path):
    """Compose mounts the file's inode, while an editor saves by replacing the file."""
    read(tmp_path, '[[operator]]\nid = 1\nurl = "http://localhost:8000"\n')
    with (tmp_path / "kms.toml").open() as mounted:
        (tmp_path / "kms.toml").unlink()
        with pytest.raises(ConfigError, match="was replaced outside this container"):
            read_service(Path(f"/proc/self/fd/{mounted.fileno()}"), DEV_CHAIN)


def test_kubernetes_service_variable_is_not_parsed_as_port(monkeypatch):
    command = get_command(kms_server)
    monkeypatch.setenv("KMS_PORT", "tcp://10.0.0.1:8000")
    assert command.make_context("kms-server", []).params["port"] == 0
    monkeypatch.setenv("KMS_PORT", "8001")
    assert command.make_context("kms-server", []).params["port"] == 8001


def test_private_key_is_hidden_from_repr():
    assert "s3cret" not in repr(Options(node_id=1, chain_id=1, home=Path(), private_key="s3cret"))


def read(folder, text):
    path = folder / "kms.toml"
    path.write_text(text)
    return read_service(path, DEV_CHAIN)


def test_byte_order_mark_is_accepted(tmp_path):
    (tmp_path / "kms.toml").write_text("renew_seconds = 77", encoding="utf-8-sig")
    assert read_service(tmp_path / "kms.toml", DEV_CHAIN).interval == 77


@pytest.mark.parametrize("value", ["90", '"90"', '"1m30s"'])
def test_renewal_interval_is_a_number_or_a_duration(tmp_path, value):
    (tmp_path / "kms.toml").write_text(f"renew_seconds = {value}")
    assert read_service(tmp_path / "kms.toml", DEV_CHAIN).interval == 90


def release(app, digest, more=""):
    return f'[[release]]\napp_id = "{app}"\nimage_digest = "{digest}"\n{more}\n'


def test_application_can_have_several_releases():
    releases = read_releases(release("shop", DIGEST.upper()) + release("shop", "sha256:" + "cd" * 32))
    assert [release.image_digest for release in releases] == [f"sha256:{DIGEST}", "sha256:" + "cd" * 32]
    with pytest.raises(ConfigError, match="two releases of shop have the same image_digest"):
        check_distinct([*releases, *read_releases(release("shop", f"sha256:{DIGEST}"))], lambda _: False)


def test_single_brackets_for_array_of_tables_are_explained():
    with pytest.raises(ConfigError, match=r"release: expected a list .* each start with \[\[ \]\]"):
        read_releases(release("shop", DIGEST).replace("[[release]]", "[release]"))


@pytest.mark.parametrize("url", ["http://[::1", "http://localhost:abc", "http://", "ftp://a", "\u00e9"])
def test_invalid_url_is_rejected_with_its_location(tmp_path, url):
    with pytest.raises(ConfigError, match="operator, entry 1, url: expected http://HOST:PORT"):
        read(tmp_path, f'[[operator]]\nid = 1\nurl = "{url}"\n')


def test_one_token_must_not_match_two_applications():
    def check(*claims):
        releases = [read_releases(release(app, DIGEST, more))[0] for app, more in zip("ab", claims, strict=True)]
        check_distinct(releases, lambda one: one.admits_tokens({"project"}))

    check("claims = {}", 'claims = { project = "b" }')
    check("", "")
    with pytest.raises(ConfigError, match="a and b have the same image_digest, so their claims must differ"):
        check("claims = {}", "claims = {}")


def read_with_jwks(folder, jwks):
    return read(folder, f'[jwt]\njwks = "{jwks}"\nissuer = "issuer"\naudience = "kms"\n')


@pytest.mark.parametrize(
    "url",
    ["http://192.0.2.7/k", "HTTP://a.example", "http://localhost.example", "http://127.0.0.1@a.example", "ftp://a"],
)
def test_token_keys_must_not_cross_the_network_unauthenticated(tmp_path, url):
    with pytest.raises(ConfigError, match="use an https URL or a local file"):
        check_service(read_with_jwks(tmp_path, url), tmp_path)


@pytest.mark.parametrize("jwks", ["https://a.example/k", "http://127.0.0.2:8/k", "http://[::1]/k", "jwks.json"])
def test_token_keys_may_come_over_tls_from_loopback_or_from_a_file(tmp_path, jwks):
    service = read_with_jwks(tmp_path, jwks)
    check_service(service, tmp_path)
    assert service.tokens.source == jwks
