"""The cases in which SAFETY allows a double-sign, as predicates. The names are those in its table.

Each one concerns a single signature and the guards that are asked to contradict it. None of them depends on production
code or on the guards' answers.
"""

from typing import NamedTuple

from cmkms.core.votes.hrs import HRS, Step
from tests.sim.verification.chain import OWN_NODE
from tests.sim.verification.cluster import COPIED, LOSSES, MEMORY, MISLED, UNANNOUNCED, Signature, World
from tests.sim.verification.hosts import INTERRUPTED
from tests.sim.verification.ledger import HANDED_OVER, SIGNING, reaches, shows_commit


class Trial(NamedTuple):
    """A request that a group contradict `signature`. The endpoints give `responses` after `delay` seconds."""

    world: World
    group: tuple
    signature: Signature
    responses: tuple
    delay: float

    @property
    def roster(self):
        return self.world.hosts[self.group[0]].roster

    def unwarned(self):
        """Return the guards from which best-effort detection promises nothing, provided that they form a quorum."""
        guards = [index for index in self.group if not self._is_warned(index)]
        return guards if len(guards) >= self.roster.needed else []

    def _is_warned(self, index):
        host = self.world.hosts[index]
        signature = self.signature
        hrs = self.signature.hrs
        is_first_vote = host.ledger.standing is not SIGNING and host.record.hrs < hrs
        is_interrupted = signature.befell([index], INTERRUPTED) or host.ledger.misses_node
        if not is_first_vote or not is_interrupted or self.is_misled(index):
            return False
        if self.needs_new_block(index):
            return True
        if not host.ledger.has_filters:
            return False
        awaited = host.ledger.awaited(hrs, host.monotonic + self.delay)
        votes = [shown.voted for name, shown in self._fresh("voted") if name in awaited]
        blocks = [shown for name, shown in self._fresh("newest") if name in awaited and shown.chain_id != "other"]
        has_vote = any(vote and vote >= hrs for vote in [host.ledger.shown_vote, *votes])
        return has_vote or any(shows_commit(shown, hrs.height, host.reset) for shown in blocks)

    def was_told(self, index):
        """Whether a later activation, reclaim or import has made a guard doubt that it knows the key's last vote.

        Without a source of blocks, an activation does not, because the operator states that the state file is final.
        """
        return self.signature.befell([index], HANDED_OVER) and not self.world.hosts[index].ledger.relies_on_state_file

    def needs_new_block(self, index):
        """Whether the proof rule keeps a guard from accepting the vote, whatever the sentries show of its votes."""
        host = self.world.hosts[index]
        may_be_vouched_for = (
            len(self.group) > self.roster.needed or host.ledger.confirmed or host.ledger.relies_on_state_file
        )
        is_waived = self.may_waive_proof(index) and self.has_latest_block(index)
        return not is_waived and self._lacks_proof(host) and not may_be_vouched_for

    def may_waive_proof(self, index):
        """Whether the chain needs the key. A guard that may be restored cannot take its own node's word for that."""
        chain = self.world.chain
        has_sentry = any(name != OWN_NODE for name in self.world.endpoints)
        may_be_restored = self.world.hosts[index].ledger.may_be_restored
        return chain.needs_key and (has_sentry or chain.is_only_validator or not may_be_restored)

    def has_latest_block(self, index):
        """Whether a guard's watermark has reached the key's precommit in the latest block that its endpoints show."""
        host = self.world.hosts[index]
        shown = {name: one.blocks for name, one in host.ledger.endpoints if one.blocks} | dict(self._fresh("newest"))
        before_signature = self.signature.hrs.height - 1
        block = min(max((one.newest for one in shown.values()), default=before_signature), before_signature)
        return not block or host.record.hrs >= HRS(block, 0, Step.PRECOMMIT)

    def is_misled(self, index):
        """Whether a slow clock and a lagging tip have really led a guard to believe that it has lost nothing here."""
        return self.signature.befell([index], MISLED) and not self._lacks_proof(self.world.hosts[index])

    def _lacks_proof(self, host):
        """These responses can complete a wait that is already under way."""
        ledger = host.ledger
        if ledger.misses_node:
            ledger = ledger.with_node(host.monotonic, has_node=True)  # The request stands for the node's return.
        for name, shown in self._fresh("newest"):
            if shown.chain_id != "other":
                ledger = ledger.with_tip(name, shown, host.wall - host.monotonic)
        return not ledger.has_lost_nothing_at(self.signature.hrs.height)

    def has_every_response(self, index):
        """A guard that has voted since its loss needed the responses for that vote instead."""
        ledger = self.world.hosts[index].ledger
        hrs = self.signature.hrs
        if not ledger.has_filters:
            return True  # Waiting for the sentries is a best-effort promise.
        responded = {name for name, shown in self._fresh("position") if reaches(shown.position, hrs)}
        responded |= {name for name, shown in self._fresh("is_own") if shown.is_own}
        return ledger.has_lost_nothing_at(hrs.height) or ledger.silent(hrs) <= responded

    def _fresh(self, field):
        return [(one.endpoint, one.shown) for one in self.responses if not one.is_stale and hasattr(one.shown, field)]


def other_signer(trial):
    """This exception ends once a guard has been told of the other signer."""
    unaware = [index for index in trial.unwarned() if not trial.was_told(index)]
    is_unannounced = trial.signature.signer == UNANNOUNCED and len(unaware) >= trial.roster.needed
    return is_unannounced or trial.signature.befell(trial.unwarned(), COPIED)


def memory_restored(trial):
    return trial.signature.befell(trial.unwarned(), MEMORY)


def no_new_block(trial):
    lacking = [index for index in trial.unwarned() if trial.signature.befell([index], *LOSSES)]
    waiving = [index for index in lacking if trial.may_waive_proof(index)]
    return any(trial.has_every_response(index) and trial.has_latest_block(index) for index in waiving)


def clock_behind(trial):
    return any(trial.signature.befell([index], *LOSSES) and trial.is_misled(index) for index in trial.group)


def old_membership(trial):
    """The restored hosts must still obey the proof rule, so they cannot contradict a signature from before they ran."""
    signature = trial.signature
    is_by_other_roster = not isinstance(signature.signer, str) and signature.signer != trial.roster.id
    is_split = signature.was_split or trial.world.is_split(trial.group)
    unhindered = [index for index in trial.group if not trial.needs_new_block(index)]
    return is_by_other_roster and is_split and len(unhindered) >= trial.roster.needed


EXCEPTIONS = {
    predicate.__name__.replace("_", "-"): predicate
    for predicate in (other_signer, memory_restored, no_new_block, clock_behind, old_membership)
}
