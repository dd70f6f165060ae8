"""What becomes of a whole key's files when it is split: the replica erases those in its home, given a backup."""

import sys
from collections.abc import Sequence
from pathlib import Path
from shlex import quote

import typer

from cmkms.cli.deadline import Deadline
from cmkms.cli.open_chains import saved_config
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import ask, printable
from cmkms.config.files import is_missing
from cmkms.config.key_reference import KeyReference
from cmkms.config.model import NodeConfig
from cmkms.core.errors import OperatorError
from cmkms.problems.actions import Action, is_mounted_read_only
from cmkms.replica.control.replies import ServedKey
from cmkms.replica.control.requests import GetShares
from cmkms.replica.home.key_deletion import copies_of, is_key_file_in_use
from cmkms.replica.home.split_key_files import order_erasure


class WholeKeyFiles:
    """This host's copies of a chain's `keys`, of which the first is in use."""

    def __init__(self, home: str | None, replica: ReplicaClient, keys: Sequence[ServedKey]) -> None:
        self._replica = replica
        self._keys = keys
        self._config = saved_config(home)
        infos = (replica.for_key(key).call(GetShares()) for key in keys)
        self._pub_keys = [bytes.fromhex(info.pub_key) for info in infos if info.pub_key]
        self._erasable: list[Path] = []
        if self._config is not None:
            copies = (*copies_of(pub_key, self._config.home) for pub_key in self._pub_keys)
            self._erasable = [path for path in copies if not is_mounted_read_only(path)]

    def has_unused_copies(self) -> bool:
        return self._config is not None and bool(self._unused_copies(self._config))

    def _unused_copies(self, config: NodeConfig) -> list[Path]:
        return [path for path in self._erasable if not is_key_file_in_use(config, path)]

    def require_backup(self, *, backed_up: bool, yes: bool) -> None:
        """Raise `OperatorError` if there are files to erase, unless the operator says that the key has a backup.

        A recovery key does not count. It needs a surviving disk, and few signers can load the key that it rebuilds.
        """
        if self._config is None or not self._erasable or backed_up:
            return
        may_ask = not yes and sys.stdin.isatty()
        if may_ask and ask("Do you have an offline backup of the key?", "--backed-up"):
            return
        raise OperatorError(
            f"the split erases {', '.join(map(str, self._erasable))}, so the key needs a backup. Keep a copy offline "
            "and add --backed-up. Nothing was changed"
        )

    def dispose(self, deadline: Deadline) -> None:
        """Have the replica erase the copies that it can, and list the others. Call this once the keys are in shares."""
        config = self._config
        if config is None:  # The settings were passed as flags to `cmkms start`.
            _print_removal_steps(["shred -u priv_validator_key.json"])
            return
        unused = self._unused_copies(config)
        if unused:
            self._order_erasure(config, unused, deadline)
        if unused != self._erasable:
            typer.echo("Another chain uses the same key. Its file stays until that chain has switched to shares too.")
        key_ids = {key.id for key in self._keys}
        references = [settings.key for settings in config.chains if settings.id in key_ids]
        elsewhere = [reference for reference in references if self._is_left_to_operator(config, reference)]
        _print_removal_steps([*map(_removal_step, elsewhere)])

    def _order_erasure(self, config: NodeConfig, files: Sequence[Path], deadline: Deadline) -> None:
        in_use, *_ = deadline.wait_for(self._replica.served_keys)
        order_erasure(config.home, in_use.id, in_use.height, self._pub_keys, files)
        typer.echo(printable(f"Once the shares have signed a vote, this replica erases {', '.join(map(str, files))}."))

    def _is_left_to_operator(self, config: NodeConfig, reference: KeyReference) -> bool:
        path = reference.path
        if path is None:  # It is in a key store.
            return True
        return path not in self._erasable and not is_missing(path) and not is_key_file_in_use(config, path)


def _print_removal_steps(steps: Sequence[str]) -> None:
    if steps:
        typer.echo("Keep one copy of the key offline. Unless another chain needs them, remove these copies yourself:")
    for step in steps:
        typer.echo(printable(f"  {step}"))


def _removal_step(reference: KeyReference) -> str:
    if reference.path is None:
        return f"delete {reference.place}"
    if is_mounted_read_only(reference.path):
        return f"{reference.path} is mounted read-only, so {Action.REMOVE_MOUNTED_KEY.render()}"
    return f"shred -u {quote(str(reference.path))}"
