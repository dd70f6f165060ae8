"""What `cmkms cluster remove` does on the replica that leaves: erase every copy of the cluster's keys on its host.

The other members' copies cannot be checked from here, so the operator always has to confirm a backup.
"""

import sys
from shlex import join, quote

import typer

from cmkms.cli.key_lock import key_lock
from cmkms.cli.terminal import ask, print_steps, printable
from cmkms.common.hardening import harden_process
from cmkms.config.files import is_missing
from cmkms.config.model import NodeConfig
from cmkms.config.rotated_keys import read_rotated_keys
from cmkms.core.errors import OperatorError
from cmkms.problems.actions import Action, is_mounted_read_only
from cmkms.replica.home.key_deletion import Waiver, copies_of, erase, is_key_file_in_use
from cmkms.replica.home.key_loading import public_key_of
from cmkms.signing.shares.store import share_files


class KeyCopies:
    """A host's copies of its current, pending and retired keys, including any that a cutover has set aside."""

    def __init__(self, config: NodeConfig) -> None:
        harden_process()
        self._config = config
        copies = dict.fromkeys(*copies_of(pub_key, config.home) for pub_key in _public_keys(config))
        erasable = (path for path in copies if not is_mounted_read_only(path))
        # The configured files go last, because an interrupted command needs them to recognize the others again.
        self._erasable = sorted(erasable, key=lambda path: is_key_file_in_use(config, path))

    def require_backup(self, *, backed_up: bool, yes: bool) -> None:
        """List the files to erase, and raise `OperatorError` unless the operator says that the key has a backup."""
        if not self._erasable:
            return
        typer.echo("Once this replica has been removed, these copies of the key are erased:")
        for path in self._erasable:
            typer.echo(printable(f"  {path}"))
        may_ask = not yes and sys.stdin.isatty()
        question = "Do you have an offline backup of every key in those files?"
        if not backed_up and not (may_ask and ask(question, "--backed-up")):
            raise OperatorError(
                "the key needs a backup first. Keep a copy offline, and add --backed-up. Nothing was changed"
            )

    def erase_all(self) -> None:
        """Erase the files, and print what only the operator can do. Call this once the removal has taken effect."""
        with key_lock(self._config.home):
            for path in self._erasable:
                erase(path, Waiver.BACKED_UP)
                typer.echo(printable(f"Erased {path}."))
        stop = f"Stop this replica for good, which also clears the key from memory:\n{Action.DISABLE.render_line()}"
        delete_home = f"Delete its home:\nrm -r {quote(str(self._config.home.path))}"
        print_steps(map(printable, [stop, *self._other_copies(), delete_home]))

    def _other_copies(self) -> list[str]:
        """Return a step for each key that is in a store, outside the home or in shares."""
        steps = []
        for key in self._config.chains:
            path = key.key.path
            if shares := share_files(self._config.home, key.id):
                command = join(["shred", "-u", *map(str, shares)])
                steps.append(
                    f"Once `cmkms shares show` on a member lists only the members, erase the shares:\n{command}"
                )
            elif path is None:
                steps.append(f"Revoke this host's access to {key.key.place}.")
            elif is_mounted_read_only(path):
                steps.append(f"{path} is mounted read-only, so {Action.REMOVE_MOUNTED_KEY.render()}.")
            elif not is_missing(path):
                steps.append(
                    f"Unless something else needs it, erase the key outside the home:\nshred -u {quote(str(path))}"
                )
        return [*dict.fromkeys(steps)]


def _public_keys(config: NodeConfig) -> list[bytes]:
    """Return the public keys of the home's live and retired keys. A file that is already erased is skipped."""
    pub_keys = [bytes.fromhex(entry.pub_key) for entry in read_rotated_keys(config.home).values() if entry.pub_key]
    for key in config.chains:
        is_split = not is_missing(config.home.shares_marker(key.id))
        is_erased = not is_split and key.key.path is not None and is_missing(key.key.path)
        if not is_erased and (pub_key := public_key_of(config, key)):
            pub_keys.append(pub_key)
    return pub_keys
