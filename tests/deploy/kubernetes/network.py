"""The nodes that an operator brings to the recipe: a validator and two sentries, each in a StatefulSet.

The sentries also hold 80% of the voting power, so the chain advances without the validator, and an outage shows as
missed blocks. The pods set only what the README asks for, and so do not meet the restricted Pod Security Standard.
"""

import base64
import hashlib
import json
import subprocess
from datetime import UTC, datetime
from pathlib import Path

from tests.chain.commits import Flag, check_commit
from tests.deploy.kubernetes.cluster import KUBECTL, Cluster
from tests.support.binaries import COMETBFT_0_38, binary_or_skip

SENTRIES = ("sentry", "sentry-2")
SOCKET = "unix:///run/cometbft/privval.sock"
_IMAGE = "localhost/node:test"
_USER = 1000
"""Differs from the cmkms image's user, as a real node's does."""
_START = """
# A new genesis starts a new chain.
[ "$(cat /settings/genesis.json)" = "$(cat /data/config/genesis.json)" ] || rm -rf /data/config /data/data
mkdir -p /data/config /data/data
cp /settings/*.json /data/config
[ -e /data/data/priv_validator_state.json ] || echo '{"height": "0"}' >/data/data/priv_validator_state.json
[ -z "$SIGNER" ] || rm /data/config/priv_validator_key.json
exec cometbft start --home /data --proxy_app kvstore --rpc.laddr tcp://0.0.0.0:26657 \
    --p2p.pex=false --p2p.persistent_peers "$PEER" --priv_validator_laddr "$SIGNER"
"""


class Network:
    """A running chain whose validator signs with its own key file."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self._cluster = cluster
        *_, third, second, last = sorted(
            cluster.run("kubectl get nodes -o 'jsonpath={.items[*].metadata.name}'").split()
        )
        self.hosts = {"validator": second, "sentry": last, "sentry-2": last, "validator-2": third}
        """The Kubernetes node of each StatefulSet. The sentries share one, which the tests never drain."""
        self.validators = ["validator"]
        """The StatefulSets of the validator's nodes."""

        cometbft = binary_or_skip(COMETBFT_0_38)
        subprocess.run([cometbft, "testnet", "--v", "3", "--n", "1", "--o", directory], check=True, capture_output=True)
        self._homes = {name: directory / f"node{number}" for number, name in enumerate(self.hosts)}
        self.key_file = self._homes["validator"] / "config/priv_validator_key.json"
        self._genesis = json.loads(self.key_file.with_name("genesis.json").read_text()) | {"chain_id": "testnet-1"}
        self._ours, *others = self._genesis["validators"]
        self._addresses = {self._ours["address"]}
        for other in others:
            other["power"] = "2"
        hub = subprocess.check_output([cometbft, "show-node-id", "--home", self._homes["sentry"]], text=True).strip()
        self._hub = f"{hub}@p2p:26656"

        p2p = {"selector": _labels("sentry"), "ports": [{"port": 26656}], "publishNotReadyAddresses": True}
        cluster.apply(_manifest("Service", "p2p", spec=p2p))
        self._deploy(*self.validators, *SENTRIES)
        self.wait_for_votes()

    @property
    def pods(self) -> list[str]:
        return [f"{name}-0" for name in (*self.validators, *SENTRIES)]

    @property
    def chain_id(self) -> str:
        return self._genesis["chain_id"]

    def add_second_node(self) -> None:
        """Start a node that has its own dummy key."""
        self.validators.append("validator-2")
        self._deploy("validator-2")

    def use_remote_signer(self, name: str, address: str = SOCKET) -> None:
        """Make a node discard its key and listen at `address` from its next start."""
        self._cluster.apply(_manifest("ConfigMap", f"{name}-signer", data={"SIGNER": address}))

    def stop(self, *names: str) -> None:
        pods = " ".join(f"pod/{name}-0" for name in names)
        self._cluster.run(f"{KUBECTL} scale statefulset {' '.join(names)} --replicas=0")
        self._cluster.run(f"{KUBECTL} wait --for=delete {pods} --timeout=60s")

    def start(self, *names: str) -> None:
        self._cluster.run(f"{KUBECTL} scale statefulset {' '.join(names)} --replicas=1")
        self.wait_until_ready(*names)

    def wait_until_ready(self, *names: str) -> None:
        self._cluster.wait_until(lambda: all(self._cluster.is_ready(f"{name}-0") for name in names), "the nodes start")

    def halt(self) -> None:
        """Stop the chain, and then the validator's nodes, as for an upgrade."""
        self.stop("sentry-2")
        self.stop(*self.validators)

    def replace_genesis(self, chain_id: str) -> None:
        """Stop every node, and have it start from the first block of a new chain."""
        self.stop(*self.validators, *SENTRIES)
        self._genesis |= {"chain_id": chain_id, "genesis_time": f"{datetime.now(UTC):%FT%TZ}"}
        self._cluster.apply(*map(self._settings, (*self.validators, *SENTRIES)))

    def resume(self) -> None:
        """Start the nodes that have stopped. The chain cannot advance before the last sentry has started."""
        self.start("sentry", *self.validators)
        self.start("sentry-2")

    def rotate_key(self, pub_key: str) -> None:
        """Give the validator's voting power to another key, in base64."""
        for key, power in ((pub_key, 1), (self._ours["pub_key"]["value"], 0)):
            self._query("broadcast_tx_sync", tx="0x" + f"val=ed25519!{key}!{power}".encode().hex())
        self._ours["pub_key"]["value"] = pub_key
        self._ours["address"] = hashlib.sha256(base64.b64decode(pub_key)).hexdigest()[:40].upper()
        self._addresses.add(self._ours["address"])

    def height(self) -> int:
        """Return the latest height whose commit is final."""
        return int(self._query("status")["sync_info"]["latest_block_height"]) - 1

    def has_missed(self, height: int) -> bool:
        """Verify a commit, and return True if it lacks the validator's precommit."""
        results = [self._query(method, height=height) for method in ("commit", "block", "validators")]
        flags = check_commit(self.chain_id, height, *results).flags
        return all(flags.get(address, Flag.ABSENT) is Flag.ABSENT for address in self._addresses)

    def wait_for_votes(self) -> None:
        """Wait until the validator has voted for three new blocks in a row."""
        earliest = self.height() + 5

        def is_voting() -> bool:
            last = self.height()
            return last >= earliest and not any(map(self.has_missed, range(last - 2, last + 1)))

        self._cluster.wait_until(is_voting, "the validator votes")

    def _deploy(self, *names: str) -> None:
        workloads = (_stateful_set(name, self.hosts[name], "" if name == "sentry" else self._hub) for name in names)
        self._cluster.apply(*map(self._settings, names), *workloads)
        self.wait_until_ready(*names)

    def _settings(self, name: str) -> dict:
        files = {file.name: file.read_text() for file in self._homes[name].glob("config/*_key.json")}
        return _manifest("ConfigMap", name, data=files | {"genesis.json": json.dumps(self._genesis)})

    def _query(self, method: str, **parameters: object) -> dict:
        response = self._cluster.api.get(f"pods/sentry-0:26657/proxy/{method}", params=parameters)
        return response.raise_for_status().json()["result"]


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
    }
    # A rule of the operator's own, which the recipe must keep.
    avoided = {"labelSelector": {"matchLabels": _labels("indexer")}, "topologyKey": "kubernetes.io/hostname"}
    pod = {
        "nodeSelector": {"kubernetes.io/hostname": host},
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [avoided]}},
        "securityContext": {"runAsUser": _USER, "fsGroup": _USER},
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
