"""Common parts of the tests of changes of members: a lost guard, the operator's command, and the end of the change.

Also used with real nodes. It only uses the command line and `/status`.
"""

import shutil

from judge.signer_process import run_cmkms


def lose(cluster, member):
    """Delete the disk with the guard. The identity and the key exist again. The replica must not run."""
    replica = cluster.replica(member)
    assert not replica.alive
    shutil.rmtree(replica.guard_file.parent)
    shutil.rmtree(replica.home / "priv" / "born")


def change(cluster, member, *arguments):
    """Run `cmkms cluster change` on one replica. Returns its output. Raises SignerProcessError."""
    home = str(cluster.replica(member).home)
    return run_cmkms("cluster", "change", "--home", home, "--yes", *arguments, cluster.chain_id)


def all_connected(cluster):
    """Whether every replica runs, and is connected to all others."""
    statuses = cluster.statuses().values()
    all_guards = len(statuses) == len(cluster.members)
    return all_guards and all(peer.connected for status in statuses for peer in status.peers)


def all_armed(cluster):
    """Whether every replica runs, with an armed guard."""
    states = [status.chains[0].guard_state for status in cluster.statuses().values()]
    return states == ["armed"] * len(cluster.members)
