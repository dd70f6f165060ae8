"""The two nodes that many tests query: one of a Cosmos SDK chain, and a sentry on a halted chain."""

from contextlib import contextmanager

from cmkms.core.votes.wire import message_field, varint_field
from cmkms.nodes.rpc.node_rpc import NodeRpc
from tests.support.fake_rpc import ABSENT, Consensus, NodeState, commit_entry, serve, vote_text
from tests.support.standalone_replica import CHAIN, KEY

OURS = "AB" * 20
OPERATOR = b"o" * 20
HEIGHT = 9
"""The height at which the chain of `sentry` is halted."""
HALTED_AT = "2020-01-01T00:00:00Z"
PARAMS = message_field(1, varint_field(1, 10_000) + message_field(2, b"50000000000000000"))
"""Slashing parameters: a window of 10,000 blocks, of which 5% must be signed."""


def signing_info(missed=12, until=0, *, tombstoned=False, counted=0):
    jailing = message_field(4, varint_field(1, until)) + varint_field(5, tombstoned)
    return varint_field(3, counted) + jailing + varint_field(6, missed)


def slashing_store(address, info, *, is_jailed=False):
    """Return what a Cosmos SDK application stores about a validator, by the `data` of the query."""
    return {
        f"0x0114{address.lower()}": info,
        f"0x2214{address.lower()}": OPERATOR,
        f"0x2114{OPERATOR.hex()}": varint_field(3, is_jailed),
        "": PARAMS,
    }


@contextmanager
def node(*, chain="c-1", address=OURS, signed=(), sync=None, validators=(OURS,), at=("127.0.0.1", 0), **application):
    """Yield an RPC client for a Cosmos SDK node at height 100, where `address` has voted at the `signed` heights.

    `application` may set the signing `info`, the `is_jailed` flag, an `abci` status and result to return for every ABCI
    query, and a `calls` list that collects the requests.
    """

    def commit_at(height):
        return {"signatures": [commit_entry("CD" * 20), commit_entry(address) if height in signed else ABSENT]}

    def intercept(target):
        application.get("calls", []).append(target)
        return application.get("abci") if target.startswith("/abci_query") else None

    info = application.get("info", signing_info())
    state = NodeState(
        chain_id=chain,
        sync_info=sync or {},
        powers_at=lambda _height: dict.fromkeys(validators, 7),
        commit_at=commit_at,
        store=slashing_store(address, info, is_jailed=application.get("is_jailed", False)),
    )
    with serve(lambda: state, intercept=intercept, at=at) as url:
        yield NodeRpc(url)


def sentry(voters, validator=KEY.address, *, has_time=False, others=0, is_own=lambda: False):
    """Serve a sentry on a chain that has been halted at `HEIGHT` for years, where `voters` have prevoted.

    `validator` is the address in the validator set, or a function that returns it. It has a voting power of 1, and
    `others` is that of the rest, or likewise a function. While `is_own()`, the node is the validator's.
    """

    def current_state():
        address = validator() if callable(validator) else validator
        power = others() if callable(others) else others
        prevotes = [vote_text(voter, HEIGHT, 0, "PREVOTE", at=HALTED_AT) for voter in voters]
        return NodeState(
            chain_id=CHAIN,
            height=HEIGHT - 1,
            sync_info={"latest_block_time": HALTED_AT} if has_time else {},
            own_address=address if is_own() else "",
            powers_at=lambda _height: {address: 1} | ({"11" * 20: power} if power else {}),
            commit_at=lambda _height: {"signatures": [commit_entry("11" * 20, HALTED_AT)]},
            consensus=Consensus(height=HEIGHT, rounds=[(prevotes, [])], peer_heights=[HEIGHT]),
        )

    return serve(current_state)
