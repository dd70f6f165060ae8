"""Which HTTP proxy the environment sets for a URL."""

import ipaddress
import re
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit
from urllib.request import getproxies

_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_WITH_PORT: Final = re.compile(r"(\[.+\]|[^:]+):(\d+)")


def proxy_for(url: str) -> str | None:
    """Return the proxy that the environment sets for this URL, or None if there is none or `no_proxy` excludes it."""
    proxies = getproxies()
    parts = urlsplit(url)
    host = parts.hostname or ""
    port = parts.port or _DEFAULT_PORTS[parts.scheme]
    no_proxy_entries = re.split(r"[\s,]+", proxies.get("no", ""))
    proxy = proxies.get(parts.scheme, "")
    if not proxy or any(_matches_no_proxy(entry, host, port) for entry in no_proxy_entries):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _matches_no_proxy(entry: str, host: str, port: int) -> bool:
    """Return True if a `no_proxy` entry matches this host, in any form that curl, Go or Python accepts.

    A domain name also matches its subdomains, with or without a leading `*.` or dot. A network matches the IP addresses
    in it.
    """
    if with_port := _WITH_PORT.fullmatch(entry):
        entry = with_port[1]
        if int(with_port[2]) != port:
            return False
    entry = entry.strip("[]").lower()
    host = host.lower().rstrip(".")
    with suppress(ValueError):  # Unless both are IP addresses or networks, compare them as names.
        return ipaddress.ip_address(host) in ipaddress.ip_network(entry, strict=False)
    domain = entry.removeprefix("*").strip(".")
    if not domain:
        return entry == "*"
    return host == domain or host.endswith(f".{domain}")
