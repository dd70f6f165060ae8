"""Consistent lies: messages with one field set to a boundary value, which a liar repeats for a while."""

from msgspec import Struct
from msgspec.structs import replace

from cmkms.cluster.peers.messages import (
    AccessQuery,
    AccessReport,
    ActivationProgress,
    Contact,
    Contacts,
    DelayReport,
    HelloMember,
    IncludedPrecommit,
    NodeInfo,
    NodeList,
    ObservedPrecommit,
    PeerList,
    ProofReport,
    ProvenGuard,
    ProvenGuards,
    RelayedStatus,
    Report,
    StartingGuards,
    TimingReport,
    UnsignedHeight,
    VitalsReport,
    WatermarkUpdate,
    encode,
)
from cmkms.common.access import ChainAccess, NodeAccess, Reception
from cmkms.common.reports import (
    Delays,
    LinkReport,
    ListedNode,
    NodeSeen,
    ProofReason,
    Reach,
    SignEvent,
    SpanReport,
    Stage,
    Timings,
    UnverifiedGuard,
)
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.signing.messages import ForwardFromNode
from tests.support.votes import CHAIN

FAR = HRS(2**62, 0, Step.PRECOMMIT)


def places(value, path=()):
    """Yield the path and value of every leaf field in a message."""
    match value:
        case HRS():
            yield path, value
        case Struct():
            for field in value.__struct_fields__:
                yield from places(getattr(value, field), (*path, field))
        case tuple() if value:
            yield from places(value[0], (*path, 0))
        case _:
            yield path, value


def put(value, path, new):
    """Return a copy of the message with the field at `path` replaced."""
    if not path:
        return new
    if isinstance(value, tuple) and not value:
        return value
    if isinstance(value, tuple):
        return (put(value[0], path[1:], new), *value[1:])
    return replace(value, **{path[0]: put(getattr(value, path[0]), path[1:], new)})


def lies(value):
    """Return false values for a field, such as its extremes, its successor or another chain's ID."""
    match value:
        case HRS():
            return NEVER, FAR, HRS(value.height + 1, 0, Step.PRECOMMIT)
        case bool():
            return (not value,)
        case int():
            return 0, value + 1, 2**31, 2**63
        case float():
            return 0.0, 1e9
        case str():
            return "", "another-1", "node-1"
        case bytes():
            return bytes(len(value)), b"\xff" * len(value)
        case tuple():
            return ()
    return tuple(type(value)) if hasattr(type(value), "__members__") else ()


def samples(liar, others):
    """Return one example of each message that a replica sends only occasionally."""
    claim = liar.open_key.guards.report
    height = liar.open_key.guard.record.hrs.height
    seen = NodeSeen(CHAIN, "tcp://n:1", "waits", 60)
    status = liar.replica.broadcast._current_status()
    event = SignEvent(CHAIN, "prevote", height, 1, 2, bytes(32), "node", "refused", "conflict", "why", 0.25)
    last = liar.open_key.signatures.last
    observed = () if last is None else (ObservedPrecommit(CHAIN, last.sign_bytes, last.signature),)
    return (
        *observed,
        ActivationProgress(CHAIN, others, NEVER),
        Contacts((Contact(others[-1], "127.0.0.1", 9, bytes(32)),)),
        DelayReport(Delays((0.5,), (SpanReport(CHAIN, Stage.FAILED_DISK, "why", 2.0, 0.25),), 0.75)),
        NodeList((ListedNode(CHAIN, "n", "first"), ListedNode(CHAIN, "m", "second"))),
        ForwardFromNode(1, CHAIN, others[-1], 2, 5000, b"request", "second"),
        VitalsReport(3.0, (Reach(CHAIN, 2.0, 0.25),)),
        TimingReport(Timings((SpanReport(CHAIN, Stage.DISK, "", 2.0, 0.25),), (LinkReport(CHAIN, "n", 0.5),))),
        IncludedPrecommit(CHAIN, height, b"vote"),
        PeerList((HelloMember("node-9", "ab" * 32),)),
        StartingGuards((CHAIN,)),
        AccessQuery(CHAIN, height),
        AccessReport(ChainAccess(CHAIN, (NodeAccess("n:26659", Reception.SERVED, relay_id="ab" * 20),))),
        ProvenGuards((ProvenGuard(CHAIN, height + 1),)),
        ProofReport(1, (UnverifiedGuard(CHAIN, ProofReason.NO_MARKER, 1, height + 1, is_confirmed=False),)),
        NodeInfo(nodes=(seen,), page="n:80"),
        RelayedStatus(others[-1], "0.1.0", status, NodeInfo(page="n:80")),
        Report(0.0005, (event,)),
        UnsignedHeight(CHAIN, height + 1),
        UnsignedHeight(CHAIN, height + 1, by_operator=True),
        WatermarkUpdate((claim,)),
    )


def can_be_written(message):
    try:
        encode(message)
    except Exception:  # noqa: BLE001 - a message that cannot be encoded cannot be sent
        return False
    return True
