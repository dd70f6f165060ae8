"""Consensus keys as the operator handles them: key files, offline copies and the key stores in docs/KEYS.md."""

import json
from base64 import b64decode, b64encode
from dataclasses import dataclass
from pathlib import Path

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id
from nacl.signing import SigningKey

from tests.process.drills.chain import address_of
from tests.process.drills.layout import Custody
from tests.support.aws_kms import SECRET_ACCESS_KEY, KmsEmulator

PASSPHRASE = "the passphrase of a drill"
_NONCE_BYTES = 12
_TOKEN_SECONDS = 6
"""Short enough that a replica renews its Vault token in every step."""


@dataclass(frozen=True)
class Key:
    public: bytes
    offline_copy: Path | None = None
    """The path of the offline copy, or None for a key that exists only in shares."""

    @property
    def address(self):
        return address_of(self.public)

    def sign(self, message):
        seed = b64decode(json.loads(self.offline_copy.read_text())["priv_key"]["value"])[:32]
        return SigningKey(seed).sign(message).signature


def generate_key(directory):
    secret = SigningKey.generate()
    public = bytes(secret.verify_key)
    document = {
        "address": address_of(public),
        "pub_key": {"type": "tendermint/PubKeyEd25519", "value": b64encode(public).decode()},
        "priv_key": {"type": "tendermint/PrivKeyEd25519", "value": b64encode(bytes(secret) + public).decode()},
    }
    return keep_offline(directory, document)


def keep_offline(directory, document):
    """Store the contents of a priv_validator_key.json as an offline copy."""
    public = b64decode(document["pub_key"]["value"])
    path = directory / f"{address_of(public)}.json"
    path.touch(0o600)
    path.write_text(json.dumps(document))
    return Key(public, path)


def custody_of(place):
    """Classify the `file` field of `cmkms key show`."""
    if "in shares" in place:
        return Custody.SHARES
    return Custody.FILE if place.startswith("/") else Custody(place.partition(":")[0])


def read_key(place, vault):
    """Read a whole key from its key store without using cmkms, as the manual describes."""
    name = place.partition(":")[2]
    match custody_of(place):
        case Custody.VAULT:
            return vault.read(name)
        case Custody.ENCRYPTED:
            return json.loads(_decrypt(Path(name)))
    return json.loads(Path(place).read_text())


def _decrypt(path):
    header, encoded = path.read_bytes().splitlines()
    kdf = json.loads(header)
    sealed = b64decode(encoded)
    secret = Argon2id(
        salt=b64decode(kdf["salt"]), length=32, iterations=kdf["passes"], lanes=1, memory_cost=kdf["memory"] // 1024
    ).derive(PASSPHRASE.encode())
    return AESGCM(secret).decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], header)


class Vault:
    """An OpenBao server with an AppRole for each replica."""

    def __init__(self):
        from tests.support.key_stores import OpenBao  # noqa: PLC0415 - only some drills need it installed

        self._server = OpenBao()
        self._roles = set()
        self._transit_rules = self._server.mount_transit()
        self.set_policy(allows_rotation=True)

    def set_policy(self, *, allows_rotation):
        paths = ["validator", "kms-*", *(["validator_*"] if allows_rotation else [])]
        capabilities = ["create", "read"] if allows_rotation else ["read"]
        rules = {f"secret/data/{path}": capabilities for path in paths} | self._transit_rules
        self._server.allow(rules | ({} if allows_rotation else {"secret/data/validator_*": ["read"]}))

    def admit(self, machine):
        role = f"cmkms-{machine.name}"
        secret = f"secret-of-{machine.name}"
        if role not in self._roles:
            self._server.add_role(role, secret, token_ttl=_TOKEN_SECONDS)
            self._roles.add(role)
        machine.install_secret("priv/secret-id", secret)
        for key, value in {"addr": self._server.url, "role_id": role, "secret_id": "file:priv/secret-id"}.items():
            machine.configure("vault", key, value)

    def read(self, name):
        return self._server.do("GET", name.replace("/", "/data/", 1))["data"]["data"]

    def unused_place(self):
        """Return the key location used in the manual, or a variant if an earlier cluster in the drill took it."""
        status, listing = self._server.ask("GET", "secret/metadata?list=true")
        names = listing["data"]["keys"] if status == 200 else []
        return "vault:secret/validator" + (f"_{len(names)}" if "validator" in names else "")

    def close(self):
        self._server.close()


class AwsKms:
    """An emulated AWS KMS account, which the replicas reach with an access key."""

    def __init__(self):
        self.server = KmsEmulator()

    def admit(self, machine):
        machine.install_secret("priv/aws-secret", SECRET_ACCESS_KEY)
        for key, value in self.server.settings("file:priv/aws-secret").items():
            machine.configure("aws-kms", key, value)

    def unused_place(self):
        """Return the alias used in the manual, or a variant if an earlier key in the drill took it."""
        taken = len(self.server.do("ListAliases")["Aliases"])
        return "aws-kms:alias/validator" + (f"-{taken}" if taken else "")

    def close(self):
        self.server.close()
