"""Compatibility with EigenX KMS clients, so that their documented commands work against our key servers.

The wire types come from `pkg/types/types.go` in github.com/Layr-Labs/eigenx-kms-go, at two commits: 5ac9e026, whose
README documents the client, and 048ad49600771f71571a0e94281773115ade9122. The first sends no `attestation_method`, and
the second always does.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from cmkms.secrets.encoding import to_base64
from cmkms.secrets.server.attestation import ProofError

METHODS: Final = {None: "", "": "", "gcp": "jwt", "intel": "jwt"}
"""Maps EigenX `attestation_method` values to ours. An empty value selects the default."""


def encode_partial_key(part: bytes, method: str | None) -> bytes:
    """Encode a partial key in the form that an EigenX client with this `attestation_method` expects.

    A response cannot include both forms, because the clients' RSA keys can encrypt at most 190 bytes.
    """
    # The earlier client, which sends no method, expects coordinates. It gets the compressed point as X.
    point = {"X": int.from_bytes(part), "Y": 0} if method is None else _point(part)
    return json.dumps(point).encode()


def encode_public_env(public_env: Mapping[str, str]) -> str:
    """Encode `public_env` as EigenX expects it, as a JSON string inside the JSON response."""
    return json.dumps(dict(public_env))


def pubkey_fields(operator: str, master_key: bytes) -> dict[str, Any]:
    """Return the EigenX fields for `/pubkey`.

    `commitments` is empty because older EigenX clients sum the commitments of all servers that respond. If a server
    were offline, they would encrypt to a key that nobody holds.
    """
    return {"operatorAddress": operator, "commitments": [], "masterPublicKey": _point(master_key), "isActive": True}


def reject_unsigned(body: bytes) -> None:
    """Raise `ProofError` for EigenX's unauthenticated `/app/sign`, which would give anyone an application's key."""
    if b'"AppID"' in body:
        raise ProofError(
            401,
            "AppID alone does not authenticate a request; /app/sign requires app_id, rsa_pubkey_tmp, "
            "attest_time, and the public_key and signature of a key listed in the release (see "
            "docs/secrets/README.md)",
        )


def _point(element: bytes) -> dict[str, str]:
    return {"CompressedBytes": to_base64(element)}
