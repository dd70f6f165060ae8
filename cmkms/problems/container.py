"""Reword advice for a process that runs in an application container, where there is neither systemd nor sudo.

Messages and the manual are written once, for a host, and pass through `adapt_advice` on their way to an operator. The
result names an action instead of a command, because a container knows neither its name nor what manages it.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cmkms.core.sandbox_hints import is_in_container, is_service
from cmkms.problems.problem import Remedy

_SYSTEMD: Final = Path("/run/systemd/system")
"""Exists if systemd is running (sd_booted(3)), as it is in a system container."""
_HOST_ADVICE: Final = re.compile(r"systemctl|journalctl|sudo |timedatectl|chrony|unit file|install\.sh")
_JSON_STRING: Final = re.compile(r'"(?:[^"\\]|\\.)*"')
_ACTIONS: Final = {"enable": "start", "disable": "permanently stop", "status": "check"}
_UNIT: Final = r"(?P<unit>cmkms-relay|cmkms|kms-server)"


def _subject(match: re.Match[str]) -> str:
    # The relay runs beside the node, which need not be in a container even if the replicas are.
    return "the relay" if match["unit"] == "cmkms-relay" else f"the {match['unit']} container"


def _action(match: re.Match[str]) -> str:
    action = _ACTIONS.get(match["verb"], match["verb"])
    starts_sentence = match[0][0].isupper()
    if starts_sentence:
        action = action.capitalize()
    return f"{action} {_subject(match)}"


_REWORDINGS: Final[tuple[tuple[str, str | Callable[[re.Match[str]], str]], ...]] = (
    # The sentence has already said what to do.
    (r"(?:(?:, for example)? with|:) `(?:sudo )?(?:systemctl|journalctl) [^`]*`", ""),
    (r"sudo chown -R cmkms:cmkms (\S+) && ", r"give \1 to the container's user, then "),
    (rf"(?:(?:[Rr]un|[Cc]heck) `)?(?:sudo )?systemctl (?P<verb>\w+)(?: --now)? {_UNIT}`?", _action),
    (rf"`?journalctl -u {_UNIT}(?: -\w [\w-]+)*`?", lambda match: f"{_subject(match)}'s log"),
    (r"Prefix the command with `sudo -u cmkms`", "Run the command as the container's user"),
    (r"`sudo -u cmkms`", "commands in its container"),
    (r"`sudo -u (\S+) (cmkms [^`]*)`", r"`\2` as user \1"),
    (r"sudo -u \S+ (?=cmkms )", ""),
    (r"`sudo (chown [^`]*)`", r"`\1` as root"),
    (r": sudo (?=chown |install )", " (as root): "),
    (r"`(?:sudo )?(dmesg|timedatectl)`(?! on )", r"`\1` on the container's host"),
    (r"Install chrony(?! on )", "Install chrony on the container's host"),
    (r"from the unit file", "from the container's arguments"),
    (r"Run `install\.sh --relay` again", "Replace the relay again"),
)


def adapt_advice(text: str) -> str:
    """Return `text` with advice that can be followed where this process runs. Adapting it again changes nothing."""
    if _HOST_ADVICE.search(text) and _is_application_container():
        for pattern, replacement in _REWORDINGS:
            text = re.sub(pattern, replacement, text)
    return text


def adapt_json(document: str) -> str:
    """Apply `adapt_advice` to every string in a JSON document."""
    if not (_HOST_ADVICE.search(document) and _is_application_container()):
        return document
    return _JSON_STRING.sub(lambda match: json.dumps(adapt_advice(json.loads(match[0]))), document)


def adapt_remedy(remedy: Remedy | None) -> Remedy | None:
    """Return a remedy only if its command works where this process runs."""
    return remedy if remedy and adapt_advice(remedy.render()) == remedy.render() else None


def _is_application_container() -> bool:
    if is_service() or os.access(_SYSTEMD, os.F_OK):
        return False
    # By systemd's convention, this variable identifies a container, and an empty value denies being one.
    declared = os.environ.get("container")  # noqa: SIM112 - it is lowercase
    return is_in_container() if declared is None else bool(declared)
