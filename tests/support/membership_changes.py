"""Helpers for membership change tests: losing a guard, running the command and checking for completion.

They use only the command line and `/status`, so they also work with real nodes.
"""

import shutil

from judge.signer_process import run_cmkms


def lose(cluster, member):
    """Delete a stopped replica's guard and activation marker, keeping its identity and key."""
    replica = cluster.replica(member)
    assert not replica.alive
    shutil.rmtree(replica.guard_file.parent)
    shutil.rmtree(replica.home / "priv" / "born")


def change(cluster, member, *arguments):
    """Run `cmkms cluster change` on one replica and return its output, raising `SignerProcessError` on failure."""
    home = str(cluster.replica(member).home)
    return run_cmkms("cluster", "change", "--home", home, "--yes", *arguments, cluster.chain_id)


def all_connected(cluster):
    """Return True if every replica is running and connected to all the others."""
    statuses = cluster.statuses().values()
    all_guards = len(statuses) == len(cluster.members)
    return all_guards and all(peer.connected for status in statuses for peer in status.peers)


def all_armed(cluster):
    """Return True if every replica is running with an active guard."""
    states = [status.chains[0].guard_state for status in cluster.statuses().values()]
    return states == ["armed"] * len(cluster.members)
