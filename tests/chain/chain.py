"""Harness for a single-validator chain: a real node, the replicas that sign for it, and commit verification."""

from dataclasses import dataclass

from judge.guard_files import read_watermark
from judge.signer_cluster import CmkmsCluster
from judge.values import HRS
from tests.chain.commits import Flag

# Time limit for producing blocks without faults. A hundred take about 4 s on two idle cores.
_BLOCKS_SECONDS = 60.0

# Time limit from `cmkms start` until the replicas can sign, which takes 2 s on an idle machine.
READY_SECONDS = 60.0

NO_ROUND_IS_LOST_BY_CHANCE = {"timeout_propose": "3s", "timeout_prevote": "3s", "timeout_precommit": "3s"}
"""Consensus timeouts that exceed any scheduling delay, so that only a lost request can cost a round."""


@dataclass(frozen=True, slots=True)
class CommitSummary:
    """The number of verified commits, and how many of them needed more than one round."""

    commits: int
    late: int

    def __str__(self):
        return f"{self.commits} commits verified, {self.late} of them in a later round"


def replicas_for(*nodes, made_of=CmkmsCluster, addresses=(), **how):
    """Create replicas with the first node's key, in its directory, that dial `addresses` or else all nodes."""
    first = nodes[0]
    dialled = addresses or [node.laddr for node in nodes]
    cluster = made_of(first.directory / "replicas", first.chain_id, dialled, **how)
    cluster.initialize(first.key_file)
    return cluster


def kill_all(cluster):
    """Kill every replica with SIGKILL."""
    for member in cluster.alive:
        cluster.kill(member)


def watermark(cluster):
    """Return the highest watermark that a majority of guards have on disk, which covers every issued signature."""
    marks = [read_watermark(data).hrs for data in cluster.guard_files().values()]
    return sorted(marks)[len(marks) // 2]


class Chain:
    """A node and its replicas on one host."""

    def __init__(self, node, cluster):
        self.node = node
        self.cluster = cluster

    def start(self, height=1):
        """Start the replicas, then the node, and wait for `height`."""
        self.cluster.start_all()
        self.cluster.wait_ready(READY_SECONDS)
        self.node.start()
        self.node.wait_for_height(height, _BLOCKS_SECONDS)

    def restart_replicas(self):
        """Kill all replicas at once, and start them again."""
        kill_all(self.cluster)
        self.cluster.start_all()

    def grow(self, blocks, seconds=_BLOCKS_SECONDS):
        """Wait for `blocks` more blocks, and return the longest gap between two in seconds."""
        return self.node.longest_pause_until(self.node.height() + blocks, seconds)

    def server(self):
        """Return the replica that the node is connected to, retrying while the node reconnects."""
        for _ in range(100):
            if server := self.cluster.connected_to(self.node.laddr):
                return server
        raise AssertionError(f"no replica says that it serves {self.node.laddr}\n{self.logs()}")

    def leader(self):
        """Return the leader."""
        return self.cluster.wait_leader(READY_SECONDS)

    def check(self):
        """Verify every commit, that the node never had the key, and that the guard files cover the last commit.

        This kills the replicas.
        """
        assert self.node.own_address() != self.node.validator_address(), "the node has its validator's key"
        last = self.node.height() - 1  # A commit is final only once the next block exists.
        commits = self.node.check_commits(1, last)
        assert all(set(commit.flags.values()) == {Flag.COMMIT} for commit in commits)
        kill_all(self.cluster)
        assert watermark(self.cluster) >= HRS(last, commits[-1].round, 3)
        return CommitSummary(len(commits), sum(commit.round > 0 for commit in commits))

    def logs(self):
        """Return the tail of every log."""
        return f"{self.node.logs()}\n{self.cluster.logs()}"
