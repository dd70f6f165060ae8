"""The guard's decision table, case by case and then exhaustively against an independent reference model."""

from itertools import product

import pytest
from msgspec.structs import replace

from cmkms.core.guard.custody import Custody, Holder
from cmkms.core.guard.decide import (
    MAX_HEIGHT_JUMP,
    Accepted,
    AcceptRequest,
    Blocked,
    Conflict,
    Refused,
    RefusedBecause,
    Regression,
    TimestampDiffers,
    decide,
)
from cmkms.core.guard.roster_id import RosterId
from cmkms.core.votes.errors import SignBytesError
from cmkms.core.votes.hrs import MAX_HEIGHT, NEVER, end_of
from cmkms.core.votes.signbytes import extension_sign_bytes
from tests.support.guard_records import CHAIN, KEY_HASH, ROSTER, hrs, precommit, prevote, proposal, record, request
from tests.unit.core.guard.oracle import ModelRequest, Oracle

STORED_BYTES = precommit(5, 1)
AT = hrs(5, 1, 3)
STORED = record(AT, STORED_BYTES)


def asked_bytes(asked):
    if asked.kind == "proposal":
        return proposal(asked.height, asked.round, asked.block, asked.time, asked.pol)
    make = prevote if asked.kind == "prevote" else precommit
    return make(asked.height, asked.round, asked.block, asked.time)


def name_of(decision):
    return "STORED" if isinstance(decision, TimestampDiffers) else type(decision).__name__.upper()


class TestDecisionTable:
    @pytest.mark.parametrize(
        "above",
        [prevote(6), proposal(6), precommit(5, 2), proposal(5, 2), prevote(6, 2**31 - 1)],
        ids=["height", "height, lower step", "round", "round, lower step", "the very top"],
    )
    def test_higher_vote_is_accepted_and_requires_a_write(self, above):
        assert decide(STORED, request(above)) == Accepted(advances=True)

    def test_identical_bytes_are_accepted_again_without_a_write(self):
        assert decide(STORED, request(STORED_BYTES)) == Accepted(advances=False)

    def test_different_timestamp_returns_the_stored_bytes(self):
        assert decide(STORED, request(precommit(5, 1, at=7))) == TimestampDiffers(STORED_BYTES)

    @pytest.mark.parametrize("other", [precommit(5, 1, 2), precommit(5, 1, 0), precommit(5, 1, 2, at=7)])
    def test_different_block_at_same_hrs_is_a_conflict(self, other):
        assert decide(STORED, request(other)) == Conflict(STORED_BYTES)

    def test_proposal_with_different_pol_round_is_a_conflict(self):
        stored = record(hrs(5, 1, 1), proposal(5, 1, pol_round=-1))
        assert isinstance(decide(stored, request(proposal(5, 1, pol_round=0))), Conflict)

    @pytest.mark.parametrize(
        "below",
        [precommit(4, 9), prevote(5, 1), proposal(5, 1), precommit(5, 0)],
        ids=["height", "step", "two steps", "round"],
    )
    def test_lower_vote_is_a_regression_that_reports_the_watermark(self, below):
        assert decide(STORED, request(below)) == Regression(AT)

    @pytest.mark.parametrize("asked", [STORED_BYTES, precommit(5, 1, at=7), precommit(5, 1, 2), precommit(5, 1, 0)])
    def test_nothing_is_accepted_at_a_blocked_hrs(self, asked):
        assert decide(replace(STORED, sign_bytes=None), request(asked)) == Blocked(AT)

    def test_votes_above_a_blocked_hrs_are_accepted(self):
        assert decide(replace(STORED, sign_bytes=None), request(proposal(5, 2))) == Accepted(advances=True)

    def test_first_vote_is_accepted(self):
        assert decide(record(NEVER, None), request(proposal(1))) == Accepted(advances=True)


class TestRefusals:
    """These checks precede the watermark comparison, so even the stored bytes are refused."""

    REFUSING = (
        (RefusedBecause.CHAIN, replace(STORED, key_id="other-1")),
        (RefusedBecause.KEY, replace(STORED, key_hash=bytes(32))),
        (RefusedBecause.ROSTER, replace(STORED, roster_id=RosterId(2, ROSTER.hash))),
        (RefusedBecause.ROSTER, replace(STORED, roster_id=RosterId(1, bytes(32)))),
        (RefusedBecause.NOT_READY, replace(STORED, armed=False)),
    )

    @pytest.mark.parametrize("asked", [STORED_BYTES, precommit(6), precommit(5, 1, 2), precommit(5, 1, at=7)])
    @pytest.mark.parametrize(("because", "refusing"), REFUSING)
    def test_mismatched_or_inactive_guard_refuses_every_request(self, because, refusing, asked):
        decision = decide(refusing, request(asked))
        assert isinstance(decision, Refused)
        assert decision.because is because

    def test_implausible_height_jump_requires_operator_approval(self):
        far = 5 + MAX_HEIGHT_JUMP
        assert decide(STORED, request(precommit(far))) == Accepted(advances=True)
        refused = decide(STORED, request(proposal(far + 1)))
        assert isinstance(refused, Refused)
        assert refused.because is RefusedBecause.CEILING
        allowed = replace(STORED, allowed_height=far + 1)
        assert decide(allowed, request(proposal(far + 1))) == Accepted(advances=True)
        assert decide(record(NEVER, None), request(precommit(MAX_HEIGHT))) == Accepted(advances=True)


class TestExportedKey:
    EXPORTED = replace(STORED, custody=Custody(1, Holder.EXPORTED))

    @pytest.mark.parametrize("asked", [prevote(5, 2), prevote(6), precommit(9, number=0)])
    def test_signs_nothing_above_its_watermark(self, asked):
        assert decide(self.EXPORTED, request(asked)) == Blocked(end_of(request(asked).hrs.height))

    def test_repeats_its_last_signature(self):
        assert decide(self.EXPORTED, request(STORED_BYTES)) == Accepted(advances=False)


class TestRequestParsing:
    def test_chain_id_and_hrs_are_parsed_from_the_bytes(self):
        made = AcceptRequest(KEY_HASH, ROSTER, prevote(9, 2, chain="elsewhere"))
        assert (made.chain_id, made.hrs) == ("elsewhere", hrs(9, 2, 2))

    @pytest.mark.parametrize(
        "data",
        [
            b"",
            b"\x00",
            STORED_BYTES[:-1],
            STORED_BYTES + b"\x00",
            extension_sign_bytes("guarded-1", height=5, round=1, extension=b"extension"),
        ],
        ids=["empty", "zero", "cut", "longer", "an extension"],
    )
    def test_non_canonical_bytes_are_rejected(self, data):
        with pytest.raises(SignBytesError):
            AcceptRequest(KEY_HASH, ROSTER, data)

    @pytest.mark.parametrize(("height", "round_"), [(-1, 0), (1, -1), (1, 2**31), (-(2**63), 0)])
    def test_height_or_round_out_of_range_is_rejected(self, height, round_):
        with pytest.raises(SignBytesError, match="out of range"):
            AcceptRequest(KEY_HASH, ROSTER, prevote(height, round_))


WORLD = tuple(
    [
        ModelRequest(kind, height, round_, number, time)
        for kind in ("prevote", "precommit")
        for height, round_ in product((1, 2), (1, 2))
        for number, time in product((0, 1, 2), (7, 8))
    ]
    + [
        ModelRequest("proposal", height, round_, number, time, pol)
        for height, round_ in product((1, 2), (1, 2))
        for number, time, pol in product((1, 2), (7, 8), (-1, 0, 1))
    ]
)
"""Heights and rounds 1 and 2, three steps, nil and two blocks, two timestamps, three POL rounds: 96 messages."""
BYTES = {asked: asked_bytes(asked) for asked in WORLD}
REQUESTS = {asked: request(data) for asked, data in BYTES.items()}


def step(guard, oracle, asked):
    """Check that the guard and the oracle agree on a request, and return the guard's new state."""
    expected = oracle.expect(asked)
    decision = decide(guard, REQUESTS[asked])
    assert name_of(decision) == expected, (oracle, asked)
    if not isinstance(decision, Accepted):
        if isinstance(decision, TimestampDiffers | Conflict):
            assert decision.sign_bytes == guard.sign_bytes
        return guard
    oracle.take(asked)
    return replace(guard, hrs=REQUESTS[asked].hrs, sign_bytes=BYTES[asked]) if decision.advances else guard


class TestAgainstOracle:
    def test_every_message_has_unique_bytes(self):
        assert len(set(BYTES.values())) == len(WORLD)

    def test_guard_matches_oracle_for_every_state_and_request(self):
        """A guard's only state is its last record, so checking all pairs also covers longer sequences."""
        for stored in WORLD:
            for asked in WORLD:
                step(record(REQUESTS[stored].hrs, BYTES[stored]), Oracle(stored.point, stored), asked)
                step(record(REQUESTS[stored].hrs, None), Oracle(stored.point, None), asked)


def test_rotated_key_signs_only_for_its_own_chain():
    later = replace(STORED, key_id=f"{CHAIN}#2")
    assert decide(later, request(prevote(6))) == Accepted(advances=True)
    for other in (f"{CHAIN}#2", f"{CHAIN}#3", "other-1"):
        assert decide(later, request(prevote(6, chain=other))) == Refused(RefusedBecause.CHAIN)
        assert decide(STORED, request(prevote(6, chain=other))) == Refused(RefusedBecause.CHAIN)
