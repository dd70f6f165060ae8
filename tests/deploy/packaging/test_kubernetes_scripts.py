"""What the Kubernetes scripts refuse to do, with the real kubectl and a server that only has pods and their machines.

tests/deploy/kubernetes runs the procedures themselves.
"""

import json
import os
import shutil
import subprocess
import sys
import threading
import tomllib
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit
from uuid import uuid4

import pytest

from tests.support.packaging.kubernetes_readme import RECIPE

KUBECTL = shutil.which("kubectl")
REPLICAS = ["cmkms-0", "cmkms-1", "cmkms-2"]
DEDICATED = {"key": "dedicated", "value": "signer", "effect": "NoSchedule"}
RESOURCES = [
    {"name": "pods", "singularName": "pod", "kind": "Pod", "namespaced": True},
    {"name": "nodes", "singularName": "node", "kind": "Node", "namespaced": False},
]
DISCOVERY = {
    "/api": {"kind": "APIVersions", "versions": ["v1"]},
    "/apis": {"kind": "APIGroupList", "apiVersion": "v1", "groups": []},
    "/api/v1": {"kind": "APIResourceList", "groupVersion": "v1", "resources": RESOURCES},
}
# No container runs, so every replica gives the same answer. A command for any other kind of object is only recorded.
WRAPPER = f"""#!/bin/sh
case " $* " in
*" exec "*python3*) echo "$ANSWER" ;;
*" get pod"* | *" get node"*) exec {KUBECTL} "$@" ;;
*" delete pod "*) exec {KUBECTL} "$@" --wait=false ;;
*) echo "$*" >>"$HOME/commands" ;;
esac
"""
ASK_BEFORE_DELETING = """
apiVersion: kubectl.config.k8s.io/v1beta1
kind: Preference
defaults: [{command: delete, options: [{name: interactive, default: "true"}]}]
"""

needs_kubectl = pytest.mark.skipif(KUBECTL is None, reason="no kubectl on this machine")


class Api(BaseHTTPRequestHandler):
    def do_GET(self):
        path = urlsplit(self.path).path
        found = DISCOVERY.get(path) or self.server.objects.get(path.rpartition("/")[2])
        self.send_response(HTTPStatus.OK if found else HTTPStatus.NOT_FOUND)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(found or {}).encode())

    def do_DELETE(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.deleted.append(urlsplit(self.path).path.rpartition("/")[2])
        self.do_GET()

    def log_message(self, *_):
        pass


class Site(ThreadingHTTPServer):
    """An operator's copy of the recipe, and a cluster in which each replica's machine is named `POD-host`."""

    def __init__(self, home):
        super().__init__(("127.0.0.1", 0), Api)
        self.home = home
        self.directory = shutil.copytree(RECIPE, home / "site")
        self.deleted = []
        self.objects = {}
        for pod in REPLICAS:
            self._add("Pod", pod, {"nodeName": f"{pod}-host"})
            self._add("Node", f"{pod}-host", {})
        config = {
            "clusters": [{"name": "test", "cluster": {"server": f"http://127.0.0.1:{self.server_port}"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test"}}],
            "current-context": "test",
        }
        (home / ".kube").mkdir()
        (home / ".kube/config").write_text(json.dumps(config))
        (home / "commands").touch()
        (home / "kubectl").write_text(WRAPPER)
        (home / "kubectl").chmod(0o755)

    def _add(self, kind, name, spec):
        self.objects[name] = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}

    def run(self, command, answer="yes"):
        environment = {
            "PATH": f"{self.home}:{os.environ['PATH']}",
            "HOME": str(self.home),
            "KUBECTL_KUBERC": "true",
            "TIMEOUT_SECONDS": "0",
            "ANSWER": answer,
        }
        streams = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
        return subprocess.run(command.split(), cwd=self.directory, env=environment, check=False, **streams)

    @property
    def has_deleted_volumes(self):
        return "delete pvc" in (self.home / "commands").read_text()


@pytest.fixture
def site(tmp_path):
    with Site(tmp_path) as server:
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()
        yield server
        server.shutdown()


@needs_kubectl
@pytest.mark.parametrize("command", ["./restart.sh", "./offline.sh cmkms-2 true"])
@pytest.mark.parametrize(
    ("machine", "tolerations", "reason"),
    [
        ({"unschedulable": True}, [], "kubectl uncordon cmkms-2-host"),
        ({"taints": [DEDICATED]}, [DEDICATED | {"value": "indexer"}], "dedicated:NoSchedule"),
        (
            {"taints": [{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]},
            [{"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute"}],
            "not-ready:NoSchedule",
        ),
    ],
    ids=["cordoned", "tainted", "not ready"],
)
def test_no_pod_is_deleted_if_one_could_not_be_scheduled_again(site, command, machine, tolerations, reason):
    site.objects["cmkms-2-host"]["spec"] = machine
    site.objects["cmkms-2"]["spec"]["tolerations"] = tolerations
    refused = site.run(command)
    assert (refused.returncode, site.deleted) == (1, [])
    assert reason in refused.stderr


@needs_kubectl
def test_restart_deletes_every_pod_despite_tolerated_taints_and_kubectls_preferences(site):
    (site.home / ".kube/kuberc").write_text(ASK_BEFORE_DELETING)
    taints = [DEDICATED, DEDICATED, DEDICATED | {"effect": "PreferNoSchedule"}]
    tolerations = [[DEDICATED], [{"operator": "Exists"}], []]
    for pod, taint, tolerated in zip(REPLICAS, taints, tolerations, strict=True):
        site.objects[f"{pod}-host"]["spec"]["taints"] = [taint]
        site.objects[pod]["spec"]["tolerations"] = tolerated
    assert (site.run("./restart.sh").returncode, site.deleted) == (0, REPLICAS)


@needs_kubectl
@pytest.mark.parametrize("command", ["./restart.sh", "./discard-volume.sh cmkms-2"])
def test_script_gives_up_with_the_replicas_reason(site, command):
    refused = site.run(command, answer="a vote is waiting for a confirmation")
    assert (refused.returncode, site.deleted, site.has_deleted_volumes) == (1, [], False)
    assert "a vote is waiting for a confirmation" in refused.stderr


@needs_kubectl
@pytest.mark.parametrize("key_in_file", ["current", "retired"])
def test_starting_over_needs_a_file_with_the_replicas_key(site, key_in_file):
    (site.directory / "priv_validator_key.json").write_text(json.dumps({"pub_key": {"value": key_in_file}}))
    done = site.run("./start-over.sh", answer="testnet-1 current")
    assert (done.returncode == 0) is site.has_deleted_volumes is (key_in_file == "current")


def test_no_script_discards_the_in_cluster_configuration():
    assert [script.name for script in RECIPE.glob("*.sh") if "--request-timeout=" in script.read_text()] == []


def run_in_pod(program, home, *arguments, given=b""):
    command = [sys.executable, "-c", program, *arguments]
    return subprocess.run(command, cwd=home, input=given, capture_output=True, check=True).stdout


@pytest.mark.parametrize(("old", "address"), [("testnet-1", "tcp://validator:26659"), ("other-1", ["tcp://other:1"])])
def test_fork_gets_the_settings_of_only_its_own_chain_and_only_once(tmp_path, old, address):
    program = (RECIPE / "fork_table.py").read_text()
    other = '[[chain]]\nid = "other-1"\nvalidator_addr = [\n  "tcp://other:1",\n]\nkey = "other.json"\n'
    config = f"{(RECIPE / 'config.toml').read_text()}\n{other}".encode()
    for _ in range(2):
        config += run_in_pod(program, tmp_path, old, "fork-1", given=config)
    _, fork = tomllib.loads(config.decode())["chain"]
    assert (fork["id"], fork["validator_addr"], "rpc" in fork) == ("fork-1", address, old == "testnet-1")


def test_home_is_copied_without_showing_its_contents(tmp_path):
    program = (RECIPE / "copy_home.py").read_text().replace("/dev/shm", str(tmp_path))  # noqa: S108 - not used
    replica = tmp_path / "replica"
    check = tmp_path / "check"
    (replica / "data").mkdir(parents=True)
    check.mkdir()
    share = uuid4().bytes
    (replica / "data/share-1").write_bytes(share)
    (replica / "config.toml").touch()
    message = run_in_pod(program, replica, "send", run_in_pod(program, check, "prepare"))
    run_in_pod(program, check, "receive", given=message)
    (copy,) = (path for path in check.rglob("*") if path.is_file())
    assert (copy.read_bytes(), copy.stat().st_mode & 0o777) == (share, 0o600)
    assert share.hex().encode() not in message
