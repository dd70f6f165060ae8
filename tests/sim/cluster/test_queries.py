"""Reading a replica's state changes nothing, even if the next step of its key has work to do."""

from collections import deque
from dataclasses import is_dataclass

import pytest
from msgspec import Struct
from msgspec.structs import astuple

from cmkms.replica.control.requests import ExportKey, GetKeyHistory, GetKeys, GetProgress
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import handle
from tests.sim.cluster.operators import copy_state
from tests.sim.cluster.shorthands import are_signed, restart, signed_up_to, stop_node
from tests.support.votes import CHAIN, prevote

FIRST = "node-0"
SECOND = "node-1"
CACHES = {"_report", "_report_inputs", "_elected_hash", "_elected_cached_for"}
"""Attributes of the guard that only memoize a value derived from its record."""
OWNERS = ("cmkms.replica.key", "cmkms.replica.filters", "cmkms.replica.membership", "cmkms.core")
"""The packages whose objects make up a key's state."""


def components(value, found):
    """Collect every mutable object of `OWNERS` that is reachable from `value`."""
    if type(value).__module__.startswith(OWNERS) and id(value) not in found and not isinstance(value, Struct):
        found[id(value)] = value
        for member in attributes(value).values():
            components(member, found)
    return found


def attributes(value):
    names = value.__slots__ if is_dataclass(value) else getattr(value, "__dict__", ())
    return {name: getattr(value, name) for name in names if name not in CACHES}


def frozen(value):
    if isinstance(value, Struct) and type(value).__module__.startswith("cmkms.core"):
        return tuple(map(frozen, astuple(value)))
    return value.copy() if isinstance(value, dict | set | list | deque) else value


def state_of(process):
    parts = components(process.open_key, {}).values()
    memory = [{name: frozen(member) for name, member in attributes(part).items()} for part in parts]
    disk = {path: bytes(medium.cache) for path, medium in process.host.disk.media.items()}
    files = {path: path.read_bytes() for path in process.host.home.path.rglob("*") if path.is_file()}
    return memory, disk, files, len(process.host.lines)


def read_everything(process):
    replica = process.replica
    key = process.open_key
    for part in components(key, {}).values():
        for name in dir(type(part)):
            if isinstance(getattr(type(part), name, None), property) and not name.startswith("_"):
                getattr(part, name)
    process.network.handlers.hello()
    process.chain_status()
    for request in (GetKeys, GetKeyHistory, *([GetProgress] if key.is_active else [])):
        handle(replica, request(chain=CHAIN))


def with_unread_state_file(folder):
    cluster = signed_up_to(folder, 10)
    copy_state(cluster.hosts[FIRST], 50)
    return cluster


def with_unfollowed_export(folder):
    cluster = signed_up_to(folder, 10)
    stop_node(cluster)
    handle(cluster.process(SECOND).replica, ExportKey(chain=CHAIN))
    assert cluster.run(1, until=lambda: cluster.process(FIRST).open_key.custody.stopped_count)
    return cluster


def with_lost_node(folder):
    cluster = signed_up_to(folder, 10, size=1)
    cluster.sentries[0]._leave()
    return cluster


def with_skipped_height(folder):
    cluster = signed_up_to(folder, 10)
    restart(cluster)
    assert are_signed(cluster, 31) == [False]
    return cluster


def with_request_before_activation(folder):
    cluster = Cluster(folder, 1)
    cluster.hosts[FIRST].never_signed = False
    cluster.start()
    cluster.sentries[0].ask(prevote(7))
    assert cluster.run(1, until=lambda: cluster.process(FIRST).open_key.requested_hrs.height)
    return cluster


@pytest.mark.parametrize(
    "prepare",
    [
        with_unread_state_file,
        with_unfollowed_export,
        with_lost_node,
        with_skipped_height,
        with_request_before_activation,
    ],
)
def test_queries_do_not_write_or_change_state(tmp_path, prepare):
    process = prepare(tmp_path).process(FIRST)
    before = state_of(process)
    read_everything(process)
    assert state_of(process) == before
