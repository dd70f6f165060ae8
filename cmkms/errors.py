"""Public import path for the exception classes. They are defined in `cmkms.core.errors`."""

from __future__ import annotations

from cmkms.core.errors import (
    AlreadyThereError,
    BrokenInvariantError,
    CmkmsError,
    ConfigError,
    CredentialError,
    DiskError,
    OperatorError,
    PeerError,
    RefusedError,
    SecretFileError,
    UnavailableError,
)
from cmkms.problems.retries import needs_operator

__all__ = [
    "AlreadyThereError",
    "BrokenInvariantError",
    "CmkmsError",
    "ConfigError",
    "CredentialError",
    "DiskError",
    "OperatorError",
    "PeerError",
    "RefusedError",
    "SecretFileError",
    "UnavailableError",
    "needs_operator",
]
