"""Access to the disposable Kubernetes cluster that the tests were given, and to no other."""

import json
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import httpx

from tests.support.timeouts import wait_until, within

KUBECTL = "kubectl -n validators"
_STEP_SECONDS = within(300.0)
_POLL_SECONDS = 0.5


class Cluster:
    """A new namespace `validators`, which `cleanup` deletes, and an operator's shell in `directory`."""

    def __init__(self, kubeconfig: Path, directory: Path, cleanup: ExitStack) -> None:
        self.directory = directory
        # Kept outside `directory` because a Unix socket path is limited to 107 bytes.
        home = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="cmkms-kubectl-")))
        self._environment = {"PATH": os.environ["PATH"], "HOME": home, "KUBECONFIG": kubeconfig.resolve(strict=True)}
        # Given a file without a context, kubectl would fall back to localhost:8080.
        self.run("kubectl config current-context")
        # This fails if the namespace exists, so only one that the tests created is ever deleted.
        self.run("kubectl create namespace validators --save-config")
        cleanup.callback(self.run, "kubectl delete namespace validators")

        # Starting kubectl for each query would take enough CPU time to cost blocks.
        socket = home / "api"
        command = ["kubectl", "proxy", "--unix-socket", socket]
        proxy = cleanup.enter_context(subprocess.Popen(command, env=self._environment, stdout=subprocess.DEVNULL))
        cleanup.callback(proxy.terminate)
        wait_until(socket.exists, what="kubectl proxy listens")
        transport = httpx.HTTPTransport(uds=str(socket), retries=3)
        base_url = "http://localhost/api/v1/namespaces/validators"
        self.api = cleanup.enter_context(httpx.Client(transport=transport, base_url=base_url, timeout=within(10.0)))

    def run(self, script: str, typed: str = "", *, succeeds: bool = True) -> str:
        """Run a shell script, check its exit status, and return its output."""
        command = ["bash", "-eo", "pipefail", "-c", script]
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(
            command, cwd=self.directory, env=self._environment, text=True, start_new_session=True, **streams
        ) as shell:
            try:
                output, _ = shell.communicate(typed, _STEP_SECONDS)
            finally:
                if shell.poll() is None:
                    os.killpg(shell.pid, signal.SIGKILL)
        print(f"{time.strftime('%X')} $ {script.strip()}\n{output}")  # noqa: T201 - pytest shows this after a failure
        assert (shell.returncode == 0) is succeeds, f"{script}\n{output}"
        return output

    def apply(self, *manifests: dict) -> None:
        self.run(f"{KUBECTL} apply -f -", json.dumps({"apiVersion": "v1", "kind": "List", "items": manifests}))

    def get(self, path: str) -> dict:
        return self.api.get(path).raise_for_status().json()

    def containers(self, pod: str) -> dict[str, dict]:
        """Return the status of each of a pod's containers, or nothing while the pod is being replaced."""
        response = self.api.get(f"pods/{pod}")
        if response.status_code == httpx.codes.NOT_FOUND:
            return {}
        found = response.raise_for_status().json()
        if "deletionTimestamp" in found["metadata"]:
            return {}
        kinds = ("initContainerStatuses", "containerStatuses")
        return {status["name"]: status for kind in kinds for status in found["status"].get(kind, [])}

    def is_ready(self, pod: str) -> bool:
        return {status["ready"] for status in self.containers(pod).values()} == {True}

    def wait_until(self, holds: Callable[[], object], what: str) -> None:
        def holds_after_a_pause() -> object:
            time.sleep(_POLL_SECONDS)
            return holds()

        wait_until(holds_after_a_pause, _STEP_SECONDS, what, self.describe)

    def describe(self) -> str:
        logs = f"{KUBECTL} logs -l 'app.kubernetes.io/name in (cmkms, validator)' --all-containers --prefix --tail=40"
        return self.run(f"{KUBECTL} get pods -o wide; {logs} --ignore-errors || true")
