"""End-to-end tests of real key server processes through the `kms-client` command line."""

import os
import subprocess
import sys
from contextlib import closing

import pytest
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from cmkms.secrets.encoding import to_base64
from demo.secrets import Operators
from tests.support.timeouts import wait_until, within

PATIENCE_SECONDS = 100


@pytest.fixture
def operators(tmp_path):
    with closing(Operators(tmp_path / "operators")) as operators:
        operators.folder.mkdir(mode=0o700)
        yield operators


def cmkms(operators, *words, given=""):
    command = [sys.executable, "-m", "cmkms", "kms-client", *words]
    environment = {**os.environ, "KMS_CONFIG": str(operators.config)}
    return subprocess.run(
        command, env=environment, input=given, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False
    )


def test_server_keeps_running_with_invalid_files_until_they_are_fixed(operators):
    data = operators.folder / "node-1" / "data"
    for folder in (data.parent, data, data / "operators.json"):  # a directory blocks writing that file
        folder.mkdir(mode=0o700)

    def wait_for_log(text):
        log = operators.folder / "node-1.log"
        wait_until(lambda: text in log.read_text(), within(20), text)

    operators.write_config(1)
    operators.start(1)
    operators.wait("a master key", lambda _: True)
    wait_for_log("cannot write the list of key servers to disk")
    operators.config.write_text("slip")
    wait_for_log("kms.toml: invalid TOML")
    operators.write_config(1)
    wait_for_log("the configuration file has changed")


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_demo_keeps_its_key_through_all_changes():
    done = subprocess.run(
        [sys.executable, "-m", "demo.secrets"], capture_output=True, text=True, timeout=390, check=False
    )
    assert done.returncode == 0, done.stdout
    assert done.stdout.count("decrypts its secret") == 5


@pytest.mark.slow
def test_new_key_server_replaces_a_dead_one(operators):
    operators.write_config(1, 2, 3)
    for number in (1, 2, 3):
        operators.start(number)
    operators.wait("a master key", lambda _: True)
    operators.publish(b"A=1")
    sealed = cmkms(operators, "encrypt", "--app-id", "shop", "--data", "swordfish").stdout
    operators.kill(3)
    operators.write_config(1, 2, 3, 4)
    operators.start(4)
    # It holds requests while it waits for the dead server, for as long as the command waits for a response.
    log = operators.folder / "node-4.log"
    wait_until(lambda: "without having caught up" in log.read_text(), within(20), "the new server is serving")
    assert cmkms(operators, "decrypt", "--app-id", "shop", given=sealed).stdout == "swordfish"
    operators.wait("a share for the new one", lambda answers: {*answers[0]["holders"]} == {*"124"})
    assert cmkms(operators, "decrypt", "--app-id", "shop", given=sealed).stdout == "swordfish"
    operators.start(3)
    operators.wait("a share for all", lambda answers: {*answers[0]["holders"]} == {*"1234"})


@pytest.mark.slow
def test_developer_changes_a_secret_without_the_operators(operators, tmp_path):
    own_key, releases, env = (tmp_path / name for name in ("developer.pem", "releases.toml", ".env"))
    subprocess.run(["openssl", "genpkey", "-algorithm", "ed25519", "-out", own_key], check=True)
    own_key.chmod(0o600)
    public = to_base64(load_pem_private_key(own_key.read_bytes(), None).public_key().public_bytes_raw())
    releases.write_text('[[release]]\napp_id = "bank"\nimage_digest = "sha256:a"\n')
    release = ("release", str(releases), "--key-file", str(own_key), "--env", str(env))
    run = ("run", "--app-id", "bank", "printenv", "PASSWORD")
    operators.more = f'bank = "{public}"\n'
    operators.write_config(1, 2, 3)
    for number in (1, 2, 3):
        operators.start(number)
    key = operators.wait("a master key", lambda _: True)["master_public_key"]
    assert cmkms(operators, "get-pubkey").stdout.strip() == key
    operators.publish(b"A=1")
    sealed = cmkms(operators, "encrypt", "--app-id", "shop", "--data", "swordfish").stdout
    assert cmkms(operators, "decrypt", "--app-id", "shop", given=sealed).stdout == "swordfish"
    env.write_text("PASSWORD=first")
    assert cmkms(operators, *release).returncode == 0
    assert cmkms(operators, *run).stdout == "first\n"
    operators.kill(3)
    env.write_text("PASSWORD=second")
    done = cmkms(operators, *release)
    assert (done.returncode, done.stderr) == (0, "")
    operators.start(3)
    log = operators.folder / "node-3.log"
    wait_until(
        lambda: "fetched newer releases" in log.read_text().rpartition("is up")[2], within(30), "it has the release"
    )
    operators.kill(1)
    assert cmkms(operators, *run).stdout == "second\n"
    reported = cmkms(operators, "history", "--app-id", "bank").stdout.splitlines()
    assert [line.partition(" by ")[2] for line in reported] == [
        f"{public}: the release for sha256:a: added",
        f"{public}: the release for sha256:a: changed",
    ]
