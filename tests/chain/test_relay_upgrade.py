"""Rolling upgrade of the replicas and the relay, in either order, with a whole key and with key shares.

One of four validators upgrades and then restarts its replicas twice more, waiting only as long as the manual requires.
The new relay takes over the old one's connections, as it does under `install.sh --relay`.
"""

import signal
import subprocess

import pytest

from judge.signer_process import environment
from tests.chain.commits import Flag
from tests.chain.networks import four_validators
from tests.support.logged_process import Child
from tests.support.ports import free_port
from tests.support.relay_process import Relay
from tests.support.releases import NOW, PREVIOUS, command_of
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.exclusive, pytest.mark.timeout(600)]

CHAIN = "upgraded-1"
REPLICAS = ("node-0", "node-1", "node-2")
SECONDS = 90.0
WAITING = "waiting to take over"


def create_homes(program, directory, node, options):
    """Create the homes of the replicas and of the relay, in `directory`."""
    relay = Relay(directory / "relay", node.laddr)
    settings = ["--chain-id", CHAIN, "--validator-addr", relay.address, "--key", node.key_file, *options]
    settings += [f"--replica={name}=127.0.0.1:{free_port()}" for name in REPLICAS]
    subprocess.run([*program, "cluster", "init", *settings, "--out", directory / "homes"], check=True)
    relay.initialize({name: directory / "homes" / name for name in REPLICAS}, node.key_file)


@pytest.mark.parametrize(
    ("order", "has_sentry", "has_shares"),
    [
        pytest.param(("relay", *REPLICAS), True, False, id="the relay first, with a sentry"),
        pytest.param((*reversed(REPLICAS), "relay"), False, False, id="the relay last, without a sentry"),
        pytest.param((*REPLICAS, "relay"), True, True, id="key shares"),
    ],
)
def test_rolling_upgrade_misses_no_block(make_node, ended, tmp_path, figure, order, has_sentry, has_shares):
    own, other, *_ = nodes = four_validators(make_node, CHAIN)
    released = command_of(PREVIOUS, tmp_path)
    homes = {name: tmp_path / "homes" / name for name in REPLICAS}
    create_homes(released, tmp_path, own, ["--rpc", other.rpc] * has_sentry + ["--shares"] * has_shares)
    running = {}

    def start(name, program, *options):
        if name == "relay":
            arguments = ("relay", "--home", tmp_path / "relay" / "home", "--node-rpc", own.rpc)
        else:
            arguments = ("start", "--home", homes[name], "--http-addr", f"127.0.0.1:{free_port()}", *options)
        running[name] = Child([*program, *arguments], tmp_path / f"{name}.log", environment())
        ended.callback(running[name].kill_9)
        running[name].start()

    def logs():
        return "\n".join(child.tail() for child in running.values())

    for name in order:
        start(name, released, "--never-signed", CHAIN)
    subprocess.run([*released, "cluster", "wait", "--all", "--home", homes["node-0"]], check=True)
    for node in nodes:
        node.start()
    wait_until(own.everybody_voted, SECONDS, "every validator votes", logs)
    first = other.height() + 1
    logged = len(running["relay"].log.read_text())

    def assert_nothing_was_refused():
        assert "no replica signed the node" not in running["relay"].log.read_text()[logged:], logs()

    def hand_over():
        former = running["relay"]
        waiting = running["relay"].log.read_text().count(WAITING)
        start("relay", NOW)
        wait_until(lambda: former.log.read_text().count(WAITING) > waiting, SECONDS, "the next relay waits", logs)
        assert former.wait_after(signal.SIGUSR1, SECONDS) == 0, logs()

    for name in (*order, *REPLICAS, *REPLICAS):
        assert_nothing_was_refused()
        if name == "relay":
            hand_over()
        else:
            running[name].stop()
            start(name, NOW)
        subprocess.run([*NOW, "cluster", "wait", "--all", "--home", homes.get(name, homes["node-0"])], check=True)
    other.wait_for_height(other.height() + 4, SECONDS)
    wait_until(own.everybody_voted, SECONDS, "the validator votes", logs)

    commits = other.check_commits(first, other.height() - 1)
    missed = [commit.height for commit in commits if commit.flags[own.validator_address()] is not Flag.COMMIT]
    figure(f"{len(commits)} blocks, missed: {missed}")
    assert missed == [], logs()
    assert_nothing_was_refused()
