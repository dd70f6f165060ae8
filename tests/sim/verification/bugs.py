"""Seeded bugs in guard verification. The search is told only which deployment to explore, and must find each one.

All but the last three were double-signs in a release, restated for the current code.
"""

from contextlib import contextmanager
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from cmkms.core.guard import verification, verification_rules
from cmkms.core.guard.trust_transitions import Activated, Bound, NodeLost, RosterInstalled, advance
from cmkms.core.guard.verdict import Outcome
from cmkms.core.guard.vote_case import Case
from cmkms.core.guard.watermark_reset import WatermarkReset
from cmkms.core.membership import voting
from tests.sim.verification.properties import NEEDLESS_SKIP, SAFETY, UNBOUNDED_WAIT
from tests.sim.verification.search import CLUSTER, STANDALONE, Setup, search

BUGS = []


class SeededBug(NamedTuple):
    inject: object
    setup: Setup
    violation: str

    @property
    def name(self):
        return self.inject.__name__.replace("_", "-")

    @contextmanager
    def injected(self):
        with pytest.MonkeyPatch.context() as product:
            self.inject(product)
            yield

    def search(self):
        with self.injected():
            return search(self.setup, self.setup.proof_depth)


def seeded(setup=STANDALONE, violation=SAFETY):
    return lambda inject: BUGS.append(SeededBug(inject, setup, violation))


def _replace_events(product, replacements):
    """Make the guard apply the events that `replacements` returns for an event and a trust, unless that is None."""

    def patched(trust, event, now):
        events = replacements(event, trust)
        for one in [event] if events is None else events:
            trust = advance(trust, one, now)
        return trust

    product.setattr(verification, "advance", patched)


def _replace_rule(product, name, **changes):
    rules = verification_rules.RULES
    assert name in {rule.name for rule in rules}
    patched = tuple(replace(rule, **changes) if rule.name == name else rule for rule in rules)
    product.setattr(verification_rules, "RULES", patched)


@seeded()
def own_node_is_quicker(product):
    """The first response decides, even if it comes from the validator's own node."""
    _replace_rule(product, "no-vote", applies=lambda case: bool(case.responses))
    _replace_rule(product, "awaiting-sentry", applies=lambda case: bool(case.silent) and not case.responses)


@seeded()
def slow_sentry(product):
    """A restored guard signs the next height once a sentry has taken too long."""
    product.setattr(Case, "is_blind", False)


@seeded()
def sentry_catches_up(product):
    """A sentry that is behind counts as showing no vote."""
    _replace_rule(product, "no-vote", applies=lambda case: any(case.sentries.values()))


@seeded()
def lost_node_goes_unnoticed(product):
    """A guard stays verified after its memory is restored, or after another signer has had the node."""
    _replace_events(product, lambda event, _: [] if isinstance(event, NodeLost) else None)


@seeded()
def new_key_is_never_verified_again(product):
    """Only a chain's first key notices a lost node."""
    tick = verification.GuardVerifier.tick

    def patched(verifier, record, *, is_served):
        return tick(verifier, record, is_served=is_served or "#" in record.chain_id)

    product.setattr(verification.GuardVerifier, "tick", patched)


@seeded(CLUSTER)
def restored_guard_installs_roster(product):
    """A guard that installs a roster counts as having lost nothing."""
    _replace_events(product, lambda event, _: [Bound(), event] if isinstance(event, RosterInstalled) else None)


@seeded()
def restored_during_activation(product):
    """A guard that completes its activation counts as having lost nothing."""
    _replace_events(product, lambda event, _: [Bound()] if isinstance(event, Activated) else None)


@seeded(CLUSTER)
def new_member_trusts_starting_point(product):
    """A guard that joins counts as having lost nothing, and so it can vouch for a restored one."""
    _replace_events(product, lambda event, _: [Bound()] if getattr(event, "is_joining", False) else None)


@seeded(CLUSTER)
def majority_shrinks_unnoticed(product):
    """A guard that missed a vote still counts as having lost nothing when it becomes a majority."""
    product.setattr(voting, "_shrinks_majority", lambda _: False)


@seeded()
def reset_hides_sentry(product):
    """After a reset, a sentry is ignored unless its latest block is known to be newer, so it reveals no signer."""
    for name in ("may_be_on_old_chain", "is_on_old_chain"):
        product.setattr(WatermarkReset, name, lambda reset, node, _: (node.newest_at or 0) < reset.at + 1)


@seeded()
def brief_interruption_verifies(product):
    """A block without this key's vote counts as evidence about later heights."""
    _replace_rule(product, "brief-interruption", outcome=Outcome.VERIFY)


@seeded(violation=NEEDLESS_SKIP)
def sentry_is_not_awaited(product):
    """A vote is decided before the sentry has had time to respond."""
    _replace_rule(product, "awaiting-sentry", applies=lambda _: False)


@seeded(violation=UNBOUNDED_WAIT)
def wait_has_no_limit(product):
    """A vote waits for as long as a sentry is silent."""
    product.setattr(Case, "may_wait", True)
