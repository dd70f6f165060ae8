"""One HTTP client for the tests' requests to loopback. `httpx.get` would load the trusted CAs for every request."""

import httpx

HTTP = httpx.Client(trust_env=False, verify=False, limits=httpx.Limits(max_keepalive_connections=0))  # noqa: S501 - no TLS
