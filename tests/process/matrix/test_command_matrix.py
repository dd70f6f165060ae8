"""Run every CLI command against every state of a home directory, then every command that the output suggests.

No command may print a traceback or a secret, and its exit code must match its output. Read-only commands must change
nothing. A suggested command must be valid as printed and must not be a dead end. New commands and new functions in
`states.py` are picked up automatically.
"""

import inspect
import shlex
import shutil
import subprocess
import tempfile
import time
from types import GeneratorType

import pytest

from judge.signer_process import CMKMS
from tests.process.matrix import states
from tests.support.command_lines import SERVE, every_command, named_in, secrets_in
from tests.support.command_tree import complaint
from tests.support.fork_server import launch
from tests.support.ports import free_port

QUICK = {"never_started"}
"""The states that `make test-faults` covers."""

SERVES_SECONDS = 1.5
WAITS_SECONDS = 5
HANGS_SECONDS = 30
"""Time limits for a server, a suggested command and any other. A command that waits must have said why by then."""
ASKS = ("nothing was changed", "to run this non-interactively")
EXIT_CODES = {0, 1, 2, 3}
OF_STATES = {
    name: make for name, make in inspect.getmembers(states, inspect.isfunction) if make.__module__ == states.__name__
}


class PreparedHome:
    """A home in one state, which `type` restores after each command. `quick` skips interpreter teardown."""

    def __init__(self, folder, home, *, runs, quick):
        self.quick = quick
        self.folder = folder
        self.home = home
        self.runs = runs
        self.faults = []
        self.secrets = secrets_in(folder) | {states.SECRET}
        self.kept = folder.with_name("kept")
        if not runs:
            subprocess.run(["cp", "-a", folder, self.kept], check=True)
        self.before = self.look()

    def look(self):
        files = self.home.rglob("*") if self.home.exists() else ()
        return {file: file.read_bytes() for file in files if file.is_file() and "data" not in file.parts[-3:]}

    def type(self, words, seconds=HANGS_SECONDS, *, shows=False):
        """Run a command for at most `seconds`, and return its exit code (None if still running) and output."""
        line = shlex.join(words)
        with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as errors:
            process = launch(CMKMS, words, out, errors, {"HOME": str(self.folder)}, skips_teardown=self.quick)
            begun = time.monotonic()
            while (code := process.poll()) is None and time.monotonic() < begun + seconds:
                time.sleep(0.005)
            process.kill()
            process.wait()
            printed, complaints = (file.read().decode(errors="replace") for file in (out, errors) if not file.seek(0))
        text = printed + complaints
        wrong = {
            "ends in a traceback": "Traceback (most recent" in text,
            "hangs": code is None and seconds != SERVES_SECONDS and not text.strip(),
            "has an exit code of its own": code is not None and code not in EXIT_CODES,
            "fails without a word": bool(code) and not text.strip(),
            "says that it fails, and exits with 0": code == 0 and complaints.startswith("cmkms: "),
            "shows a secret": any(secret in text for secret in self.secrets),
            "changes what it should only show": shows and self.look() != self.before,
            **{
                f"names `cmkms {command}`: {why}": True
                for command in named_in(text)
                if (why := complaint(shlex.split(command)))
            },
        }
        self.faults += [f"cmkms {line}\n    {what}\n{text[-600:]}" for what, is_so in wrong.items() if is_so]
        if self.runs:
            self.before = self.look()
        else:
            self.renew()
        return code, text

    def renew(self):
        shutil.rmtree(self.folder)
        subprocess.run(["cp", "-a", self.kept, self.folder], check=True)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "state",
    [pytest.param(state, marks=[] if state in QUICK else pytest.mark.slow) for state in OF_STATES if state[0] != "_"],
)
def test_every_command_behaves_in_every_state(tmp_path, state):
    folder = tmp_path / "here"
    folder.mkdir()
    made = OF_STATES[state](folder)
    runs = isinstance(made, GeneratorType)
    place = PreparedHome(folder, next(made) if runs else made, runs=runs, quick=state in QUICK)
    given = {"here": folder, "home": place.home, "chain": states.CHAIN, "port": free_port()}
    named = {}
    codes = {}
    for command in every_command():
        for way in command.ways[: 1 if place.runs and not command.shows else None]:
            words = [word.format(**given) for word in way]
            code, text = place.type(
                words, SERVES_SECONDS if command.name in SERVE else HANGS_SECONDS, shows=command.shows
            )
            codes.setdefault(command.name, code)
            named |= dict.fromkeys(named_in(text), text)
    for line, by in named.items() if not place.runs else ():
        words = shlex.split(line)
        code, text = place.type(words, SERVES_SECONDS if words[0] in SERVE else WAITS_SECONDS)
        if state == "unmounted" and words[0] == "init":
            # The message suggests this only for a new replica. A link to an unmounted disk must not become a new home.
            assert code, text
            continue
        names_next_step = "`" in text or "pass --" in text
        leads_on = text.strip() not in by and (names_next_step or not text.startswith("cmkms: "))
        if code and not leads_on and not any(question in text for question in ASKS):
            place.faults.append(f"cmkms {line}\n    leads nowhere, though a message named it:\n{text}\n{by}")
    if place.runs:
        made.close()
    if not place.runs and (codes["config check"], codes["start"]) == (0, 2):
        place.faults.append("`config check` calls good what `start` refuses")
    assert not place.faults, f"{len(place.faults)} faults\n" + "\n".join(place.faults)


def test_every_command_uses_the_flags_of_a_running_replica(tmp_path):
    running = states.started_by_flags(tmp_path)
    place = PreparedHome(tmp_path, next(running), runs=True, quick=True)
    given = {"here": tmp_path, "home": place.home, "chain": states.CHAIN, "port": free_port()}
    refused = {}
    for command in every_command():
        if command.name not in {*SERVE, "shares combine"}:  # needs several homes
            code, text = place.type([word.format(**given) for word in next(iter(command.ways))])
            if "is missing; add" in text:
                refused[command.name] = (code, text)
    running.close()
    assert refused == {}
