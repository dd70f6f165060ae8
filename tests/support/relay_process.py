"""Run `cmkms relay` as a real process between a node and its replicas."""

import base64
import json
import re
import signal
import time
from contextlib import contextmanager

import httpx

from judge.signer_process import CMKMS, environment, run_cmkms
from tests.support.logged_process import Child
from tests.support.plain_http import HTTP
from tests.support.ports import free_port
from tests.support.replica_processes import READY, eventually
from tests.support.timeouts import wait_until


class Relay:
    """A relay for the node that listens at `node`. Replicas reach it on `host`."""

    def __init__(self, directory, node, *, host="127.0.0.1", node_rpc=None, program=CMKMS):
        self._node = node
        self.home = directory / "home"
        self.program = program
        """The command that the next relay process runs."""
        self.listen_addr = f"{host}:{free_port()}"
        self.http_addr = f"127.0.0.1:{free_port()}"
        self._arguments = ("relay", "--home", str(self.home), *(("--node-rpc", node_rpc) if node_rpc else ()))
        self._child, self._standby = (self._process(directory / f"{name}.log") for name in ("relay", "standby"))
        self.address = f"tcp://{self.listen_addr}"
        """The address that replicas dial, which includes the relay's ID after `initialize`."""
        self.noise_id = None
        """The ID by which a `noise://` node knows the relay, set by `initialize`."""

    def initialize(self, homes, key_file=None):
        """Create the relay's home. `homes` maps each replica ID to that replica's home."""
        key = json.loads((key_file or next(iter(homes.values())) / "priv" / "priv_validator_key.json").read_text())
        said = run_cmkms(
            *("relay", "--save", "--home", str(self.home), "--node", self._node, "--listen", self.listen_addr),
            *("--pub-key", key["pub_key"]["value"], "--http-addr", self.http_addr, *_replica_options(homes)),
        )
        self.address = re.search(r'^validator_addr = "(.+)"$', said, re.MULTILINE)[1]
        if at_noise := re.search(r'^priv_validator_laddr = "noise://(\w+)@', said, re.MULTILINE):
            self.noise_id = at_noise[1]

    def admit(self, homes):
        """Replace the list of replicas, which a running relay reloads within seconds."""
        run_cmkms("relay", "--save", "--home", str(self.home), *_replica_options(homes))

    @property
    def process(self):
        return self._child

    @property
    def pid(self):
        return self._child.pid

    def start(self):
        self._child.start()

    def hand_over(self, seconds):
        """Replace the relay with a new process, as install.sh does."""
        self.start_standby(seconds)
        self.switch_to_standby(seconds)

    def switch_to_standby(self, seconds):
        assert self._child.wait_after(signal.SIGUSR1, seconds) == 0, self.logs()
        self._child, self._standby = self._standby, self._child

    def replace_after(self, outage, seconds):
        """Stop the relay, and let another take over `outage` seconds later, however long a relay takes to start."""
        self.start_standby(seconds)
        self._standby.send_signal(signal.SIGSTOP)
        self._child.stop()
        time.sleep(outage)
        self._standby.send_signal(signal.SIGCONT)
        self._child, self._standby = self._standby, self._child

    def start_standby(self, seconds):
        """Start a second relay, and return its process."""
        self._standby = self._process(self._standby.log)
        self._standby.log.write_text("")
        self._standby.start()
        wait_until(lambda: "relay is up" in self._standby.log.read_text(), seconds, "the standby starts", self.logs)
        return self._standby

    def ready(self):
        """Return True if the relay is connected to the node and to a replica."""
        try:
            return HTTP.get(f"http://{self.http_addr}/readyz").status_code == 200
        except httpx.TransportError:
            return False

    def first(self):
        """Return the ID of the replica that is serving the node, if any."""
        return next((replica["id"] for replica in self.replicas() if replica["answers"]), None)

    def connected(self):
        return [replica["id"] for replica in self.replicas() if replica["connected"]]

    def _process(self, log):
        return Child([*self.program, *self._arguments], log, environment())

    def replicas(self):
        return HTTP.get(f"http://{self.http_addr}/status").json()["replicas"]

    def wait_ready(self, seconds):
        wait_until(self.ready, seconds, "the relay is ready", self.logs)

    def kill_9(self):
        self._child.kill_9()
        self._standby.kill_9()

    def stop(self):
        self._child.stop()

    def logs(self):
        return self._child.tail()


@contextmanager
def behind_relay(cluster, node, admitted, program=CMKMS):
    """Start a stopped cluster behind a relay that lists the `admitted` members."""
    relay = Relay(cluster.directory / "relay", node.address, program=program)
    relay.initialize({member: cluster.homes[member] for member in admitted})
    for home in cluster.homes.values():
        config = home / "config.toml"
        config.write_text(config.read_text().replace(node.address, relay.address))
    relay.start()
    try:
        cluster.start_all()
        yield relay
    finally:
        relay.kill_9()


async def accepted_by(node, relay):
    """Wait until a simulated node has accepted the relay.

    An earlier request could queue behind a ping that times out. Like CometBFT, the node then drops the new connection.
    """
    await eventually(lambda: node.endpoint.accepted, relay.logs, READY)


def _replica_options(homes):
    return [part for name, home in homes.items() for part in ("--replica", f"{name}#{_pin(home)}")]


def _pin(home):
    """Return the fingerprint that `cmkms identity show` prints after the #."""
    identity = json.loads((home / "priv" / "identity_key.json").read_text())
    return base64.b64decode(identity["priv_key"]["value"])[32:].hex()
