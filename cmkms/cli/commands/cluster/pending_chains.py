"""Take many chains through the stages of `cmkms cluster activate` together, leaving out those that have a problem."""

from collections.abc import Callable, Mapping
from typing import Final

from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.open_chains import unopened_keys
from cmkms.cli.replica_client import ReplicaClient, ask_status
from cmkms.cli.terminal import CommandClock
from cmkms.config.ids import key_named
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.monitoring.summaries import summarize_problems
from cmkms.replica.control.replies import KeyHistory
from cmkms.replica.control.requests import GetKeyHistory

_RESUME: Final = "Run the command again to resume, with a longer --timeout if necessary"


def ask_history(replica: ReplicaClient, chain: str, *, exact: bool = False) -> KeyHistory:
    """Query the history of a chain's key in use or, if `exact`, of the key with this ID."""
    return replica.call(GetKeyHistory(chain=chain, is_exact=exact))


def chains_to_activate(home: str | None, named: str | None) -> dict[str, str]:
    """Return the named chain or else all configured ones, each with the reason that it cannot sign, if known.

    This includes chains that the replica has not loaded yet.
    """
    if named is not None:
        return {named: ""}
    unopened = unopened_keys(home)
    chains: dict[str, str] = {
        chain.chain_id: "" if chain.can_sign else chain.verdict.explanation for chain in ask_status(home).chains
    }
    for key_id, cause in unopened.items():
        if key_id not in chains:
            chains.setdefault(chain_of(key_id), str(cause))
    return chains


class PendingChains:
    """The chains to activate: either the named chain or all inactive ones.

    A problem with one chain does not delay the others. If there is only one chain, its problem is raised instead.
    """

    def __init__(
        self, replica: ReplicaClient, configured: Mapping[str, str], deadline: Deadline, stall_seconds: float
    ) -> None:
        """Query the replica about the `configured` chains, raising UnavailableError if it is not running.

        The chains that are ready go on without the others once none of those has made progress for `stall_seconds`.
        """
        self._replica = replica
        self._deadline = deadline
        self._stall_seconds = stall_seconds
        self.count = len(configured)
        """The number of chains, including the active and skipped ones."""
        self.is_single = len(configured) == 1
        """Whether the command concerns just one chain."""
        self.histories: dict[KeyId, KeyHistory] = {}
        """What the replica knows about each chain."""
        self.problems: Final[dict[KeyId, str]] = {}
        """Why each skipped chain was skipped."""
        for chain in deadline.each_chain([*configured], "checking"):
            try:
                history = ask_history(self._replica, chain)
            except OperatorError as error:
                # The replica does not serve this chain, perhaps due to a configuration error. Its status has the
                # reason.
                self._skip_or_raise(key_named(chain), OperatorError(configured[chain] or str(error)))
            else:
                # The replica responds with the key ID, which may have a suffix that the status omits.
                self.histories[history.key_id] = history
        self.active_count = sum(history.is_active for history in self.histories.values())
        """The number of chains that are already active."""
        if not self.is_single:
            # Of several chains, only the inactive ones are activated, which may leave just one.
            self.histories = {chain: history for chain, history in self.histories.items() if not history.is_active}
            self.is_single = len(self.histories) == 1 and not self.problems

    @property
    def ready(self) -> list[KeyId]:
        """The keys that have not been skipped because of a problem."""
        return [key_id for key_id in self.histories if key_id not in self.problems]

    def apply_to_ready[Result](self, action: Callable[[KeyHistory], Result]) -> dict[KeyId, Result]:
        """Call `action` for every ready chain, skipping any for which it raises OperatorError."""
        results: dict[KeyId, Result] = {}

        def apply_to_remaining() -> None:
            remaining = [key_id for key_id in self.ready if key_id not in results]
            for key_id in self._deadline.each_chain(remaining, "checking"):
                try:
                    results[key_id] = action(self.histories[key_id])
                except OperatorError as error:
                    self._skip_or_raise(key_id, error)

        self._deadline.wait_for(apply_to_remaining, _RESUME)
        return results

    def poll_unless_satisfied(self, require: Callable[[KeyHistory], None]) -> None:
        """Like `poll_until`, but do not query the replica again about a chain that already satisfies `require`."""
        self._poll(
            [key_id for key_id in self.ready if not _satisfies(self.histories[key_id], require)], require, "checking"
        )

    def poll_until(self, require: Callable[[KeyHistory], None], progress_verb: str = "checking") -> None:
        """Poll each chain until `require` stops raising NotYetError, skipping any that time out."""
        self._poll(self.ready, require, progress_verb)

    def _poll(self, waiting: list[KeyId], require: Callable[[KeyHistory], None], progress_verb: str) -> None:
        """Poll the `waiting` keys, and record a problem for each that does not satisfy `require` in time."""
        progressed_at = CommandClock.now()
        stall_seconds = min(self._stall_seconds, self._deadline.remaining / 2)  # Leave time to activate the others.
        reasons: dict[KeyId, str] = {}

        def poll() -> None:
            """Poll each waiting key once. Return if all are done, or if the rest have stalled and can be skipped."""
            nonlocal progressed_at
            has_stalled = CommandClock.now() >= progressed_at + stall_seconds
            for key_id in self._deadline.each_chain(tuple(waiting), progress_verb):
                try:
                    self.histories[key_id] = ask_history(self._replica, key_id)
                    require(self.histories[key_id])
                except NotYetError as wait:
                    reasons[key_id] = str(wait)
                    continue
                except OperatorError as error:
                    self._skip_or_raise(key_id, error)
                waiting.remove(key_id)
                reasons.pop(key_id, None)
                progressed_at = CommandClock.now()
                has_stalled = False
            # If every chain is waiting, skipping them would leave none.
            can_skip = has_stalled and len(waiting) < len(self.ready)
            if waiting and not can_skip:
                raise NotYetError("; ".join(summarize_problems(reasons.items(), total=len(self.ready))))

        try:
            self._deadline.wait_for(poll, "" if self.is_single else _RESUME)
        except UnavailableError:
            # A timeout leaves chains out only if each of them has been polled and has a reason to show.
            if self.is_single or reasons.keys() != {*waiting}:
                raise
        self.problems.update(reasons)

    def _skip_or_raise(self, key_id: KeyId, error: OperatorError) -> None:
        if self.is_single:
            raise error
        self.problems[key_id] = str(error)


def _satisfies(history: KeyHistory, require: Callable[[KeyHistory], None]) -> bool:
    try:
        require(history)
    except NotYetError, OperatorError:
        return False
    return True
