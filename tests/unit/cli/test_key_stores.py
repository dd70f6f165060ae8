"""Key stores through the CLI (Vault, OpenBao, Infisical, Vault Transit, PKCS#11): moves, logins and errors."""

import asyncio
import json
import os
import re
import time
from base64 import b64decode, b64encode
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from shlex import quote
from socket import SO_REUSEADDR, SOL_SOCKET, socket
from threading import Timer
from urllib.parse import urlsplit

import jwt
import pkcs11
import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from cmkms.config.key_reference import parse_key_reference
from cmkms.core.errors import UnavailableError
from cmkms.daemon.key_loader import KeyLoader
from cmkms.daemon.startup import load_keys
from cmkms.keys.file import generate_key, load_key_file
from cmkms.keys.key_stores import KeyStores, Owner
from cmkms.keys.stores.store import SILENT, StoreTable
from cmkms.keys.stores.vault import Vault
from cmkms.keys.stores.vault_transit import Transit
from cmkms.keys.types import signed_by
from cmkms.monitoring.logs import Log
from cmkms.replica.home.key_deletion import copies_of
from cmkms.replica.home.key_loading import open_shares
from tests.support.guard_records import SIGNERS
from tests.support.key_stores import SOFTHSM, InfisicalStandIn, OpenBao, make_token
from tests.support.operator import Operator
from tests.support.ports import free_port
from tests.support.web_server import web
from tests.unit.cli.samples import NODES

pytestmark = pytest.mark.heavy

REAL = os.environ.get("CMKMS_TEST_KEY_STORE", "")
"""An optional real key store to test, such as `vault:secret/test`. `REAL_TABLE` is a file with its settings."""
REAL_TABLE = os.environ.get("CMKMS_TEST_KEY_STORE_TABLE", "")

SECRET = "s3cret-id"


@dataclass
class StoreUnderTest:
    """A key store under test, with its configuration and hooks that revoke access or delete the key."""

    reference: str
    table: str
    passphrase: str
    deny: Callable[[], object]
    forget: Callable[[], object]


@pytest.fixture(scope="module")
def server():
    with closing(OpenBao()) as server:
        yield server


@pytest.fixture
def bao(server):
    """An empty OpenBao, set up as in docs/reference/KEY_STORES.md."""
    server.ask("DELETE", "sys/mounts/secret")
    server.do("POST", "sys/mounts/secret", {"type": "kv", "options": {"version": "2"}})
    server.allow({"secret/data/validator": ["create", "read"], "secret/data/passphrase": ["read"]})
    server.ask("DELETE", "sys/auth/approle")
    server.add_role("cmkms", SECRET)
    return server


@pytest.fixture
def infisical():
    with closing(InfisicalStandIn()) as store:
        store.identities["cmkms"] = SECRET
        yield store


@pytest.fixture(params=["bao", "infisical"])
def used(request):
    store = request.getfixturevalue(request.param)
    if request.param == "infisical":
        store.secrets["prod", "/mpc", "passphrase"] = ["correct horse"]
        return StoreUnderTest(
            "lux-kms:validator", lux(store), "lux-kms:passphrase", store.may.clear, store.secrets.clear
        )
    store.do("POST", "secret/data/passphrase", {"data": {"passphrase": "correct horse"}})
    return StoreUnderTest(
        "vault:secret/validator",
        vault(store),
        "vault:secret/passphrase",
        lambda: store.allow({"secret/data/another": ["read"]}),
        lambda: store.do("DELETE", "secret/metadata/validator"),
    )


def vault(store, addr="", login=f'role_id = "cmkms"\nsecret_id = "{SECRET}"'):
    return f"[vault]\naddr = {addr or repr(store.url)}\n{login}\n"


def lux(store):
    return (
        f'[lux-kms]\nsite_url = "{store.url}/api"\nproject_id = "{store.PROJECT}"\nenvironment = "prod"\n'
        f'secret_path = "/mpc"\nclient_id = "cmkms"\nclient_secret = "{SECRET}"\n'
    )


def move(operator, reference="vault:secret/validator"):
    return operator.at_home("key", "move", "--to", reference, "--backed-up")


def moved(operator, table, reference="vault:secret/validator"):
    operator.append(table)
    ran = move(operator, reference)
    assert ran.code == 0, ran.err


def test_key_moved_to_a_store_signs(ready, used):
    key = load_key_file(ready.key_file)
    moved(ready, used.table, used.reference)
    assert not ready.key_file.exists()
    assert ready.loaded().key.sign(b"vote") == key.sign(b"vote")
    # Moving the same key from the next replica succeeds, because it is already there.
    assert move(ready, used.reference).code == 0
    assert "still holds the key" in move(ready, "priv/here.json").out
    shown = ready.at_home("config", "show").out
    assert (SECRET in shown, "(not shown)" in shown) == (False, True)


def test_passphrase_from_a_store_unlocks_an_encrypted_file(ready, used):
    key = load_key_file(ready.key_file)
    table = f'{used.table}[encrypted-file]\npassphrase = "{used.passphrase}"\n'
    moved(ready, table, "encrypted-file:priv/key")
    assert ready.loaded().key.sign(b"vote") == key.sign(b"vote")


def test_access_denied_is_transient_but_missing_key_is_permanent(ready, used):
    moved(ready, used.table, used.reference)
    used.forget()
    assert "no such secret" in ready.refused("key", "check")
    used.deny()
    assert "was denied" in ready.at_home("key", "check").failed


def test_plaintext_transport_and_readable_credentials_are_refused(ready, used):
    # 0.0.0.0 is not a loopback address, but a connection to it would stay on this machine.
    ready.append(used.table.replace("127.0.0.1", "0.0.0.0"))  # noqa: S104 - nothing listens there
    assert "over the network in plaintext" in move(ready, used.reference).refused
    ready.config_file.chmod(0o644)
    assert f"run: chmod 600 {quote(str(ready.config_file))}" in move(ready, used.reference).refused


# ------------------------------------------------------------------------------------------ connection and login errors


def test_outage_is_reported_as_transient(ready, infisical):
    moved(ready, lux(infisical), "lux-kms:validator")
    for trouble in ("reset", "cut", "early", "busy", "broken", "page", "long"):
        infisical.trouble = [trouble]
        ran = ready.at_home("key", "show")
        assert (ran.code, f"at {infisical.url}: " in ran.err) == (1, True), ran.err
    assert "the response is larger than" in ran.err
    infisical.identities.clear()
    assert "and whether the identity is locked out" in ready.at_home("key", "show").failed
    infisical.close()
    with socket() as kept:
        # Reserve the port so that another test's server cannot take it.
        kept.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
        kept.bind(("127.0.0.1", urlsplit(infisical.url).port))
        assert "cannot connect: Connection refused" in ready.at_home("key", "show").failed


def test_credentials_are_sent_only_to_a_trusted_server(ready, infisical):
    infisical.encrypt(ready.home)
    ready.append(lux(infisical).replace("http://", "https://"))
    ran = move(ready, "lux-kms:validator")
    assert (ran.code, "its certificate is not trusted" in ran.err, infisical.asked) == (1, True, [])
    ready.append('ca_file = "ca.pem"\n')
    assert move(ready, "lux-kms:validator").code == 0


def test_client_certificate_is_sent(ready, infisical):
    infisical.encrypt(ready.home, both_ways=True)
    ready.append(lux(infisical).replace("http://", "https://") + 'ca_file = "ca.pem"\n')
    ran = move(ready, "lux-kms:validator")
    assert (ran.code, infisical.asked) == (1, [])
    ready.append('client_cert = "ca.pem"\n')
    assert "[infisical] client_cert: cannot load the file" in move(ready, "lux-kms:validator").refused
    ready.edit('client_cert = "ca.pem"', 'client_cert = "server.pem"')
    assert move(ready, "lux-kms:validator").code == 0


def test_store_is_reached_through_http_proxy(ready, infisical, monkeypatch):
    monkeypatch.setenv("http_proxy", infisical.url)
    table = lux(infisical).replace(infisical.url, "http://infisical.test") + "plain_http = true\n"
    moved(ready, table, "lux-kms:validator")


def test_locked_role_is_distinguished_from_wrong_secret(ready, bao):
    moved(ready, vault(bao))
    ready.edit(SECRET, "wrong")
    wrong = ready.at_home("key", "check")
    assert (wrong.code, ("access denied: the AppRole login was rejected") in wrong.err, '"wrong"' in wrong.err) == (
        2,
        True,
        False,
    )
    bao.lock("cmkms")
    ready.edit("wrong", SECRET)
    assert "the role is temporarily locked out" in ready.at_home("key", "check").failed


def test_unavailable_store_does_not_hide_error_of_another_chain(ready, bao):
    chains = "".join(
        f'[[chain]]\nid = "{name}"\nkey = "{key}"\nvalidator_addr = "unix:///{name}"\n'
        for name, key in (("one", "vault:secret/validator"), ("two", "priv/missing.json"))
    )
    ready.config_file.write_text(f'id = "a"\npeer = "a=10.0.0.10:1"\n{vault(bao)}{chains}')
    bao.lock("cmkms")
    ran = ready.at_home("key", "check")
    assert (ran.code, "one: vault at" in ran.err, "two: " in ran.err) == (2, True, True)


def test_next_address_is_tried_if_one_is_offline(ready, bao):
    moved(ready, vault(bao, f'["http://127.0.0.1:{free_port()}", "{bao.url}/v1/"]'))


def test_malformed_port_is_a_configuration_error(ready):
    ready.append('[vault]\naddr = "https://127.0.0.1:82OO"\n')
    assert "[vault] addr: expected https://HOST:PORT" in move(ready).refused


def test_agent_token_file_must_be_private(ready, bao):
    login = bao.do("POST", "auth/token/create", {"policies": ["cmkms"]})
    token = ready.write_secret("token", login["auth"]["client_token"])
    token.chmod(0o640)
    ready.append(vault(bao, login='token = "file:priv/token"'))
    assert "must be private to its owner" in move(ready).refused
    token.chmod(0o600)
    assert move(ready).code == 0


def test_token_renewed_by_agent_is_reread(ready, bao):
    def renew():
        token = bao.do("POST", "auth/token/create", {"policies": ["cmkms"]})["auth"]["client_token"]
        ready.write_secret("token", token)
        return token

    first = renew()
    store = Vault(StoreTable("vault", ready.home, {"addr": bao.url, "token": "file:priv/token"}))
    store.create_secret("secret/validator", "kept")
    bao.do("POST", "auth/token/revoke", {"token": first})
    renew()
    assert store.read("secret/validator") == b"kept"


@pytest.mark.parametrize("at_socket", [False, True])
def test_agent_with_auto_auth_needs_no_token(ready, bao, tmp_path, at_socket):
    ready.append(vault(bao, login=""))
    assert "[vault] has no token, role or role_id" in move(ready).failed
    with bao.agent(tmp_path, "cmkms", SECRET, tmp_path / "agent.sock" if at_socket else None) as url:
        ready.edit(bao.url, url)
        assert move(ready).code == 0


@pytest.mark.parametrize("token", ["hvs.first\nhvs.second", "hvs.\u2019second"])
def test_malformed_token_is_not_echoed(ready, bao, token):
    ready.append(vault(bao, login='token = "file:priv/token"'))
    ready.write_secret("token", token)
    ran = move(ready)
    assert (ran.code, "the token is not a single line of ASCII" in ran.err, "second" in ran.err) == (2, True, False)


def test_fallback_copy_of_a_replaced_key_is_kept(ready, bao):
    moved(ready, vault(bao))
    ready.write_secret("passphrase", "correct horse")
    ready.append('fallback = "encrypted-file"\n[encrypted-file]\npassphrase = "file:priv/passphrase"\n')
    config = ready.config()
    stores = KeyStores(ready.home, config.key_stores)
    owner = Owner(config.id, config.chains[0].id)
    first, _ = stores.load_for_service(config.chains[0].key, owner, waits=False)
    unpinned = parse_key_reference("vault:secret/validator", ready.home)
    bao.do("DELETE", "secret/metadata/validator")
    stores.create(unpinned, owner, generate_key())
    stores.load_for_service(unpinned, owner, waits=False)
    assert len(copies_of(first.pub_key, config.home)) == 1


def test_fallback_that_depends_on_the_same_store_is_refused(ready, bao):
    moved(ready, vault(bao))
    bao.do("POST", "secret/data/passphrase", {"data": {"passphrase": "correct horse"}})
    ready.append('fallback = "encrypted-file"\n[encrypted-file]\npassphrase = "openbao:secret/passphrase"\n')
    ran = ready.at_home("config", "check")
    assert "the fallback copy's passphrase is in openbao:secret/passphrase" in ran.refused


# ------------------------------------------------------------------------------------------- paths and existing secrets


def test_key_is_not_written_to_kv_version_1_engine(ready, bao):
    bao.ask("POST", "sys/mounts/old", {"type": "kv", "options": {"version": "1"}})
    bao.allow({"old/*": ["create", "read", "update", "list"]})
    ready.append(vault(bao))
    assert ("nothing was written, because old/ is not a KV version 2 engine") in move(
        ready, "vault:old/validator"
    ).refused
    assert (bao.ask("GET", "old/data/validator")[0], ready.key_file.exists()) == (404, True)


def test_existing_secret_is_not_overwritten(ready, bao):
    bao.do("POST", "secret/data/validator", {"data": {"user": "a", "password": "b"}})
    ready.append(vault(bao))
    assert "already exists and will not be overwritten" in move(ready).refused
    assert ready.key_file.exists()


def test_doubled_slash_in_a_name_is_reported_as_a_typo(ready, bao):
    """OpenBao would redirect the request, and HashiCorp Vault would reject it."""
    ready.append(vault(bao))
    assert "expected vault:MOUNT/PATH" in move(ready, "vault:secret//validator").refused
    assert ready.key_file.exists()


def test_redirect_to_another_path_is_not_followed(ready):
    with web(lambda *_: (301, b"", ("Location", "/v1/elsewhere"))) as url:
        ready.append(f'[vault]\naddr = "{url}"\n')
        assert "redirects to another path or an invalid URL; check the name" in move(ready).failed
    assert ready.key_file.exists()


def test_deleted_and_destroyed_secrets_get_different_advice(ready, bao):
    moved(ready, vault(bao))
    bao.do("DELETE", "secret/data/validator")
    assert "vault kv undelete -versions=1 secret/validator" in ready.refused("key", "check")
    bao.do("PUT", "secret/destroy/validator", {"versions": [1]})
    ran = ready.at_home("key", "check")
    assert (ran.code, "vault kv put secret/validator @" in ran.err, "undelete" in ran.err) == (2, True, False)


def test_invalid_name_is_not_reported_as_existing_secret(ready, infisical):
    infisical.capitals = True
    ready.append(lux(infisical))
    assert "if it requires uppercase names, try infisical:VALIDATOR" in move(ready, "lux-kms:validator").refused
    assert move(ready, "lux-kms:VALIDATOR").code == 0


def test_mount_can_contain_slashes(ready, bao):
    bao.ask("POST", "sys/mounts/teams/validators", {"type": "kv", "options": {"version": "2"}})
    bao.allow({"teams/validators/data/one": ["create", "read"]})
    moved(ready, f'{vault(bao)}mount = "teams/validators/"\n', "vault:teams/validators/one")


# ------------------------------------------------------------------------------------------------------------ JWT login


def test_jwt_login_needs_no_stored_secret(ready, bao):
    issuer = Ed25519PrivateKey.generate()
    public = issuer.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    bao.ask("POST", "sys/auth/nomad", {"type": "jwt"})
    bao.do("POST", "auth/nomad/config", {"jwt_validation_pubkeys": [public]})
    role = {"role_type": "jwt", "user_claim": "sub", "bound_subject": "node-0", "token_policies": "cmkms"}
    bao.do("POST", "auth/nomad/role/cmkms", role)
    file = ready.home / "jwt"
    now = int(time.time())
    times = {"iat": now, "exp": now + 600}
    file.write_text(jwt.encode({"sub": "node-1"} | times, jwt.Key.load(issuer, "EdDSA"), algorithm="EdDSA"))
    ready.append(vault(bao, login='role = "cmkms"\njwt_file = "jwt"\nauth_mount = "nomad/"'))
    assert f"the token in {file} is not accepted" in move(ready).failed
    file.write_text(jwt.encode({"sub": "node-0"} | times, jwt.Key.load(issuer, "EdDSA"), algorithm="EdDSA"))
    assert move(ready).code == 0


# -------------------------------------------------------------------------------------------------------- Vault Transit


@pytest.fixture
def transit(bao):
    """Vault's Transit engine. The first import waits for an RSA wrapping key, which can take 30 s."""
    bao.allow(bao.mount_transit())
    return bao


@pytest.mark.slow
def test_key_moved_to_transit_cannot_be_exported(ready, transit):
    key = load_key_file(ready.key_file)
    moved(ready, vault(transit), "vault-transit:validator")
    assert not ready.key_file.exists()
    assert ready.loaded().key.sign(b"vote") == key.sign(b"vote")
    assert transit.ask("GET", "transit/export/signing-key/validator")[0] == 400
    assert "a key cannot be exported from this store" in move(ready).refused


@pytest.mark.slow
def test_key_generated_in_transit_warns_that_it_cannot_be_exported(ready, transit):
    ready.append(vault(transit))
    ready.prepend('key = "vault-transit:new"')
    assert "This key cannot be exported" in ready.at_home("key", "generate").out


@pytest.mark.slow
async def test_rate_limited_extension_is_held_although_short_messages_are_signed(tmp_path):
    key = generate_key()
    extension = bytes(2000)
    throttled = [429] * 3

    def answer(method, _path, body):
        versions = {"1": {"public_key": b64encode(key.pub_key).decode()}}
        data = {"type": "ed25519", "derived": False, "keys": versions}
        status = 200
        if method == "POST":
            message = b64decode(json.loads(body)["input"])
            data = {"signature": f"vault:v1:{b64encode(key.sign(message)).decode()}"}
            status = throttled.pop() if throttled and message == extension else 200
        return status, json.dumps({"data": data}).encode()

    with web(answer) as url:
        remote = Transit(StoreTable("vault", tmp_path, {"addr": url})).load("validator", "", SILENT)
        signature = asyncio.get_running_loop().create_future()
        remote.begin()
        remote.sign_soon(extension, signature.set_result)
        assert (await signature, throttled) == (key.sign(extension), [])
        remote.end()


def test_policy_that_denies_signing_fails_the_key_check(ready, transit):
    transit.do("POST", "transit/keys/read-only", {"type": "ed25519"})
    transit.allow({"transit/keys/read-only": ["read"]})
    ready.append(vault(transit))
    ready.prepend('key = "vault-transit:read-only"')
    assert "no policy allows it to update transit/sign/read-only" in ready.at_home("key", "check").failed
    assert ready.at_home("key", "show").code == 0


def test_malformed_signature_fails_the_key_check(ready):
    versions = {"1": {"public_key": b64encode(generate_key().pub_key).decode()}}
    data = {"type": "ed25519", "derived": False, "keys": versions, "signature": "vault:v1:x"}
    with web(lambda *_: (200, json.dumps({"data": data}).encode())) as url:
        ready.append(f'[vault]\naddr = "{url}"\n')
        ready.prepend('key = "vault-transit:validator"')
        assert "the key store failed" in ready.at_home("key", "check").failed


def test_pinned_key_version_signs_after_transit_rotation(ready, transit):
    transit.do("POST", "transit/keys/made-there", {"type": "ed25519"})
    ready.append(vault(transit))
    ready.prepend('key = "vault-transit:made-there"')
    first = ready.loaded().key
    ready.edit("made-there", f"made-there#{first.pub_key.hex()}")
    transit.do("POST", "transit/keys/made-there/rotate")
    assert ready.loaded().key.sign(b"vote") == first.sign(b"vote")


@pytest.mark.parametrize("least", [{"min_encryption_version": 2}, {"min_decryption_version": 2}])
def test_disallowed_key_version_is_reported_with_its_remedy(ready, transit, least):
    name = f"old-{next(iter(least))}"
    path = f"transit/keys/{name}"
    transit.do("POST", path, {"type": "ed25519"})
    ready.append(vault(transit))
    ready.prepend(f'key = "vault-transit:{name}"')
    key = ready.loaded().key
    ready.edit(name, f"{name}#{key.pub_key.hex()}")
    transit.do("POST", f"{path}/rotate")
    transit.do("POST", f"{path}/config", least)
    remedy = f"vault write {path}/config min_decryption_version=1 min_encryption_version=1"
    assert remedy in ready.at_home("key", "check").failed
    with pytest.raises(UnavailableError):
        key.sign(b"vote")
    with pytest.raises(UnavailableError, match=remedy):
        key.sign(b"vote")
    transit.do("POST", f"{path}/config", {"min_decryption_version": 1, "min_encryption_version": 1})
    assert signed_by(key.pub_key, b"vote", key.sign(b"vote"))


# -------------------------------------------------------------------------------------------------------------- PKCS#11


@pytest.fixture
def softhsm(tmp_path, monkeypatch):
    """SoftHSM with a token labeled `cmkms` and two tokens that share a label."""
    for name, value in make_token(tmp_path, SECRET, "twin", "twin").items():
        monkeypatch.setenv(name, value)
    module = pkcs11.lib(str(SOFTHSM))
    module.reinitialize()  # SoftHSM reads its configuration when it is initialized.
    yield
    module.finalize()


def test_key_file_is_kept_while_the_device_does_not_sign(ready, softhsm):
    key_file = ready.key_file.read_text()
    moved(ready, f'[pkcs11]\nmodule = "{SOFTHSM}"\ntoken = "cmkms"\npin = "{SECRET}"\n', "pkcs11:validator")
    ready.write_secret(ready.key_file.name, key_file)
    token = pkcs11.lib(str(SOFTHSM)).get_token(token_label="cmkms")
    with token.open(rw=True, user_pin=SECRET) as session:
        session.get_key(pkcs11.ObjectClass.PRIVATE_KEY)[pkcs11.Attribute.SIGN] = False

    checked = ready.refused("key", "check")
    assert ("CKA_SIGN" in checked, "unused copy" in checked) == (True, False)
    assert "CKA_SIGN" in move(ready, "pkcs11:validator").refused
    assert ready.key_file.exists()

    assert move(ready, str(ready.key_file)).code == 0
    assert ready.at_home("key", "check").code == 0


def test_missing_or_wrong_pkcs11_settings_are_reported(ready, softhsm):
    ready.append(f'[pkcs11]\nmodule = "{SOFTHSM}"\ntoken = "cmkms"\n')
    move = ("key", "move", "--to", "pkcs11:validator", "--backed-up")
    assert "[pkcs11] pin is missing" in ready.refused(*move)
    ready.append('pin = "wrong"\n')
    assert "the PIN was rejected" in ready.refused(*move)
    ready.edit('"wrong"', f'"{SECRET}"')
    ready.edit('"cmkms"', '"other"')
    assert f"the tokens visible to user {os.geteuid()} are" in ready.at_home(*move).failed
    ready.edit('"other"', '"twin"')
    ran = ready.at_home(*move)
    assert (ran.code, "several tokens have this label" in ran.err, ready.key_file.exists()) == (2, True, True)
    serial = re.search("serial = '([^']+)'", ran.err)[1]
    ready.append(f'serial = "{serial}"\n')
    assert ready.at_home(*move).code == 0


@pytest.fixture
def real_store(bao):
    """The settings and key prefix of the store that the environment names, or else of the local OpenBao."""
    if REAL:
        return Path(REAL_TABLE).read_text(), REAL
    bao.allow({"secret/data/test-*": ["create", "read"]})
    return vault(bao), "vault:secret/test"


def test_real_store_signs(ready, real_store):
    table, prefix = real_store
    key = load_key_file(ready.key_file)
    moved(ready, table, f"{prefix}-{key.address}")
    assert ready.loaded().key.sign(b"vote") == key.sign(b"vote")


def test_shares_are_encrypted_with_a_per_replica_secret(operator, bao, tmp_path):
    """Once access to the secret is revoked, a stolen disk does not reveal the share."""
    homes = tmp_path / "homes"
    assert operator.run("import", str(SIGNERS / "tmkms"), "--shares", *NODES, "--out", str(homes)).code == 0
    replica = Operator(homes / "a")
    home = replica.home
    config = replica.config_file
    replica.append(vault(bao))
    bao.allow({"secret/data/a": ["create", "read"]})

    def sealed_by(source):
        return replica.at_home("shares", "seal", "--by", source)

    def share():
        [file] = home.glob("data/*/share-*")
        return file.read_bytes()

    plain = share()
    assert "expected the passphrase's source" in sealed_by("correct horse").err
    assert share() == plain
    assert "newly generated" in sealed_by("vault:secret/a").out
    first = share()
    assert (first.startswith(b'{"form"'), 'sealed_by = "vault:secret/a"' in config.read_text()) == (True, True)
    out = tmp_path / "key.json"
    combine = ("shares", "combine", str(home), str(homes / "b"), "--out", str(out))

    # Reseal with another secret and simulate a crash before config.toml is written. Rerunning completes it.
    replica.write_secret("passphrase", "correct horse")
    before = config.read_text()
    assert sealed_by("file:priv/passphrase").code == 0
    config.write_text(before)
    assert operator.run(*combine).code == 2
    assert sealed_by("file:priv/passphrase").code == 0
    assert sealed_by("vault:secret/a").code == 0

    bao.allow({"secret/data/another": ["read"]})
    refused = operator.run(*combine)
    assert (refused.code, "access to secret/a was denied" in refused.err, out.exists()) == (1, True, False)
    bao.allow({"secret/data/a": ["read"]})
    assert operator.run(*combine).code == 0

    # A replica that starts while the store is offline waits for it.
    bao.seal()
    unsealing = Timer(1.0, bao.unseal)
    unsealing.start()
    loaded = replica.config()
    keys, errors = load_keys(loaded, KeyLoader(Log()), {})
    assert not errors
    assert keys.shares["golden-1"].epochs
    unsealing.join()
    # Reopening the shares, as after a peer list change, does not need the store.
    bao.seal()
    assert open_shares(loaded, "golden-1").epochs
