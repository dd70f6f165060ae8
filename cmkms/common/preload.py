"""Load the modules that Python and our libraries would otherwise import on first use.

A running replica or relay must import nothing. That would delay a vote, and after an upgrade in place it could load
another release's file.
"""

from array import array
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from cmkms.config.bounded_toml import parse_toml


def preload() -> None:
    """Do once, to no effect, each thing that a daemon does later and that imports something the first time."""
    "localhost".encode("idna")  # looking up a host name
    X25519PrivateKey.generate()  # a handshake with a node
    ThreadPoolExecutor().shutdown()  # `asyncio.to_thread`
    array("i")  # handing connections to another relay, with `socket.send_fds`
    Path().glob("*")  # listing key shares
    parse_toml("number = 1")  # reloading config.toml
