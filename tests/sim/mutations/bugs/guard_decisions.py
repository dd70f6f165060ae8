"""Seeded bugs in how a guard decides a request against its watermark."""

from cmkms.core.guard import decide, guard, record_file
from cmkms.core.guard.decide import Accepted, Conflict, Regression
from cmkms.signing import answers, last_signature, pending_votes, quorum
from tests.sim.mutations.bug import seeds
from tests.sim.mutations.simulations import faults


def decided_otherwise(product, change):
    strict = decide.decide

    for module in (decide, guard):
        product.setattr(module, "decide", lambda state, request: change(state, request, strict(state, request)))


def lax_file(product):
    """Disable the second line of defense: the file's own check on each write, which would stop the process."""
    strict = record_file._successor_defect

    def lax(older, newer):
        rot = strict(older, newer)
        return (
            None
            if rot and rot.kind in {record_file.Corruption.LOWERED, record_file.Corruption.OTHER_SIGN_BYTES}
            else rot
        )

    product.setattr(record_file, "_successor_defect", lax)


@seeds("a lower HRS is a REGRESSION, and a different vote at the same HRS is a CONFLICT")
def compare_height_only(product):
    """A guard accepts any round, step and block at its current height."""

    def by_height(state, request, decision):
        same = request.hrs.height == state.hrs.height and request.sign_bytes != state.sign_bytes
        return Accepted(advances=True) if same and isinstance(decision, Regression | Conflict) else decision

    lax_file(product)
    decided_otherwise(product, by_height)


@seeds("a lower HRS is a REGRESSION")
def answer_below(product):
    """A guard accepts votes below its watermark."""

    def below(_state, _request, decision):
        return Accepted(advances=False) if isinstance(decision, Regression) else decision

    decided_otherwise(product, below)


@seeds("a different vote at the same HRS is a CONFLICT", faults("impatience", "one-way", "conflicts"))
def accept_another_block(product):
    """A guard accepts different bytes at its watermark but keeps the original ones."""

    def another(_state, _request, decision):
        return Accepted(advances=False) if isinstance(decision, Conflict) else decision

    decided_otherwise(product, another)


@seeds("a different vote at the same HRS is a CONFLICT")
def overwrite_another_block(product):
    """A guard accepts different bytes at its watermark and overwrites the original ones."""

    def another(_state, _request, decision):
        return Accepted(advances=True) if isinstance(decision, Conflict) else decision

    lax_file(product)
    decided_otherwise(product, another)


@seeds("STORED applies only if just the timestamp differs, which the leader verifies")
def adopt_a_conflicting_block(product):
    """Votes for different blocks are treated as differing only in their timestamps."""

    for module in (decide, pending_votes, quorum, last_signature, answers):
        product.setattr(module, "differ_only_in_timestamp", lambda _one, _other: True)
