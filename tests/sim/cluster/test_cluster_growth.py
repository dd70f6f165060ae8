"""Tests for adding many replicas at once. The leader must keep its lease even though most members are new."""

import pytest

from tests.sim.cluster.control import operate
from tests.sim.cluster.machines import Machines
from tests.support.votes import CHAIN, prevote

LONGEST_SECONDS = 0.15
"""The maximum response time, which is shorter than the delay caused by an expired lease."""


@pytest.mark.parametrize("before", [1, 2])
def test_adding_many_replicas_barely_delays_signing(tmp_path, monkeypatch, before):
    machines = Machines(tmp_path, 1, monkeypatch)
    cluster = machines.cluster
    names = machines.names
    machines.found(tuple(names[:before]))
    machines.list_at(names, names)
    machines.cluster.start(*names[before:])
    for name in names[:before]:
        cluster.kill(name)
    machines.cluster.start(*names[:before])
    cluster.run(3.0)
    longest = 0.0
    assert cluster.ask(prevote(200)).signed
    assert machines.change(names[0], names)["ok"]
    for height in range(201, 281):
        asked = cluster.events.now
        assert cluster.ask(prevote(height)).signed
        longest = max(longest, cluster.events.now - asked)
        cluster.run(0.02)
    assert cluster.process(names[-1]).open_key.roster.id.number == 2
    assert longest < LONGEST_SECONDS


def test_adding_unknown_host_suggests_another_replica(tmp_path, monkeypatch):
    """The new host's peer list names only the second replica, so it never connects to the first."""
    machines = Machines(tmp_path, 1, monkeypatch)
    first, second, new = machines.names[:3]
    machines.found((first, second))
    machines.list_at([new], [second])
    machines.cluster.start(new)
    machines.cluster.run(3.0)
    request = {"members": [f"+{new}"], "identities": {new: machines.hosts[new].identity.hex()}}
    answer = operate(machines.cluster.process(first).replica, {"do": "plan", "chain": CHAIN, **request})
    assert "run this command on a replica listed in its `peer` setting" in answer["why"]
