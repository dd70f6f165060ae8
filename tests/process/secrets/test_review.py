"""A publication that would lose secrets is refused, and one that may break an application gets a warning."""

import os
import pty
import subprocess
import sys
from functools import partial

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.secrets import KMSClient, OperatorError
from cmkms.secrets.config import TokenRules
from cmkms.secrets.encoding import to_base64
from tests.support.secrets.key_servers import holders, served
from tests.support.timeouts import within

pytestmark = pytest.mark.heavy

DEVELOPER, SUCCESSOR, APP = (bytes([number]) * 32 for number in range(3))
APP_KEY = to_base64(bytes(SigningKey(APP).verify_key))
KEYS = f'keys = ["{APP_KEY}"]\n'
PUBLIC = 'public_env = { REGION = "north" }\n'
RELEASE = f'[[release]]\napp_id = "bank"\nimage_digest = "one"\n{KEYS}{PUBLIC}'
ENV = b"PASSWORD=swordfish\nAPI_TOKEN=swordfish\n"


def configure(servers, **changes):
    for server in servers:
        server.service = replace(server.service, has_developers_table=True, **changes)


@pytest.fixture
def servers(tmp_path):
    """Two key servers of three, so that both have a publication once it has succeeded."""
    servers = holders(tmp_path)[:2]
    configure(servers, developers=dict.fromkeys(("bank", "shop"), bytes(SigningKey(DEVELOPER).verify_key)))
    for server in servers:
        server.chain_id = 1
    return servers


@pytest.fixture
def urls(servers):
    with served(servers) as urls:
        yield urls


@pytest.fixture
def client(urls):
    client = KMSClient(urls, key=APP)
    assert warnings_for(client, RELEASE, ENV) == []
    return client


def warnings_for(client, releases, env, key=DEVELOPER, remove=()):
    warnings = []
    client.publish(releases, key, env=env, remove=remove, warn=warnings.extend)
    return warnings


REFUSED = {
    "one-secret": (RELEASE, b"PASSWORD=swordfish", "would lose API_TOKEN.*--remove API_TOKEN$"),
    "misspelled-name": (RELEASE, ENV.replace(b"API_", b"AIP_"), "would lose API_TOKEN"),
    "emptied-value": (RELEASE, b"PASSWORD=\nAPI_TOKEN=swordfish", "would lose PASSWORD"),
    "no-env": (RELEASE, None, "would lose API_TOKEN, PASSWORD"),
    "new-image-without-env": (RELEASE.replace("one", "two"), None, "would lose"),
    "empty-env": (RELEASE, b"# nothing\n", "would lose"),
    "empty-ciphertext": (f'{RELEASE}encrypted_env = ""', None, "would lose"),
    "reference": (RELEASE, ENV + b"URL=${PASSWORD}", r"literally in URL \(line 3\)"),
    "plaintext": (f'{RELEASE}encrypted_env = "A=swordfish"', None, "complete output"),
    "too-large": (RELEASE * 40, b"A=" + b"x" * 100_000, "list fewer images"),
}


@pytest.mark.parametrize(("releases", "env", "why"), REFUSED.values(), ids=REFUSED)
def test_publication_that_would_lose_the_secrets_is_refused(client, releases, env, why):
    with pytest.raises(OperatorError, match=why) as refused:
        client.publish(releases, DEVELOPER, env=env)
    assert "swordfish" not in str(refused.value)
    assert len(client.get_history("bank")) == 1


PEM = b"-----BEGIN KEY-----\nswordfish\nswordfish==\n-----END KEY-----\n"
MALFORMED = {
    "malformed-line": (b"A=1\nswordfish\n", "line 2"),
    "only-line": (b"# production\nPASSWORD swordfish\n", "line 2"),
    "colon": (b"PASSWORD: swordfish\n", "line 1"),
    "open-quote": (b'export token="swordfish\n', "line 1"),
    "unquoted-pem": (b"KEY=" + PEM, "line 2"),
    "merge-conflict": (b"<<<<<<< HEAD\nA=swordfish\n=======\nA=1\n>>>>>>> main\n", "line 1"),
    "powershell": ("A=1\r\nswordfish\r\n".encode("utf-16"), "line 2"),
    "latin-1": (b"A=swordfish\xff", "not UTF-8"),
    "nul": (b"A=swordfish\0", "NUL"),
    "trailing-comma": (b'{"A": "swordfish",}', "not a JSON object of strings"),
    "invalid-name": (b'{"A=swordfish": ""}', "contains ="),
    "lone-surrogate": (b'{"A": "swordfish\\ud800"}', "not valid Unicode"),
    "long-variable": (b"A=" + b"swordfish" * 15_000, "128 KiB"),
}
OTHER_FORMATS = {
    "nested-json": (b'{"database": {"password": "swordfish"}}', "not a JSON object of strings"),
    "pem": (PEM, "line 1"),
    "yaml": (b"database:\n  password: swordfish\n", "line 1"),
    "ini": (b"# production\n[database]\npassword = swordfish\n", "line 2"),
    "xml": (b'<database\n  password="swordfish"/>\n', "line 1"),
    "base64": (b"swordfish" * 3 + b"=\n", ""),
    "binary": (b"\x01\xff\nA=swordfish", "not UTF-8"),
    "byte-order-mark": (b"\xff\xfeswordfish!", "line 1"),
    "nul": (b"swordfish\0=1", "NUL"),
}


@pytest.mark.parametrize(("env", "why"), (MALFORMED | OTHER_FORMATS).values(), ids=MALFORMED | OTHER_FORMATS)
def test_other_data_replaces_variables_only_on_request_and_is_published_unchanged(client, env, why):
    with pytest.raises(OperatorError, match=f"{why}.*would lose") as refused:
        client.publish(RELEASE, DEVELOPER, env=env)
    assert len(client.get_history("bank")) == 1
    warnings = warnings_for(client, RELEASE, env, remove=["*"])
    assert warnings_for(client, RELEASE, env) == warnings
    assert (why in "".join(warnings), client.retrieve_secrets("bank").env) == (True, env)
    assert "swordfish" not in f"{refused.value} {warnings}"


def test_secret_is_dropped_once_it_is_named(client):
    with pytest.raises(OperatorError, match="would lose PASSWORD"):
        client.publish(RELEASE, DEVELOPER, env=b"NEW=1", remove=["API_TOKEN"])
    for _ in range(2):
        client.publish(RELEASE, DEVELOPER, env=b"PASSWORD=new", remove=["API_TOKEN"])
    assert client.retrieve_secrets("bank").env == b"PASSWORD=new"


@pytest.mark.parametrize(
    ("old", "new", "lost"),
    [(b'{"db": {"user": "a", "pin": 0}}', b'{"db": {"user": "b"}}', r"db\.pin"), (PEM, ENV, "any current secret")],
)
def test_secrets_in_other_formats_are_not_lost_either(client, old, new, lost):
    client.publish(RELEASE, DEVELOPER, env=old, remove=["*"])
    with pytest.raises(OperatorError, match=f"would lose {lost}"):
        client.publish(RELEASE, DEVELOPER, env=new)


def test_ciphertext_without_names_must_be_kept_or_given_up(client):
    own, other = (f'{RELEASE}encrypted_env = "{client.encrypt("bank", ENV)}"\n' for _ in range(2))
    client.publish(own, DEVELOPER, remove=["*"])
    client.publish(own.replace('"one"', '"two"'), DEVELOPER)
    for releases, env in ((other, None), (RELEASE, ENV)):
        with pytest.raises(OperatorError, match=r"names are not known.*--remove '\*'$"):
            client.publish(releases, DEVELOPER, env=env)


def test_server_that_missed_a_publication_does_not_hide_its_secrets(client, servers):
    stale = servers[0].published.logs
    client.publish(RELEASE, DEVELOPER, env=ENV + b"NEW=1")
    servers[0].published._logs = stale
    client.patience = within(0.5)
    with pytest.raises(OperatorError, match="would lose NEW"):
        client.publish(RELEASE, DEVELOPER, env=ENV)


def test_reordering_releases_gets_a_warning(client):
    other = RELEASE.replace("one", "two")
    assert warnings_for(client, RELEASE + other, ENV) == []
    [warning] = warnings_for(client, other + RELEASE, ENV)
    assert "names no image" in warning


@pytest.mark.parametrize("is_revoked", [False, True])
def test_new_developer_must_give_up_the_unknown_secrets_once(client, servers, is_revoked):
    for server in servers if is_revoked else ():
        server.published.apply_config(replace(server.service, developers={}))
    configure(servers, developers={"bank": bytes(SigningKey(SUCCESSOR).verify_key)})
    with pytest.raises(OperatorError, match="names are not known"):
        client.publish(RELEASE, SUCCESSOR, env=ENV)
    for remove in (["*"], []):
        assert warnings_for(client, RELEASE, ENV, SUCCESSOR, remove) == []


def test_empty_file_is_accepted_if_there_are_no_secrets_to_lose(client):
    shop = RELEASE.replace("bank", "shop")
    empty = b"# none yet\n"
    for _ in range(2):
        assert "defines no variables" in warnings_for(client, shop, empty)[0]


def test_additional_image_may_have_no_secrets(client):
    releases = f'{RELEASE}encrypted_env = "{client.encrypt("bank", ENV)}"\n{RELEASE.replace("one", "two")}'
    assert "image two will get no secrets" in warnings_for(client, releases, None, remove=["*"])


ANNOUNCED = {
    "invalid-public-env": (RELEASE.replace("north", "\\u0000"), ENV, ["public_env: variable REGION contains a NUL"]),
    "only-additions": (RELEASE + RELEASE.replace("one", "two"), ENV + b"NEW=1", []),
    "now-a-secret": (RELEASE.replace(PUBLIC, ""), ENV + b"REGION=north", []),
    "now-public": (RELEASE.replace("REGION", 'API_TOKEN = "a", REGION'), b"PASSWORD=new", []),
    "image": (RELEASE.replace("one", "two"), ENV, ["image one will no longer get its secrets"]),
    "public-variable": (RELEASE.replace(PUBLIC, ""), ENV, ["public variables: REGION"]),
    "key": (RELEASE.replace(KEYS, ""), ENV, ["cannot authenticate", f"will not accept these keys: {APP_KEY}"]),
    "claim": (RELEASE + 'claims = { project = "other" }', ENV, ["different claims: project"]),
}


@pytest.mark.parametrize(("releases", "env", "expected"), ANNOUNCED.values(), ids=ANNOUNCED)
def test_removal_is_announced(client, releases, env, expected):
    for phrase, warning in zip(expected, warnings_for(client, releases, env), strict=True):
        assert phrase in warning
    assert len(client.get_history("bank")) == 2


def test_release_that_nobody_could_use_is_refused(client, servers):
    configure(servers, tokens=TokenRules(jwks="jwks.json", issuer="issuer", audience="kms"))
    assert warnings_for(client, RELEASE, ENV) == []
    with pytest.raises(OperatorError, match="has no keys and accepts no token"):
        client.publish(RELEASE.replace(KEYS, ""), DEVELOPER, env=ENV)


@pytest.mark.usefixtures("client")
def test_key_servers_do_not_learn_the_names_of_secrets(tmp_path):
    assert "API_TOKEN" not in (tmp_path / "node-1" / "data" / "releases.json").read_text()


def test_file_saved_by_powershell_is_published_as_utf8(client):
    assert warnings_for(client, RELEASE, ENV.decode().encode("utf-16")) == []
    assert client.retrieve_secrets("bank").env == ENV


@pytest.mark.parametrize("options", [[], ["--yes"]])
def test_removal_in_a_terminal_needs_its_name_and_never_prompts(client, urls, tmp_path, options):
    key = Ed25519PrivateKey.from_private_bytes(DEVELOPER).private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()
    )
    for name, content in {"key.pem": key, "releases.toml": RELEASE.encode(), ".env": b"PASSWORD=new"}.items():
        (tmp_path / name).touch(0o600)
        (tmp_path / name).write_bytes(content)
    command = [sys.executable, "-m", "cmkms", "kms-client", "release", "releases.toml", "--env", ".env", *options]
    command += ["--key-file", "key.pem", *(f"--url={url}" for url in urls)]
    near, far = pty.openpty()
    with os.fdopen(near, "r+b", 0) as keyboard, os.fdopen(far, "r+b", 0) as terminal:
        keyboard.write(b"n\n")
        publish = partial(subprocess.run, cwd=tmp_path, stdin=terminal, stderr=terminal, check=False)
        assert publish(command).returncode == 2
        assert b"--remove API_TOKEN" in keyboard.read(4096)
        assert publish([*command, "--remove", "API_TOKEN"]).returncode == 0
    assert client.retrieve_secrets("bank").env == b"PASSWORD=new"
