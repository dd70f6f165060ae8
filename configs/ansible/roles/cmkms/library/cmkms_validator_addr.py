"""An Ansible module that adds and removes addresses in one chain's `validator_addr`, which a running replica reloads.

It edits the text of config.toml, so that comments survive, and replaces the file only if the result differs in nothing
else and the installed release accepts it. It runs on that release's Python, but cannot rely on its internals.

Args:
    path: The replica's config.toml.
    program: The installed `cmkms` command.
    chain_id: The chain whose setting to edit.
    add: The addresses to append, unless they are listed already.
    remove: The addresses to delete.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

import json
import os
import re
import shutil
import subprocess
import tempfile
import tomllib
from contextlib import suppress
from pathlib import Path
from typing import Any

from ansible.module_utils.basic import AnsibleModule

_VALIDATION_SECONDS = 60
"""Far longer than the command takes on a busy host, but a hang must not stall a recovery indefinitely."""

_STRING = r'''(?:"""[\s\S]*?"""|'{3}[\s\S]*?'{3}|"(?:[^"\\\n]|\\.)*"|'[^'\n]*')'''
_ARRAY = rf"\[(?:{_STRING}|[\s,])*+\]"
"""An array without comments, which rewriting it would lose."""
_SETTING = re.compile(rf"""\bvalidator_addr["']?[ \t]*=[ \t]*(?P<value>{_STRING}|{_ARRAY})""")


class EditError(Exception):
    """The file was left as it is, for the reason in the message."""


def _parse(text: str) -> dict[str, Any]:
    return tomllib.loads(text.removeprefix("\ufeff"))  # noqa: TID251 - the playbook imports nothing from cmkms


def _chain_table(config: dict[str, Any], chain_id: str) -> dict[str, Any]:
    for table in config.get("chain", ()):
        if table.get("id") == chain_id:
            return table
    if config.get("chain_id", chain_id) == chain_id:
        return config
    raise EditError(f"the file has no chain {chain_id}")


def _addresses(text: str, chain_id: str) -> list[str]:
    value = _chain_table(_parse(text), chain_id).get("validator_addr", [])
    return value.replace(",", " ").split() if isinstance(value, str) else value


def _with_addresses(text: str, chain_id: str, addresses: list[str]) -> str:
    wanted = _parse(text)
    _chain_table(wanted, chain_id)["validator_addr"] = addresses
    # Only the parser can tell this chain's setting from another chain's, or from one in a comment.
    for found in _SETTING.finditer(text):
        start, end = found.span("value")
        with suppress(tomllib.TOMLDecodeError):
            edited = text[:start] + json.dumps(addresses) + text[end:]
            if _parse(edited) == wanted:
                return edited
    raise EditError("the setting is missing, has comments among its addresses, or is formatted unusually")


def _validate(text: str, program: str) -> None:
    # `config check` would also need the keys. The file may hold credentials, so its copy stays in memory if possible.
    with tempfile.TemporaryDirectory(dir="/run" if os.access("/run", os.W_OK) else None) as home:
        copy = Path(home, "config.toml")
        copy.touch(mode=0o600)
        copy.write_bytes(text.encode())
        command = [program, "config", "show", "--home", home]
        done = subprocess.run(  # noqa: S603 - the playbook names the program
            command, capture_output=True, text=True, timeout=_VALIDATION_SECONDS, check=False
        )
    if done.returncode != 0:
        reason = " ".join(done.stderr.replace(f"{home}/", "").split())
        raise EditError(f"cmkms would reject the result ({reason})")


def _replace(file: Path, old: str, new: str) -> None:
    # The name is fixed, so that the next run removes the draft of an interrupted one.
    draft = file.with_name(f".{file.name}.playbook")
    draft.unlink(missing_ok=True)
    status = file.stat()
    try:
        descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb") as stream:
            os.fchown(descriptor, status.st_uid, status.st_gid)
            # The service user owns the directory, and could make the draft's name point elsewhere.
            shutil.copystat(file, f"/proc/self/fd/{descriptor}")
            stream.write(new.encode())
            stream.flush()
            os.fsync(descriptor)
        if file.read_bytes() != old.encode():
            raise EditError("the file was changed during the edit")
        draft.replace(file)
    finally:
        draft.unlink(missing_ok=True)
    directory = os.open(file.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def edit(
    path: str, program: str, chain_id: str, *, add: list[str], remove: list[str], check_mode: bool = False
) -> dict[str, object]:
    """Edit the file, and return the module's result. The diff has only addresses, as other lines may be secret."""
    file = Path(path).resolve()
    text = file.read_bytes().decode()
    before = _addresses(text, chain_id)
    after = [address for address in before if address not in remove]
    after += [address for address in add if address not in after]
    if after == before:
        return {"changed": False}
    edited = _with_addresses(text, chain_id, after)
    # Under --check, a new relay has only a placeholder for its ID, which would fail the validation.
    if not check_mode:
        _validate(edited, program)
        _replace(file, text, edited)
    diff = {}
    for side, addresses in (("before", before), ("after", after)):
        diff[side] = "".join(f"{address}\n" for address in addresses)
        diff[f"{side}_header"] = f"validator_addr of {chain_id} in {path}"
    return {"changed": True, "diff": diff}


def main() -> None:
    texts = {name: {"required": True} for name in ("path", "program", "chain_id")}
    lists = {name: {"required": True, "type": "list", "elements": "str"} for name in ("add", "remove")}
    module = AnsibleModule(argument_spec=texts | lists, supports_check_mode=True)
    try:
        module.exit_json(**edit(**module.params, check_mode=module.check_mode))
    except (EditError, OSError, ValueError, subprocess.TimeoutExpired) as error:
        module.fail_json(msg=str(error))


if __name__ == "__main__":
    main()
