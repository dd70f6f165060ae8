"""Application secrets: a threshold KMS that releases secrets only to attested applications.

The key servers hold shares of a BLS12-381 master key, from which they derive a private key for each application
(identity-based encryption). They run as separate processes and play no part in validator signing. This package requires
the `cmkms[secrets]` extra.
"""

from cmkms.core.errors import CmkmsError, OperatorError, PeerError, UnavailableError
from cmkms.secrets.client import KMSClient, confidential_space

__all__ = ["CmkmsError", "KMSClient", "OperatorError", "PeerError", "UnavailableError", "confidential_space"]
