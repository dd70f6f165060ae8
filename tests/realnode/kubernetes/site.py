"""An operator's copy of configs/kubernetes, and the commands in its README."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from tests.realnode.kubernetes.cluster import KUBECTL, Cluster
from tests.realnode.kubernetes.network import NODE_PODS, Network
from tests.support.markdown import repository
from tests.support.packaging.recipes import code_blocks

RECIPE = repository() / "configs" / "kubernetes"
REPLICAS = ("cmkms-0", "cmkms-1", "cmkms-2")
RELAYS = ("relay-1", "relay-2")
_RELAY_HTTP_PORTS = (9441, 9442)

_README = RECIPE / "README.md"
START, PREPARE_RELAY, ADD_SIDECARS, ACTIVATE, PIN_RELAY = code_blocks(_README, "Setup")
(POLICY,) = code_blocks(_README, "Protecting the signer port")
(APPLY,) = code_blocks(_README, "Applying a change")
RESTART_IN_TURN, RESTART_TOGETHER = code_blocks(_README, "Restarting and upgrading")
(UPGRADE_RELAYS,) = code_blocks(_README, "Upgrading the relays")
(REPAIR,) = code_blocks(_README, "Repairing a broken pod")
DRAIN, UNCORDON = code_blocks(_README, "Draining a Kubernetes node")
DISCARD_VOLUME, READMIT = code_blocks(_README, "Recovering from a lost volume")
REPLACE_SERVICES, RENAME_PEERS = code_blocks(_README, "Upgrading from older manifests")


class Site:
    """The steps that the README describes in prose, and the waits between its commands."""

    def __init__(self, cluster: Cluster, network: Network) -> None:
        self.cluster = cluster
        self.network = network
        shutil.copy(network.key_file, cluster.directory)

    def copy_recipe(self, *keep: str) -> None:
        shutil.copytree(RECIPE, self.cluster.directory, ignore=shutil.ignore_patterns(*keep), dirs_exist_ok=True)
        self.edit("validator.yaml", r"\Z", f"---\n{POLICY}")
        self.name_image("test")

    def name_image(self, tag: str) -> None:
        self.edit("kustomization.yaml", r"newName: .*(\s+)newTag: .*", rf"newName: localhost/cmkms\1newTag: {tag}")

    def edit(self, name: str, pattern: str, replacement: str) -> None:
        file = self.cluster.directory / name
        text, count = re.subn(pattern, replacement, file.read_text())
        assert count, f"{name} does not match {pattern}"
        file.write_text(text)

    @contextmanager
    def temporary_edit(self, name: str, pattern: str, replacement: str) -> Iterator[None]:
        file = self.cluster.directory / name
        original = file.read_text()
        self.edit(name, pattern, replacement)
        try:
            yield
        finally:
            file.write_text(original)

    def wait_for_replicas(self) -> None:
        def has_started(pod: str) -> bool:
            return self.cluster.containers(pod).get("cmkms", {}).get("started", False)

        self.cluster.wait_until(lambda: all(map(has_started, REPLICAS)), "the replicas start")

    def wait_for_node(self) -> None:
        self.cluster.wait_until(lambda: self.cluster.is_ready("validator-0"), "the node starts")

    def add_relays(self) -> None:
        self.cluster.run(PREPARE_RELAY)
        self.network.use_remote_signer("unix:///run/cometbft/privval.sock")
        self.cluster.run(ADD_SIDECARS)
        self.wait_for_node()

    def pod_ids(self) -> list[str]:
        return [self.cluster.get(f"pods/{pod}")["metadata"]["uid"] for pod in REPLICAS]

    def restart_in_turn(self) -> None:
        before = self.pod_ids()
        self.cluster.run(RESTART_IN_TURN)
        assert set(before).isdisjoint(self.pod_ids()), "the loop stopped early"

    def cmkms(self, pod: str, arguments: str) -> str:
        return self.cluster.run(f"{KUBECTL} exec {pod} -c cmkms -- cmkms {arguments}")

    def wait_for_recovery(self) -> None:
        self.cluster.wait_until(lambda: all(map(self.cluster.is_ready, REPLICAS + NODE_PODS)), "every pod is ready")
        self.network.wait_for_votes()

    def relay_restarts(self) -> list[int]:
        containers = self.cluster.containers("validator-0")
        return [containers[relay]["restartCount"] for relay in RELAYS]

    def replicas_at_relay(self) -> set[str]:
        """Return the replicas that are connected to either relay."""
        statuses = (self.cluster.get(f"pods/validator-0:{port}/proxy/status") for port in _RELAY_HTTP_PORTS)
        return {replica["id"] for status in statuses for replica in status["replicas"] if replica["connected"]}

    def restart_container(self, name: str) -> None:
        """Stop a container of the validator's pod, and wait until the kubelet has restarted it."""

        def restarts() -> int:
            return self.cluster.containers("validator-0")[name]["restartCount"]

        before = restarts()
        # The shell dies with its container, possibly before it has exited.
        self.cluster.run(f"{KUBECTL} exec validator-0 -c {name} -- sh -c 'kill 1' || [ $? = 137 ]")
        self.cluster.wait_until(lambda: restarts() > before, f"{name} restarts")
        self.wait_for_node()
