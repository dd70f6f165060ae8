"""An operator's copy of configs/kubernetes."""

import base64
import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.deploy.kubernetes.cluster import KUBECTL, Cluster
from tests.deploy.kubernetes.network import Network
from tests.support.packaging import kubernetes_readme as readme
from tests.support.timeouts import wait_until, within

REPLICAS = ("cmkms-0", "cmkms-1", "cmkms-2")
RELAYS = ("relay-1", "relay-2")
_RELAY_HTTP_PORTS = (9441, 9442)

# The budgets, in blocks of about a second.
POD_RESTART_BLOCKS = 20
"""Enough for the kubelet to replace a pod, but not for a 30 s DNS cache to expire."""
CUTOVER_BLOCKS = POD_RESTART_BLOCKS + 15
"""A restart of the node, followed by the activation."""
MEMBERSHIP_CHANGE_BLOCKS = 2
"""The cost that the manual states for replacing a replica, and for splitting the key."""
LATE_SENTRY_BLOCKS = 1
"""The cost that it states if a sentry is still starting when a halt ends. Here, the start of a sentry ends the halt."""


class Site:
    """The steps that the README describes in prose, and the waits between its commands."""

    def __init__(self, cluster: Cluster, network: Network) -> None:
        self.cluster = cluster
        self.network = network
        shutil.copy(network.key_file, cluster.directory)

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

    def set_up(self, recipe: Path = readme.RECIPE, tag: str = "test") -> None:
        shutil.copytree(recipe, self.cluster.directory, dirs_exist_ok=True)
        self.edit("validator.yaml", r"\Z", f"---\n{readme.POLICY}")
        self.name_image(tag)
        self.cluster.run(readme.CHECK_NAMES)
        self.cluster.run(readme.START)
        self.wait_for_replicas()
        self.add_relays()
        self.cluster.run(readme.ACTIVATE, typed="y\n")
        self.cluster.run(readme.PIN_RELAY)
        self.wait_for_recovery()

    def add_relays(self) -> None:
        self.cluster.run(readme.PREPARE_RELAY)
        self.network.use_remote_signer("validator")
        self.cluster.run(readme.ADD_SIDECARS)
        self.network.wait_until_ready("validator")

    def add_second_node(self) -> None:
        self.network.add_second_node()
        self.cluster.run(readme.DIAL_SECOND_NODE)
        self.network.use_remote_signer("validator-2")
        self.cluster.run(readme.ADD_SECOND_SIDECARS)
        self.wait_for_recovery()

    def pod_ids(self, pods: tuple[str, ...] = REPLICAS) -> list[str]:
        return [self.cluster.get(f"pods/{pod}")["metadata"]["uid"] for pod in pods]

    def restart_in_turn(self) -> None:
        before = self.pod_ids()
        self.cluster.run(readme.RESTART_IN_TURN)
        assert set(before).isdisjoint(self.pod_ids()), "a replica has not restarted"

    def discard_volume(self, pod: str) -> None:
        self.cluster.run(readme.DISCARD_VOLUME.replace("cmkms-2", pod))

    def readmit(self, pod: str) -> None:
        self.cluster.run(readme.READMIT.replace("cmkms-2", pod))
        # The relay reloads its settings every two seconds, and the replica then has to dial it again.
        wait_until(lambda: self.replicas_at_relay() == set(REPLICAS), within(15.0), "the relay admits it")

    def remove_first_chain(self) -> None:
        self.edit("config.toml", r"(?s)\[\[chain]].*", "")
        self.edit("config.toml", '"testnet-1"', '"testnet-2"')
        self.cluster.run(readme.REMOVE_CHAIN)

    def cmkms(self, pod: str, arguments: str, *, succeeds: bool = True) -> str:
        return self.cluster.run(f"{KUBECTL} exec {pod} -c cmkms -- cmkms {arguments}", succeeds=succeeds)

    def chain_status(self, pod: str = "cmkms-0") -> dict:
        """Return the status of the chain that the nodes run."""
        (chain,) = self.cluster.get(f"pods/{pod}:8080/proxy/status?chain={self.network.chain_id}")["chains"]
        return chain

    def wait_for_recovery(self) -> None:
        """Wait until the votes are in the blocks, and the status says that no replica or node is missing."""

        def is_whole() -> bool:
            if not all(map(self.cluster.is_ready, (*REPLICAS, *self.network.pods))):
                return False
            chain = self.chain_status()
            voting = [node for node in chain["nodes"] if node["is_voting"]]
            return chain["spare"] == 1 and len(voting) == len(self.network.validators)

        self.cluster.wait_until(is_whole, "every pod is ready, and every node votes")
        self.network.wait_for_votes()

    def secrets_with(self, key_file: str) -> list[str]:
        """Return the Secrets that contain the private key from a key file with this text."""
        private_key = json.loads(key_file)["priv_key"]["value"].encode()
        return [
            secret["metadata"]["name"]
            for secret in self.cluster.get("secrets")["items"]
            if any(private_key in base64.b64decode(value) for value in secret.get("data", {}).values())
        ]

    def relay_restarts(self) -> list[int]:
        containers = self.cluster.containers("validator-0")
        return [containers[relay]["restartCount"] for relay in RELAYS]

    def replicas_at_relay(self) -> set[str]:
        """Return the replicas that are connected to either of the first node's relays."""
        pod = self.network.pods[0]
        statuses = (self.cluster.get(f"pods/{pod}:{port}/proxy/status") for port in _RELAY_HTTP_PORTS)
        return {replica["id"] for status in statuses for replica in status["replicas"] if replica["connected"]}

    def restart_container(self, name: str) -> None:
        """Stop a container of the validator's pod, and wait until the kubelet has restarted it."""

        def restarts() -> int:
            return self.cluster.containers("validator-0")[name]["restartCount"]

        before = restarts()
        # The shell dies with its container, possibly before it has exited.
        self.cluster.run(f"{KUBECTL} exec validator-0 -c {name} -- sh -c 'kill 1' || [ $? = 137 ]")
        self.cluster.wait_until(lambda: restarts() > before, f"{name} restarts")
        self.network.wait_until_ready("validator")
