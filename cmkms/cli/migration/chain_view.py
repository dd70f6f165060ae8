"""Ask the endpoints in `rpc` where the chain is, for an export by guards that have a doubt.

The command asks them itself, because the replica may be stopped, and a guard that has stopped signing asks nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from typing import NamedTuple

from cmkms.common.background import in_background
from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.core.votes.hrs import HRS, MAX_HEIGHT, NEVER
from cmkms.core.votes.names import signs_for
from cmkms.daemon.rpc_polling import endpoints_by_name
from cmkms.keys.export_rule import ChainView
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver
from cmkms.replica.home.key_loading import LoadedKey


class _Response(NamedTuple):
    """What one endpoint shows about one key."""

    endpoint: str
    height: int
    shown_vote: HRS
    is_own: bool
    needs_key: bool


def view_chain(keys: Sequence[LoadedKey], sentries: Collection[str] | None, height: int) -> ChainView:
    """Return what the endpoints show about any of a chain's keys.

    Args:
        keys: The keys, starting with the one in use.
        sentries: The endpoints that a running replica takes for sentries, or None to go by the configuration alone.
        height: The height in progress as far as that replica knows, or 0.
    """
    urls = endpoints_by_name(keys[0].config.rpc)
    addresses = {key.key.address for key in keys}
    queries = [
        in_background("rpc", partial(_ask, *endpoint, key, addresses)) for endpoint in urls.items() for key in keys
    ]
    responses = [response for query in queries if (response := query.result()) is not None]

    endpoints = set(urls if sentries is None else sentries)
    endpoints -= {response.endpoint for response in responses if response.is_own}
    height = max([height, *(response.height for response in responses)])
    waiting = {response.endpoint for response in responses if response.needs_key and response.height == height}
    return ChainView(
        has_sentry=bool(endpoints),
        height=height,
        shown_vote=max((response.shown_vote for response in responses), default=NEVER),
        needs_key=bool(endpoints) and endpoints <= waiting,
    )


def _ask(name: str, url: str, key: LoadedKey, addresses: Collection[str]) -> _Response | None:
    """Return an endpoint's response, or None if it is down or follows another chain."""
    observer = RpcObserver(NodeRpc(url), key.config.id, key.key.address, addresses)
    # An endpoint shows only the votes at its own height, so ask about a height that it cannot have passed.
    observations = list(observer.show(MAX_HEIGHT))
    tips = [shown for shown in observations if isinstance(shown, ChainObservation)]
    if not tips or not signs_for(key.config.id, tips[-1].chain_id):
        return None
    tip = tips[-1]
    votes = [shown for shown in observations if isinstance(shown, VoteObservation)]
    # Until its first block, a chain reports a tip of 0, and only the position shows its initial height.
    positions = [shown.position[0] for shown in votes if shown.position is not None]
    return _Response(
        endpoint=name,
        height=min(max([tip.newest + 1, *positions]), MAX_HEIGHT),
        shown_vote=max((shown.voted or NEVER for shown in votes), default=NEVER),
        is_own=tip.is_own,
        needs_key=tip.needs_key is True and observer.problem is None,
    )
