"""Seeded bugs in membership changes: what a closed guard accepts, and where the next roster starts.

`tests/sim/roster` removes the rules of the ballot protocol itself, one at a time.
"""

from msgspec.structs import replace

from cmkms.core.guard import decide
from cmkms.core.guard.decide import Accepted, Blocked
from cmkms.core.guard.roster import Watermark
from cmkms.core.membership import rules, voting
from cmkms.core.membership.voting import VotingGuard
from cmkms.replica.membership import operator_approvals
from tests.sim.mutations.bug import seeds
from tests.sim.mutations.bugs.guard_decisions import decided_otherwise, lax_file
from tests.sim.mutations.simulations import ROSTERS


@seeds("a roster starts at or above the last signature")
def start_at_the_lowest_watermark(product):
    """The next roster starts at the lowest watermark of any member."""

    def lowest(_members, _needed, reported, _signed=None):
        return min(reported, key=lambda stand: stand.hrs)

    for where in (rules, operator_approvals):
        product.setattr(where, "starting_watermark", lowest)


@seeds("a guard accepts nothing below its roster's starting watermark")
def install_without_a_watermark(product):
    """A guard keeps its old watermark, wherever the next roster starts."""

    def stays(stand, _missed):
        return stand

    for where in (rules, voting):
        product.setattr(where, "watermark_after_install", stays)


@seeds("the next roster keeps the last signed vote and never replaces it")
def start_without_the_sign_bytes(product):
    """At the next roster's starting HRS, the guards accept whichever message is requested first."""
    enter = VotingGuard._enter

    def lax(guard, roster, stand):
        enter(guard, roster, Watermark(rules.just_below(stand.hrs)))

    lax_file(product)
    product.setattr(VotingGuard, "_enter", lax)


@seeds("a guard that is blocked at an HRS replies SEALED", ROSTERS)
def accept_at_a_blocked_hrs(product):
    """A blocked guard accepts the first message requested at the blocked HRS."""

    def once_more(_state, _request, decision):
        return Accepted(advances=True) if isinstance(decision, Blocked) else decision

    lax_file(product)
    decided_otherwise(product, once_more)


def refusing_as_if(product, seen):
    """Make the guard base its refusals on the state returned by `seen` instead of its real state."""
    refusal = decide.refusal

    product.setattr(decide, "refusal", lambda state, request: refusal(seen(state, request), request))


@seeds("a closed guard accepts no more votes for its roster", ROSTERS)
def answer_while_closed(product):
    """A guard keeps accepting votes after promising a ballot and reporting its watermark."""

    def seen(state, request):
        left = state.roster_id.number - request.roster_id.number in {0, 1} and not state.armed
        return replace(state, roster_id=request.roster_id, armed=True) if left else state

    refusing_as_if(product, seen)
