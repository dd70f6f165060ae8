"""Make sure that a key has a backup before a command destroys its file, or lets a validator depend on its shares.

For an offline copy, cmkms has to take the operator's word. `--yes` does not give that word, because scripts pass it to
every command. A key that is generated as shares has no such copy, so it relies on the peers' shares, encrypted to the
recovery key.
"""

from pathlib import Path
from typing import Annotated

from nacl.public import PrivateKey

from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.options import flag
from cmkms.cli.replica_client import ReplicaClient
from cmkms.config.home import Home
from cmkms.core.files import create_durably
from cmkms.replica.control.requests import GetShares
from cmkms.signing.shares.store import count_recovery_copies

BackedUp = Annotated[
    bool, flag("--backed-up", "Confirm that you have an offline backup of the key, so that its file may be erased.")
]


def write_recovery_key(path: Path, key: PrivateKey) -> None:
    create_durably(path, key.encode().hex().encode() + b"\n")


def public_half(key: PrivateKey) -> str:
    """Return a recovery key's public half, as the `recovery` setting takes it."""
    return key.public_key.encode().hex()


def wait_until_recoverable(home: Home, client: ReplicaClient, deadline: Deadline) -> None:
    """Wait until this home and the recovery key are enough to rebuild the client's key."""

    def require_copies() -> None:
        shares = client.call(GetShares())
        own_share = 1
        if own_share + count_recovery_copies(home, shares.key_id, shares.epoch) < shares.threshold:
            raise NotYetError("too few replicas have sent a copy of their share for the recovery key")

    deadline.wait_for(require_copies, "Set `recovery` on every replica, restart them, and run this command again")
