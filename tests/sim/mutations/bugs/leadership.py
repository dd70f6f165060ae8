"""Seeded bugs in activation, leader leases, leader election and takeover by a new leader."""

from cmkms.cluster.elections import Election
from cmkms.core.guard.guard import Guard
from cmkms.replica.membership.activation_rules import _GuardSnapshot
from cmkms.signing.quorum import MajorityQuorum
from tests.sim.mutations.bug import seeds
from tests.sim.mutations.simulations import faults


@seeds(
    "a guard activates only after all members are durably bound",
    faults("activation-kill", "activation-home", "activation-cut"),
)
def activate_before_all_are_bound(product):
    """A guard becomes active as soon as it is bound, without waiting for the others."""

    def begin(guard, members=(), reported=()):
        guard._arm(members or guard.members)

    product.setattr(Guard, "activate", begin)
    product.setattr(_GuardSnapshot, "has_active_member", lambda _guards, _roster_id: True)


@seeds("a new leader writes nothing until it has read a majority of guards, including its own", faults("take-over"))
def do_not_peek(product):
    """A new leader proposes votes before checking what its predecessor left in the guards."""

    def nothing_seen(quorum, member, peeked):
        quorum._pending_peeks.pop(peeked.rpc, None)

    product.setattr(MajorityQuorum, "has_enough_watermarks", property(lambda quorum: quorum.term is not None))
    product.setattr(MajorityQuorum, "_handle_peek", nothing_seen)


@seeds("a lease runs from when the acknowledged message was sent", faults("fade"))
def count_the_lease_from_the_acknowledgement(product):
    """The lease is measured from the arrival of the acknowledgment."""
    acknowledge = Election.acknowledge

    def late(election, member, term, _sent, now):
        acknowledge(election, member, term, now, now)

    product.setattr(Election, "acknowledge", late)


@seeds("a replica grants no votes while it is hearing from a leader")
def vote_while_a_leader_is_heard(product):
    """A replica votes for any candidate, even while it is hearing from a leader."""

    product.setattr(Election, "may_have_leader", lambda *_: False)
    product.setattr(Election, "defends_lease", lambda *_: False)
