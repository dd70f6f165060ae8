"""Moving a real validator's key through every key store, restarting all three replicas after each move."""

import base64
import json
from contextlib import closing

import pytest

from tests.chain.node import Transport
from tests.support.binaries import COMETBFT_0_38
from tests.support.key_stores import SOFTHSM, InfisicalStandIn, OpenBao, make_token

pytestmark = pytest.mark.realnode

SECRET = "a-s3cret-of-the-store"


@pytest.mark.timeout(600)
def test_every_store_signs_after_all_replicas_restart(make_chain, tmp_path, monkeypatch, figure):
    with closing(OpenBao()) as vault, closing(InfisicalStandIn()) as infisical:
        vault.allow({"secret/data/validator": ["create", "read"], **vault.mount_transit()})
        vault.add_role("cmkms", SECRET)
        infisical.identities["cmkms"] = SECRET
        for name, value in make_token(tmp_path, SECRET).items():
            monkeypatch.setenv(name, value)
        tables = f"""
[encrypted-file]
passphrase = "file:priv/passphrase"
[vault]
addr = "{vault.url}"
role_id = "cmkms"
secret_id = "{SECRET}"
[infisical]
site_url = "{infisical.url}"
project_id = "{infisical.PROJECT}"
client_id = "cmkms"
client_secret = "{SECRET}"
[pkcs11]
module = "{SOFTHSM}"
token = "cmkms"
pin = "{SECRET}"
"""
        chain = make_chain(COMETBFT_0_38, Transport.TCP, consensus={"timeout_commit": "500ms"})
        cluster = chain.cluster
        key = cluster.replica("node-0").key_file.read_text()
        for home in homes(cluster):
            (home / "config.toml").write_text((home / "config.toml").read_text() + tables)
            (home / "priv" / "passphrase").write_text(SECRET)
            (home / "priv" / "passphrase").chmod(0o600)
        chain.start(height=3)
        places = ("encrypted-file:priv/key", "vault:secret/validator", "infisical:validator", "pkcs11:validator")
        for place in (*places, "vault-transit:validator"):
            if place == "vault-transit:validator":
                # A key cannot be exported from an HSM, so restore it from the backup first.
                for home in homes(cluster):
                    put_back(home, key)
            for member, home in zip(cluster.members, homes(cluster), strict=True):
                cluster.replica(member).command("key", "move", "--to", place, "--backed-up", "--home", str(home))
            chain.restart_replicas()
            chain.grow(3)
        assert not [
            path for home in homes(cluster) for path in home.rglob("*") if path.name == "priv_validator_key.json"
        ]
        reported = "".join((cluster.replica(member).log_file).read_text() for member in cluster.members)
        assert "loaded the consensus key" in reported
        assert not [secret for secret in (SECRET, *secrets_of(key), *infisical.tokens) if secret in reported]
        figure(str(chain.check()))


def put_back(home, key):
    """Restore the key file and remove the key reference from the configuration."""
    file = home / "priv" / "priv_validator_key.json"
    config = home / "config.toml"
    file.write_text(key)
    file.chmod(0o600)
    lines = [line for line in config.read_text().splitlines(keepends=True) if not line.startswith("key = ")]
    config.write_text("".join(lines))


def homes(cluster):
    return [cluster.replica(member).home for member in cluster.members]


def secrets_of(key_file):
    """Return the encodings in which a private key might appear in a log."""
    value = json.loads(key_file)["priv_key"]["value"]
    seed = base64.b64decode(value)[:32]
    return [value[:40], seed.hex(), seed.hex().upper(), repr(seed)[2:20]]
