"""What the commands advise in a container or a pod, where config.toml and the key may be mounted read-only."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from cmkms.common.systemd import how_to_start
from cmkms.keys.file import load_key_file
from cmkms.problems.actions import Platform
from cmkms.signing.shares.store import KeyMarker, write_key_marker
from tests.support.operator import CHAIN
from tests.support.platforms import CONTAINERS, needs_mounts, run_on
from tests.unit.cli.samples import NODES

pytestmark = pytest.mark.heavy

ADD_CHAIN = ("chain", "add", "other-1", "--validator-addr", "tcp://127.0.0.1:1", "--generate-key")
IN_MANIFESTS = "edit config.toml in your manifests, apply them, and restart the pods one at a time"
OLD_SECRET = "remove it from your manifests, apply them, restart the pods one at a time, and delete the old Secret"


def run_with_mounts(operator, paths, *words):
    """Run a command that sees `paths` as read-only mounts, and return all of its output."""
    mounts = [shlex.join(["mount", "-o", "bind,ro", str(path), str(path)]) for path in paths]
    command = shlex.join([sys.executable, "-m", "cmkms", *words, "--home", str(operator.home)])
    script = "\n".join([*mounts, command])
    ran = subprocess.run(["unshare", "--mount", "sh", "-ec", script], capture_output=True, text=True, check=False)
    return ran.stdout + ran.stderr


@pytest.fixture
def secret(ready, tmp_path):
    """The key file, moved to a directory outside the home."""
    directory = tmp_path / "secrets"
    directory.mkdir(mode=0o700)
    path = ready.key_file.rename(directory / ready.key_file.name)
    ready.prepend(f'key = "{path}"')
    return path


@needs_mounts
@pytest.mark.parametrize(
    ("platform", "advice"),
    [
        (Platform.HOST, "The replica will load it without a restart"),
        (Platform.CONTAINER, "then restart the cmkms container"),
        (Platform.KUBERNETES, IN_MANIFESTS),
    ],
)
def test_chain_add_promises_a_reload_only_on_a_host(ready, monkeypatch, platform, advice):
    run_on(platform, monkeypatch)
    output = run_with_mounts(ready, [ready.config_file], *ADD_CHAIN)
    assert advice in output
    assert ("without a restart" in output) == (platform is Platform.HOST)


@needs_mounts
def test_chain_remove_in_a_pod_needs_no_second_run(ready, monkeypatch):
    assert ready.at_home(*ADD_CHAIN).code == 0
    run_on(Platform.KUBERNETES, monkeypatch)
    output = run_with_mounts(ready, [ready.config_file], "chain", "remove", "other-1", "--yes")
    assert (IN_MANIFESTS in output, "again" in output) == (True, False)


@needs_mounts
def test_key_move_in_a_pod_says_to_delete_the_secret(ready, secret, monkeypatch):
    run_on(Platform.KUBERNETES, monkeypatch)
    output = run_with_mounts(ready, [ready.config_file, secret.parent], "key", "move", "--to", "priv/moved.json")
    assert (IN_MANIFESTS in output, OLD_SECRET in output, "again" in output) == (True, True, False)


@needs_mounts
@pytest.mark.parametrize(
    ("platform", "advice"), [(Platform.HOST, "wherever it is mounted from"), (Platform.KUBERNETES, OLD_SECRET)]
)
def test_doctor_does_not_advise_shredding_a_mounted_key(ready, secret, monkeypatch, platform, advice):
    write_key_marker(ready.config().home, CHAIN, KeyMarker(load_key_file(secret).pub_key))
    run_on(platform, monkeypatch)
    output = run_with_mounts(ready, [secret.parent], "doctor")
    assert (advice in output, "shred" in output) == (True, False)


@pytest.mark.parametrize("platform", CONTAINERS)
def test_steps_for_other_hosts_do_not_depend_on_the_platform(operator, tmp_path, monkeypatch, platform):
    run_on(platform, monkeypatch)
    words = ("cluster", "init", "--generate-key", *NODES, "--default-ttl", "1s", "--chain-id", CHAIN)
    steps = operator.run(*words, "--validator-addr", "tcp://127.0.0.1:1", "--out", str(tmp_path / "new")).out
    assert "sudo chown -R cmkms:cmkms /var/lib/cmkms && sudo systemctl enable --now cmkms" in steps
    assert "sudo -u cmkms cmkms cluster activate" in steps


def test_init_says_to_start_the_container_for_its_own_home(operator, monkeypatch):
    run_on(Platform.CONTAINER, monkeypatch)
    for module in ("cmkms.cli.commands.init", "cmkms.cli.home_setup"):
        monkeypatch.setattr(f"{module}.SERVICE_HOME", str(operator.home))
    steps = operator.init("--standalone").out
    assert ("start the cmkms container" in steps, "sudo" in steps) == (True, False)


def test_second_process_is_not_advised_for_a_containers_home(monkeypatch):
    run_on(Platform.CONTAINER, monkeypatch)
    assert how_to_start(Path("/var/lib/cmkms")) == "start the cmkms container"
    assert how_to_start(Path("/other")) == "run `cmkms start --home /other`"


@pytest.mark.parametrize("platform", Platform)
def test_new_member_without_a_key_is_not_simply_told_to_copy_it(operator, monkeypatch, platform):
    operator.init("--peer", "node-0=127.0.0.1:9430", "--peer", "node-1=127.0.0.2:9430")
    run_on(platform, monkeypatch)
    refusal = operator.at_home("config", "check").refused
    assert f"--shares --chain-id {CHAIN} --public-key KEY" in refusal
    assert ("Recovering from a lost volume" in refusal) is (platform is Platform.KUBERNETES)
