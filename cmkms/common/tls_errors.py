"""The cause and remedy of a failed TLS handshake, for every HTTPS client."""

import ssl
from collections.abc import Iterator
from typing import Final

from cmkms.problems import Hinted, Problem

_UNKNOWN_ISSUER: Final = frozenset({2, 7, 18, 19, 20, 21})
"""The `X509_V_ERR_*` codes of OpenSSL that trusting the right certificate authority resolves."""
_REMEDIES: Final = {
    9: "correct this host's clock, or wait until the certificate is valid",
    10: "renew it, unless this host's clock is wrong",
    **dict.fromkeys((62, 64), "use a host name that the certificate lists, or reissue it for this one"),
}
"""The remedies for the other common codes: not yet valid, expired, and issued for another name or IP address."""
_CLIENT_CERTIFICATE_ERRORS: Final = ("CERTIFICATE_REQUIRED", "HANDSHAKE_FAILURE", "BAD_CERTIFICATE", "UNKNOWN_CA")
"""OpenSSL's names for the alerts sent by a server that requires a client certificate."""
_PLAINTEXT_ERRORS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
"""OpenSSL's names for the errors caused by a plaintext response to a TLS handshake."""


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and those that led to it, outermost first."""
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__


def explain_tls(error: Exception, to_trust: str, to_identify: str = "use an endpoint that does not") -> Problem | None:
    """Return the cause and fix for a known TLS error, however a library has wrapped it, or None for any other error.

    The fix depends on the client, so the caller words two of them: `to_trust` tells the operator how to trust a
    certificate authority, and `to_identify` what to do if the server requires a client certificate.
    """
    cause = next((cause for cause in causes(error) if isinstance(cause, ssl.SSLError)), None)
    if isinstance(cause, ssl.SSLCertVerificationError):
        remedy = to_trust if cause.verify_code in _UNKNOWN_ISSUER else _REMEDIES.get(cause.verify_code, "reissue it")
        return Hinted(f"its certificate is not trusted ({cause.verify_message})", remedy)
    reason = str(getattr(cause, "reason", ""))
    if "CERTIFICATE_EXPIRED" in reason:
        return Hinted("it reports that this host's client certificate has expired", "renew that certificate")
    if any(name in reason for name in _CLIENT_CERTIFICATE_ERRORS):
        return Hinted("it requires a trusted client certificate", to_identify)
    if any(name in reason for name in _PLAINTEXT_ERRORS):
        return Hinted("it does not speak TLS", "check the port, and whether the URL should start with http://")
    return None
