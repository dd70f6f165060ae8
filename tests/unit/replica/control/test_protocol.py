"""The control protocol: stable JSON and one handler per request type."""

from collections import Counter
from typing import get_type_hints

import pytest

from cmkms.common.steps import Steps
from cmkms.core.errors import OperatorError
from cmkms.replica.commands.dispatch import ROUTES
from cmkms.replica.control.codec import decode_reply, decode_request, encode_line, encode_reply, encode_request
from cmkms.replica.control.replies import Done, RotationProgress
from cmkms.replica.control.requests import REQUEST_TYPES
from tests.unit.replica.control.golden import EXCHANGES, GOLDEN, tag_of

each_exchange = pytest.mark.parametrize(("request_", "reply"), EXCHANGES, ids=[tag_of(sent) for sent, _ in EXCHANGES])


def test_every_request_type_has_exactly_one_handler():
    assert Counter(route.request_type for route in ROUTES) == Counter(REQUEST_TYPES.values())


@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route.request_type.__name__)
def test_handler_returns_the_reply_type_of_its_request(route):
    reply_type = route.request_type.reply_type()
    assert get_type_hints(route.handler)["return"] in {reply_type, Steps[reply_type]}


def test_every_request_type_is_pinned():
    assert {type(request) for request, _ in EXCHANGES} == {*REQUEST_TYPES.values()}
    assert GOLDEN.keys() == REQUEST_TYPES.keys()


@each_exchange
def test_messages_encode_to_the_pinned_json(request_, reply):
    pinned = GOLDEN[tag_of(request_)]
    assert encode_request(request_) == encode_line(pinned["request"])
    assert encode_reply(reply) == encode_line(pinned["reply"])


@each_exchange
def test_pinned_json_decodes_to_the_messages(request_, reply):
    pinned = GOLDEN[tag_of(request_)]
    assert decode_request(encode_line(pinned["request"])) == request_
    assert decode_reply(encode_line(pinned["reply"]), request_.reply_type()) == reply


def test_reply_without_a_required_field_is_invalid():
    with pytest.raises(ValueError, match="needs_operator"):
        decode_reply(b'{"ok": true, "chain": "net", "pub_key": "", "waiting": ""}', RotationProgress)


def test_refusal_raises_its_reason():
    with pytest.raises(OperatorError, match=r"^because$"):
        decode_reply(b'{"ok": false, "why": "because"}', Done)
