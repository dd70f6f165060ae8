"""The control protocol: stable JSON, compatibility with earlier releases, and one handler per request type."""

from collections import Counter
from typing import get_type_hints

import pytest

from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.replica.commands.dispatch import ROUTES
from cmkms.replica.control import compat
from cmkms.replica.control.codec import decode_reply, decode_request, encode_line, encode_reply, encode_request
from cmkms.replica.control.errors import UnknownRequestError
from cmkms.replica.control.replies import Done, ServedKey
from cmkms.replica.control.requests import REQUEST_TYPES, CheckApprovals
from tests.support.releases import Build
from tests.unit.replica.control.golden import EXCHANGES, GOLDEN, tag_of

each_exchange = pytest.mark.parametrize(("request_", "reply"), EXCHANGES, ids=[tag_of(sent) for sent, _ in EXCHANGES])
EARLIER = GOLDEN["earlier_replies"]


def earlier_id(case):
    return f"{case['release']} {case['do']}"


def decode_earlier(case):
    return decode_reply(encode_line(case["reply"]), REQUEST_TYPES[case["do"]].reply_type())


class EarliestReplica:
    """A fake replica that replies like the first release."""

    def call(self, request):
        known = {case["do"]: case["reply"] for case in EARLIER if case["release"] == Build.FIRST_RELEASE}
        reply = known.get(tag_of(request), GOLDEN["unknown_request_refusals"][0])
        return decode_reply(encode_line(reply), request.reply_type())


def test_earlier_replies_are_from_listed_builds():
    assert {case["release"] for case in EARLIER} <= {*Build}


def test_every_request_type_has_exactly_one_handler():
    assert Counter(route.request_type for route in ROUTES) == Counter(REQUEST_TYPES.values())


@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route.request_type.__name__)
def test_handler_returns_the_reply_type_of_its_request(route):
    assert get_type_hints(route.handler)["return"] is route.request_type.reply_type()


def test_every_request_type_is_pinned():
    assert {type(request) for request, _ in EXCHANGES} == {*REQUEST_TYPES.values()}
    assert GOLDEN["current"].keys() == REQUEST_TYPES.keys()


@each_exchange
def test_messages_encode_to_the_pinned_json(request_, reply):
    pinned = GOLDEN["current"][tag_of(request_)]
    assert encode_request(request_) == encode_line(pinned["request"])
    assert encode_reply(reply) == encode_line(pinned["reply"])


@each_exchange
def test_pinned_json_decodes_to_the_messages(request_, reply):
    pinned = GOLDEN["current"][tag_of(request_)]
    assert decode_request(encode_line(pinned["request"])) == request_
    assert decode_reply(encode_line(pinned["reply"]), request_.reply_type()) == reply


@pytest.mark.parametrize("sent", GOLDEN["earlier_requests"], ids=lambda sent: sent["do"])
def test_request_of_an_earlier_cli_decodes(sent):
    assert tag_of(decode_request(encode_line(sent))) == sent["do"]


@pytest.mark.parametrize("case", [case for case in EARLIER if "lacks" not in case], ids=earlier_id)
def test_reply_of_an_earlier_release_decodes(case):
    assert isinstance(decode_earlier(case), REQUEST_TYPES[case["do"]].reply_type())


@pytest.mark.parametrize("case", [case for case in EARLIER if "lacks" in case], ids=earlier_id)
def test_reply_without_a_required_field_names_the_field(case):
    with pytest.raises(UnavailableError, match=repr(case["lacks"])):
        decode_earlier(case)


@pytest.mark.parametrize("refusal", GOLDEN["unknown_request_refusals"])
def test_unknown_request_is_recognized_with_and_without_a_code(refusal):
    with pytest.raises(UnknownRequestError):
        decode_reply(encode_line(refusal), Done)


def test_unknown_request_is_refused_in_the_form_that_earlier_releases_expect():
    assert encode_reply(compat.refuse_unknown('"fly"')) == encode_line(GOLDEN["unknown_request_refusals"][-1])


def test_refusal_raises_its_reason():
    with pytest.raises(OperatorError, match=r"^because$"):
        decode_reply(b'{"ok": false, "why": "because"}', Done)


def test_replica_without_the_keys_request_reports_its_single_key():
    assert compat.served_keys(EarliestReplica()) == [ServedKey("net#2")]


def test_approval_check_passes_on_a_replica_that_does_not_support_it():
    compat.check_approvals(EarliestReplica(), CheckApprovals())
