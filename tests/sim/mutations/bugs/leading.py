"""Bugs of activations, leases and elections: who may begin, who leads, and what a new leader looks at first."""

from cmkms.cluster.elections import Election
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.status import GuardPhase
from cmkms.replica.membership.activation_rules import _Claims
from cmkms.signing.quorum import MajorityQuorum
from tests.sim.mutations.bug import seeds
from tests.sim.mutations.lives import faults


@seeds(
    "all n files bind durably; a guard arms when all n are known bound",
    faults("activation-kill", "activation-home", "activation-cut"),
)
def arm_before_all_are_bound(product):
    """A guard arms as soon as it is bound itself."""
    waits = _Claims.waits

    def for_nobody(look):
        return "" if look._mine.claim.phase is GuardPhase.BOUND else waits(look)

    def begin(guard, members=(), reported=()):
        guard._arm(members or guard.members)

    product.setattr(Guard, "activate", begin)
    product.setattr(_Claims, "bound", _Claims.arm)
    product.setattr(_Claims, "waits", for_nobody)


@seeds("until a majority answered a peek, own included, write none", faults("take-over"))
def do_not_peek(product):
    """A new lease holder writes before it has asked what the former one left."""

    def nothing_seen(quorum, member, peeked):
        quorum._peeks.pop(peeked.rpc, None)

    product.setattr(MajorityQuorum, "ready", property(lambda quorum: quorum.term is not None))
    product.setattr(MajorityQuorum, "_handle_peek", nothing_seen)


@seeds("counted from the send time of what was acknowledged", faults("fade"))
def count_the_lease_from_the_acknowledgement(product):
    """A lease lasts from when its acknowledgement came."""
    acknowledge = Election.acknowledge

    def late(election, member, term, _sent, now):
        acknowledge(election, member, term, now, now)

    product.setattr(Election, "acknowledge", late)


@seeds("no vote while the leader is heard")
def vote_while_a_leader_is_heard(product):
    """A vote is given to whoever asks, whoever leads."""

    product.setattr(Election, "hears_leader", lambda *_: False)
    product.setattr(Election, "defends_lease", lambda *_: False)
