"""Decide which replicas receive key shares in a DKG or resharing.

Each host decides independently, based on its own peer list, its threshold and the public key, if known. A plan from
another replica must be consistent with this local state. Only a command on the control socket changes the list,
because any other replica may be compromised.

1. New shares go to the whole list. During a membership change, replicas that are offline or have a different list may
   be omitted, as long as at least threshold + 1 remain. They get their shares at the next resharing.
2. Every new holder must be in the list and connected with the identity listed there. There are always at least two
   holders.
3. The remaining holders are the dealers. Removed holders deal only if too few remain, so a stolen host cannot block its
   own removal.
4. A replica accepts shares only for a key that it already knows, either because it took part in the DKG or an operator
   entered the public key.
5. A new key is generated only if every listed replica is connected and reports that it has never had a key.
6. Epoch numbers increase by a bounded step, and new shares are dated by the local clock.
7. A plan touches the disk only once it has passed every other check, and the same parties cannot start sessions without
   limit.
"""

from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cmkms.common.allowance import Allowance
from cmkms.core.errors import DiskError, OperatorError
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.monitoring.logs import Log
from cmkms.problems import Problem, Verbatim
from cmkms.problems.shares import (
    DifferentKey,
    FoundersOffline,
    KeyExistsElsewhere,
    LeavingDealers,
    NoLocalShare,
    NotAParty,
    PublicKeyNeeded,
    RecipientsLeftOut,
    RecipientsOffline,
    SharesAreNewer,
    ShareSetLimitReached,
    SourceSharesMissing,
    SplitNotOrdered,
    TooFewDealers,
    UnexpectedPlan,
    UnknownPublicKey,
)
from cmkms.signing.shares.dkg import DealingPlan, plan_first, plan_next
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.holdings import Holdings
from cmkms.signing.shares.messages import BUSY
from cmkms.signing.shares.saved_peers import SavedPeers
from cmkms.signing.shares.store import ShareStore

MAX_EPOCH_INCREMENT: Final = 1000
"""Maximum increment over the newest local epoch number, so that a peer cannot exhaust the number space.

The limit grows by one for each second since that epoch, so that replicas with different numbers eventually converge.
"""
MAX_INCOMPLETE_EPOCHS: Final = 64
"""Upper bound on stored incomplete epochs with the same holders, since a malicious holder may never confirm.

Once it is reached, run `cmkms shares renew` on this replica, restart it, or remove that holder.
"""


class SharingPorts(Struct, frozen=True):
    """The dependencies that the process provides for managing one key's shares."""

    send: Callable[[str, bytes], object]
    """Sends a message to one replica."""
    clock: Callable[[], float]
    """Returns monotonic time in seconds."""
    wall: Callable[[], float]
    """Returns Unix time."""
    random: Callable[[int], bytes]
    """Returns the given number of cryptographically secure random bytes."""
    log: Log
    save_peers: Callable[[tuple[str, ...]], None]
    """Stores these IDs as this host's peer list. Raises `CmkmsError` on failure."""
    on_key: Callable[[bool], None]
    """Called when the public key becomes known, with True if this process has just helped to generate it."""
    on_dealt: Callable[[str], None]
    """Called with a human-readable description of each session in which this replica deals."""


class DealingPolicy:
    """The rules above for one key. `Sharing` applies them."""

    def __init__(self, key_id: KeyId, peer_list: SavedPeers, store: ShareStore, ports: SharingPorts) -> None:
        self.key_id: Final = key_id
        self.chain_id: Final = chain_of(key_id)
        self.peer_list: Final = peer_list
        """The local peer list."""
        self._me = peer_list.me
        self._ports = ports
        self._log = ports.log
        self._store = store
        self._holdings: Final = Holdings(peer_list.me, store, peer_list.members)
        self._peer_pub_keys: dict[str, bytes] = {}
        """The public key that each connected replica reports, or empty if it has none."""
        self._limit_base_epoch = 0
        """Only epochs above this number count toward `MAX_INCOMPLETE_EPOCHS`."""
        self._reset_epoch_limit()
        self._session_allowance = Allowance(burst=16, per_second=1)
        """Rate-limits the sessions that other replicas start.

        Every party repeats a plan to the others, so we cannot charge a session to its sender. Instead, there is one
        allowance for each set of recipients, and another for that set with outside dealers. A peer therefore cannot
        block a session that it is not a party to, such as the one that removes it.
        """
        self.is_split_requested = False
        """Whether an operator has told this replica to split the whole key since the process started."""

    @property
    def how_to_join(self) -> Problem:
        """The prerequisites for a new holder to accept a share."""
        return PublicKeyNeeded(self._me, self.chain_id)

    @property
    def key(self) -> bytes:
        """The public key, or empty until it has been generated."""
        return self._store.marker.key

    def set_holders(self, machines: Mapping[str, bytes], needed: int) -> None:
        """Make these replicas, given by ID and identity, the intended holders, with a threshold of `needed`.

        Only a command run on this host may call this. Raises `OperatorError` on failure.
        """
        self._ports.save_peers(tuple(sorted(machines)))
        # Store the threshold only if it differs from the one that this many holders would get anyway.
        if self.peer_list.threshold_for(len(machines)) != needed:
            marker = replace(self._store.marker, threshold=needed, why="")
            if failure := self._try_write(lambda: self._store.mark(marker)):
                raise OperatorError(failure)
        self.peer_list.change(machines)

    # ------------------------------------------------------------------------------------------------------------ plans

    def plan_first_shares(self) -> DealingPlan | Problem | None:
        """Return the DKG plan for a new key, the problem that prevents it, or None if another replica plans it."""
        if problem := self._absent_founders():
            return problem
        has_peer_with_key = any(self._peer_pub_keys.values()) or any(self._holdings.peer_epochs.values())
        if has_peer_with_key:
            return KeyExistsElsewhere(self.how_to_join)
        if self._me != self.peer_list.members[0]:
            return None  # The replica with the lowest ID starts the DKG.
        threshold = self.peer_list.own_threshold
        if problem := self.peer_list.objection_to(self.peer_list.members, threshold):
            return problem
        return plan_first(self._ports.random(32), int(self._ports.wall()), self.peer_list.members, threshold)

    def _absent_founders(self) -> Problem | None:
        missing = self._offline(self.peer_list.members)
        return FoundersOffline(missing) if missing else None

    def _plan_next(self, members: tuple[str, ...]) -> DealingPlan | Problem:
        """Return the plan for resharing to these replicas, or the problem that prevents it."""
        problem = (
            self._absent_recipients(members)
            or self.peer_list.disagreement(members)
            or self.peer_list.why_ineligible(members)
        )
        if problem:
            return problem
        if (source := self._holdings.resharing_source) is None:
            return NoLocalShare()
        dealers = self._dealers(source)
        if isinstance(dealers, Problem):
            return dealers
        if self._me not in {*dealers, *members}:
            return NotAParty()
        if problem := self._try_write(self._store.check_disk):
            return problem
        number = self._next_epoch_number()
        now = int(self._ports.wall())
        threshold = self.peer_list.own_threshold
        return plan_next(self._ports.random(32), now, source, number, dealers, members, threshold)

    def _next_epoch_number(self) -> int:
        """Return a number above every epoch in use, ignoring any so high that a peer must have made it up."""
        own_newest = self._store.epochs[-1].number
        max_plausible = self._max_epoch_number
        reported = (stored.number for epochs in self._holdings.peer_epochs.values() for stored in epochs)
        plausible = [number for number in reported if number <= max_plausible]
        return max([own_newest, *plausible]) + 1

    def _absent_recipients(self, members: tuple[str, ...]) -> Problem | None:
        missing = self._offline(members)
        return RecipientsOffline(missing) if missing else None

    def _offline(self, members: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(member for member in members if member not in self._holdings.connected)

    @property
    def _max_epoch_number(self) -> int:
        """The highest epoch number that we are prepared to believe a peer has."""
        # Allow a bounded step beyond our own newest epoch. It grows with that epoch's age, so that replicas whose
        # numbers are far apart eventually agree.
        newest = self._store.epochs[-1]
        age_seconds = max(0, int(self._ports.wall()) - newest.since)
        local_limit = newest.number + MAX_EPOCH_INCREMENT + age_seconds
        # At most one peer lies, so a number that two peers have reached is credible too.
        newest_of_each_peer = sorted(
            max((stored.number for stored in epochs), default=0) for epochs in self._holdings.peer_epochs.values()
        )
        second_highest = newest_of_each_peer[-2] if len(newest_of_each_peer) > 1 else 0
        return max(local_limit, second_highest)

    def _recipients(self) -> tuple[str, ...]:
        """Return the replicas that will receive a share at the next resharing."""
        if self._holdings.are_current_signers(self.peer_list.identities, self.peer_list.own_threshold):
            return self.peer_list.members  # A replica may be omitted only during a membership change.
        return self.peer_list.recipients(self._holdings.connected)

    def _dealers(self, source: Epoch) -> list[str] | Problem:
        """Return the holders of `source` that will deal the new shares, or a problem if there are too few.

        Holders that are being removed deal only if the others are too few, so that they cannot block their removal.
        """
        holders = self._holdings.connected_holders(source)
        if len(holders) < source.threshold:
            return TooFewDealers(source.threshold, tuple(holders), tuple(source.holders))
        # A holder would refuse to take part if its peer list or threshold differs from ours.
        agreeing = [member for member in holders if self.peer_list.agrees(member)]
        staying = [member for member in agreeing if member in self.peer_list.members]
        if len(staying) >= source.threshold:
            return staying
        disagreement = self.peer_list.disagreement(tuple(holders))
        if disagreement and len(agreeing) < source.threshold:
            return disagreement
        return agreeing

    # ------------------------------------------------------------------------------------------------------- objections

    def review(self, plan: DealingPlan) -> Problem | None:
        """Return why this replica will not take part in a session, or else count it toward the rate limit."""
        if problem := self._objection_to_plan(plan):
            return problem
        # Each set of recipients has its own rate limit, and a second one for sessions with outside dealers. A peer
        # therefore cannot use up the limit of a session that it is not a party to, such as the one that removes it.
        recipients = frozenset(member.id for member in plan.members)
        has_only_recipients = recipients.issuperset(plan.parties)
        if not self._session_allowance.take((recipients, has_only_recipients), self._ports.clock()):
            return Verbatim(BUSY)
        return self._try_write(self._store.check_disk)

    def _objection_to_plan(self, plan: DealingPlan) -> Problem | None:
        """Check a plan's key, recipients and number against what this replica knows, without touching the disk."""
        members = tuple(member.id for member in plan.members)
        dealers = tuple(dealer.id for dealer in plan.dealers)
        if self._me not in (*members, *dealers):
            return Verbatim(BUSY)
        epochs = self._store.epochs
        # The marker gets the public key only once an epoch is in use. Until then, a staged epoch may already have one.
        staged_key = epochs[0].group_key if epochs else b""
        if problem := self._objection_to_key(plan, self.key or staged_key):
            return problem
        if problem := self.peer_list.objection_to(members, plan.threshold):
            return problem
        if left_out := tuple(member for member in self._recipients() if member not in members):
            return RecipientsLeftOut(left_out)
        if epochs:
            newest_epoch = epochs[-1]
            if newest_epoch.is_whole and not self.is_split_requested:
                return SplitNotOrdered()
            if plan.number <= newest_epoch.number:
                return SharesAreNewer()
            if self._is_at_epoch_limit(members):
                return ShareSetLimitReached()
        return self._objection_to_deal(plan, members, dealers)

    def _reset_epoch_limit(self) -> None:
        """Stop counting the epochs that are already stored toward `MAX_INCOMPLETE_EPOCHS`."""
        self._limit_base_epoch = max((epoch.number for epoch in self._store.epochs), default=0)

    def _is_at_epoch_limit(self, members: tuple[str, ...]) -> bool:
        """Return True if the limit on incomplete epochs with these holders has been reached."""
        counted = [epoch for epoch in self._store.epochs if epoch.number > self._limit_base_epoch]
        with_same_holders = [epoch for epoch in counted if {*epoch.holders} == {*members}]
        return len(with_same_holders) >= MAX_INCOMPLETE_EPOCHS

    def _objection_to_key(self, plan: DealingPlan, known_key: bytes) -> Problem | None:
        """Return an objection unless the plan is for the key that we know, or both we and the plan have none yet.

        We accept no share of an unknown key, because we cannot tell who else has that key.
        """
        if plan.group_key == known_key:
            return None
        return DifferentKey() if known_key else UnknownPublicKey(self.how_to_join)

    def _objection_to_deal(
        self, plan: DealingPlan, members: tuple[str, ...], dealers: tuple[str, ...]
    ) -> Problem | None:
        """Return the reason, if any, to reject the plan's dealers or its other parameters."""
        source = self._source_epoch_of(plan)
        if self._has_needless_dealers(source, members, dealers):
            return LeavingDealers()
        if source is None and plan.group_key:
            # The plan reshares an epoch that we do not have, so we can receive a share but cannot deal one.
            return SourceSharesMissing() if self._me in dealers else None

        # Check the remaining parameters by building the plan ourselves, and comparing the two.
        try:
            if source is None:
                expected = plan_first(plan.context, plan.since, self.peer_list.members, plan.threshold)
                is_in_sequence = not self._store.epochs
            else:
                expected = plan_next(plan.context, plan.since, source, plan.number, dealers, members, plan.threshold)
                is_in_sequence = plan.number <= self._max_epoch_number + 1
        except ValueError as error:
            return Verbatim(str(error))
        return None if is_in_sequence and plan == expected else UnexpectedPlan()

    def _has_needless_dealers(self, source: Epoch | None, members: tuple[str, ...], dealers: tuple[str, ...]) -> bool:
        """Return True if a plan has a dealer that receives no new share, and that we would not have chosen."""
        # The sender chooses the source epoch, so also check against the one that we would choose. Otherwise a leaving
        # holder could keep this replica in sessions for shares that only it claims to have.
        for epoch in (source, self._holdings.resharing_source):
            if epoch is None:
                continue
            our_dealers = self._dealers(epoch)
            if isinstance(our_dealers, Problem):
                continue
            needless_dealers = set(dealers) - {*members, *our_dealers}
            if needless_dealers:
                return True
        return False

    def _source_epoch_of(self, plan: DealingPlan) -> Epoch | None:
        return next((epoch for epoch in self._store.epochs if epoch.id == plan.source), None)

    def _try_write(self, work: Callable[[], None]) -> Problem | None:
        """Perform a disk write, and return the problem if it fails. A later attempt may still succeed."""
        try:
            work()
        except DiskError as error:
            self._log.error("cannot write the key shares to disk", chain=self.key_id, reason=str(error))
            return Verbatim(str(error))
        return None
