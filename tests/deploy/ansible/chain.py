"""A real CometBFT chain with the default timeouts, run by systemd on a site's servers.

It has four equal validators, so it moves on whenever ours is late. One of the others serves as our sentry.
"""

import json
import re
import shutil

import httpx

from tests.chain.commits import Flag, check_commit
from tests.support.old_signers import tmkms_config
from tests.support.timeouts import wait_until

SECONDS = 60
HOME = "/var/lib/cometbft"
KEY = f"{HOME}/config/priv_validator_key.json"
STATE = f"{HOME}/data/priv_validator_state.json"
_GENESIS = f"{HOME}/config/genesis.json"
RPC_SOCKET = f"{HOME}/rpc.sock"
"""The RPC endpoint for the test, which is outside the servers' network."""
_NODE_PIDS = f"{HOME}/pids"
UNIT = "/etc/systemd/system/cometbft.service"
_SETTINGS = f"--proxy_app=persistent_kvstore --p2p.pex=false --rpc.laddr=tcp://0.0.0.0:26657,unix://{RPC_SOCKET}"


def write_unit(server, command):
    """Give the node's home to its user, and write the unit that runs `command`."""
    server.run("chown", "-R", "cometbft:", HOME)
    server.path(UNIT).write_text(
        "[Unit]\nStartLimitIntervalSec=0\n[Install]\nWantedBy=multi-user.target\n"
        "[Service]\nUser=cometbft\nRestart=always\nTimeoutStopSec=3\n"
        f"ExecStartPre=-/bin/rm -f {RPC_SOCKET}\nExecStart=/usr/local/bin/{command}\n"
    )


class Chain:
    """The chain. Until `cut_over`, the validator's node signs with its own key file."""

    def __init__(self, site, executable):
        self._id = site.variables["cmkms_chain_id"]
        others = [site.add(f"other-{number}", f"10.0.0.{30 + number}") for number in range(3)]
        self._node, self._sentry, *_ = self._servers = [site["validator"], *others]
        self._executable = executable
        self._peers = []
        for server in self._servers:
            self._install(server)
        self.key = self._node.path(KEY).read_text()
        drafts = [json.loads(server.path(_GENESIS).read_text()) for server in self._servers]
        self._genesis = drafts[0] | {"chain_id": self._id, "validators": [draft["validators"][0] for draft in drafts]}

    @property
    def address(self):
        return self._genesis["validators"][0]["address"]

    def register(self, shown):
        """Replace the validator's key in the genesis with one that `cmkms key show` printed."""
        self._genesis["validators"][0] |= {"address": shown["address"], "pub_key": shown["pub_key"]}

    def depend_on_validator(self):
        """Before the chain starts, give our validator 40% of the voting power, so that every block needs its vote."""
        ours = self._genesis["validators"][0]
        ours["power"] = str(2 * int(ours["power"]))

    def start(self):
        for server in reversed(self._servers):
            self._start_node(server)
        self._wait_for_start()

    def add_node(self, server):
        """Sync a node with a key of its own on `server`."""
        self._install(server)
        self._start_node(server)
        self.wait_for_sync(server)

    def _install(self, server):
        shutil.copy(self._executable, server.path("/usr/local/bin/cometbft"))
        server.run("cometbft", "init", "--home", HOME)

    def _start_node(self, server):
        options = f"{_SETTINGS} --p2p.persistent_peers={','.join(self._peers)}"
        self._peers.append(f"{server.run('cometbft', 'show-node-id', '--home', HOME).strip()}@{server.address}:26656")
        server.path(_GENESIS).write_text(json.dumps(self._genesis))
        write_unit(server, f"cometbft node --home {HOME} {options}")
        server.run("systemctl", "start", "cometbft")

    def wait_for_sync(self, server):
        """Wait until the node on `server` has left block sync and has the latest block, and return that height."""

        def is_in_sync():
            sync = self._ask("status", server)["sync_info"]
            return not sync["catching_up"] and int(sync["latest_block_height"]) > self.height()

        wait_until(server.path(RPC_SOCKET).exists, SECONDS, f"the node on {server.name} serves RPC")
        wait_until(is_in_sync, SECONDS, f"the node on {server.name} is in sync")
        return self.height() + 1

    def fork(self, chain_id):
        """Stop every node, and start them again from a genesis with another chain ID."""
        self._id = self._genesis["chain_id"] = chain_id
        for server in self._servers:
            server.run("systemctl", "stop", "cometbft")
            server.run("runuser", "-u", "cometbft", "--", "cometbft", "unsafe-reset-all", "--home", HOME)
            server.path(RPC_SOCKET).unlink(missing_ok=True)
            server.path(_GENESIS).write_text(json.dumps(self._genesis))
        for server in reversed(self._servers):
            server.run("systemctl", "start", "cometbft")
        self._wait_for_start()

    def _wait_for_start(self):
        wait_until(self._sentry.path(RPC_SOCKET).exists, SECONDS, "the sentry serves RPC")
        wait_until(lambda: self.height() > 0, SECONDS, "the chain starts")
        wait_until(lambda: not self._ask("status")["sync_info"]["catching_up"], SECONDS, "the sentry is in sync")

    def cut_over(self, run):
        """Apply the settings that the playbook printed."""
        [laddr] = run.commands("priv_validator_laddr")
        self.use_signer(laddr, run.commands(("RuntimeDirectory", "ExecStartPre")))

    def use_tmkms(self, server, executable):
        """Before the chain starts, move the key to a tmkms service on `server`, which dials the usual port."""
        shutil.copy(executable, server.path("/usr/local/bin/tmkms"))
        server.path("/root/key.json").write_text(self.key)
        server.run("tmkms", "softsign", "import", "/root/key.json", "/root/consensus.key")
        server.run("tmkms", "softsign", "keygen", "-t", "consensus", "/root/identity.key")
        config = tmkms_config(
            self._id,
            f"tcp://{self._node.address}:26659",
            state="/root/state.json",
            identity="/root/identity.key",
            key="/root/consensus.key",
        )
        server.path("/root/tmkms.toml").write_text(config)
        server.run("systemd-run", "--unit=tmkms", "/usr/local/bin/tmkms", "start", "-c", "/root/tmkms.toml")
        self._node.path(KEY).unlink()
        self._set_laddr('priv_validator_laddr = "tcp://0.0.0.0:26659"')

    def restart_node(self):
        """Restart the validator's node, and return how often it exited before it voted again."""
        self._while_waiting("systemctl stop cometbft; systemctl start cometbft")
        return int(self._node.run("systemctl", "show", "--value", "--property=NRestarts", "cometbft"))

    def supervise_node(self):
        """Run the validator's node under a parent that restarts it within the same unit, as Cosmovisor does."""
        self._node.path("/usr/local/bin/supervise").write_text(
            f'while :; do rm -f {RPC_SOCKET}; "$@" & echo $! >>{_NODE_PIDS}; wait; done'
        )
        unit = self._node.path(UNIT)
        unit.write_text(unit.read_text().replace("ExecStart=", "ExecStart=/bin/sh /usr/local/bin/supervise "))
        self._node.run("systemctl", "daemon-reload")
        self.restart_node()

    def kill_supervised_node(self):
        """Kill the node, and return how often its parent had to start it before it voted again."""
        before = self._node.path(_NODE_PIDS).read_text().split()
        self._while_waiting(f"kill -KILL {before[-1]}")
        return len(self._node.path(_NODE_PIDS).read_text().split()) - len(before)

    def _while_waiting(self, script):
        """Run a script on the validator's host, and wait until the validator votes.

        Another validator is paused meanwhile, so the chain waits for ours, however long this machine takes to start it.
        """
        paused = self._servers[-1]
        paused.run("systemctl", "kill", "--signal=STOP", "cometbft")
        self._wait_for_blocks(2)
        self._node.run("sh", "-ec", script)
        self._wait_for_blocks(2)
        paused.run("systemctl", "kill", "--signal=CONT", "cometbft")

    def _wait_for_blocks(self, count):
        last = self.height() + count
        wait_until(lambda: self.height() >= last, SECONDS, "the chain advances")

    def _set_laddr(self, laddr):
        config = self._node.path(f"{HOME}/config/config.toml")
        config.write_text(re.sub(r"(?m)^priv_validator_laddr.*", laddr, config.read_text()))

    def use_signer(self, laddr, unit_lines):
        """Add these lines to the running node's unit and configuration, and restart it without its key.

        Return the node's last state, which that restart resets.
        """
        with self._node.path(UNIT).open("a") as unit:
            unit.write("\n".join(unit_lines))
        self._node.run("systemctl", "daemon-reload")
        self._set_laddr(laddr)
        self._node.run("systemctl", "stop", "cometbft")
        state = self._node.path(STATE).read_text()
        self._node.path(KEY).unlink()
        self._node.run("systemctl", "start", "cometbft")
        return state

    def _ask(self, method, server=None, **parameters):
        socket = (server or self._sentry).path(RPC_SOCKET)
        # There is no TLS, and loading the CA certificates would take far longer than the request.
        transport = httpx.HTTPTransport(uds=str(socket), verify=False)
        with httpx.Client(transport=transport) as client:
            return client.get(f"http://sentry/{method}", params=parameters).json()["result"]

    def height(self, server=None):
        """Return the latest height whose commit is final, according to `server` or else the sentry."""
        return int(self._ask("status", server)["sync_info"]["latest_block_height"]) - 1

    def has_voted(self, height):
        """Return True if the commit at `height` has a valid precommit from our validator."""
        replies = (self._ask(method, height=height) for method in ("commit", "block", "validators"))
        return check_commit(self._id, height, *replies).flags[self.address] is not Flag.ABSENT

    def wait_for_vote(self):
        """Wait until the validator has voted on a block that has yet to be proposed, and return the height."""
        self._wait_for_blocks(3)
        wait_until(lambda: self.has_voted(self.height()), SECONDS, "the validator votes")
        return self.height()

    def missed(self, first, last):
        return [height for height in range(first, last + 1) if not self.has_voted(height)]


def deploy_and_sign(site, chain):
    """Deploy, cut over and activate, and return a height at which the validator is voting."""
    chain.start()
    chain.cut_over(site.play())
    site.cmkms("kms-0", "cluster", "activate", "--yes")
    site.variables.pop("cmkms_old_signer_addr", None)  # An active cluster must not need it.
    return chain.wait_for_vote()
