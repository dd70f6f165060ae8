"""Check that the control socket replies to arbitrary JSON, since an exception there would crash the replica."""

from itertools import product

import pytest
from msgspec import to_builtins

from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import operate
from tests.support.votes import CHAIN, prevote

COMMANDS = (
    "known", "begin", "progress", "plan", "change", "shares", "renew shares", "set threshold", "share the key", "?",
    "keys", "check approvals", "hand over", "rotate key", "plan rotation", "abort rotation", "open",
    "delete old shares",
)  # fmt: skip
FIELDS = {
    "chain": CHAIN,
    "members": ["node-0", "node-1", "node-2"],
    "initial": to_builtins(NEVER_SIGNED),
    "to_hash": "00",
    "threshold": 3,
    "why": "because",
    "identities": {},
    "height": 5,
    "to": "node-1",
    "from": 0,
}
ODD = (
    None, True, 0, -1, 2**70, 1.5, float("nan"), "", "\ud800", [], ["status"], [["node-0"]], {}, {"do": "status"},
    {"kind": 1, "hrs": {"height": -1}}, {"node-0": 1}, {"node-0": "zz"},
)  # fmt: skip


@pytest.mark.parametrize("threshold", [0, 2])
def test_malformed_request_gets_reply(tmp_path, threshold):
    cluster = Cluster(tmp_path, 3, threshold=threshold).up()
    replica = cluster.process("node-0").replica
    requests = [{"do": odd, "chain": chain} for odd, chain in product(ODD, (*ODD, CHAIN))]
    requests += [{"do": do, **FIELDS, name: odd} for do, name, odd in product(COMMANDS, (*FIELDS, "lower_to"), ODD)]
    for request in requests:
        assert operate(replica, request)["ok"] in {True, False}, request
    cluster.run(5)
    assert cluster.ask(prevote(7), within=10).signed
