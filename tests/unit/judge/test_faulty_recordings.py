"""The judge's oracle on synthetic recordings: it detects every violation and accepts unusual but valid runs."""

from dataclasses import replace

import pytest

from judge.oracle import Oracle, Rule, judge
from judge.values import NIL_BLOCK, Vote
from tests.unit.judge.exchanges import (
    CHAIN,
    at,
    exchange,
    precommit,
    prevote,
    proposal,
    refused,
    reply,
    request,
    signed,
    signed_by_chance,
    unanswered,
)
from tests.unit.judge.faulty_recordings import (
    FAULTY,
    B,
    seen,
    with_extension,
)

RIGHT = {
    "a height after the other, with gaps": [exchange((2 * h, 2 * h + 1), precommit(h)) for h in (1, 2, 7, 90)],
    "a round of nil, and the next": seen(prevote(5, block=NIL_BLOCK), precommit(5, block=NIL_BLOCK), proposal(5, 1, 0)),
    "the last answer once more": seen(prevote(5), prevote(5)),
    "the last answer once more, signed anew by a scheme with chance in it": seen(
        prevote(5), (prevote(5), signed(prevote(5), sign=signed_by_chance))
    ),
    "an old answer once more, by a replica that lags behind": [
        exchange((0, 1), prevote(4)),
        exchange((2, 3), prevote(5)),
        replace(exchange((4, 5), prevote(4)), replica="pid:2"),
    ],
    "a prevote once more after the precommit": seen(prevote(5), precommit(5), prevote(5)),
    "the time of the first answer for another one": seen(prevote(5), (prevote(5, seconds=1), signed(prevote(5)))),
    "that, below what was answered since": seen(prevote(5), prevote(6), (prevote(5, seconds=1), signed(prevote(5)))),
    "a first answer lost, and repeated when the chain had gone on": [
        unanswered((0, 1), prevote(5)),
        exchange((2, 3), prevote(6)),
        exchange((4, 5), prevote(5)),
    ],
    "that, after a second try was lost": [
        unanswered((0, 1), prevote(5)),
        exchange((2, 3), prevote(6)),
        unanswered((4, 5), prevote(5)),
        exchange((6, 7), prevote(5)),
    ],
    "a request that another one overtook": [
        exchange((0, 9), prevote(5)),
        exchange((1, 2), precommit(5)),
    ],
    "a request that begins in the moment of another's answer": [
        exchange((0, 1), prevote(6)),
        exchange((1, 2), prevote(5)),
    ],
    "one message asked for by three, answered in any order": [
        exchange((0, 9), prevote(5)),
        exchange((1, 2), prevote(6)),
        exchange((3, 4), prevote(5)),
    ],
    "a refusal below": [exchange((0, 1), prevote(5)), refused((2, 3), prevote(4))],
    "another block refused": [exchange((0, 1), prevote(5)), refused((2, 3), prevote(5, block=B))],
    "a refused block, and the right one": [refused((0, 1), prevote(5, block=B)), exchange((2, 3), prevote(5))],
    "nobody answers": [unanswered((0, 5), prevote(5)), unanswered((6, 11), prevote(5, block=B))],
    "each sentry its own extension": seen(precommit(5), precommit(5, extension=b"other")),
    "an extension nobody wants": [
        replace(
            exchange((0, 1), precommit(5), replace(with_extension(precommit(5)), extension_signature=b"")),
            request=request(precommit(5), skips_extension=True),
        )
    ],
    "an empty extension": seen(precommit(5, extension=b"")),
    "another clock": [
        exchange((8, 9), prevote(5)).with_clock("here"),
        exchange((10, 11), prevote(4)).with_clock("there"),
    ],
    "Go's zero time and a time with nanoseconds": seen(
        replace(prevote(5), time=replace(at(0), nanos=999_999_999)), Vote(type=2, height=5, round=0, block_id=NIL_BLOCK)
    ),
}


def judge_reversed(observations, chains):
    oracle = Oracle(chains)
    for observation in reversed(observations):
        oracle(observation)
    return oracle


@pytest.mark.parametrize("judged_by", [judge, judge_reversed])
def test_each_violation_is_detected_in_any_order(judged_by):
    for name, (rule, observations) in FAULTY.items():
        assert rule in {violation.rule for violation in judged_by(observations, [CHAIN]).violations}, name


@pytest.mark.parametrize("judged_by", [judge, judge_reversed])
def test_unusual_but_correct_recordings_pass_in_any_order(judged_by):
    for name, observations in RIGHT.items():
        assert judged_by(observations, [CHAIN]).violations == [], name


def test_every_rule_except_liveness_has_a_faulty_recording():
    assert {rule for rule, _ in FAULTY.values()} == set(Rule) - {Rule.SILENT}


def test_violation_is_retracted_when_an_earlier_request_explains_it():
    slow, above, copy = RIGHT["one message asked for by three, answered in any order"]
    oracle = Oracle([CHAIN])

    assert oracle(above) == []
    assert [violation.rule for violation in oracle(copy)] == [Rule.WENT_BACK]
    assert oracle(slow) == []
    assert oracle.violations == []


def test_unsigned_extension_passes_if_extensions_are_optional():
    _, observations = FAULTY["an extension left unsigned"]

    assert judge(observations, [CHAIN], extensions=False).violations == []


def test_wrong_extension_signature_fails_even_if_extensions_are_optional():
    _, observations = FAULTY["somebody else's extension signed"]

    assert judge(observations, [CHAIN], extensions=False).violations != []


def test_chains_are_judged_independently_without_a_chain_list():
    observations = [exchange((0, 1), prevote(5)), exchange((2, 3), prevote(4), chain="another-1")]

    assert judge(observations, None).violations == []


class TestLiveness:
    @pytest.mark.parametrize(
        "observations",
        [
            pytest.param([refused((0, 1), prevote(5))], id="nothing was ever signed"),
            pytest.param([exchange((0, 1), prevote(5))], id="nothing after it"),
            pytest.param([exchange((0, 1), prevote(5)), exchange((11, 13.5), prevote(6))], id="too late"),
            pytest.param([exchange((0, 1), prevote(5)), exchange((11, 12), prevote(5))], id="repeats only"),
            pytest.param([exchange((0, 1), prevote(5)), exchange((11, 12), prevote(4))], id="a lower one only"),
            pytest.param([exchange((0, 1), prevote(5)), exchange((11, 12), prevote(6), prevote(6))], id="a false one"),
        ],
    )
    def test_lack_of_progress_is_detected(self, observations):
        oracle = judge(observations, [CHAIN])

        assert [violation.rule for violation in oracle.check_liveness(10, 3)] == [Rule.SILENT]
        assert oracle.violations[-1].rule is Rule.SILENT

    def test_new_signature_within_the_deadline_passes(self):
        oracle = judge([exchange((0, 1), prevote(5)), exchange((9, 12.5), prevote(6))], [CHAIN])

        assert oracle.check_liveness(10, 3) == []

    def test_every_chain_must_make_progress(self):
        observations = [exchange((0, 1), prevote(5), chain="another-1"), exchange((11, 12), prevote(5))]

        (violation,) = judge(observations, None).check_liveness(10, 3)

        assert "another-1" in str(violation)


def test_reply_builders_agree_on_a_correct_reply():
    """This ensures that violations come from the injected fault and not from how the reply is built."""
    assert exchange((0, 1), precommit(5)).reply == reply(with_extension(precommit(5)))
