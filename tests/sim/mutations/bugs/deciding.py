"""Bugs of a guard's decision: what it answers to a request beside its watermark."""

from cmkms.core.guard import decide, guard, record_file
from cmkms.core.guard.decide import Accepted, Conflict, Regression
from cmkms.signing import answers, pending_votes, quorum, released_signatures
from tests.sim.mutations.bug import seeds
from tests.sim.mutations.lives import faults


def decided_otherwise(product, change):
    strict = decide.decide

    for module in (decide, guard):
        product.setattr(module, "decide", lambda state, request: change(state, request, strict(state, request)))


def lax_file(product):
    """Open the second lock, too: the file's own check of what is written, which would end the process."""
    strict = record_file._not_a_successor

    def lax(older, newer):
        rot = strict(older, newer)
        return None if rot and rot.kind in {record_file.Rot.LOWERED, record_file.Rot.OTHER_SIGN_BYTES} else rot

    product.setattr(record_file, "_not_a_successor", lax)


@seeds("lower HRS: REGRESSION; same HRS, anything else: CONFLICT")
def compare_height_only(product):
    """Within its height, a guard accepts any round, step and block."""

    def by_height(state, request, verdict):
        same = request.hrs.height == state.hrs.height and request.sign_bytes != state.sign_bytes
        return Accepted(advances=True) if same and isinstance(verdict, Regression | Conflict) else verdict

    lax_file(product)
    decided_otherwise(product, by_height)


@seeds("lower HRS: REGRESSION")
def answer_below(product):
    """A guard accepts what lies below its watermark."""

    def below(_state, _request, verdict):
        return Accepted(advances=False) if isinstance(verdict, Regression) else verdict

    decided_otherwise(product, below)


@seeds("same HRS, anything else: CONFLICT", faults("impatience", "one-way", "conflicts"))
def accept_another_block(product):
    """A guard accepts other bytes at its watermark, and keeps the former."""

    def another(_state, _request, verdict):
        return Accepted(advances=False) if isinstance(verdict, Conflict) else verdict

    decided_otherwise(product, another)


@seeds("same HRS, anything else: CONFLICT")
def overwrite_another_block(product):
    """A guard takes other bytes at its watermark in the place of the former."""

    def another(_state, _request, verdict):
        return Accepted(advances=True) if isinstance(verdict, Conflict) else verdict

    lax_file(product)
    decided_otherwise(product, another)


@seeds("HELD only where nothing but the timestamp differs; the leader compares the stored bytes itself")
def adopt_a_conflicting_block(product):
    """Bytes that differ in the block are taken for a variant in time."""

    for module in (decide, pending_votes, quorum, released_signatures, answers):
        product.setattr(module, "differ_only_in_timestamp", lambda _one, _other: True)
