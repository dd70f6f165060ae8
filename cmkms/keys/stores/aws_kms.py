"""Ed25519 keys in AWS KMS, which signs remotely and never reveals them.

Names are an alias (`alias/NAME`), a key ID, or the ARN of either. An alias is resolved once in the life of a process.
From then on we sign by key ARN, so repointing or deleting the alias cannot affect a running replica.
"""

import re
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from cryptography.hazmat.primitives.asymmetric.padding import MGF1, OAEP
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import load_der_public_key
from msgspec import Struct

from cmkms.common.binary import inert
from cmkms.core.errors import AlreadyThereError, CmkmsError, OperatorError, UnavailableError
from cmkms.keys.ed25519 import SEED_BYTES
from cmkms.keys.stores.aws_client import AliasTakenError, KmsClient, Region
from cmkms.keys.stores.connections import CONNECTIONS
from cmkms.keys.stores.deferred_key import DeferredKey
from cmkms.keys.stores.store import (
    REQUEST_SECONDS,
    KeyLog,
    MissingKeyError,
    SigningStore,
    StoreTable,
    pkcs8_of,
)
from cmkms.keys.types import WholeKey

_NAME: Final = re.compile(
    r"(?P<arn>arn:[a-z-]+:kms:(?P<region>[a-z0-9-]+):\d{12}:)?"
    r"(?:(?P<alias>alias/[\w/-]+)|(?(arn)key/)(?:mrk-[0-9a-f]{32}|[0-9a-f-]{36}))",
    re.ASCII,
)
_KEY_SPEC: Final = "ECC_NIST_EDWARDS25519"
_IMPORT_SECONDS: Final = 15.0
"""The timeout for each step of an import, one of which generates an RSA key."""
_PROPAGATION_PAUSES: Final = (0.5, 1.0, 2.0, 4.0, 4.0)
"""The delays between attempts to use a new key. AWS KMS is eventually consistent."""
_EMPTY_KEYS: Final[dict[tuple[str, str], str]] = {}
"""The ARNs of keys that this process created but has not named yet, by name and description.

A replica retries a failed write every few seconds, and AWS charges for each key.
"""


class _PublicKey(Struct, rename="pascal"):
    key_id: str
    """The key's ARN, despite the name."""
    key_spec: str
    public_key: bytes


class _Signature(Struct, rename="pascal"):
    signature: bytes


class _Metadata(Struct, rename="pascal"):
    arn: str
    key_state: str
    description: str = ""


class _KeyDescription(Struct, rename="pascal"):
    key_metadata: _Metadata


class _ImportParameters(Struct, rename="pascal"):
    public_key: bytes
    import_token: bytes


_RESOLVED: Final[dict[tuple[str, ...], _PublicKey]] = {}
"""The keys that this process has looked up, by name and location. They survive a change of credentials."""


def connect(table: StoreTable) -> AwsKms:
    """Return the store that all keys with these settings share."""
    return CONNECTIONS.get(table, AwsKms)


class AwsKms(SigningStore):
    """Signs with keys in AWS KMS, configured by the `[aws-kms]` table."""

    def __init__(self, table: StoreTable) -> None:
        self._table = table
        self._regions: dict[str, Region] = {}

    def close(self) -> None:
        for region in tuple(self._regions.values()):
            region.close()

    def _region_of(self, name: str) -> Region:
        """Return the `Region` that all keys in this key's region share."""
        # Creating one opens no connection, and resolves the default region if the name does not specify any.
        region = Region(self._table, _parse_key_name(name)["region"] or "")
        return self._regions.setdefault(region.region_name, region)

    def load(self, name: str, pub_key: str, log: KeyLog) -> DeferredKey:
        region = self._region_of(name)
        client = KmsClient(region, name, REQUEST_SECONDS)
        resolved = self._resolve(client, name, pub_key)
        sign = partial(_sign, client, resolved.key_id)
        limit = self._table.size_limit
        raw_pub_key = resolved.public_key[-SEED_BYTES:]  # without its DER header
        return DeferredKey(raw_pub_key, sign, log, limit=limit, credentials=region.credentials)

    def _resolve(self, client: KmsClient, name: str, pub_key: str) -> _PublicKey:
        """Return the ARN and public key that a name refers to, from the cache if that has the expected `pub_key`.

        This does not check the result against `pub_key`, which is left to the caller.
        """
        cache_key = (name, *map(self._table.get, ("region", "profile", "endpoint")))
        cached = _RESOLVED.get(cache_key)
        # The cached key has a DER header before the raw key. An empty `pub_key` matches any key.
        if cached and cached.public_key.hex().endswith(pub_key):
            return cached
        resolved = client.call("get_public_key", _PublicKey, KeyId=name)
        if resolved.key_spec != _KEY_SPEC:
            raise OperatorError(
                f"aws-kms:{name} has the key spec {inert(resolved.key_spec)}, but cmkms needs {_KEY_SPEC} (Ed25519); "
                "correct the name"
            )
        _RESOLVED[cache_key] = resolved
        return resolved

    def create(self, name: str, key: WholeKey) -> None:
        """Import a key, or finish an interrupted import.

        The alias is created before the key material is imported. An interruption or a race between replicas can
        therefore leave an empty key behind, but never a copy of the validator's key that nobody knows about.
        """
        pkcs8 = pkcs8_of(key, f"aws-kms:{name}")
        parsed = _parse_key_name(name)
        client = KmsClient(self._region_of(name), name, _IMPORT_SECONDS)
        description = f"cmkms validator {key.address}"
        describe_key = partial(client.call, "describe_key", _KeyDescription, KeyId=name)
        try:
            metadata = describe_key().key_metadata
        except MissingKeyError:
            if not parsed["alias"]:
                raise OperatorError(
                    f"aws-kms:{name}: no such key, and AWS chooses the ID of a new one; use an alias such as "
                    "aws-kms:alias/validator"
                ) from None
            _create_empty_key(client, name, parsed["alias"], description)
            metadata = _retry_until_visible(name, describe_key).key_metadata
        if metadata.key_state != "PendingImport":
            raise AlreadyThereError(f"aws-kms:{name}")
        if metadata.description != description:
            raise OperatorError(
                f"aws-kms:{name} is waiting for key material, but was not created for this validator; choose another "
                f'alias, or claim this key by setting its description to "{description}"'
            )
        _retry_until_visible(name, partial(_import, client, metadata.arn, pkcs8))


def _parse_key_name(name: str) -> re.Match[str]:
    if parsed := _NAME.fullmatch(name):
        return parsed
    example = name if re.fullmatch(r"[\w-]+", name, re.ASCII) else "validator"
    raise OperatorError(f"aws-kms:{name}: expected a key ID, an ARN, or an alias such as aws-kms:alias/{example}")


def _sign(client: KmsClient, arn: str, sign_bytes: bytes) -> bytes:
    # ED25519_PH_SHA_512 has no size limit, but it is a different signature scheme, which nodes reject.
    return client.call(
        "sign", _Signature, KeyId=arn, Message=sign_bytes, MessageType="RAW", SigningAlgorithm="ED25519_SHA_512"
    ).signature


def _create_empty_key(client: KmsClient, name: str, alias: str, description: str) -> None:
    """Create a key without key material, and give it the alias unless another replica has just taken that."""
    # Reuse a key that an earlier attempt created but could not name, because AWS charges for each one.
    if (name, description) not in _EMPTY_KEYS:
        details = {"KeySpec": _KEY_SPEC, "KeyUsage": "SIGN_VERIFY", "Origin": "EXTERNAL", "Description": description}
        _EMPTY_KEYS[name, description] = client.call("create_key", _KeyDescription, **details).key_metadata.arn
    arn = _EMPTY_KEYS[name, description]
    account_prefix, _, _ = arn.rpartition("key/")
    try:
        is_for_other_account = name.startswith("arn:") and name.removesuffix(alias) != account_prefix
        if is_for_other_account:
            raise OperatorError(f"aws-kms:{name}: the credentials belong to a different AWS account")
        with suppress(AliasTakenError):
            _retry_until_visible(name, partial(client.call, "create_alias", object, AliasName=alias, TargetKeyId=arn))
    except CmkmsError as error:
        raise type(error)(
            f"{error}. The new key {inert(arn)} is still empty, and can be deleted unless it has an alias"
        ) from None
    del _EMPTY_KEYS[name, description]


def _retry_until_visible[Result](name: str, step: Callable[[], Result]) -> Result:
    """Run a step on a key that is known to exist, although some of AWS's servers may not know it yet."""
    for pause in (0.0, *_PROPAGATION_PAUSES):
        time.sleep(pause)
        with suppress(MissingKeyError):
            return step()
    raise UnavailableError(f"aws-kms:{name}: AWS does not show the new key yet; run the same command again in a minute")


def _import(client: KmsClient, arn: str, pkcs8: bytes) -> None:
    """Import key material into an empty key, encrypted with a wrapping key that AWS provides."""
    # RSA-3072 is as strong as Ed25519.
    wrapping = {"WrappingAlgorithm": "RSAES_OAEP_SHA_256", "WrappingKeySpec": "RSA_3072"}
    parameters = client.call("get_parameters_for_import", _ImportParameters, KeyId=arn, **wrapping)
    wrapping_key = load_der_public_key(parameters.public_key)
    if not isinstance(wrapping_key, RSAPublicKey):
        raise UnavailableError(f"aws-kms:{arn}: the wrapping key is not an RSA key; check the endpoint")
    client.call(
        "import_key_material",
        object,
        KeyId=arn,
        ImportToken=parameters.import_token,
        EncryptedKeyMaterial=wrapping_key.encrypt(pkcs8, OAEP(MGF1(SHA256()), SHA256(), None)),
        ExpirationModel="KEY_MATERIAL_DOES_NOT_EXPIRE",
    )
