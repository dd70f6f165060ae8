"""Key server configuration: parsing and validating `kms.toml`, defaults, and signed releases."""

import subprocess
import sys
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from typer.main import get_command

from cmkms.cli.commands.secrets.server import kms_server
from cmkms.core.errors import ConfigError
from cmkms.secrets.config import DEV_CHAIN, read_service
from cmkms.secrets.encoding import to_base64
from cmkms.secrets.releases import sign_releases
from cmkms.secrets.server.key_server import Options

DIGEST = "ab" * 32


def test_development_server_port_comes_from_the_server_list(tmp_path):
    for number, operator in read_service(None, DEV_CHAIN).operators.items():
        address = Options(int(number), DEV_CHAIN, Path()).address(None)
        assert (address.host, f"http://localhost:{address.port}") == ("127.0.0.1", operator.url)
    own = read(tmp_path, '[[operator]]\nid = 1\nurl = "http://localhost:8000"\n').operators["1"]
    assert Options(1, DEV_CHAIN, Path()).address(own).port == 8000
    assert str(Options(7, 1, Path(), host="10.0.0.7").address(None)) == "10.0.0.7:8000"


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
    assert "s3cret" not in repr(Options(1, 1, Path(), private_key="s3cret"))


def read(folder, text):
    path = folder / "kms.toml"
    path.write_text(text)
    return read_service(path, DEV_CHAIN)


def test_utf16_file_is_accepted(tmp_path):
    (tmp_path / "kms.toml").write_text(release("shop", DIGEST), encoding="utf-16")
    assert "shop" in read_service(tmp_path / "kms.toml", DEV_CHAIN).releases


def release(app, digest, more=""):
    return f'[[release]]\napp_id = "{app}"\nimage_digest = "{digest}"\n{more}\n'


def test_application_can_have_several_releases(tmp_path):
    service = read(tmp_path, release("shop", DIGEST.upper()) + release("shop", "sha256:" + "cd" * 32))
    assert [release.image_digest for release in service.releases["shop"]] == [f"sha256:{DIGEST}", "sha256:" + "cd" * 32]
    with pytest.raises(ConfigError, match="two releases of shop have the same image_digest"):
        read(tmp_path, release("shop", DIGEST) + release("shop", f"sha256:{DIGEST}"))


def test_single_brackets_for_array_of_tables_are_explained(tmp_path):
    with pytest.raises(ConfigError, match=r"release: expected a list .* each start with \[\[ \]\]"):
        read(tmp_path, release("shop", DIGEST).replace("[[release]]", "[release]"))


@pytest.mark.parametrize("url", ["http://[::1", "http://localhost:abc", "http://", "ftp://a", "\u00e9"])
def test_invalid_url_is_rejected_with_its_location(tmp_path, url):
    with pytest.raises(ConfigError, match="operator, entry 1, url: expected http://HOST:PORT"):
        read(tmp_path, f'[[operator]]\nid = 1\nurl = "{url}"\n')


def test_applications_with_same_digest_need_different_claims(tmp_path):
    rules = '[jwt]\njwks = "jwks.json"\nissuer = "https://issuer.example"\naudience = "kms"\n'
    with pytest.raises(ConfigError, match="shop and bank have the same image_digest, so their claims must differ"):
        read(tmp_path, release("shop", DIGEST) + release("bank", DIGEST) + rules)
    apart = release("bank", DIGEST, 'claims = { "submods.gce.project_id" = ["bank-1", "bank-2"] }')
    assert {*read(tmp_path, release("shop", DIGEST) + apart + rules).releases} == {"shop", "bank"}


def test_releases_must_be_signed_by_their_developer(tmp_path):
    developer = Ed25519PrivateKey.generate()
    (tmp_path / "key.pem").write_bytes(developer.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    (tmp_path / "key.pem").chmod(0o600)
    public = to_base64(developer.public_key().public_bytes_raw())
    own = f'releases = "copied.toml"\n[developers]\nshop = "{public}"\n'
    plain = tmp_path / "plain.toml"
    signed = tmp_path / "copied.toml"
    plain.write_text("# by hand\n" + release("shop", DIGEST, 'encrypted_env = "..."') + release("shop", "cd" * 32))

    command = ["kms-client", "sign-releases", plain, "--key-file", tmp_path / "key.pem", "--output", signed]
    subprocess.run([sys.executable, "-m", "cmkms", *command], check=True)
    assert len(read(tmp_path, own).releases["shop"]) == 2
    before = signed.read_text()
    assert (sign_releases(signed, developer.private_bytes_raw()), before[:9]) == (before, "# by hand")
    signed.write_text(before, encoding="utf-16", newline="\r\n")  # as a Windows editor would
    signed.write_text(sign_releases(signed, developer.private_bytes_raw()))
    assert len(read(tmp_path, own).releases["shop"]) == 2
    signed.write_text(before.replace('"..."', '"...."'))
    with pytest.raises(ConfigError, match=r"shop: the release for .* is not signed by its developer"):
        read(tmp_path, own)
    with pytest.raises(ConfigError, match=r"shop: the release for .* is not signed by its developer"):
        read(tmp_path, own.replace('releases = "copied.toml"\n', "") + release("shop", DIGEST))
    signed.write_text(before + release("bank", DIGEST))
    with pytest.raises(ConfigError, match=r"bank: .* has no \[developers\] key for this application"):
        read(tmp_path, own)
