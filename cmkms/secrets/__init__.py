"""Application secrets: key servers share a BLS12-381 master key, and give an attested application its own key.

They run in separate processes, and no signature needs them. This package needs `cmkms[secrets]`.
"""

from __future__ import annotations

from cmkms.core.errors import CmkmsError, OperatorError, PeerError, UnavailableError
from cmkms.secrets.client import KMSClient, confidential_space

__all__ = ["CmkmsError", "KMSClient", "OperatorError", "PeerError", "UnavailableError", "confidential_space"]
