"""Gather the evidence that a cutover's old signer has stopped: its process has exited, and its state is final.

Only a process that we have seen can be seen to exit, so the home remembers the last ones from `init --from` on. If we
could see none, the operator has to confirm the end, and the state file has to rest for long enough to agree. A state
that changes while no process is signing exposes one that we cannot see, and so voids whatever we saw exit.
"""

from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.migration.old_signer import OldSigner
from cmkms.cli.migration.process import is_observable, is_running
from cmkms.cli.migration.signer_search import LocalSigner, find_signer
from cmkms.config.cutover_record import CutoverRecord, save_pending
from cmkms.config.home import Home
from cmkms.core.files import read_bounded
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.keys.state_file import MAX_STATE_FILE_BYTES

_REST_SECONDS: Final = 10.0
"""How long the state of an invisible signer must rest if no block follows it. A live chain has a vote sooner."""


def record_of(signer: OldSigner) -> CutoverRecord:
    return CutoverRecord(
        signer.kind,
        str(signer.config),
        str(signer.key),
        str(signer.state),
        signer.learned_paths,
        processes=tuple(process.id for process in signer.processes),
    )


class SignerWatch:
    """Follows the old signer during one run of a cutover. All that it knows is as of the last `look`."""

    def __init__(self, home: Home, key_id: KeyId, pub_key: bytes, record: CutoverRecord) -> None:
        self._home = home
        self._key_id = key_id
        self._pub_key = pub_key
        self.record = record
        self.signing_pids: list[int] = []
        """The processes that may be signing with the key."""
        self._is_end_confirmed = False
        self._has_hidden_writer = False
        self._resting_state: bytes | None = None
        self._rest = Deadline(_REST_SECONDS)
        self.look()

    def look(self) -> None:
        """Read the signer's configuration, processes and state again. Raises OperatorError if they are unusable."""
        before = self.record
        signer = find_signer(Path(before.config), self._home, chain_of(self._key_id))
        self.signer: LocalSigner = signer
        # A process stays alive for a while after it has closed its databases, or after its configuration has changed.
        found = [process.id for process in signer.processes]
        lingering = [process for process in before.processes if process not in found and is_running(process)]
        signing = [process.id for process in signer.signing(self._pub_key)]
        self.signing_pids = sorted({process.pid for process in signing + lingering})
        processes = (*found, *lingering) or before.processes

        # Read the state last, so that it is final if no process was signing a moment ago.
        state = None if self.signing_pids else read_bounded(signer.state, MAX_STATE_FILE_BYTES)
        if state != self._resting_state:
            if state is not None and self._resting_state is not None:
                self._has_hidden_writer = True
                processes = tuple(found)  # The next run must not rely on the exits that we have seen either.
            self._resting_state = state
            self._rest = Deadline(_REST_SECONDS)
            self._is_end_confirmed = False

        self.update(replace(record_of(signer), processes=processes))

    def note_confirmed_end(self) -> None:
        """Take the operator's word that the signer has exited, until it shows another sign of life."""
        self.look()  # It may have been running when we asked.
        self._is_end_confirmed = True

    def update(self, record: CutoverRecord) -> None:
        if record != self.record:
            save_pending(self._home, self._key_id, record)
            self.record = record

    @property
    def is_visible(self) -> bool:
        """Whether we have seen the signer's process, so that its absence now shows that it has exited."""
        if self._has_hidden_writer or self.signer.unidentified():
            return False
        return any(map(is_observable, self.record.processes))

    @property
    def final_state(self) -> bytes | None:
        """The content of the state file if the signer has stopped, or None if it may not have."""
        return self._resting_state if self.is_visible or self._is_end_confirmed else None

    def require_rest(self, *, has_later_block: bool) -> None:
        """Raise NotYetError until an invisible signer would have had to vote, if it were still running."""
        if not self.is_visible and not has_later_block and self._rest.remaining:
            raise NotYetError(
                f"Waiting for {self.signer.state} to stay unchanged until the next block, or for {_REST_SECONDS:g} s, "
                f"because the process of {self.signer.name} is not visible."
            )
