"""Local development with `kms-server dev`, `kms-client run` and `kms-client watch`, and `.env` parsing."""

import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest

from cmkms.core.errors import OperatorError
from cmkms.secrets import KMSClient
from cmkms.secrets.config import trial_seed
from cmkms.secrets.environment import read_environment, refuse_references
from tests.support.ports import free_port
from tests.support.timeouts import wait_until, within

pytestmark = pytest.mark.heavy

CMKMS = [sys.executable, "-m", "cmkms"]


@contextmanager
def dev_server(account):
    """Yield a function that starts a program with the secrets from the account's `.env`."""
    served = [*CMKMS, "kms-server", "dev", "--port", str(port := free_port())]
    process = subprocess.Popen(served, cwd=account, env=os.environ | {"HOME": str(account)}, stderr=subprocess.DEVNULL)
    config = account / ".cmkms-kms" / "dev" / "kms.toml"

    def run(*program, command=("run",), **more):
        client = [*CMKMS, "kms-client", *command, "--config", config, "--app-id", "app"]
        return subprocess.Popen([*client, *program], text=True, stdout=subprocess.PIPE, **more)

    try:
        wait_until(lambda: config.exists() and f":{port}" in config.read_text())
        yield run
    finally:
        process.terminate()
        assert process.wait(within(20)) == 0


@pytest.fixture
def service(tmp_path):
    (tmp_path / ".env").write_text("PASSWORD=swordfish\n")
    with dev_server(tmp_path) as run:
        yield run


def test_only_the_generated_key_gets_the_current_secrets_even_after_a_restart(tmp_path):
    config = tmp_path / ".cmkms-kms" / "dev" / "kms.toml"
    for env in (b"PASSWORD=swordfish\n", b"OTHER=1\n"):
        (tmp_path / ".env").write_bytes(env)
        with dev_server(tmp_path):
            assert KMSClient(config=config).retrieve_secrets("app").env == env
            copy = shutil.copy(config, tmp_path)
            for key in (None, bytes(32), trial_seed(1)):
                with pytest.raises(OperatorError, match=r"only on chain 31337|does not list this public_key"):
                    KMSClient(config=copy, key=key).retrieve_secrets("app")
        [key_file] = config.parent.glob("*.pem")
        assert key_file.stat().st_mode & 0o077 == 0
        key_file.unlink()


def test_run_passes_secrets_signals_and_exit_code(service, tmp_path):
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


def test_second_server_leaves_the_running_one_alone(service, tmp_path):
    assert service("printenv", "PASSWORD").communicate(timeout=within(60))[0] == "swordfish\n"
    home = tmp_path / ".cmkms-kms" / "dev"
    before = (home / "kms.toml").read_text()
    second = [*CMKMS, "kms-server", "dev", "--home", home]
    assert b"in use" in subprocess.run(second, cwd=tmp_path, capture_output=True, check=False).stderr
    assert (home / "kms.toml").read_text() == before


@pytest.mark.slow
def test_watch_runs_program_when_secrets_change(service, tmp_path):
    assert service("echo", "ready").communicate(timeout=within(60))[0] == "ready\n"
    with service("printenv", "PASSWORD", command=("watch", "--every", "5")) as watching:
        try:
            time.sleep(within(3))  # Wait for the first poll; only later changes run the program.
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
def test_environment_is_parsed_from_dotenv_and_json(text, found):
    assert read_environment(text.encode()) == found


@pytest.mark.parametrize(
    "text", ["swordfish", "A=1\nswordfish", '{"A": ["swordfish"]}', '{"A": "swordfish"', "A=swordfish\0"]
)
def test_invalid_environment_is_rejected_without_leaking_it(text):
    with pytest.raises(OperatorError) as refused:
        read_environment(text.encode())
    assert "swordfish" not in str(refused.value)


@pytest.mark.parametrize("line_break", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("before", ["\n\n\n", "A=1\n \n\t\n  ", 'A="1\n2"\n\n', "# note\n\n\n", "A=\n\n\n"])
@pytest.mark.parametrize("faulty", ["B: 2", "B", 'B="2'])
def test_error_names_the_faulty_line(line_break, before, faulty):
    with pytest.raises(OperatorError, match="line 4 "):
        read_environment(f"{before}{faulty}\nC=3\n".replace("\n", line_break).encode())


@pytest.mark.parametrize(
    "value", ["${a}", '"swordfish ${HOME}"', "${swordfish:-1}", "${C:-${a}}", "$a/swordfish", "$HOME"]
)
def test_reference_is_refused_without_revealing_a_value(value):
    with pytest.raises(OperatorError, match=r"in B \(line 3\);") as refused:
        refuse_references(f"a=1\n\nB={value}".encode())
    assert "swordfish" not in str(refused.value)


@pytest.mark.parametrize("text", ["A='${B}'", "A=sword$fish", "A=1 # ${B}", '{"A": "${B}"}', "not ${variables}"])
def test_literal_dollar_sign_is_accepted(text):
    assert refuse_references(text.encode()) is None
