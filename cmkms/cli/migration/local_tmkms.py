"""tmkms on this machine, with a key file for one chain.

tmkms holds no lock, and keeps signing from memory after its key file has gone. An idle state file proves nothing
either, because tmkms may only be waiting for its node. That leaves the process list. Its files are found there too,
because tmkms resolves a relative path in its working directory, and silently starts from height 0 if no file is there.
"""

import re
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, override

from msgspec.structs import replace

from cmkms.cli.migration.export import ExportFormat, key_for_tmkms
from cmkms.cli.migration.keys import public_key_of
from cmkms.cli.migration.locations import Files, paths_beside
from cmkms.cli.migration.old_signer import USE_IMPORT, OldSigner
from cmkms.cli.migration.process import Process, visible_processes
from cmkms.cli.migration.signers import ForeignChain, TmkmsSettings
from cmkms.cli.migration.sources import read_config, read_text
from cmkms.config.cutover_record import SignerKind
from cmkms.core.errors import OperatorError
from cmkms.keys.ed25519 import SEED_BYTES
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.file import encode_key
from cmkms.keys.types import WholeKey

_CONFIG_OPTION: Final = re.compile(r"\0(?:--config[=\0]|-v?c[=\0]?)([^\0]+)")
"""Matches each spelling of the option in a command line whose words are separated by NUL characters."""


class LocalTmkms(OldSigner):
    """The tmkms whose configuration is `chain.home`. `learned_paths` are those that an earlier process has shown."""

    kind = SignerKind.TMKMS
    name = "tmkms"
    format = ExportFormat.TMKMS

    def __init__(self, chain: ForeignChain, settings: TmkmsSettings, learned_paths: Mapping[str, str]) -> None:
        self._settings = settings
        self._others: list[tuple[Process, ForeignChain]] = []
        """The processes that sign for the same chain with another configuration."""
        self._unidentified: list[Process] = []
        processes = self._sort_processes(chain)
        learned = dict(learned_paths)
        for configured in (*settings.keys, settings.state):
            learned |= _learn(configured, processes, chain.home.parent.absolute())
        super().__init__(chain, _files(chain, settings, learned), processes)
        # A container's key file cannot be found again once it has been erased, so remember what we have found too.
        self.learned_paths = dict.fromkeys(settings.keys, str(self.key)) | {settings.state: str(self.state)}

    def _sort_processes(self, chain: ForeignChain) -> list[Process]:
        """Return the processes that run with this configuration, and note the others that may have its key."""
        text = read_text(chain.home)
        own: list[Process] = []
        for process in filter(_is_tmkms, visible_processes()):
            try:
                config = process.resolve(_config_path(process))
                # A container may see the same file under another name.
                if read_text(config) == text:
                    own.append(process)
                else:
                    self._others += [(process, other) for other in read_config(config) if other.id == chain.id]
            except OSError, OperatorError:
                self._unidentified.append(process)
        return own

    @override
    def signing(self, pub_key: bytes) -> list[Process]:
        others = [process for process, chain in self._others if not _has_other_key(process, chain, pub_key)]
        return [*self.processes, *others]

    @override
    def unidentified(self) -> list[Process]:
        return [process for process in self._unidentified if _may_write(process, self.state)]

    @override
    def require_replaceable(self) -> None:
        if names := self._settings.safety_settings:
            raise OperatorError(
                f"{self.config} sets {' and '.join(names)}, for which cmkms has no equivalent. Nothing was changed. If "
                "you can do without that protection, remove it from the file"
            )
        self.require_writable(self.key)

    @override
    def encode_key(self, key: WholeKey) -> bytes | None:
        if isinstance(key, Ed25519ScalarKey):
            return None if self._settings.has_json_key else key_for_tmkms(key)
        return encode_key(key, indent=2) if self._settings.has_json_key else b64encode(key.expose_secret()[:SEED_BYTES])

    @property
    def depends_on_working_directory(self) -> bool:
        return not Path(self._settings.state).is_absolute()


def _is_tmkms(process: Process) -> bool:
    with suppress(OSError):
        program, *arguments = process.command_line()
        return Path(program).name.startswith("tmkms") and "start" in arguments
    return False


def _config_path(process: Process) -> str:
    """Find a process's configuration as tmkms does (`config_path` in its src/commands.rs)."""
    if option := _CONFIG_OPTION.search("\0".join(process.command_line())):
        return option[1]
    return process.environment().get("TMKMS_CONFIG_FILE", "tmkms.toml")


def _has_other_key(process: Process, chain: ForeignChain, pub_key: bytes) -> bool:
    """Return True if the process is known to sign for another validator of the same chain."""
    with suppress(OSError):
        files = map(process.resolve, chain.tmkms.keys if chain.tmkms else ())
        return any(public_key_of(file, chain, pub_key) not in {None, pub_key} for file in files)
    return False


def _may_write(process: Process, state: Path) -> bool:
    """Return False if the process has exited, or runs as a user that could not have written the state file."""
    with suppress(OSError):
        return process.user() in {0, state.stat().st_uid}
    return False


def _learn(configured: str, processes: list[Process], folder: Path) -> dict[str, str]:
    """Map a configured path to the file that the processes use. The result is empty if none is running."""
    found: set[str] = set()
    for process in processes:
        with suppress(OSError):  # It has just exited.
            found.add(str(_path_from_here(configured, process, folder)))
    if len(found) > 1:
        raise OperatorError(f"tmkms is running twice, with {' and '.join(sorted(found))}. Stop one of them at once")
    return {configured: found.pop()} if found else {}


def _path_from_here(configured: str, process: Process, folder: Path) -> Path:
    """Return a name for a process's file that will outlast the process, which may be in a container."""
    actual = process.resolve(configured)
    named = process.working_directory() / configured
    for candidate in (named, *paths_beside(str(named), folder)):
        # Either the directory or the file itself may be mounted.
        if _is_same(candidate.parent, actual.parent) or _is_same(candidate, actual):
            return candidate
    process.working_directory()  # This raises if the comparisons have failed only because the process has exited.
    raise OperatorError(f"tmkms (process {process.pid}) keeps {named} where cmkms cannot reach it; {USE_IMPORT}")


def _is_same(first: Path, second: Path) -> bool:
    with suppress(OSError):
        return first.samefile(second)
    return False


def _files(chain: ForeignChain, settings: TmkmsSettings, learned: Mapping[str, str]) -> Files:
    """Return the signer's files, preferring what a process has shown to what the configuration suggests."""
    files = chain.files
    if settings.keys and all(key in learned for key in settings.keys):
        files = replace(files, keys=tuple(Path(learned[key]) for key in settings.keys))
    if settings.state in learned:
        return Files(files.keys, (Path(learned[settings.state]),))
    if not Path(settings.state).is_absolute():
        raise OperatorError(
            f"tmkms keeps {settings.state} in its working directory, which only its running process can show. Nothing "
            f"was changed. Set state_file in {chain.home} to that file's absolute path"
        )
    return files
