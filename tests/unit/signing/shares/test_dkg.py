"""DKG and resharing sessions, run in memory: the resulting shares, and who is blamed for a failure."""

import itertools
from random import Random

import pytest
from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.common.binary import PeerProtocolError
from cmkms.signing.shares import dkg
from cmkms.signing.shares.dkg import PLAN, DealingSession, Failed, Made, plan_first, plan_next
from cmkms.signing.shares.epoch import decode_epoch, encode_epoch, share_of_another, split_key
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.shamir import interpolate
from tests.sim.message_fuzzing import distorted_file
from tests.support.dealing import run

CONTEXT = bytes(32)
OLD = split_key(ED25519, ED25519.random_scalar(), 2, ["a", "b", "c"])


def epochs_of(outcomes):
    assert all(isinstance(outcome, Made) for outcome in outcomes.values()), outcomes
    return {name: made.epoch for name, made in outcomes.items() if made.epoch is not None}


def secret_of(epochs, *ids):
    return interpolate(ED25519, {epochs[name].index: epochs[name].secret_share for name in ids})


def test_any_two_of_three_shares_yield_the_key_but_one_does_not():
    epochs = epochs_of(run(plan_first(CONTEXT, since=0, members=["a", "b", "c"], threshold=2)))
    key = {epoch.group_key for epoch in epochs.values()}
    for pair in itertools.combinations("abc", 2):
        assert {ED25519.base(secret_of(epochs, *pair))} == key
    assert all(ED25519.base(epochs[name].secret_share) not in key for name in "abc")


def test_resharing_to_other_hosts_preserves_the_key():
    seed = SigningKey.generate()
    scalar = seed.to_curve25519_private_key().encode()
    old = split_key(ED25519, ED25519._reduce(scalar + bytes(32)), 2, ["a", "b", "c"])
    assert old["a"].group_key == seed.verify_key.encode()
    six = epochs_of(run(plan_next(CONTEXT, 0, old["a"], 2, ["a", "c"], [*"abcdef"], 4), old))
    new = epochs_of(run(plan_next(CONTEXT, 0, six["f"], 3, [*"abcdf"], [*"def"], 2), six))
    assert {*new} == {*"def"}
    assert ED25519.base(secret_of(new, "d", "f")) == seed.verify_key.encode()
    assert [new[name].index for name in "def"] == [4, 5, 6]
    with pytest.raises(ValueError, match="requires 4"):
        plan_next(CONTEXT, since=0, old=six["f"], number=3, dealers=[*"def"], members=[*"def"], threshold=2)
    # Shares from different epochs cannot be combined.
    mixed = {six["d"].index: six["d"].secret_share, new["e"].index: new["e"].secret_share}
    assert ED25519.base(interpolate(ED25519, mixed)) != seed.verify_key.encode()


@pytest.mark.parametrize("at", [40, 70, 110, -1])
def test_tampered_share_aborts_the_session_and_blames_the_dealer(at):
    def tamper(sender, to, data):
        if (sender, to, data[0]) != ("b", "c", 2):
            return data
        return data[:at] + bytes([data[at] ^ 1]) + data[at:][1:]

    outcomes = run(plan_first(CONTEXT, since=0, members=["a", "b", "c"], threshold=2), tamper=tamper)
    assert {(outcome.who, outcome.by) for outcome in outcomes.values() if isinstance(outcome, Failed)} == {("b", "c")}
    assert len(outcomes) == 3


def test_corrupt_epoch_is_rejected():
    epoch = split_key(ED25519, ED25519.random_scalar(), 2, ["a", "b", "c"])["b"]
    data = encode_epoch(epoch)
    assert decode_epoch(ED25519, data) == epoch
    assert epoch.secret_share.hex() not in repr(epoch)
    for damaged in (data[:-9], data.replace(b'"threshold": 2', b'"threshold": 1'), b"[]", b"", b"[" * 100_000):
        with pytest.raises(ValueError, match="corrupt"):
            decode_epoch(ED25519, damaged)


def test_invalid_plan_is_rejected():
    plan = plan_first(CONTEXT, since=0, members=["a", "b", "c"], threshold=2)
    first = plan.members[0]
    for fault in (
        {"threshold": 4},
        {"members": (first, first)},
        {"members": (replace(first, index=0), *plan.members[1:])},
        {"group_key": bytes(32)},
        {"dealers": plan.dealers[:1] * 2},
    ):
        with pytest.raises(PeerProtocolError, match="the plan has invalid"):
            PLAN.unpack(PLAN.write(replace(plan, **fault)))
    leaver = DealingSession(ED25519, plan_next(CONTEXT, 0, OLD["a"], 2, ["a", "b"], ["b", "c"], 2), "a", OLD["a"])
    member = DealingSession(ED25519, leaver.plan, "b", OLD["b"])
    leaver.receive("b", member.outbox["a"][0])
    member.receive("a", member.outbox["a"][0])
    assert (member.result.who, member.result.by) == ("a", "b")


@pytest.mark.parametrize(
    ("step", "sender", "to"),
    [
        (lambda: dkg._Box(bytes(32)), "b", "a"),
        (lambda: dkg._Box(b"\1" + bytes(31)), "b", "a"),
        (lambda: dkg._Confirmation((), dkg._Proof(b"", b"")), "a", "b"),
        (lambda: dkg._Confirmation((bytes(32),) * 9, dkg._Proof(b"", b"")), "a", "b"),
        (lambda: dkg._Blame("two words", "x"), "b", "a"),
    ],
)
def test_malformed_message_is_blamed_on_its_sender(step, sender, to):
    said = dkg._MESSAGES.write(step())

    def tamper(one, other, data):
        return said if (one, other, data[0]) == (sender, to, said[0]) or (said[0] == 4 and one == sender) else data

    outcomes = run(plan_first(CONTEXT, since=0, members=["a", "b", "c"], threshold=2), tamper=tamper)
    assert sender in {outcome.who for outcome in outcomes.values() if isinstance(outcome, Failed)}


def test_share_of_another_replica_is_validated():
    """The file may have arbitrary content and still have a valid checksum."""
    random = Random(1)
    epoch = split_key(ED25519, ED25519.random_scalar(), 2, ["a", "b", "c"])["b"]
    for _ in range(300):
        try:
            found = share_of_another(ED25519, [epoch], decode_epoch(ED25519, distorted_file(epoch, random)))
        except ValueError:
            continue
        assert found is None or (found == epoch and type(found.index) is int)
