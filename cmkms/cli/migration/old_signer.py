"""The signer on this machine from which cmkms takes a key, or to which it returns one: a node, or tmkms.

Only these two can be cut over under guidance, because each keeps one key and its whole state in two files. An
`OldSigner` describes the files and the processes at one moment, so a command looks for it again after every wait.
"""

import os
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar, Final

from cmkms.cli.migration.export import ExportFormat
from cmkms.cli.migration.keys import public_key_of, read_key
from cmkms.cli.migration.locations import Files
from cmkms.cli.migration.process import Process
from cmkms.cli.migration.signers import ForeignChain
from cmkms.cli.migration.states import describe_ambiguity
from cmkms.config.cutover_record import SignerKind, set_aside_path
from cmkms.config.files import is_missing
from cmkms.core.errors import OperatorError
from cmkms.core.files import PRIVATE_FILE_MODE, rename_durably, user_name, write_durably
from cmkms.keys.types import WholeKey

USE_IMPORT: Final = "use `cmkms import` instead (see docs/MIGRATING.md)"


class OldSigner(ABC):
    """A signer's files and processes. Creating it raises OperatorError unless it has one key and one state file."""

    kind: ClassVar[SignerKind]
    name: ClassVar[str]
    format: ClassVar[ExportFormat]

    def __init__(self, chain: ForeignChain, files: Files, processes: Sequence[Process]) -> None:
        if chain.devices or len(files.keys) != 1:
            raise OperatorError(f"{chain.home} does not name exactly one key file; {USE_IMPORT}")
        if files.candidate_states:
            raise OperatorError(f"{describe_ambiguity(files.candidate_states)} in {chain.home}")
        if len(files.states) != 1:
            raise OperatorError(f"{chain.home} matches several state files; {USE_IMPORT}")
        self.chain: Final = chain
        self.config: Final = chain.home.absolute()
        self.key: Final = files.keys[0].absolute()
        self.key_aside: Final = set_aside_path(self.key)
        self.state: Final = files.states[0].absolute()
        self.processes: Final = processes
        """The visible processes that run with these files."""
        self.learned_paths: dict[str, str] = {}
        """See `CutoverRecord`."""
        if is_missing(self.state):
            raise OperatorError(
                f"{self.state} does not exist, so it cannot be the state file of {self.name}. Nothing was changed. "
                f"Correct its path in {self.config}, or migrate by hand as in docs/MIGRATING.md"
            )

    # ---------------------------------------------------------------------------------------- what differs between them

    @abstractmethod
    def signing(self, pub_key: bytes) -> list[Process]:
        """Return the visible processes that sign with the validator's key, or could do so."""

    def unidentified(self) -> list[Process]:
        """Return the processes that could belong to this signer, but that cannot be inspected."""
        return []

    @abstractmethod
    def require_replaceable(self) -> None:
        """Raise OperatorError, with the procedure that works, if the guided cutover would not."""

    @abstractmethod
    def encode_key(self, key: WholeKey) -> bytes | None:
        """Return a key file that the signer can load, or None if its format cannot hold this key."""

    # ------------------------------------------------------------------------------------------------------------ files

    def require_writable(self, *files: Path) -> None:
        """Raise OperatorError unless this user can replace these files, so that no command fails halfway."""
        user = user_name(os.geteuid())
        advice = f"Nothing was changed. Run cmkms as the user that runs {self.name}"
        # Both signers create their state file anew for each vote, so its owner is their user.
        if os.geteuid() not in {0, self.state.stat().st_uid}:
            raise OperatorError(f"{self.name} could not read the files that user {user} writes. {advice}")
        for file in files:
            if not os.access(file.parent, os.W_OK | os.X_OK) or os.path.ismount(file):
                raise OperatorError(
                    f"user {user} cannot replace {file}, or write to its directory. {advice}, or migrate by hand as in "
                    "docs/MIGRATING.md"
                )

    def write(self, file: Path, content: bytes, like: Path | None = None) -> None:
        """Replace one of the signer's files. It gets the owner and mode of `like`, or else is private to the signer."""
        model = (like or self.state).stat()
        # Change the owner first, so that an interruption cannot leave a file that the signer is unable to read.
        staged = file.with_name(f".{file.name}.new")
        write_durably(staged, content, model.st_mode & 0o777 if like else PRIVATE_FILE_MODE)
        if os.geteuid() == 0:
            os.chown(staged, model.st_uid, model.st_gid)
        rename_durably(staged, file)

    def read_key(self) -> WholeKey:
        return read_key([ForeignChain(self.name, self.config, files=Files((self.key,)), key_type=self.chain.key_type)])

    def holds_key(self, path: Path, pub_key: bytes) -> bool:
        """Return True if `path`, which is one of this signer's key files, has the private half of `pub_key`."""
        return public_key_of(path, ForeignChain(self.name, self.config), pub_key) == pub_key

    def set_key_aside(self, pub_key: bytes) -> None:
        """Rename the validator's key file, so that the signer cannot sign if it starts."""
        if self.holds_key(self.key, pub_key):
            if not self.holds_key(self.key_aside, pub_key):
                _keep(self.key_aside)
            rename_durably(self.key, self.key_aside)

    def put_key_back(self, pub_key: bytes, replacement: bytes | None = None) -> None:
        """Undo `set_key_aside`. `replacement` is the key file to write if the one that was set aside is gone."""
        if self.holds_key(self.key, pub_key):
            return
        if replacement is not None:
            _keep(self.key_aside)
            self.write(self.key_aside, replacement)
        _keep(self.key)
        rename_durably(self.key_aside, self.key)


def _keep(path: Path) -> None:
    """Move another key out of the way. It is probably a node's dummy, but is kept in case it is not."""
    if os.path.lexists(path):
        rename_durably(path, path.with_name(f"{path.name}.unused-{os.urandom(4).hex()}"))


def name_processes(pids: Sequence[int]) -> str:
    return f"process {', '.join(map(str, pids))}"
