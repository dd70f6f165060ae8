"""DKG and periodic resharing of the key servers' master key, among the holders in the configuration file.

This reuses the protocol for a validator's key shares (`cmkms.signing.shares.sharing`) on a different curve.
"""

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import Any, Final

from msgspec.structs import asdict, replace

from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import KeyId
from cmkms.problems import Problem
from cmkms.problems.key_server import (
    AllSharesLost,
    FilesDiffer,
    KeyLost,
    KeyRecoverable,
    KeyScheduled,
    LocalFileDiffers,
    OverrideDiffers,
    ServerLists,
    ServerNotListed,
    ShareLimitReached,
    TooFewVouch,
)
from cmkms.problems.shares import KeyExistsElsewhere
from cmkms.secrets.answers import ShareState, needed_answers
from cmkms.secrets.config import Operator
from cmkms.secrets.curve import key_part
from cmkms.signing.shares.dealing_policy import SharingPorts
from cmkms.signing.shares.dkg import DealingPlan, Failed, Made
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.saved_peers import SavedPeers
from cmkms.signing.shares.shamir import usual_threshold
from cmkms.signing.shares.sharing import Sharing
from cmkms.signing.shares.status import SharesStatus
from cmkms.signing.shares.store import ShareStore

KEY_NAME: Final = KeyId("kms")
"""The name under which the shares are stored. A signer uses its chain ID here."""
_JOINING_SECONDS: Final = 600.0
"""How long a new key server trusts the servers that dealt its first share. Catching up takes a few seconds."""


class Answers:
    """The responses that a server derives from one share, each computed only once."""

    def __init__(self, operator: str, epoch: Epoch) -> None:
        self.epoch = epoch
        self._partial_keys: dict[str, bytes] = {}
        self.common: dict[str, Any] = {
            "operator": operator,
            "master_public_key": epoch.group_key.hex(),
            "version": epoch.number,
            "threshold": epoch.threshold,
            "holders": {
                holder: {"index": index, "public_share": epoch.public_shares.get(index, b"").hex()}
                for holder, index in epoch.holders.items()
            },
        }

    def part(self, app_id: str) -> bytes:
        if app_id not in self._partial_keys:
            self._partial_keys[app_id] = key_part(self.epoch.secret_share, app_id)
        return self._partial_keys[app_id]


class FileList(SavedPeers):
    """The master key's holders according to the shared configuration file, which also pins their keys."""

    def __init__(self, me: str, operators: Iterable[str], store: ShareStore, threshold_override: int) -> None:
        super().__init__(me, dict.fromkeys(operators, b""), store)
        self._override = threshold_override

    def threshold_for(self, count: int) -> int:
        """Return the threshold for `count` servers. An override applies only if there are that many."""
        return self._override if 0 < self._override <= count else usual_threshold(count)

    def threshold_among(self, count: int) -> int:
        """Return the threshold to use if only `count` of the servers receive a share.

        We keep the normal threshold as long as it still tolerates one failure, so that nobody can lower the threshold
        by keeping a server offline.
        """
        normal_threshold = self.threshold_for(len(self.members))
        if normal_threshold == self._override:
            return normal_threshold  # An override is never adjusted.
        tolerating_one_failure = min(normal_threshold, count - 1)
        return max(tolerating_one_failure, usual_threshold(count))

    def why_ineligible(self, members: tuple[str, ...]) -> Problem | None:  # noqa: ARG002
        """Return None, because every key server is authenticated by its key in the configuration file."""
        return None

    def recipients(self, there: Iterable[str]) -> tuple[str, ...]:
        """Return the servers that receive shares, given those that are connected (`there`).

        Offline servers are left out only if the connected ones could still tolerate one more failure.
        """
        connected = tuple(member for member in self.members if member in {*there})
        tolerates_failure = len(connected) > self.threshold_among(len(connected))
        return connected if tolerates_failure else self.members

    def agrees(self, member: str) -> bool:
        """Return False if `member` lists different servers. `MasterKey.review` compares the thresholds."""
        return member not in self.reported_lists or self.reported_lists[member].keys() == {*self.members}

    def objection_to(self, members: tuple[str, ...], needed: int) -> Problem | None:  # noqa: ARG002
        """Object only to unlisted servers. `MasterKey._recipients` decides which listed servers may be omitted."""
        if {*members} <= {*self.members}:
            return None
        return LocalFileDiffers(self.me, self.members)

    def disagreement(self, members: tuple[str, ...]) -> Problem | None:
        """Return the problem that some of these members list different key servers, or None if all agree."""
        lists = tuple(ServerLists(name, tuple(self.reported_lists[name])) for name in members if not self.agrees(name))
        return FilesDiffer(lists) if lists else None


class MasterKeyStatus(SharesStatus, frozen=True, kw_only=True):
    """The state of the master key. `needed` is the number of key servers that an application must reach."""

    needed: int


class MasterKey(Sharing):
    """One key server's view of the master key."""

    session_seconds = 30.0
    """Time limit for a DKG or resharing. With twenty key servers, each needs about four seconds on this curve."""
    change_seconds = 0.0
    """Key servers never deal shares ahead of a change, since their list takes effect at once."""

    def __init__(
        self,
        me: str,
        operators: Mapping[str, Operator],
        store: ShareStore,
        ports: SharingPorts,
        interval: float,
        *,
        make_at: float = 0,
        threshold_override: int = 0,
    ) -> None:
        """Initialize the key. `make_at` is the earliest Unix time at which to generate it."""
        self._file = FileList(me, operators, store, threshold_override)
        super().__init__(KEY_NAME, self._file, store, ports, interval)
        self._make_at = make_at
        self.sign_of_existing_key: Problem | None = None
        """Why this server takes no part in generating a new key, if anything suggests that there is one."""
        self.reported_loss: Problem | None = None
        """The `loss` reported by other key servers. It is used only for display."""
        self._answers: Answers | None = None
        # Do not retain old shares as a precaution, as signers do. The operators may not know each other, so a removed
        # server must not keep a usable share for another day.
        self._holdings.keeps_fallback = False
        self._override = threshold_override
        self._first_dealers = frozenset[str]()
        self._joining_until = 0.0

    def can_vouch(self, servers: AbstractSet[str]) -> bool:
        """Return True if these servers' word is enough, because together they could read every secret anyway.

        Normally, that takes a threshold of the current holders. Adding servers can raise the threshold above the number
        of the old ones, so for a while after joining, we also accept all of the servers that dealt our first share.
        """
        is_joining = bool(self._first_dealers) and self._ports.clock() < self._joining_until
        if is_joining and self._first_dealers <= servers:
            return True
        epoch = self.current
        if epoch is None:
            return False
        return len(servers & epoch.holders.keys()) >= max(epoch.threshold, usual_threshold(len(epoch.holders)))

    def _finish(self, result: Made | Failed) -> None:
        """End a DKG or resharing. If it gave this server its first share, remember the dealers for `can_vouch`."""
        is_first_share = isinstance(result, Made) and self.current is None
        if is_first_share and self._session is not None:
            self._first_dealers = frozenset(dealer.id for dealer in self._session.plan.dealers)
            self._joining_until = self._ports.clock() + _JOINING_SECONDS
        super()._finish(result)

    def back_up_to(self, recovery_key: bytes) -> None:
        """Set the recovery key. A new one protects the current share at once, not only after the next resharing."""
        if recovery_key != self.recovery_key:
            self.recovery_key = recovery_key
            self._send_share_backup(self._connected)

    @property
    def has_recovery_copies(self) -> bool:
        """Whether this server's share and its copies of the others' shares reach the threshold.

        Any complete epoch will do, since all are of the same key. The previous one outlasts a resharing by a few
        seconds, in which the new copies arrive.
        """
        complete_epochs = filter(self._holdings.was_complete, self._store.epochs)
        return any(self._can_rebuild(epoch, {self._me}) for epoch in complete_epochs)

    def _can_rebuild(self, epoch: Epoch, survivors: Iterable[str]) -> bool:
        """Return True if the shares of `survivors` and the copies on this server's disk reach the threshold."""
        return len({*survivors, *self._store.sealed_owners(epoch.number)}) >= epoch.threshold

    @property
    def how_to_join(self) -> Problem:
        return ServerNotListed()

    @property
    def answers(self) -> Answers | None:
        """The cached responses for the share that is being served, or None if this server has no share."""
        epoch = self._serving_epoch
        if epoch is None:
            self._answers = None
        elif self._answers is None or self._answers.epoch is not epoch:
            self._answers = Answers(self._me, epoch)
        return self._answers

    @property
    def _serving_epoch(self) -> Epoch | None:
        """The epoch to serve from, which is the newest epoch that a threshold of servers are using.

        If a key server fails during a resharing, some of the others may have switched to the new shares while the rest
        have not.
        """
        completed_epochs = [epoch for epoch in reversed(self._store.epochs) if self._holdings.was_complete(epoch)]
        for epoch in (self.current, *completed_epochs):
            if epoch and self._count_users(epoch) >= epoch.threshold:
                return epoch
        return self.current

    def _count_users(self, epoch: Epoch) -> int:
        """Return the number of servers that are using their share from `epoch`, including the local server."""
        count = 0
        for member in self._holdings.connected_holders(epoch):
            in_use = [stored.id for stored in self._holdings.epochs_of(member) if not stored.staged]
            if member == self._me or epoch.id in in_use:
                count += 1
        return count

    @property
    def others(self) -> set[str]:
        """The servers to connect to: those that are listed, plus any that still hold shares."""
        holders = {*epoch.holders for epoch in self._store.epochs}
        if self._me not in self.peer_list.members and not holders:
            return set()  # This server is not listed, and has no share to pass on.
        return {*self.peer_list.members, *holders} - {self._me}

    def status(self) -> MasterKeyStatus:
        """Return the state of the shares, with each server's own state and how many an application must reach."""
        holders = () if self.current is None else self._holdings.connected_holders(self.current)
        states = dict[str, str]()
        for server in sorted({*self.peer_list.members, *self.others}):
            if server in holders:
                states[server] = ShareState.PRESENT
            elif server in self._holdings.connected:
                states[server] = ShareState.MISSING
            else:
                states[server] = ShareState.OFFLINE
        needed = 0
        if self.current is not None:
            without_share = [server for server in self.peer_list.members if states[server] == ShareState.MISSING]
            needed = max(self.current.threshold, needed_answers(len(self.peer_list.members), len(without_share)))
        shares_status = replace(super().status(), holders=states)
        return MasterKeyStatus(**asdict(shares_status), needed=needed)

    @property
    def loss(self) -> Problem | None:
        """The problem to report if it is certain that too few shares of the key remain."""
        connected = self._holdings.connected
        members = self.peer_list.members
        key_exists = bool(self.key) or any(self._peer_pub_keys.values())
        if not key_exists or self._me not in members:
            return None
        offline = {*members, *self.others} - set(connected)
        if offline:
            return None  # An offline server may still have shares.
        if not any(self._holdings.epochs_of(server) for server in connected):
            return AllSharesLost()
        if not self._store.epochs:
            return self.reported_loss  # Without a share of our own, we do not know the threshold.
        holders_by_epoch = {epoch.number: self._holdings.connected_holders(epoch) for epoch in self._store.epochs}
        reported_epochs = {stored.number for server in connected for stored in self._holdings.epochs_of(server)}
        if reported_epochs - holders_by_epoch.keys():
            return None  # We cannot assess an epoch in which we have no share.
        if any(len(holders_by_epoch[epoch.number]) >= epoch.threshold for epoch in self._store.epochs):
            return None
        newest = self._store.epochs[-1]
        is_recoverable = any(self._can_rebuild(epoch, holders_by_epoch[epoch.number]) for epoch in self._store.epochs)
        problem_type = KeyRecoverable if is_recoverable else KeyLost
        return problem_type(newest.threshold, tuple(holders_by_epoch[newest.number]))

    def review(self, plan: DealingPlan) -> Problem | None:
        """Return the reason why this server will not take part in a proposed DKG or resharing, or None if it will."""
        if self.sign_of_existing_key and not plan.group_key:
            return self.sign_of_existing_key
        members = tuple(member.id for member in plan.members)
        if problem := self.peer_list.objection_to(members, plan.threshold):
            return problem
        threshold = self._file.threshold_among(len(members))
        if plan.threshold != threshold:
            return OverrideDiffers(threshold, plan.threshold)
        if self._is_at_epoch_limit(members):
            return ShareLimitReached()
        return super().review(plan)

    def _objection_to_key(self, plan: DealingPlan, known_key: bytes) -> Problem | None:
        """Object to a resharing of a key that this server does not know yet, unless enough servers deal it.

        No operator enters the public key here, so it is accepted if at least half of the servers, and at least two,
        hold it.
        """
        if known_key or not plan.group_key:
            return super()._objection_to_key(plan, known_key)
        half_rounded_up = (len(plan.members) + 1) // 2
        if len(plan.dealers) >= max(2, half_rounded_up):
            return None
        return TooFewVouch(tuple(dealer.id for dealer in plan.dealers))

    def plan_first_shares(self) -> DealingPlan | Problem | None:
        """Plan the DKG, once all servers are connected and `make_at` has passed."""
        if any(self._peer_pub_keys.values()):
            return KeyExistsElsewhere(self.how_to_join)
        plan = super().plan_first_shares()
        if isinstance(plan, Problem):
            return plan
        if self.sign_of_existing_key:
            return self.sign_of_existing_key
        if self._ports.wall() >= self._make_at:
            return plan
        return KeyScheduled(self._make_at)

    def _recipients(self) -> tuple[str, ...]:
        """Return the servers that receive shares in the next resharing.

        Adding a key server need not wait for an offline server, as long as one more failure can still be tolerated. A
        routine resharing needs all servers, because otherwise every failure would leave fewer shares.
        """
        source = self._holdings.resharing_source
        has_newcomer = source is None or any(
            member in self.peer_list.members and not self._holdings.has_share(member, source)
            for member in self._holdings.connected
        )
        if has_newcomer:
            return self.peer_list.recipients(self._holdings.connected)
        return self.peer_list.members

    def _plan_next(self, members: tuple[str, ...]) -> DealingPlan | Problem:  # noqa: ARG002
        """Plan a resharing. `members` is ignored, because key servers may leave out one that is offline."""
        recipients = self._recipients()
        plan = super()._plan_next(recipients)
        if isinstance(plan, Problem):
            return plan
        return replace(plan, threshold=self._file.threshold_among(len(recipients)))

    def tick(self, operators: Mapping[str, Operator], interval: float) -> None:
        """Advance any DKG or resharing. Call this several times a second.

        `operators` lists the intended holders, and `interval` is the time between resharings in seconds.
        """
        if {*operators} != {*self.peer_list.members}:
            with suppress(OperatorError):  # The failure is logged, and the next tick retries.
                holders = dict.fromkeys(operators, b"")  # They need no identities, since the file pins their keys.
                self.set_holders(holders, self.peer_list.threshold_for(len(operators)))
        self.renew_seconds = interval
        self.run_periodic(self.peer_list.members)
        if self._answers is not None and self._answers.epoch is not self._serving_epoch:
            self._answers = None  # The cache is outdated, and would otherwise keep the old share in memory.
        if self.current is not None:
            self._log_override(self.current)

    def _log_override(self, current: Epoch) -> None:
        """Log once when `--threshold-override` starts or stops applying.

        The key's marker on disk stores the override that was last logged, or 0, so that a restart does not log it
        again.
        """
        marker = self._store.marker
        threshold_text = f"{current.threshold} of {len(current.holders)}"
        if current.threshold == self._override and marker.threshold != self._override:
            self._log.warning("--threshold-override is now in effect", needed=threshold_text)
            self._try_write(
                lambda: self._store.mark(replace(marker, threshold=self._override, why="--threshold-override"))
            )
        elif marker.threshold and marker.threshold != current.threshold:
            self._log.warning("--threshold-override is no longer in effect", needed=threshold_text)
            self._try_write(lambda: self._store.mark(replace(marker, threshold=0, why="")))
