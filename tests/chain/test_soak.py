"""Soak test: three replicas and two relays sign for two real nodes at full speed, through every fault once a minute.

No process may grow, and the oracle must find no violation in what the nodes have received. The chain cannot advance
without a precommit, so a lost or refused vote shows up instead as a block from a later round, or halts the chain.
"""

import time
from collections import Counter, defaultdict
from contextlib import suppress

import httpx
import pytest

from judge import signer_process
from judge.values import HRS
from tests.chain.chain import watermark
from tests.chain.commits import Flag, check_commit
from tests.chain.soaked_validator import CHAIN, SURVIVOR, SoakedValidator
from tests.support.fork_server import launch_anew
from tests.support.process_usage import anonymous_megabytes, count_descriptors, count_threads
from tests.support.provenance import record_result

pytestmark = [pytest.mark.realnode, pytest.mark.proof, pytest.mark.exclusive, pytest.mark.timeout(0)]

FAULTS = {
    SoakedValidator.kill_leader: False,
    SoakedValidator.pause_each_replica: False,
    SoakedValidator.reset_peer_connections: False,
    SoakedValidator.reset_relay_connections: False,
    SoakedValidator.reload_first_relay: False,
    SoakedValidator.reload_replicas: True,
    SoakedValidator.kill_second_relay: True,
    SoakedValidator.pause_first_relay: True,
    SoakedValidator.kill_first_node: True,
    SoakedValidator.add_replica: False,
    SoakedValidator.remove_replica: True,
}
"""Each fault, and whether it may cost a round, because it can cut off a node that has just obtained the proposal."""
BOUNDED_LOGS = {"@history", f"{CHAIN}.rosters"}
WARM_UP_CYCLES = 10
RECORDED_MINUTES = 60
"""The shortest run that replaces the result in docs/design/proof."""
READINGS = 10
"""Readings per sample. The lowest one counts: a leak raises it, but the socket and thread of an RPC query do not."""
TOLERANCES = {"memory_mb": 2.0, "descriptors": 2, "threads": 2, "home_bytes": 1024}
"""How far each resource may exceed its peak during the warm-up. The thread pool grows on demand, to a fixed size."""


def home_bytes(home):
    """Return the size of a home, apart from the files that record every kill or membership, up to a fixed limit."""
    total = 0
    for path in home.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size if path.is_file() and path.name not in BOUNDED_LOGS else 0
    return total


def usage(pid, home):
    readings = []
    for _ in range(READINGS):
        readings.append(
            (round(anonymous_megabytes(pid), 1), count_descriptors(pid), count_threads(pid), home_bytes(home))
        )
        time.sleep(0.05)
    return dict(zip(TOLERANCES, map(min, zip(*readings, strict=True)), strict=True))


def growth(samples):
    """Return each resource's peak during the warm-up, its peak afterward, and its last value."""
    warm_up = min(WARM_UP_CYCLES, len(samples) // 2)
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
        """Verify the new commits, and return the heights of those that needed more than one round."""
        node = self._node
        late = []
        for height in range(self.height + 1, node.height()):
            following = node.ask("block", height=height + 1)
            commit = {"canonical": True, "signed_header": {"commit": following["block"]["last_commit"]}}
            checked = check_commit(node.chain_id, height, commit, self._block, self._validators)
            assert [*checked.flags.values()] == [Flag.COMMIT], f"a vote was lost at height {height}"
            late += [height] if checked.round else []
            self._block = following
            self.height = height
        return late


def reported_misses(cluster):
    """Return the runs of missed blocks that any replica reports."""
    urls = (f"http://{cluster.replica(member).http_addr}/status" for member in cluster.members)
    return [run for url in urls for run in httpx.get(url).json()["chains"][0]["misses"]]


def usage_by_process(validator):
    relays = {"relay": validator.first.relay, "second relay": validator.second.relay}
    replicas = {member: validator.cluster.replica(member) for member in validator.cluster.members}
    return {name: usage(process.pid, process.home) for name, process in (relays | replicas).items()}


def test_resources_stay_flat_and_nothing_is_double_signed(make_node, ended, figure, pytestconfig, monkeypatch):
    # A forked replica would also hold every module that the fork server has imported.
    monkeypatch.setattr(signer_process, "launch", launch_anew)
    minutes = max(2, pytestconfig.getoption("soak_minutes"))
    validator = SoakedValidator(make_node, ended)
    cluster = validator.cluster
    checker = CommitChecker(validator.second.node)
    checker.catch_up()  # The nodes do not start at the same moment, which may cost the first height a round.

    faults = Counter()
    late_blocks = 0
    samples = defaultdict(list)
    # On a busy host, the faults may take more than their minute. The run then has fewer cycles, but at least two.
    deadline = time.monotonic() + 60 * minutes
    while time.monotonic() < deadline or len(samples[SURVIVOR]) < 2:
        cycle_end = time.monotonic() + 60
        for fault, may_cost_a_round in FAULTS.items():
            fault(validator)
            late = checker.catch_up()
            assert may_cost_a_round or not late, f"{fault.__name__} cost a round at {late}\n{validator.logs()}"
            faults[fault.__name__] += 1
            late_blocks += len(late)
        time.sleep(max(0.0, cycle_end - time.monotonic()))
        assert not checker.catch_up(), f"a round was lost without a fault\n{validator.logs()}"
        assert reported_misses(cluster) == []
        for process, used in usage_by_process(validator).items():
            samples[process].append(used)
    oracle = validator.stop_and_judge()

    resources = {process: growth(taken) for process, taken in samples.items()}
    counts = {
        "minutes": minutes,
        "blocks": checker.height,
        "in_a_later_round": late_blocks,
        "leaders_killed": faults["kill_leader"],
        "faults": dict(faults),
        "signatures": oracle.signed,
        "refused": oracle.refused,
        "largest_history_bytes": max((home / "data" / "@history").stat().st_size for home in cluster.homes.values()),
    }
    figure(f"{counts}; {resources}")
    assert (oracle.violations, oracle.unreadable) == ([], 0)
    assert oracle.signed >= 3 * checker.height, "the wiretaps have missed signatures"
    assert oracle.refused, "the nodes never competed"
    assert watermark(cluster) >= HRS(checker.height, 0, 3)
    grown = [
        f"{resource} of {process}: {peaks}"
        for process, used in resources.items()
        for resource, peaks in used.items()
        if peaks["after"] > peaks["warm_up"] + TOLERANCES[resource]
    ]
    assert not grown
    if minutes >= RECORDED_MINUTES:
        record_result("soak.json", counts | {"resources": resources})
