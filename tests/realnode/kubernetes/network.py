"""The nodes that an operator brings to the recipe: a validator and two sentries, each in a StatefulSet.

The sentries also hold 80% of the voting power, so the chain advances without the validator, and an outage shows as
missed blocks.
"""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from tests.realnode.commits import Flag, check_commit
from tests.realnode.kubernetes.cluster import Cluster
from tests.support.binaries import COMETBFT_0_38, binary_or_skip

NODE_PODS = ("validator-0", "sentry-0", "sentry-2-0")
_CHAIN = "testnet-1"
_IMAGE = "localhost/node:test"
_USER = 1000
"""Differs from the cmkms image's user, as a real node's does."""
_START = """
mkdir -p /data/config /data/data
cp /settings/*.json /data/config
[ -e /data/data/priv_validator_state.json ] || echo '{"height": "0"}' >/data/data/priv_validator_state.json
[ -z "$SIGNER" ] || rm /data/config/priv_validator_key.json
exec cometbft start --home /data --proxy_app kvstore --rpc.laddr tcp://0.0.0.0:26657 \
    --p2p.pex=false --p2p.persistent_peers "$PEER" --priv_validator_laddr "$SIGNER"
"""


class Network:
    """A running chain whose validator signs with its own key file. Every pod runs on the Kubernetes node `host`."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self._cluster = cluster
        self.host = max(cluster.run("kubectl get nodes -o 'jsonpath={.items[*].metadata.name}'").split())
        cometbft = binary_or_skip(COMETBFT_0_38)
        subprocess.run([cometbft, "testnet", "--v", "3", "--o", directory], check=True, capture_output=True)
        self.key_file = directory / "node0/config/priv_validator_key.json"
        genesis = json.loads((directory / "node0/config/genesis.json").read_text()) | {"chain_id": _CHAIN}
        ours, *others = genesis["validators"]
        self._address = ours["address"]
        for other in others:
            other["power"] = "2"
        hub = subprocess.check_output([cometbft, "show-node-id", "--home", directory / "node1"], text=True).strip()

        p2p = {"selector": _labels("sentry"), "ports": [{"port": 26656}], "publishNotReadyAddresses": True}
        manifests = [_manifest("Service", "p2p", spec=p2p)]
        for number, pod in enumerate(NODE_PODS):
            name = pod.removesuffix("-0")
            config = directory / f"node{number}/config"
            files = {file.name: file.read_text() for file in config.glob("*_key.json")}
            manifests.append(_manifest("ConfigMap", name, data=files | {"genesis.json": json.dumps(genesis)}))
            manifests.append(_stateful_set(name, self.host, "" if name == "sentry" else f"{hub}@p2p:26656"))
        cluster.apply(*manifests)
        cluster.wait_until(lambda: all(map(cluster.is_ready, NODE_PODS)), "the nodes start")
        self.wait_for_votes()

    def use_remote_signer(self, address: str) -> None:
        """Make the validator discard its key and listen at `address` from its next start."""
        self._cluster.apply(_manifest("ConfigMap", "validator-signer", data={"SIGNER": address}))

    def height(self) -> int:
        """Return the latest height whose commit is final."""
        return int(self._query("status")["sync_info"]["latest_block_height"]) - 1

    def has_missed(self, height: int) -> bool:
        """Verify a commit, and return True if it lacks the validator's precommit."""
        results = [self._query(f"{method}?height={height}") for method in ("commit", "block", "validators")]
        return check_commit(_CHAIN, height, *results).flags[self._address] is Flag.ABSENT

    def wait_for_votes(self) -> None:
        """Wait until the validator has voted for three new blocks in a row."""
        earliest = self.height() + 5

        def is_voting() -> bool:
            last = self.height()
            return last >= earliest and not any(map(self.has_missed, range(last - 2, last + 1)))

        self._cluster.wait_until(is_voting, "the validator votes")

    def _query(self, path: str) -> dict:
        return self._cluster.get(f"pods/sentry-0:26657/proxy/{path}")["result"]


def _labels(name: str) -> dict[str, str]:
    return {"app.kubernetes.io/name": name}


def _manifest(kind: str, name: str, **fields: object) -> dict:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


def _stateful_set(name: str, host: str, peer: str) -> dict:
    # Behind a Service, the peers may appear to share an address.
    environment = {"PEER": peer, "CMT_P2P_ALLOW_DUPLICATE_IP": "true"}
    node = {
        "name": "node",
        "image": _IMAGE,
        "command": ["sh", "-ec", _START],
        "workingDir": "/data",
        "env": [{"name": key, "value": value} for key, value in environment.items()],
        "envFrom": [{"configMapRef": {"name": f"{name}-signer", "optional": True}}],
        "volumeMounts": [{"name": volume, "mountPath": f"/{volume}"} for volume in ("data", "settings")],
        "readinessProbe": {"tcpSocket": {"port": 26657}, "periodSeconds": 1},
        "resources": {"requests": {"cpu": "200m"}},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    user = {"runAsNonRoot": True, "runAsUser": _USER, "runAsGroup": _USER, "fsGroup": _USER}
    pod = {
        "nodeSelector": {"kubernetes.io/hostname": host},
        "securityContext": user | {"seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [node],
        "volumes": [{"name": "settings", "configMap": {"name": name}}],
    }
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    spec = {
        "selector": {"matchLabels": _labels(name)},
        "template": {"metadata": {"labels": _labels(name)}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    return _manifest("StatefulSet", name, apiVersion="apps/v1", spec=spec)
