"""Public import path for the exception classes. They are defined in `cmkms.core.errors`."""

from cmkms.common.permanent_errors import needs_operator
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
