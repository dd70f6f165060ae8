"""Authenticate applications by remote attestation (a JWT from a TEE) or by a signed request.

Every proof is bound to the RSA key that the response will be encrypted to. Otherwise a key server could replay a proof
to the others with its own RSA key.
"""

import base64
import hashlib
import time
from collections.abc import Sequence
from typing import Any, Final

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from msgspec import Struct

from cmkms.core.errors import CmkmsError, UnavailableError
from cmkms.core.json_text import read_json
from cmkms.keys.ed25519 import verify
from cmkms.secrets.claims import explain_no_owner
from cmkms.secrets.config import TokenRules
from cmkms.secrets.encoding import decoded, from_base64, image_digest, statement, to_base64
from cmkms.secrets.encryption import RSA_PADDING
from cmkms.secrets.releases import Release
from cmkms.secrets.server.token_keys import TokenKeys

CHALLENGE_SECONDS: Final = 300
"""Maximum age of a signed request, which is also the tolerated clock skew."""

_MIN_RSA_BITS: Final = 2048
_MAX_RSA_BITS: Final = 8192
"""Accepted RSA key sizes. Shorter keys can be broken, and longer keys only waste CPU time."""

_LEEWAY_SECONDS: Final = 60
"""Tolerated clock skew relative to the token issuer."""
_NO_DEBUGGER: Final = ("disabled-since-boot", "disabled-permanently", "disabled-fully-and-permanently")
"""The RFC 9711 `dbgstat` values that rule out debugging since boot. Plain `disabled` does not."""
_GOOGLE_SYSTEMS: Final = ("CONFIDENTIAL_SPACE", "GCE")
"""The `swname` values in Google's tokens. The second means that the machine does not run a recognized enclave image."""
_SUPPORT_CLAIM: Final = "submods.confidential_space.support_attributes"
_STABLE: Final = "STABLE"
"""The attribute of Google images that receive updates, as opposed to `EXPERIMENTAL` or outdated ones."""


class ProofError(CmkmsError):
    """A refused request. `status` is the HTTP status code."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status


class SealingKey:
    """The client's ephemeral RSA key for encrypting the response, parsed from `rsa_pubkey_tmp` (base64 PEM)."""

    def __init__(self, text: str) -> None:
        try:
            pem = from_base64(text)
            key = load_pem_public_key(pem)
        except ValueError, UnsupportedAlgorithm:
            raise ProofError(
                400,
                "rsa_pubkey_tmp: expected a base64-encoded PEM public key; check that it is not truncated or a "
                "placeholder",
            ) from None
        if not isinstance(key, RSAPublicKey) or not _MIN_RSA_BITS <= key.key_size <= _MAX_RSA_BITS:
            raise ProofError(400, f"rsa_pubkey_tmp: expected an RSA key of at least {_MIN_RSA_BITS} bits")
        self._key = key
        self.digest = hashlib.sha256(pem).hexdigest()
        """The nonce that an attestation must contain."""

    def seal(self, secret: bytes) -> str:
        """Encrypt with RSA-OAEP and SHA-256, and return the result in base64. May raise `ProofError`."""
        try:
            return to_base64(self._key.encrypt(secret, RSA_PADDING))
        except ValueError:
            raise ProofError(400, "rsa_pubkey_tmp: cannot encrypt with this key; generate a new one") from None


class RequestSignature(Struct):
    """A request's Ed25519 public key and its signature over `statement`, both in base64."""

    public_key: str
    signature: str


def release_for_challenge(
    releases: Sequence[Release], digest: str, at: int, sealing: SealingKey, signed: RequestSignature
) -> Release:
    """Verify a signed request and return its release. May raise `ProofError`.

    `digest` is the image digest that the application signed, and `at` the Unix time. Without a digest, the result is
    the latest release that lists the signing key.
    """
    app_id = releases[-1].app_id
    if not any(release.keys for release in releases):
        raise ProofError(403, f"the release for {app_id} lists no keys, so signed requests are not accepted")
    if abs(int(time.time()) - at) > CHALLENGE_SECONDS:
        raise ProofError(401, f"attest_time: differs from this key server's clock by more than {CHALLENGE_SECONDS} s")
    key = decoded(from_base64, signed.public_key)
    signature = decoded(from_base64, signed.signature)
    if not verify(key, statement(app_id, digest, at, sealing.digest), signature):
        raise ProofError(401, "the signature does not match public_key, app_id, attest_time and rsa_pubkey_tmp")
    releases_with_key = [release for release in releases if key in release.keys]
    if not releases_with_key:
        raise ProofError(403, f"the release for {app_id} does not list this public_key")
    return _release_for(releases_with_key, digest) if digest else releases_with_key[-1]


def release_for_unproven(releases: Sequence[Release], attestation: bytes) -> Release:
    """Accept an unsigned attestation on the development chain. Any image digest in it must match a release."""
    try:
        content = read_json(attestation)
    except ValueError:
        content = None
    if not isinstance(content, dict):
        return releases[-1]
    # `ImageDigest` is the name that the EigenX KMS uses; see docs/secrets/EIGENX.md.
    digest = content.get("image_digest") or content.get("ImageDigest")
    return _release_for(releases, digest) if digest else releases[-1]


def _release_for(releases: Sequence[Release], digest: Any) -> Release:
    """Return the release for an image digest, which comes from untrusted JSON, or raise `ProofError`."""
    normalized_digest = image_digest(digest) if isinstance(digest, str) else ""
    for release in releases:
        if release.image_digest == normalized_digest:
            return release
    digest_text = normalized_digest or "(none in the attestation)"
    raise ProofError(403, f"attestation: {releases[-1].app_id} has no release for image digest {digest_text}")


# --------------------------------------------------------------------------------------------------------------- tokens


def _token_header(token: bytes) -> dict[str, Any]:
    encoded = token.partition(b".")[0]
    header = read_json(base64.urlsafe_b64decode(encoded, padded=False))
    if not isinstance(header, dict):
        raise ValueError("not a JWT")  # noqa: TRY004 - the input is untrusted
    return header


async def _verified_claims(rules: TokenRules, keys: TokenKeys, attestation: bytes) -> dict[str, Any]:
    """Verify a token and return its claims, or raise `ProofError`."""
    try:
        header = _token_header(attestation)
        key = await keys.get(rules, header.get("kid"), header.get("alg"))
        if key is None:
            raise ProofError(401, f"attestation: signed by a key that is not in {rules.jwks}")
        return jwt.decode(
            attestation,
            key,
            algorithms=[key.algorithm_name],
            issuer=rules.issuer,
            audience=rules.audience,
            leeway=_LEEWAY_SECONDS,
            options={"require": ["exp", "iss", "aud"]},
        )
    except UnavailableError as error:
        raise ProofError(503, str(error)) from None
    except TypeError, OverflowError:
        raise ProofError(401, "attestation: a header field or a standard claim has an unexpected type") from None
    except (jwt.InvalidAudienceError, jwt.InvalidIssuerError) as error:
        raise ProofError(
            401, f"attestation: {error}: expected audience {rules.audience} and issuer {rules.issuer}"
        ) from None
    except (jwt.PyJWTError, ValueError) as error:
        if attestation.startswith(b"{"):
            raise ProofError(401, "attestation: unsigned attestations are accepted only on chain 31337") from None
        raise ProofError(401, f"attestation: {error}") from None


async def release_for_token(
    rules: TokenRules | None, keys: TokenKeys, releases: Sequence[Release], attestation: bytes, sealing: SealingKey
) -> Release:
    """Verify a JWT attestation, such as one from Confidential Space, and return its release.

    Raises:
        ProofError: If the token is invalid or matches no release.
    """
    if rules is None:
        raise ProofError(
            400, "attestation_method jwt: this key server has no [jwt] section configured, so it accepts no tokens"
        )
    claims = await _verified_claims(rules, keys, attestation)
    nonces = _as_set(claims.get("eat_nonce", claims.get("nonce", ())))
    if sealing.digest not in nonces:
        raise ProofError(401, "attestation: the nonce (eat_nonce) is not the SHA-256 of rsa_pubkey_tmp")
    is_google = claims.get("swname") in _GOOGLE_SYSTEMS or _claim_at(claims, "submods.confidential_space") is not None
    reports_debugging = is_google or "dbgstat" in claims
    if reports_debugging and claims.get("dbgstat") not in _NO_DEBUGGER:
        raise ProofError(403, "attestation: debugging is not disabled on this machine (dbgstat)")
    app_id = releases[-1].app_id
    if claims.get("app_id", app_id) != app_id:
        raise ProofError(403, f"attestation: issued for application {claims['app_id']}, not {app_id}")
    attested_image = claims.get("image_digest") or _claim_at(claims, "submods.container.image_digest")
    release = _release_for(releases, attested_image)
    if not release.admits_tokens(rules.effective_owner_claims):
        reason = explain_no_owner(rules.effective_owner_claims)
        raise ProofError(403, f"attestation: the release of {app_id} for {release.image_digest} {reason}")
    defaults = {_SUPPORT_CLAIM: _STABLE} if is_google else {}
    for name, value in (defaults | release.claims).items():
        required = _as_set(value)
        if not _satisfies(_claim_at(claims, name), required):
            expected = ", ".join(sorted(required)) or "an empty value"
            raise ProofError(403, f"attestation: claim {name} does not match {expected}, which {app_id} requires")
    return release


def _satisfies(claim: Any, required: set[str]) -> bool:
    """Return True if a list has all of the required values, or a string is one of them. No values admit nobody."""
    if isinstance(claim, list):
        return bool(required) and required <= _as_set(claim)
    return bool(required & _as_set(claim))


def _as_set(value: Any) -> set[str]:
    """Return a string or the strings in a list. An empty string, or a value of any other type, matches nothing."""
    items = value if isinstance(value, list | tuple) else [value]
    return {item for item in items if isinstance(item, str) and item}


def _claim_at(claims: Any, path: str) -> Any:
    """Return the claim at a dotted path, or None if there is none."""
    for name in path.split("."):
        claims = claims.get(name) if isinstance(claims, dict) else None
    return claims
