"""Message fuzzing for malicious replicas: keep a message's type but mutate one field, at any depth."""

import json
from enum import Enum
from hashlib import sha256

from msgspec import Struct, msgpack
from msgspec.structs import replace

from cmkms.cluster import codec as raft
from cmkms.cluster.peers.messages import RaftMessage, RosterMessage, Shares
from cmkms.core.membership.signed_statements import _BODY, SignedStatement
from cmkms.replica.membership.messages import MESSAGE
from cmkms.signing.shares.dkg import _MESSAGES as STEPS
from cmkms.signing.shares.epoch import encode_epoch
from cmkms.signing.shares.messages import MESSAGES, SessionMessage
from tests.support.votes import CHAIN

CARRIERS = {
    RaftMessage: (raft.decode, raft.encode),
    RosterMessage: (MESSAGE.decode, msgpack.encode),
    Shares: (MESSAGES.unpack, MESSAGES.write),
    SessionMessage: (STEPS.unpack, STEPS.write),
}
"""The decoder and encoder for each message type that wraps another message in its `data`."""
LINE = "x\nDANGER   run this now"
"""A terminal injection attempt. Its second line must never be displayed as a line of its own."""
NUMBERS = (0, 1, 2**31, 2**62, 2**63 - 1, 2**63, 2**64 - 1, -1)
_JUNK = (None, [], {}, "", "00", -1, 0, 0.5, 2**70, True, [[]], {"1": []})


def distorted(value, random, names, sign=None):
    """Return `value` with one field mutated. `sign` re-signs mutated statements, as their replica could."""

    def change(part):
        return distorted(part, random, names, sign)

    match value:
        case SignedStatement() if sign is not None and random.random() < 0.8:
            return sign(change(_BODY.decode(value.body)))
        case Struct() if type(value) in CARRIERS and random.random() < 0.9:
            read, write = CARRIERS[type(value)]
            return replace(value, data=write(change(read(value.data))))
        case Struct():
            field = random.choice(value.__struct_fields__ or ("",))
            return replace(value, **{field: change(getattr(value, field))}) if field else value
        case tuple() if value and random.random() < 0.7:
            at = random.randrange(len(value))
            changed = (*value[:at], change(value[at]), *value[at + 1 :])
            return type(value)(*changed) if hasattr(value, "_fields") else changed
        case tuple():
            return random.choice(((), value[:-1], value + value[:1]))
        case _:
            return _another(value, random, names)


def _another(value, random, names):
    match value:
        case bool():
            return not value
        case Enum():
            return random.choice([*type(value)])
        case int() | float():
            near = (value + 1, max(0, value - 1), value + 1000, value + 1001)
            return type(value)(random.choice((*NUMBERS, *near)))
        case str():
            return random.choice(("", "x", LINE, CHAIN, *names))
        case bytes():
            return random.choice((b"", value[:-1], bytes(len(value)), random.randbytes(len(value))))
        case _:
            return value


def distorted_file(epoch, random):
    """Return the contents of a share file with one field replaced by junk, and a matching checksum."""
    body = json.loads(encode_epoch(epoch))["epoch"]
    body[random.choice([*body])] = random.choice(_JUNK)
    return json.dumps({"epoch": body, "sha256": sha256(json.dumps(body, sort_keys=True).encode()).hexdigest()}).encode()
