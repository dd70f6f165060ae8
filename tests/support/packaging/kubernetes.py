"""An emulated Kubernetes cluster for the key servers' manifest, which fails on anything that it does not implement.

Volumes are prepared as the kubelet does it: `SetVolumeOwnership` (pkg/volume/volume_linux.go) on every mount, and the
symlinks of `AtomicWriter` for a ConfigMap. A pod gets a new address each time that it is created, and hosts files stand
in for DNS.
"""

import json
import os
import re
import stat
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import count, cycle
from pathlib import Path

import httpx

from tests.support.machines import on
from tests.support.packaging import manifests as api
from tests.support.packaging.containers import (
    SUCCESS,
    Container,
    Mount,
    Namespace,
    NotEmulatedError,
    Result,
    Spec,
    write_hosts,
)
from tests.support.packaging.dockerfile_steps import Stage
from tests.support.packaging.recipes import Call
from tests.support.timeouts import within

_KUBELET = "10.0.0.1"
_VOLUME_MODES = (0o755, 0o777)
"""The modes used by the static local provisioner and by the local-path provisioner of k3s and kind."""


@dataclass
class Pod:
    """A pod's network identity."""

    metadata: api.Metadata
    address: str
    network: Namespace
    cleanup: ExitStack


class Cluster:
    """A cluster in which every container runs `image`. `network` is the kubelet's, which reaches every pod."""

    def __init__(self, directory: Path, image: Stage, cleanup: ExitStack) -> None:
        directory.mkdir()
        self.network = Namespace(cleanup)
        self.network.add_bridge("pods", f"{_KUBELET}/24")
        self.pods: dict[str, Pod] = {}
        self._directory = directory
        self._image = image
        self._cleanup = cleanup
        self._objects: dict[tuple[type, str], api.Manifest] = {}
        self._containers: dict[str, Container] = {}
        self._init_logs: dict[tuple[str, str], Result] = {}
        self._config_volumes: dict[Path, str] = {}
        self._numbers = count(10)
        self._modes = cycle(_VOLUME_MODES)

    def _add_pod(self, metadata: api.Metadata) -> Pod:
        cleanup = self._cleanup.enter_context(ExitStack())
        pod = Pod(metadata, f"10.0.0.{next(self._numbers)}", Namespace(cleanup), cleanup)
        pod.network.attach(self.network, "pods", f"{pod.address}/24")
        self.pods[metadata.name] = pod
        cleanup.callback(self.pods.pop, metadata.name)
        self._update_dns()
        return pod

    def kubectl(self, call: Call) -> Result:
        """Run a `kubectl` command, and start any pods that it causes to be created."""
        is_namespaced = call.words[0] == "-n" and call.words[1] == self._stateful_set.metadata.namespace
        match is_namespaced, call.words[2:] if is_namespaced else call.words:
            case True, ["exec", "-it", name, "--", *command]:
                return self._containers[name].execute(command, call.typed)
            case True, ["exec", name, "--", *command]:
                return self._containers[name].execute(command)
            case True, ["logs", name, "-c", container]:
                done = self._init_logs[name, container]
                return subprocess.CompletedProcess(call.words, 0, done.stdout + done.stderr, "")
            case True, ["create", "configmap", name, source, "--dry-run=client", "-o", "yaml"]:
                return subprocess.CompletedProcess(call.words, 0, _config_map(call, name, source), "")
            case command:
                self._change(call, command)
        self._reconcile()
        return SUCCESS

    def _change(self, call: Call, command: tuple[bool, list[str]]) -> None:
        match command:
            case False, ["apply" | "replace", "-f", file]:
                self._apply(call.typed if file == "-" else (call.directory / file).read_text())
            case True, ["create", "configmap", name, source]:
                self._apply(_config_map(call, name, source))
            case True, ["delete", "pod", name]:
                self.pods[name].cleanup.close()
            case _:
                raise NotEmulatedError(f"kubectl {call.words}")

    def _apply(self, text: str) -> None:
        changed = {(type(one), one.metadata.name): one for one in api.parse_manifests(text)}
        self._objects |= changed
        for path, name in self._config_volumes.items():
            if config_map := changed.get((api.ConfigMap, name)):
                _project(path, config_map.data)

    def allowed_disruptions(self) -> int:
        """Return how many pods a drain may evict, asserting that the kubelet would not restart any of them."""
        (budget,) = self._all(api.PodDisruptionBudget)
        pods = self._select(budget.spec.selector.match_labels, budget.metadata.namespace)
        assert all(self._passes(pod, self._main.liveness_probe) for pod in pods)
        unavailable = self._stateful_set.spec.replicas - sum(self._passes(p, self._main.readiness_probe) for p in pods)
        return max(0, budget.spec.max_unavailable - unavailable)

    def _all[T: api.Manifest](self, kind: type[T]) -> list[T]:
        return [one for one in self._objects.values() if isinstance(one, kind)]

    @property
    def _stateful_set(self) -> api.StatefulSet:
        (only,) = self._all(api.StatefulSet)
        return only

    @property
    def _main(self) -> api.MainContainer:
        return self._stateful_set.spec.template.spec.containers[0]

    def _select(self, labels: api.Labels, namespace: str) -> list[Pod]:
        pods = [pod for pod in self.pods.values() if pod.metadata.namespace == namespace]
        return [pod for pod in pods if api.Selector(labels).matches(pod.metadata.labels)]

    def _reconcile(self) -> None:
        self._update_dns()
        owner = self._stateful_set
        first = owner.spec.ordinals.get("start", 0)
        names = [f"{owner.metadata.name}-{n}" for n in range(first, first + owner.spec.replicas)]
        for name in names:
            if name not in self.pods:
                self._start(name)

    def _passes(self, pod: Pod, probe: api.Probe) -> bool:
        (port,) = (port.container_port for port in self._main.ports if port.name == probe.http_get.port)
        url = f"http://{pod.address}:{port}{probe.http_get.path}"
        with on(self.network.pid), suppress(httpx.TransportError):
            return httpx.get(url, timeout=within(probe.timeout_seconds), trust_env=False).is_success
        return False

    def _start(self, name: str) -> Pod:
        owner = self._stateful_set
        template = owner.spec.template
        claim = owner.spec.volume_claim_templates[0].metadata.name
        pod = self._add_pod(api.Metadata(name, owner.metadata.namespace, template.metadata.labels))
        volumes = {volume.name: self._config_volume(volume) for volume in template.spec.volumes}
        volumes[claim] = self._persistent_volume(f"{claim}-{name}")
        for volume in volumes.values():
            _apply_fs_group(volume, template.spec.security_context.fs_group)
        for container in template.spec.init_containers:
            done = self._init_logs[name, container.name] = self._container(pod, container, volumes).run()
            assert done.returncode == 0, done.stderr
        self._containers[name] = main = self._container(pod, self._main, volumes)
        pod.cleanup.callback(main.stop)
        main.start()
        return pod

    def _persistent_volume(self, claim: str) -> Path:
        path = self._directory / claim
        if not path.exists():
            path.mkdir()
            path.chmod(next(self._modes))
        return path

    def _config_volume(self, volume: api.Volume) -> Path:
        path = Path(tempfile.mkdtemp(dir=self._directory, prefix=f"{volume.name}-"))
        path.chmod(0o1777)
        self._config_volumes[path] = volume.config_map.name
        key = api.ConfigMap, volume.config_map.name
        _project(path, {} if volume.config_map.optional and key not in self._objects else self._objects[key].data)
        return path

    def _container(self, pod: Pod, container: api.ContainerSpec, volumes: Mapping[str, Path]) -> Container:
        template = self._stateful_set.spec.template.spec
        name = pod.metadata.name
        identity = template.security_context
        memory = container.resources.limits.get("memory")
        mounts = [Mount(volumes[m.name], m.mount_path, m.read_only) for m in container.volume_mounts]
        variables = {variable.name: variable.value_in(name) for variable in container.env}
        args = [re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], word) for word in container.args]
        spec = Spec(
            image=self._image,
            command=[*self._image.entrypoint, *(args or self._image.command)],
            network=pod.network,
            hostname=name,
            user=f"{identity.run_as_user}:{identity.run_as_group}",
            group=identity.fs_group,
            environment={"KUBERNETES_SERVICE_HOST": _KUBELET} | variables,
            mounts=[Mount(self._directory / f"{name}.hosts", "/etc/hosts"), *mounts],
            capabilities=frozenset(),
            read_only=container.security_context.read_only_root_filesystem,
            no_new_privileges=not container.security_context.allow_privilege_escalation,
            memory_mib=int(memory.removesuffix("Mi")) if memory else None,
            restarts=True,
            grace_seconds=template.termination_grace_period_seconds,
        )
        return Container(spec, self._directory)

    def _update_dns(self) -> None:
        for name, pod in self.pods.items():
            write_hosts(self._directory / f"{name}.hosts", dict(self._records(pod.metadata.namespace)))

    def _records(self, namespace: str) -> Iterator[tuple[str, str]]:
        """Yield the names that resolve within a namespace, with their addresses."""
        for service in self._all(api.Service):
            name = service.metadata.name
            spec = service.spec
            for pod in self._select(spec.selector, namespace) if service.metadata.namespace == namespace else ():
                if spec.publish_not_ready_addresses:
                    yield name, pod.address
                    if name == self._stateful_set.spec.service_name:
                        yield f"{pod.metadata.name}.{name}", pod.address
                        yield f"{pod.metadata.name}.{name}.{namespace}", pod.address


def _config_map(call: Call, name: str, source: str) -> str:
    file = call.directory / source.removeprefix("--from-file=")
    metadata = {"name": name, "namespace": call.words[1]}
    data = {file.name: file.read_text()}
    return json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})


def _project(volume: Path, files: Mapping[str, str]) -> None:
    version = Path(tempfile.mkdtemp(dir=volume, prefix="..2026_12_20_11_00_00."))
    version.chmod(0o755)
    for name, content in files.items():
        (version / name).write_text(content)
        (version / name).chmod(0o644)
    (volume / "..data_tmp").symlink_to(version.name)
    (volume / "..data_tmp").replace(volume / "..data")
    for name in files:
        with suppress(FileExistsError):
            (volume / name).symlink_to(f"..data/{name}")


def _apply_fs_group(volume: Path, group: int) -> None:
    mask = 0o440 if (volume / "..data").exists() else 0o660
    for path in (volume, *volume.rglob("*")):
        os.chown(path, -1, group, follow_symlinks=False)
        if not path.is_symlink():
            path.chmod(stat.S_IMODE(path.stat().st_mode) | mask | (0o2110 if path.is_dir() else 0))
