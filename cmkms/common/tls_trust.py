"""Which server certificates the HTTPS clients accept."""

import ssl
from pathlib import Path


def client_context(ca_file: Path | str | None = None) -> ssl.SSLContext:
    """Return a context that trusts the authorities in `ca_file`, or else the system's. May raise `OSError`."""
    context = ssl.create_default_context(cafile=ca_file)
    # Python's strict mode rejects certificates that lack an extension which RFC 5280 prescribes, as do those from a
    # plain `openssl req -x509`. curl and Go accept them, and they still verify the chain, the dates and the name.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
