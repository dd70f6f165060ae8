"""Erase the files of a key that was split into shares, once the shares have signed.

The next vote may be a long way off, for example on a halted chain. `cmkms cluster change --shares` therefore only has
the operator confirm a backup, and leaves an order in the home. The running replica carries it out.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.config.model import NodeConfig
from cmkms.core.files import read_bounded, remove_durably, write_durably
from cmkms.core.votes.names import KeyId
from cmkms.replica.home.key_deletion import Waiver, erase, spare_copies

_MAX_FILE_BYTES: Final = 64 * 1024


class _Order(msgspec.Struct, frozen=True):
    """The keys whose files to erase once a vote is signed above `height`, which the whole key may still have signed."""

    height: int
    pub_keys: tuple[str, ...]
    files: tuple[str, ...]
    """Relative to the home, or absolute. A copy that appears later may be meant for a chain that is being added."""


def order_erasure(home: Home, key_id: KeyId, height: int, pub_keys: Iterable[bytes], files: Iterable[Path]) -> None:
    """Have the replica erase these copies of these keys once `key_id` has signed above `height`."""
    names = tuple(str(path.relative_to(home.path) if path.is_relative_to(home.path) else path) for path in files)
    order = _Order(height, tuple(pub_key.hex() for pub_key in pub_keys), names)
    write_durably(home.erasure_order_file(key_id), msgspec.json.encode(order))


def erase_if_due(config: NodeConfig, key_id: KeyId, signed_height: int) -> list[Path]:
    """Carry out a key's order, if it has one that is due, and return the erased files. May raise `CmkmsError`."""
    order_file = config.home.erasure_order_file(key_id)
    # A chain with invalid settings may be reading one of the files, and we could not tell.
    if is_missing(order_file) or config.faulty:
        return []
    try:
        order = msgspec.json.decode(read_bounded(order_file, _MAX_FILE_BYTES), type=_Order)
        pub_keys = [*map(bytes.fromhex, order.pub_keys)]
    except FileNotFoundError, ValueError, msgspec.DecodeError:
        return []  # `cmkms doctor` reports the files that remain.
    if signed_height <= order.height:
        return []
    # Remove the order first, so that a file that cannot be erased causes one error instead of one for each vote.
    remove_durably(order_file)
    ordered = {config.home.path / name for name in order.files}
    files = [path for pub_key in pub_keys for path in spare_copies(config, pub_key) if path in ordered]
    for path in files:
        erase(path, Waiver.BACKED_UP)  # No order is left without the operator's word.
    return files
