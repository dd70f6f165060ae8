"""A developer's own machine: a key server in one process, and a program that starts with its secrets."""

import os
import signal
import subprocess
import sys
import time

import pytest

from cmkms.core.errors import OperatorError
from cmkms.secrets.environment import read_environment
from tests.support.ports import free_port
from tests.support.timeouts import wait_until, within

CMKMS = [sys.executable, "-m", "cmkms"]


@pytest.fixture
def service(tmp_path):
    """Give what starts a program with the secrets in `.env`."""
    (tmp_path / ".env").write_text("PASSWORD=swordfish\n")
    served = [*CMKMS, "kms-server", "dev", "--home", tmp_path / "home", "--port", str(free_port())]
    process = subprocess.Popen(served, cwd=tmp_path, stderr=subprocess.DEVNULL)

    def run(*program, command=("run",), **more):
        client = [*CMKMS, "kms-client", *command, "--config", tmp_path / "home" / "kms.toml", "--app-id", "app"]
        return subprocess.Popen([*client, *program], text=True, stdout=subprocess.PIPE, **more)

    try:
        wait_until((tmp_path / "home" / "kms.toml").exists)
        yield run
    finally:
        process.terminate()
        assert process.wait(within(20)) == 0


def test_a_program_starts_with_its_secrets(service, tmp_path):
    look = service("sh", "-c", "echo $PASSWORD $KMS_TOKEN; exit 7", env=os.environ | {"KMS_TOKEN": "not for programs"})
    assert (look.communicate(timeout=within(60))[0], look.returncode) == ("swordfish\n", 7)
    waiting = service("sh", "-c", 'trap "echo told; exit 3" TERM; echo ready; while :; do sleep 0.1; done')
    assert waiting.stdout.readline() == "ready\n"
    waiting.send_signal(signal.SIGTERM)
    assert (waiting.communicate(timeout=within(60))[0], waiting.returncode) == ("told\n", 3)
    (tmp_path / ".env").write_text('{"PASSWORD": "changed"}')

    def is_changed():
        return service("printenv", "PASSWORD").communicate(timeout=within(60))[0] == "changed\n"

    wait_until(is_changed)


@pytest.mark.slow
def test_a_program_runs_after_a_change_of_the_secrets(service, tmp_path):
    assert service("echo", "ready").communicate(timeout=within(60))[0] == "ready\n"
    with service("printenv", "PASSWORD", command=("watch", "--every", "5")) as watching:
        try:
            time.sleep(within(3))  # It has asked once: only later changes run the program.
            (tmp_path / ".env").write_text("PASSWORD=new")
            assert watching.stdout.readline() == "new\n"
        finally:
            watching.kill()


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("A=1\r\n\r\n# B=2\r\nexport C='x y' # of old\r\n", {"A": "1", "C": "x y"}),
        ('KEY="-----BEGIN\nabc\n-----END"\nEMPTY=\n', {"KEY": "-----BEGIN\nabc\n-----END", "EMPTY": ""}),
        ("PRICE=$5 ${HOME}#1", {"PRICE": "$5 ${HOME}#1"}),
        ('\ufeff{"PORT": 80, "ON": true, "NAME": "ä"}', {"PORT": "80", "ON": "true", "NAME": "ä"}),
    ],
)
def test_the_environment_is_read_in_all_usual_forms(text, found):
    assert read_environment(text.encode()) == found


@pytest.mark.parametrize(
    "text", ["swordfish", "A=1\nswordfish", '{"A": ["swordfish"]}', '{"A": "swordfish"', "A=swordfish\0"]
)
def test_an_invalid_environment_is_refused_without_its_content(text):
    with pytest.raises(OperatorError) as refused:
        read_environment(text.encode())
    assert "swordfish" not in str(refused.value)
