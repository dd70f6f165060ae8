"""An Ansible module that looks for the validator's key in the homes of a chain's nodes, without changing anything.

A node that has the key signs with it whenever it starts without a remote signer. The node may be stopped or run in a
container, so the module searches the usual directories, and any that a process or a unit names. It returns only paths,
never keys. It runs on the host's default Python, which may be as old as 3.6.

Args:
    user: The account that runs the node.
    chain_id: The chain. A node of another chain may have the same key.
    addresses: The addresses of the validator's keys.

Returns:
    files: The key files that have one of those addresses.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ansible.module_utils.basic import AnsibleModule

_MAX_FILE_BYTES = 16 * 1024 * 1024
"""How much of a file is read. Only a genesis file can be larger."""
_UNIT_DIRECTORIES = ("etc", "run", "usr/local/lib", "usr/lib", "lib")
_USUAL_HOMES = ("root/.*", "home/*/.*", "var/lib/*", "var/lib/*/.*", "opt/*", "opt/*/.*", "srv/*", "data", "data/*")

_KEY_FILE = re.compile(r"""(?m)^\s*priv_validator_key_file\s*=\s*["'](.+?)["']""")
_KEY_ADDRESS = re.compile(r'"address"\s*:\s*"([0-9A-Fa-f]{40})"')
_HOME = re.compile(r"""(?:--home|--data-dir|HOME|WorkingDirectory)(?:=|\s+)["']?([/~%][^\s"']*)""")


class _Launcher(NamedTuple):
    """A process or a unit. `text` holds its arguments and environment, and `root` is the file system that it sees."""

    text: str
    root: Path


def _read(path: Path) -> str:
    with suppress(OSError):
        if path.is_file():  # Opening a FIFO would block.
            with path.open("rb") as file:
                return file.read(_MAX_FILE_BYTES).decode(errors="replace").replace("\0", " ")
    return ""


def _glob(directory: Path, pattern: str) -> "list[Path]":
    with suppress(OSError):
        return sorted(directory.glob(pattern))
    return []


def _link(path: Path) -> str:
    with suppress(OSError):
        return os.readlink(path)  # noqa: PTH115 - Path.readlink needs Python 3.9
    return ""


def _launchers(root: Path) -> "list[_Launcher]":
    found = []
    for process in _glob(root, "proc/[0-9]*"):
        words = (_read(process / "cmdline"), _read(process / "environ"), "WorkingDirectory=" + _link(process / "cwd"))
        found.append(_Launcher(" ".join(words), process / "root"))
    for directory in _UNIT_DIRECTORIES:
        units = root / directory / "systemd/system"
        for unit in _glob(units, "*.service") + _glob(units, "*.service.d/*.conf"):
            text = _read(unit)
            for name in re.findall(r"(?m)^EnvironmentFile=-?/(.+)", text):
                text += "\n" + _read(root / name.strip())
            found.append(_Launcher(re.sub(r"(?m)^\s*[#;].*|\\$", "", text), root))
    return found


def _homes(root: Path, user: str) -> "list[Path]":
    """Return every directory that has a `config/config.toml`, once each."""
    accounts = (line.split(":") for line in _read(root / "etc/passwd").splitlines())
    own = next((fields[-2] for fields in accounts if fields[0] == user), "/root")
    named = {(root, own)} | {
        (launcher.root, re.sub(r"^(~|%h)", own, path))
        for launcher in _launchers(root)
        for path in _HOME.findall(launcher.text)
    }
    candidates = [home for pattern in _USUAL_HOMES for home in _glob(root, pattern)]
    # This host's own root sorts first, so that a file is reported under its ordinary path.
    for base, path in sorted(named):
        directory = base / path.lstrip("/")
        candidates += [directory, *_glob(directory, "*")]
    homes = {}
    for home in candidates:
        with suppress(OSError):
            status = (home / "config/config.toml").stat()
            homes.setdefault((status.st_dev, status.st_ino), home)
    return list(homes.values())


def key_copies(root: Path, user: str, chain_id: str, addresses: "list[str]") -> "list[str]":
    """Return the module's `files` for the file system at `root`."""
    found = []
    for home in _homes(root, user):
        genesis = _read(home / "config/genesis.json")
        # The ID may come after hundreds of megabytes of state.
        if len(genesis) > _MAX_FILE_BYTES / 2 or chain_id in re.findall(r'"chain_id"\s*:\s*"(.*?)"', genesis):
            named = _KEY_FILE.search(_read(home / "config/config.toml"))
            key_file = home / (named.group(1) if named else "config/priv_validator_key.json")
            if any(address.upper() in addresses for address in _KEY_ADDRESS.findall(_read(key_file))):
                found.append(str(key_file))
    return found


def main() -> None:
    arguments = {name: {"required": True} for name in ("user", "chain_id")}
    arguments["addresses"] = {"required": True, "type": "list", "elements": "str"}
    module = AnsibleModule(argument_spec=arguments, supports_check_mode=True)
    module.exit_json(changed=False, files=key_copies(Path("/"), **module.params))


if __name__ == "__main__":
    main()
