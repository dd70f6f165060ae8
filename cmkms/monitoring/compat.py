"""Backward compatibility for log filters written against earlier releases."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

FORMER_EVENTS: Final[Mapping[str, str]] = {
    "this replica leads": "this replica holds the lease",
    "this replica does not lead any more": "this replica does not hold the lease any more",
    "the others sign without this replica, and it serves no node": (
        "others sign without this replica, which serves no node"
    ),
    "the member lists of this home are lost": "the rosters of this home are lost",
    "a member list could not be written": "a roster could not be written",
    "a member list is not taken": "a roster is not taken",
    "GUARD DISABLED: this replica signs nothing, and it is the only one": "FUSE BLOWN: nothing is signed any more",
    "GUARD DISABLED: this replica no longer approves signatures; the other replicas sign without it": (
        "FUSE BLOWN: this replica's guard answers nothing any more; the other replicas sign without it"
    ),
}
"""The previous name of each renamed event. It is logged in the `formerly` field so that old filters still match."""
