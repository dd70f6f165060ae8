"""Parse the addresses of nodes and relays for the filter plugins.

Ansible loads each of a role's plugins by path, so those that import this module first add its directory to `sys.path`.
"""

# ruff: noqa: INP001 - this is a top-level module

from __future__ import annotations

import os
import re
from typing import NamedTuple

_TCP_ADDRESS = re.compile(r"(?:\w+://)?(?:(\w+)@)?\[?(.*?)\]?:([0-9]+)")


class Address(NamedTuple):
    """A TCP address, or a Unix socket, whose `host` is its path and whose `port` is 0."""

    host: str
    port: int
    pinned_id: str = ""

    @classmethod
    def parse(cls, text: str) -> Address:
        if found := _TCP_ADDRESS.fullmatch(text):
            pinned_id, host, port = found.groups(default="")
            return cls(host.lower(), int(port), pinned_id.lower())
        return cls(re.sub(r"^/var/run/", "/run/", os.path.normpath(text.removeprefix("unix://"))), 0)

    @property
    def endpoint(self) -> str:
        """The host and the port, as in `10.0.0.20:9440` or `[::1]:9440`."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def matches(self, other: Address) -> bool:
        """Return whether both have the same host and port, and do not pin different IDs."""
        pinned_ids = {self.pinned_id, other.pinned_id} - {""}
        return (self.host, self.port) == (other.host, other.port) and len(pinned_ids) <= 1

    def is_like(self, other: Address) -> bool:
        """Return whether both are the same socket, or the same port on any interface."""
        return self.port == other.port and (self.port != 0 or self.host == other.host)
