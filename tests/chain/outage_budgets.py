"""How many blocks each fault and each procedure of `tests.chain.outages` may cost.

A budget may rise only if safety requires it, with the reason beside it. A block takes about 1.3 s. Every fourth is ours
to propose, and the chain waits 3 s for it, so an outage of 4 to 8 s costs up to three blocks.
"""

from typing import NamedTuple

SINGLE_FAULT = 2
"""Three seconds' worth of blocks, the most that a fault of one replica or of a second node may cost with the relay."""
INTERRUPTION = 2
"""What it costs to verify the guards on this chain: the block in progress, and the new one that proves it has ended."""


class Budget(NamedTuple):
    """The missed blocks without the relay and with it. None means that the fault is not injected there."""

    direct: int | None
    relayed: int


BUDGETS = {
    "leader-killed-at-node": Budget(0, 0),
    "follower-killed": Budget(0, 0),
    "leader-stopped-at-node": Budget(0, 0),
    "leader-cut-from-replicas-at-node": Budget(0, 0),
    "leader-deaf": Budget(0, 0),
    "leader-mute": Budget(0, 0),
    "follower-cut-off": Budget(0, 0),
    "leader-slow-disk-50ms": Budget(0, 0),
    "follower-slow-disk-50ms": Budget(0, 0),
    "follower-disk-hangs-3s": Budget(0, 0),
    "leader-clock-an-hour-ahead": Budget(0, 0),
    # Without the relay, the node waits for the replica that serves it, for up to 5 s at a time.
    "leader-frozen-at-node": Budget(3, 0),
    "leader-cut-off-at-node": Budget(3, 0),
    "node-cut-from-its-replica": Budget(3, 0),
    "leader-disk-hangs-3s": Budget(3, 0),
    "leader-slow-network": Budget(5, SINGLE_FAULT),  # The delay lasts 9 s.
    # These slowdowns last, so only the relay can bound their cost.
    "leader-link-40ms": Budget(None, 0),
    "leader-link-190ms": Budget(None, SINGLE_FAULT),
    "leader-link-1s": Budget(None, SINGLE_FAULT),
    "leader-loses-packets": Budget(None, SINGLE_FAULT),
    "leader-slow-disk-350ms": Budget(None, SINGLE_FAULT),
    "leader-starved": Budget(None, SINGLE_FAULT),
    "follower-link-1s": Budget(None, 0),
    "follower-loses-packets": Budget(None, 0),
    # The rest are not faults of a single replica.
    "relay-killed": Budget(None, 0),
    "weather": Budget(0, 0),
    "all-clocks-an-hour-back": Budget(0, 0),
    "node-restarts": Budget(3, 3),
    # Nothing may be signed without a quorum.
    "two-killed": Budget(3, 3),
    "all-killed": Budget(3, 3),
    "replicas-all-apart": Budget(3, 3),
    # Routine work is free as long as the node stays connected.
    "relay-restart": Budget(None, 0),
    "rpc-edit": Budget(0, 0),
    "node-move": Budget(0, 0),
    "rolling-reboot": Budget(INTERRUPTION, 0),
    "upgrade-with-handover": Budget(INTERRUPTION, 0),
    # Installing a roster is an interruption. Without the relay, so is the loss of the replica that serves the node.
    "replica-replaced": Budget(2 * INTERRUPTION, INTERRUPTION),
    # The same outage as `all-killed`, after which the guards must be verified. The test's hosts take no time to boot.
    "all-rebooted": Budget(3 + INTERRUPTION, 3 + INTERRUPTION),
    "node-restart": Budget(1 + INTERRUPTION, 1 + INTERRUPTION),
    # With two nodes, the other one keeps voting, and the guards are never interrupted.
    "either-node-restarted": Budget(None, 0),
    "either-node-upgraded": Budget(None, 0),
    "either-node-moved": Budget(None, 0),
    "either-node-lost": Budget(None, 0),
    "second-node-lags": Budget(None, SINGLE_FAULT),
    "second-node-isolated": Budget(None, SINGLE_FAULT),
    "second-node-votes-nil": Budget(None, SINGLE_FAULT),
}
