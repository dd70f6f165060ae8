"""Migration of a real gno.land node, the sole validator of its chain, to three replicas."""

import json
import subprocess

import httpx
import pytest

from judge.signer_cluster import CmkmsCluster, HomeSetup
from judge.signer_process import run_cmkms
from tests.chain.chain import READY_SECONDS
from tests.chain.node import set_value
from tests.support.binaries import GNOLAND, Unavailable, binary
from tests.support.logged_process import Child
from tests.support.ports import free_port
from tests.support.relay_process import Relay
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(600)]
PROGRAMS = (GNOLAND,)

_CHAIN = "gno-1"
_BLOCKS_SECONDS = 120.0


class GnoNode:
    """A gno.land node that creates its genesis on first start and signs locally until `listen_for` is called."""

    def __init__(self, directory):
        executable = binary(GNOLAND)
        data = directory / "data"
        self.secrets = data / "secrets"
        self._config = data / "config" / "config.toml"
        self._rpc = f"127.0.0.1:{free_port()}"
        root = executable.parent / "root"
        environment = {"GNOROOT": str(root), "HOME": str(directory)}
        for words in (("secrets", "init", "-data-dir", self.secrets), ("config", "init", "-config-path", self._config)):
            subprocess.run([executable, *words], env=environment, check=True, capture_output=True)
        set_value(self._config, "rpc", "laddr", f"tcp://{self._rpc}")
        set_value(self._config, "p2p", "laddr", f"tcp://127.0.0.1:{free_port()}")
        set_value(self._config, "consensus", "timeout_commit", "300ms")
        (balances := directory / "balances.txt").touch()
        start = [executable, "start", "-data-dir", data, "-genesis", directory / "genesis.json", "-chainid", _CHAIN]
        start += ["-genesis-balances-file", balances, "-log-level", "info"]
        self._first = Child([*start, "-lazy"], directory / "node.log", environment)
        self.process = Child(start, directory / "node.log", environment)

    def sign_by_itself(self, height):
        self._first.start()
        try:
            self.wait_for_height(height)
        finally:
            self._first.stop()

    def listen_for(self, address, fingerprints):
        settings = {"listen_addr": address, "chain_id": _CHAIN, "allowed_kms_pubkeys": fingerprints}
        for key, value in settings.items():
            set_value(self._config, "consensus.priv_validator.tmkms_listener", key, value)

    def height(self):
        try:
            return int(httpx.get(f"http://{self._rpc}/status").json()["result"]["sync_info"]["latest_block_height"])
        except httpx.TransportError:
            return 0

    def wait_for_height(self, height):
        wait_until(lambda: self.height() >= height, _BLOCKS_SECONDS, f"height {height}", self.process.tail)


@pytest.mark.parametrize("through_relay", [False, True], ids=["tcp", "relay"])
def test_gno_node_keeps_signing_through_failover(tmp_path, ended, through_relay, figure):
    try:
        node = GnoNode(tmp_path)
    except Unavailable as reason:
        pytest.skip(str(reason))
    ended.callback(node.process.kill_9)
    node.sign_by_itself(3)
    signed = json.loads((node.secrets / "priv_validator_state.json").read_text())
    found = run_cmkms("import", str(node.secrets), "--chain-id", _CHAIN)
    assert f"at {signed['height']}/{signed['round']}" in found

    laddr = f"unix://{tmp_path}/s" if through_relay else f"tcp://127.0.0.1:{free_port()}"
    relay = Relay(tmp_path / "relay", laddr) if through_relay else None
    dialled = [relay.address if relay else laddr]
    cluster = ended.enter_context(
        CmkmsCluster(tmp_path / "replicas", _CHAIN, dialled, home_setup=HomeSetup.CLUSTER_INIT)
    )
    cluster.initialize(node.secrets / "priv_validator_key.json")
    (node.secrets / "priv_validator_key.json").unlink()
    homes = [str(home) for home in cluster.homes.values()]
    node.listen_for(laddr, [run_cmkms("identity", "show", "--home", home).split("#")[1][:64] for home in homes])
    if relay:
        relay.initialize(cluster.homes)
        ended.callback(relay.kill_9)
        relay.start()
    cluster.start_all(never_signed=())
    node.process.start()
    state = str(node.secrets / "priv_validator_state.json")
    run_cmkms("cluster", "activate", "--from", state, "--confirm", _CHAIN, "--yes", "--home", homes[0])
    cluster.wait_ready(READY_SECONDS)
    node.wait_for_height(int(signed["height"]) + 10)

    cluster.kill(cluster.wait_leader(READY_SECONDS))
    node.wait_for_height(node.height() + 10)
    figure(f"{node.height() - int(signed['height'])} blocks signed by the replicas")
