"""An Ansible module that lists the addresses in use on a node's host, without changing anything or connecting to them.

A stopped node listens on nothing, so the module also reads the configuration of every node that it can find. It returns
only addresses and paths, never keys. It runs on the host's default Python, which may be as old as 3.6.

Returns:
    listening: The listening TCP and Unix sockets, except the relay's own.
    configured: Each `address` in a node's settings, with its `source`.
    has_node_config: Whether the home of an initialized node was found.
    node_homes: The `path`, `key_file` and `key_address` of each such home, unless it belongs to another chain.
    node_units: The systemd services that start a node as `user`.
    saved_listen: The `listen` setting of an existing relay, or an empty string.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

import ipaddress
import os
import re
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ansible.module_utils.basic import AnsibleModule

_MAX_FILE_BYTES = 16 * 1024 * 1024
"""Enough for the socket tables of a busy host, which are the largest files that the module reads."""
_UNIT_DIRECTORIES = ("etc", "run", "usr/local/lib", "usr/lib", "lib")
_USUAL_HOMES = ("root/.*", "home/*/.*", "var/lib/*", "var/lib/*/.*", "opt/*", "opt/*/.*", "srv/*", "data", "data/*")
_TCP_LISTEN = "0A"
_UNIX_LISTEN = "00010000"

_ADDRESS = r"unix://[\w./@+-]+|(?:\w+://)?(?:\w+@)?[\w.:\[\]-]*:[0-9]{1,5}\b"
_SETTING = re.compile(r"""(?m)^\s*([\w-]*(?:laddr|listen_addr|proxy_app)|address)\s*=\s*["'](.*?)["']""")
_OVERRIDE = re.compile(r"""(?i)[\w.-]*laddr(?:=|\s+)["']?([^\s"']+)""")
_KEY_FILE = re.compile(r"""(?m)^\s*priv_validator_key_file\s*=\s*["'](.+?)["']""")
_KEY_ADDRESS = re.compile(r'"address"\s*:\s*"([0-9A-Fa-f]{40})"')
_HOME = re.compile(r"""(?:--home|--data-dir|HOME|WorkingDirectory)(?:=|\s+)["']?([/~%][^\s"']*)""")


class _Launcher(NamedTuple):
    """A process or a unit. `text` holds its arguments and environment, and `root` is the file system that it sees."""

    source: str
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
        found.append(_Launcher(f"process {process.name}", " ".join(words), process / "root"))
    for directory in _UNIT_DIRECTORIES:
        units = root / directory / "systemd/system"
        for unit in _glob(units, "*.service") + _glob(units, "*.service.d/*.conf"):
            text = _read(unit)
            for name in re.findall(r"(?m)^EnvironmentFile=-?/(.+)", text):
                text += "\n" + _read(root / name.strip())
            found.append(_Launcher(str(unit), re.sub(r"(?m)^\s*[#;].*|\\$", "", text), root))
    return found


def _homes(root: Path, user: str, launchers: "list[_Launcher]") -> "list[Path]":
    """Return every directory that has a `config/config.toml`, once each."""
    accounts = (line.split(":") for line in _read(root / "etc/passwd").splitlines())
    own = next((fields[-2] for fields in accounts if fields[0] == user), "/root")
    named = {(root, own)} | {
        (launcher.root, re.sub(r"^(~|%h)", own, path))
        for launcher in launchers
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


def _configured(homes: "list[Path]", launchers: "list[_Launcher]") -> "list[dict[str, str]]":
    values = [(launcher.source, value) for launcher in launchers for value in _OVERRIDE.findall(launcher.text)]
    for file in (home / "config" / name for home in homes for name in ("config.toml", "app.toml")):
        values += [(f"{key} in {file}", value) for key, value in _SETTING.findall(_read(file))]
    parts = ((source, part.strip()) for source, value in values for part in value.split(","))
    return [{"source": source, "address": part} for source, part in parts if re.fullmatch(_ADDRESS, part)]


def _describe_homes(homes: "list[Path]", chain_id: str) -> "list[dict[str, str]]":
    found = []
    for home in homes:
        genesis = _read(home / "config/genesis.json")
        # The ID may come after hundreds of megabytes of state.
        if len(genesis) > _MAX_FILE_BYTES / 2 or chain_id in re.findall(r'"chain_id"\s*:\s*"(.*?)"', genesis):
            named = _KEY_FILE.search(_read(home / "config/config.toml"))
            key_file = home / (named.group(1) if named else "config/priv_validator_key.json")
            address = "".join(_KEY_ADDRESS.findall(_read(key_file))[:1]).upper()
            found.append({"path": str(home), "key_file": str(key_file), "key_address": address})
    return found


def _node_units(user: str, launchers: "list[_Launcher]") -> "list[str]":
    patterns = (rf"(?m)^User={re.escape(user)}\s*$", r"(?m)^ExecStart=.* (start|node)(\s|$)")
    units = (one for one in launchers if one.source.endswith(".service"))
    return sorted({Path(one.source).name for one in units if all(re.search(line, one.text) for line in patterns)})


def _listening(root: Path) -> "list[str]":
    # There are two relay processes during an upgrade.
    relays = (one for one in _glob(root, "proc/[0-9]*") if re.search(r"cmkms relay\b", _read(one / "cmdline")))
    own = {_link(descriptor) for process in relays for descriptor in _glob(process, "fd/*")}
    found = []
    for table in ("tcp", "tcp6"):
        for row in map(str.split, _read(root / "proc/net" / table).splitlines()):
            if row[3:4] == [_TCP_LISTEN] and f"socket:[{row[9]}]" not in own:
                host, port = row[1].split(":")
                # The kernel prints an address as 32-bit words in the host's byte order.
                ip = ipaddress.ip_address(
                    b"".join(struct.pack("=I", int(word, 16)) for word in re.findall(".{8}", host))
                )
                found.append(f"[{ip}]:{int(port, 16)}" if table == "tcp6" else f"{ip}:{int(port, 16)}")
    rows = map(str.split, _read(root / "proc/net/unix").splitlines())
    return found + [f"unix://{row[-1]}" for row in rows if row[3:4] == [_UNIX_LISTEN] and row[-1].startswith("/")]


def survey(root: Path, user: str, relay_home: str, chain_id: str) -> "dict[str, object]":
    """Return the module's result for the file system at `root`, on which the node runs as `user`."""
    launchers = _launchers(root)
    homes = _homes(root, user, launchers)
    saved = re.search(r"""(?m)^\s*listen\s*=\s*["'](.*?)["']""", _read(root / relay_home.lstrip("/") / "config.toml"))
    return {
        "listening": _listening(root),
        "configured": _configured(homes, launchers),
        # Running a chain's command-line client leaves a default config.toml behind, but no genesis file.
        "has_node_config": any(_glob(home, "config/genesis.json") for home in homes),
        "node_homes": _describe_homes(homes, chain_id),
        "node_units": _node_units(user, launchers),
        "saved_listen": saved.group(1) if saved else "",
    }


def main() -> None:
    arguments = {name: {"required": True} for name in ("user", "relay_home", "chain_id")}
    module = AnsibleModule(argument_spec=arguments, supports_check_mode=True)
    module.exit_json(changed=False, found=survey(Path("/"), **module.params))


if __name__ == "__main__":
    main()
