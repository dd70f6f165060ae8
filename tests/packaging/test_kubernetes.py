"""The Kubernetes manifests in configs/kubernetes: they build, and three pods survive rolling restarts.

The tests do not use a Kubernetes cluster. They emulate what the kubelet does to a pod's volumes: `SetVolumeOwnership`
(pkg/volume/volume_linux.go) on every mount, and the symlinks that `AtomicWriter` creates for a Secret.
"""

import os
import shutil
import stat
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import yaml

from tests.support.machines import machines, why_none
from tests.support.packaging.dockerfile_steps import parse
from tests.support.packaging.machine import Machine, why_not_here

REPOSITORY = Path(__file__).resolve().parents[2]
FILES = REPOSITORY / "configs" / "kubernetes"
KEY = REPOSITORY / "tests" / "data" / "signers" / "priv_validator_key.json"
OBJECTS = {document["kind"]: document for document in yaml.safe_load_all((FILES / "cmkms.yaml").read_text())}
POD = OBJECTS["StatefulSet"]["spec"]["template"]["spec"]
GROUP = POD["securityContext"]["fsGroup"]
USER = f"{POD['securityContext']['runAsUser']}:{POD['securityContext']['runAsGroup']}"
ADDRESSES = ("10.0.0.10", "10.0.0.11", "10.0.0.12")

REASON = why_not_here() or why_none()


@pytest.mark.skipif(shutil.which("kubectl") is None, reason="no kubectl on this machine")
def test_kustomize_builds_manifests_with_a_key_file(tmp_path):
    shutil.copytree(FILES, tmp_path, dirs_exist_ok=True)
    shutil.copy(KEY, tmp_path)
    built = subprocess.run(["kubectl", "kustomize", tmp_path], check=True, capture_output=True).stdout
    [pods] = [document for document in yaml.safe_load_all(built) if document["kind"] == "StatefulSet"]
    volumes = pods["spec"]["template"]["spec"]["volumes"]
    # Generated names end in a content hash, so a configuration change restarts the pods.
    assert all(
        name.startswith("cmkms-") for name in (volumes[0]["configMap"]["name"], volumes[1]["secret"]["secretName"])
    )


def fs_group(volume):
    """Apply the pod's `fsGroup` to a volume, as the kubelet does on every mount."""
    for path in (volume, *volume.rglob("*")):
        os.chown(path, -1, GROUP, follow_symlinks=False)
        if not path.is_symlink():
            path.chmod(stat.S_IMODE(path.stat().st_mode) | (0o2770 if path.is_dir() else 0o660))


def secret_volume(folder):
    version = folder / "..2026_12_20_11_00_00.1"
    version.mkdir(parents=True)
    shutil.copy(KEY, version)
    (version / KEY.name).chmod(0o400)
    (folder / "..data").symlink_to(version.name)
    (folder / KEY.name).symlink_to(f"..data/{KEY.name}")
    fs_group(folder)
    folder.chmod(0o3777)
    return folder


class Pod:
    """An emulated pod that can be restarted. Only its home volume persists.

    `mode` is the permission bits that the provisioner gives this root-owned volume.
    """

    def __init__(self, number, folder, network, mode):
        self.name = f"cmkms-{number}"
        self._folder, self._network, self._starts = folder / f"{self.name}.roots", network, 0
        self._home = folder / self.name
        self._home.mkdir()
        self._home.chmod(mode)
        self._volumes = {"home": self._home, "key": secret_volume(folder / f"{self.name}.key"), "config": FILES}
        image = {
            instruction.keyword: instruction.argument for instruction in parse((REPOSITORY / "Dockerfile").read_text())
        }
        self._environment = dict(word.split("=", 1) for word in image["ENV"].split()) | {"CMKMS_ID": self.name}

    def __enter__(self):
        fs_group(self._home)
        # An emptyDir is recreated for each pod and is world-writable.
        self._volumes["memory"] = self._folder.with_suffix(f".memory-{self._starts}")
        self._volumes["memory"].mkdir()
        self._volumes["memory"].chmod(0o777)
        for container in POD["initContainers"]:
            with self._container(container) as machine:
                self._run(machine, *container["args"])
        self._stays = ExitStack()
        self._machine = self._stays.enter_context(self._container(POD["containers"][0]))
        words = self._words(self._machine, "start")
        self._process = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        return self

    def __exit__(self, *_):
        self._process.terminate()
        self._process.wait(60)
        self._stays.close()

    @contextmanager
    def _container(self, container):
        """Yield a container with its volumes mounted. The local cmkms stands in for the image's."""
        self._starts += 1
        mounts = container["volumeMounts"]
        disks = {mount["mountPath"]: self._volumes[mount["name"]] / mount.get("subPath", "") for mount in mounts}
        with Machine(self._folder / str(self._starts), disks, self._network) as machine:
            # The container's unprivileged user could not otherwise reach these paths.
            machine.share(sys.executable, REPOSITORY / "cmkms")
            machine.write("/etc/hosts", "".join(f"{ip} cmkms-{n}.cmkms\n" for n, ip in enumerate(ADDRESSES)))
            yield machine

    def _words(self, machine, *arguments):
        return machine.words(sys.executable, "-m", "cmkms", *arguments, user=USER, **self._environment)

    def _run(self, machine, *arguments):
        done = subprocess.run(self._words(machine, *arguments), capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def run(self, *arguments):
        """Run a command in the pod, like `kubectl exec`."""
        return self._run(self._machine, *arguments)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.skipif(bool(REASON), reason=f"no pods here: {REASON}")
def test_three_pods_survive_two_rolling_restarts(tmp_path):
    with machines(ADDRESSES) as networks, ExitStack() as at_the_end:
        # The modes used by the static local provisioner and by the local-path provisioner of k3s and kind.
        modes = (0o755, 0o777, 0o777)
        pods = [Pod(number, tmp_path, network, modes[number]) for number, network in enumerate(networks)]
        for pod in pods:
            pod.__enter__()
            at_the_end.push(pod)
        pods[0].run("cluster", "begin", "--never-signed", "--yes")
        pods[0].run("cluster", "wait", "--all")
        for pod in (*reversed(pods), *reversed(pods)):
            pod.__exit__()
            pod.__enter__()
            assert "can sign: testnet-1" in pod.run("cluster", "wait", "--all")
