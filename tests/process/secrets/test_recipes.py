"""The Compose and Kubernetes files for the key servers, by running the commands in their comments."""

import shutil
import sys
from base64 import b64encode
from contextlib import ExitStack
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.support.markdown import commented_commands
from tests.support.packaging.compose import Engine
from tests.support.packaging.containers import why_no_containers
from tests.support.packaging.installation import REPOSITORY
from tests.support.packaging.kubernetes import Cluster
from tests.support.packaging.recipes import Shell
from tests.support.timeouts import wait_until

CONFIGS = REPOSITORY / "configs"
KEY = Ed25519PrivateKey.generate()
PEM = KEY.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
PUBLIC = b64encode(KEY.public_key().public_bytes_raw()).decode()
PUBLISH_AND_RUN = f"""
set -e; cd /dev/shm; umask 077
echo '{PEM}' >key
printf '[[release]]\\napp_id = "shop"\\nimage_digest = "one"\\nkeys = ["{PUBLIC}"]' >releases.toml
echo PASSWORD=swordfish >.env
cmkms kms-client release releases.toml --env .env --key-file key >/dev/null
cmkms kms-client run --app-id shop --key-file key printenv PASSWORD
"""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(why_no_containers()), reason=why_no_containers()),
]


def list_developer(config):
    with config.open("a") as file:
        file.write(f'[developers]\nshop = "{PUBLIC}"\n')


def expect_secret(shell, execute):
    wait_until(
        lambda: shell.run(f"{execute} sh || true", typed=PUBLISH_AND_RUN) == "swordfish\n", what="the secret is served"
    )


def test_compose_file_serves_a_secret_with_one_server_down(tmp_path, image):
    [script] = commented_commands((CONFIGS / "kms-compose.yaml").read_text())
    compose = script.splitlines()[-1].partition(" exec ")[0]
    for name in ("configs", "Dockerfile"):
        (tmp_path / name).symlink_to(REPOSITORY / name)
    with ExitStack() as cleanup:
        shell = Shell(tmp_path, "docker", Engine(tmp_path / "docker", {"cmkms": image}, {}, cleanup).docker, cleanup)
        assert shell.run(script).endswith("\nAll key servers have a share.\n")
        list_developer(tmp_path / "kms" / "kms.toml")
        shell.run(f"{compose} stop kms-2")
        expect_secret(shell, f"{compose} exec -T kms-1")


def test_kubernetes_manifest_serves_a_secret_after_a_rolling_restart(tmp_path, image):
    *set_up, update, restart = commented_commands((CONFIGS / "kms-kubernetes.yaml").read_text())
    shutil.copy(CONFIGS / "kms-kubernetes.yaml", tmp_path)
    execute = "kubectl -n kms exec -it kms-server-1 --"
    with ExitStack() as cleanup:
        cluster = Cluster(tmp_path / "cluster", image, cleanup)
        shell = Shell(tmp_path, "kubectl", cluster.kubectl, cleanup)
        shell.run(f"PATH=$PATH:{Path(sys.executable).parent}\n{''.join(set_up)}")
        wait_until(lambda: "All key servers" in shell.run(f"{execute} cmkms kms-server wait || true"))
        list_developer(tmp_path / "kms.toml")
        shell.run(update)
        expect_secret(shell, execute)
        assert shell.run(f"{restart}{execute} cmkms kms-server wait") == "All key servers have a share.\n" * 4
        expect_secret(shell, execute)
        assert cluster.allowed_disruptions() == 1
