"""Soak test: three replicas and the relay sign for a real node at full speed, and the leader is killed every minute.

A restart would hide a leak, so one replica is never killed. If it is the leader, it hands over just before the kill.

The node is a sole validator, so its chain cannot advance without a precommit. A lost or refused vote shows up instead
as a block from a later round, or halts the chain.
"""

import time
from collections import defaultdict
from contextlib import suppress

import httpx
import pytest

from judge.values import HRS
from tests.chain.chain import NO_ROUND_IS_LOST_BY_CHANCE, READY_SECONDS, kill_all, replicas_for, watermark
from tests.chain.commits import Flag, check_commit
from tests.chain.node import REFUSAL, Transport
from tests.support.binaries import COMETBFT_0_38
from tests.support.process_usage import count_descriptors, count_threads, resident_megabytes
from tests.support.provenance import record_result
from tests.support.relay_process import Relay
from tests.support.timeouts import wait_until

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.exclusive, pytest.mark.timeout(0)]

FULL_SPEED = NO_ROUND_IS_LOST_BY_CHANCE | {"timeout_commit": "0s", "skip_timeout_commit": "true"}
SURVIVOR = "node-0"
WARM_UP_MINUTES = 10
RECORDED_MINUTES = 60
"""The shortest run that replaces the result in docs/design/proof."""
READINGS = 10
"""Readings per sample. The lowest one counts: a leak raises it, but the socket and thread of an RPC query do not."""
TOLERANCES = {"memory_mb": 2.0, "descriptors": 2, "threads": 2, "home_bytes": 1024}
"""How far each resource may exceed its peak during the warm-up. The thread pool grows on demand, to a fixed size."""


def home_bytes(home):
    """Return the size of a home, apart from its history. That gains entries at every kill, up to a fixed limit."""
    total = 0
    for path in home.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size if path.is_file() and path.name != "@history" else 0
    return total


def usage(pid, home):
    readings = []
    for _ in range(READINGS):
        readings.append(
            (round(resident_megabytes(pid), 1), count_descriptors(pid), count_threads(pid), home_bytes(home))
        )
        time.sleep(0.05)
    return dict(zip(TOLERANCES, map(min, zip(*readings, strict=True)), strict=True))


def growth(samples):
    """Return each resource's peak during the warm-up, its peak afterward, and its last value."""
    warm_up = min(WARM_UP_MINUTES, len(samples) // 2)
    series = {resource: [sample[resource] for sample in samples] for resource in TOLERANCES}
    return {
        resource: {"warm_up": max(values[:warm_up]), "after": max(values[warm_up:]), "last": values[-1]}
        for resource, values in series.items()
    }


class CommitChecker:
    """Verifies every commit while the chain runs. There are too many to fetch with three requests each."""

    def __init__(self, node):
        self._node = node
        self._validators = node.ask("validators", height=1)
        self._block = node.ask("block", height=1)
        self.height = 0
        """The last height whose commit has been verified."""

    def catch_up(self):
        node = self._node
        latest = self._node.height()
        assert latest > self.height + 1, f"the chain has halted\n{node.logs()}"
        for height in range(self.height + 1, latest):
            following = node.ask("block", height=height + 1)
            commit = {"canonical": True, "signed_header": {"commit": following["block"]["last_commit"]}}
            checked = check_commit(node.chain_id, height, commit, self._block, self._validators)
            assert (checked.round, *checked.flags.values()) == (0, Flag.COMMIT), f"a vote was lost at height {height}"
            self._block = following
            self.height = height


def kill_leader(cluster):
    while (leader := cluster.wait_leader(READY_SECONDS)) == SURVIVOR:
        cluster.replica(SURVIVOR).command("cluster", "handover", "--home", str(cluster.homes[SURVIVOR]))
    cluster.kill(leader)
    cluster.start(leader)
    cluster.wait_ready(READY_SECONDS)


def reported_misses(cluster):
    """Return the runs of missed blocks that any replica reports."""
    urls = (f"http://{cluster.replica(member).http_addr}/status" for member in cluster.members)
    return [run for url in urls for run in httpx.get(url).json()["chains"][0]["misses"]]


def test_resources_stay_flat_and_no_precommit_is_missing(make_node, ended, tmp_path, figure, pytestconfig):
    minutes = max(2, pytestconfig.getoption("soak_minutes"))
    node = make_node(COMETBFT_0_38, "validator", transport=Transport.UNIX, chain_id="soak-1", consensus=FULL_SPEED)
    relay = Relay(tmp_path / "relay", node.laddr, node_rpc=node.rpc)
    cluster = ended.enter_context(replicas_for(node, addresses=[relay.address]))
    for home in cluster.homes.values():
        config = home / "config.toml"
        config.write_text(f'rpc = "{node.rpc}"\n{config.read_text()}')
    relay.initialize(cluster.homes)
    ended.callback(relay.kill_9)
    relay.start()
    cluster.start_all()
    cluster.wait_ready(READY_SECONDS)
    node.start()
    wait_until(lambda: node.height() > 2, READY_SECONDS, "the first blocks", cluster.logs)

    checker = CommitChecker(node)
    samples = defaultdict(list)
    begun = time.monotonic()
    for minute in range(1, minutes + 1):
        while time.monotonic() < begun + 60 * minute:
            time.sleep(min(10.0, max(1.0, begun + 60 * minute - time.monotonic())))
            checker.catch_up()
        assert reported_misses(cluster) == []
        samples["relay"].append(usage(relay.pid, relay.home))
        for member, home in cluster.homes.items():
            samples[member].append(usage(cluster.replica(member).pid, home))
        kill_leader(cluster)
    node.wait_for_height(node.height() + 2, READY_SECONDS)
    checker.catch_up()
    kill_all(cluster)

    resources = {process: growth(taken) for process, taken in samples.items()}
    history_bytes = max((home / "data" / "@history").stat().st_size for home in cluster.homes.values())
    figure(f"{checker.height} blocks in {minutes} minutes, each with its precommit; {resources}")
    with node.log.open() as log:
        assert not [line for line in log if REFUSAL in line]
    assert watermark(cluster) >= HRS(checker.height, 0, 3)
    grown = [
        f"{resource} of {process}: {peaks}"
        for process, used in resources.items()
        for resource, peaks in used.items()
        if peaks["after"] > peaks["warm_up"] + TOLERANCES[resource]
    ]
    assert not grown
    if minutes >= RECORDED_MINUTES:
        counts = {"minutes": minutes, "blocks": checker.height, "leaders_killed": minutes}
        record_result("soak.json", counts | {"largest_history_bytes": history_bytes, "resources": resources})
