"""The CLI in unusual environments: errors are reported as messages, without tracebacks or leaked keys."""

import json
import subprocess
import sys

import pytest

from tests.unit.cli.processes import environment, process

pytestmark = pytest.mark.heavy

CMKMS = f"{sys.executable} -m cmkms"


@pytest.mark.parametrize(
    ("typed", "code", "message"),
    [
        (
            f"mkdir gone && cd gone && rmdir ../gone && {CMKMS} config check --home a",
            2,
            ("working directory no longer exists"),
        ),
        (f"{CMKMS} --help >/dev/full", 1, "cannot write the output"),
        (f"{CMKMS} version >/dev/full", 1, "cannot write the output"),
        (f"{CMKMS} version >&-", 0, ""),
        (f"{CMKMS} status --home \"$(printf '\\377\\303\\251')\"", 2, "expected the replica's home directory"),
        (f"env -u HOME {CMKMS} key show --home '~nobody-there'", 2, "cannot expand ~"),
        (f"ulimit -f 0; {CMKMS} init --home new", 1, "could not be written"),
        (f"{CMKMS} relay --home r --log-format json", 2, "node is missing"),
    ],
)
def test_unusual_environment_produces_a_message_not_a_traceback(tmp_path, typed, code, message):
    more = environment(PYTHONIOENCODING="ascii", LANG="C")
    how = {"capture_output": True, "text": True, "timeout": 60, "cwd": tmp_path, "env": more}
    ran = subprocess.run(["bash", "-c", typed], check=False, **how)
    assert (ran.returncode, message in ran.stderr, "Traceback" in ran.stderr) == (code, True, False), ran


@pytest.mark.parametrize("mistake", ["", "id = ", "log_level = 'loud'"])
@pytest.mark.parametrize("home", ["home", "home/slip"])
def test_startup_error_is_logged_as_json(operator, mistake, home):
    operator.init("--log-format", "json")
    operator.prepend(mistake)
    ran = operator.run("start", "--home", str(operator.home.with_name("home") / home.removeprefix("home").strip("/")))
    assert (ran.code, json.loads(ran.err)["level"]) == (2, "critical")


def test_key_on_the_command_line_is_not_echoed(tmp_path):
    key = "PVfGCQx1jSRYmYP0vSLCFg8R9cCMuvxPyg0LXcNVpyU="
    for line in (f"import {key}", f"key move --to file:{key}", f"status --home {key}", f"cluster activate {key}"):
        ran = process(*line.split())
        assert (ran.returncode, key in ran.stdout + ran.stderr) == (2, False), ran


def test_relay_creates_no_path_named_after_a_key(operator):
    key = "PVfGCQx1jSRYmYP0vSLCFg8R9cCMuvxPyg0LXcNVpyU="
    more = ("--node", "unix:///n.sock", "--listen", "127.0.0.1:1", "--replica", "5f" * 32, "--pub-key", key)
    ran = operator.at_home("relay", *more, "--identity", f"{key}", "--save")
    assert (ran.code, key in ran.err, operator.home.exists()) == (2, False, False)
