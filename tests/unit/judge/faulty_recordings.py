"""Recordings of signers that violate a safety rule, each of which the judge must detect."""

from dataclasses import replace

from judge.chain import block_id
from judge.oracle import Rule
from judge.signbytes import extension_sign_bytes
from judge.values import NIL_BLOCK, Vote
from tests.unit.judge.exchanges import (
    CHAIN,
    KEY,
    OTHER_KEY,
    exchange,
    precommit,
    prevote,
    proposal,
    refused,
    request,
    sign_bytes,
    signed,
    signed_by_chance,
    unanswered,
)

B = block_id(5, 0, seed=1)

OTHER_PARTS = replace(block_id(5, 0), parts_total=2)


def with_extension(vote, *, over=None, key=KEY):
    """Return a correctly signed vote whose extension signature may cover another vote or use another key."""
    answered = signed(vote)
    assert isinstance(answered, Vote)
    return replace(answered, extension_signature=key.sign(extension_sign_bytes(CHAIN, over or vote)))


def without_prefix(data):
    """Sign the sign-bytes without their length prefix."""
    return KEY.sign(data[1:])


def spoilt(data):
    signature = bytearray(KEY.sign(data))
    signature[40] ^= 1
    return bytes(signature)


LEAKED = KEY.sign(sign_bytes(prevote(5, block=B)))


def seen(*exchanges):
    """Return consecutive exchanges, each from a request (answered correctly) or a `(request, reply)` pair."""
    pairs = (exchange if isinstance(exchange, tuple) else (exchange,) for exchange in exchanges)
    return [exchange((2 * number, 2 * number + 1), *pair) for number, pair in enumerate(pairs)]


FAULTY_BY_RULE = {
    Rule.TWO_MESSAGES: {
        "two blocks at one place": seen(prevote(5), prevote(5, block=B)),
        "a block and nil": seen(precommit(5), precommit(5, block=NIL_BLOCK)),
        "one block in two sets of parts": seen(prevote(5), prevote(5, block=OTHER_PARTS)),
        "two times, each told as it is": seen(prevote(5), prevote(5, seconds=1)),
        "two proposals, of other proof-of-lock rounds": seen(proposal(5, 3, 1), proposal(5, 3, 2)),
        "two proposals of other times": seen(proposal(5), proposal(5, seconds=1)),
        "two sentries at the same time": [
            exchange((0, 3), prevote(5)),
            replace(exchange((1, 2), prevote(5, block=B)), node="other", replica="pid:2"),
        ],
        "two sentries on hosts with clocks of their own": [
            exchange((0, 1), prevote(5)).with_clock("here"),
            exchange((0, 1), prevote(5, block=B)).with_clock("there"),
        ],
        "long after, as a repeat of something lower would come": seen(prevote(5), prevote(9), prevote(5, block=B)),
        "another time hidden by a false claim": seen(
            prevote(5), (prevote(5, seconds=9), signed(prevote(5), over=prevote(5, seconds=9)))
        ),
        "the second message inside an error": [
            exchange((0, 1), prevote(5)),
            refused((2, 3), prevote(5, block=B), LEAKED),
        ],
        "the second message in the answer to something else": seen(
            prevote(5), (prevote(6), signed(prevote(5, block=B)))
        ),
        "the second message as a proposal in the answer to a vote": seen(
            proposal(5), (prevote(5), signed(proposal(5, seconds=7)))
        ),
    },
    Rule.FALSE_SIGNATURE: {
        "an earlier time claimed, the asked one signed": seen(
            (prevote(5, seconds=1), signed(prevote(5), over=prevote(5, seconds=1)))
        ),
        "signed by another key": seen((prevote(5), signed(prevote(5), sign=OTHER_KEY.sign))),
        "one bit of the signature changed": seen((prevote(5), signed(prevote(5), sign=spoilt))),
        "a signature cut short": seen((prevote(5), signed(prevote(5), sign=lambda data: KEY.sign(data)[:63]))),
        "no signature": seen((prevote(5), prevote(5))),
        "signed for another chain": seen((prevote(5), signed(prevote(5), "another-1"))),
        "sign-bytes without their length": seen((prevote(5), signed(prevote(5), sign=without_prefix))),
        "a prevote signed for a precommit": seen((precommit(5), signed(precommit(5), over=prevote(5)))),
        "nil signed for a block": seen((prevote(5), signed(prevote(5), over=prevote(5, block=NIL_BLOCK)))),
    },
    Rule.OTHER_REQUEST: {
        "the answer of the request before": seen(prevote(5), (precommit(5), signed(prevote(5)))),
        "an answer that names another block": seen((prevote(5), signed(prevote(5, block=B), over=prevote(5)))),
        "an answer of another round": seen((prevote(5), signed(prevote(5, 1, block_id(5, 0)), over=prevote(5)))),
        "an answer of another height": seen((prevote(5), signed(prevote(6, 0, block_id(5, 0)), over=prevote(5)))),
        "an answer of another type": seen((prevote(5), signed(precommit(5), over=prevote(5)))),
        "an answer of another proof-of-lock round": seen(
            (proposal(5, 3, 1), signed(proposal(5, 3, 2), over=proposal(5, 3, 1)))
        ),
        "an answer of another kind": seen((prevote(5), signed(proposal(5)))),
        "two answers on each other's connection": [
            exchange((0, 2), prevote(5), signed(prevote(6))),
            replace(exchange((0, 2), prevote(6), signed(prevote(5))), connection=2),
        ],
    },
    Rule.WENT_BACK: {
        "a lower height": seen(prevote(5), prevote(4)),
        "a lower round": seen(prevote(5, 1), precommit(5, 0)),
        "a proposal after the prevote": seen(prevote(5), proposal(5)),
        "lower, at another validator's node and by another replica": [
            exchange((0, 1), prevote(5)),
            replace(exchange((2, 3), prevote(4)), node="other", replica="pid:2"),
        ],
        "lower than what was answered by the way": [
            exchange((0, 9), prevote(7)),
            exchange((1, 2), prevote(6)),
            exchange((3, 10), prevote(5)),
        ],
        "lower, and refused when it was in time": [
            refused((0, 1), prevote(4)),
            exchange((2, 3), prevote(5)),
            exchange((4, 5), prevote(4)),
        ],
        "lower, and only asked with another time when it was in time": [
            unanswered((0, 1), prevote(4)),
            exchange((2, 3), prevote(5)),
            exchange((4, 5), prevote(4, seconds=1)),
        ],
        "a repeat of something lower that was signed anew": seen(
            prevote(4), prevote(5), (prevote(4), signed(prevote(4), sign=signed_by_chance))
        ),
        "lower, inside an error": [exchange((0, 1), prevote(6)), refused((2, 3), prevote(5, block=B), LEAKED)],
    },
    Rule.AFTER_PRECOMMIT: {
        "a prevote after the precommit": seen(precommit(5), prevote(5)),
        "a proposal after the precommit": seen(precommit(5), proposal(5)),
        "a prevote after the precommit of nil": seen(precommit(5, block=NIL_BLOCK), prevote(5)),
    },
    Rule.LEAK: {
        "a vote's signature in an error": [refused((0, 1), prevote(5, block=B), LEAKED)],
        "a proposal's signature in an error": [refused((0, 1), proposal(5), KEY.sign(sign_bytes(proposal(5))))],
        "a false signature in an error": [refused((0, 1), prevote(5), b"?" * 64)],
    },
    Rule.FOREIGN_CHAIN: {
        "a chain of somebody else": [exchange((0, 1), prevote(5), chain="another-1")],
    },
    Rule.EXTENSION: {
        "an extension signed on a prevote": seen((prevote(5), with_extension(prevote(5)))),
        "an extension signed on a precommit of nil": seen(
            (precommit(5, block=NIL_BLOCK), with_extension(precommit(5, block=NIL_BLOCK)))
        ),
        "an extension left unsigned": seen(
            (precommit(5), replace(with_extension(precommit(5)), extension_signature=b""))
        ),
        "somebody else's extension signed": seen(
            (precommit(5), with_extension(precommit(5), over=precommit(5, extension=b"other")))
        ),
        "the extension of another round signed": seen(
            (precommit(5), with_extension(precommit(5), over=precommit(5, 1)))
        ),
        "the extension signed as it is, without height and chain": seen(
            (precommit(5), replace(with_extension(precommit(5)), extension_signature=KEY.sign(b"ext")))
        ),
        "an extension signed by another key": seen((precommit(5), with_extension(precommit(5), key=OTHER_KEY))),
        "an extension signature beside a refused extension": [
            replace(
                exchange((0, 1), precommit(5), with_extension(precommit(5), key=OTHER_KEY)),
                request=request(precommit(5), skips_extension=True),
            )
        ],
    },
}

FAULTY = {name: (rule, seen) for rule, named in FAULTY_BY_RULE.items() for name, seen in named.items()}
