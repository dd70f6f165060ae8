"""Lead an operator through the cutover from a node's local key or from tmkms, on the machine that they share with us.

The order keeps the evidence intact. The old state is final only once the old signer has stopped, and a node that starts
without its key resets that state. So we wait until the node talks to this replica, copy the state, and only then move
the key aside. Each step looks at what is true now, which is why an interrupted cutover continues when it is run again.

None of this is proof for the guards, which apply the proof rule as after any other activation.
"""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import typer
from msgspec.structs import replace

from cmkms.cli.commands.cluster.activation_options import ActivationOptions
from cmkms.cli.commands.cluster.pending_chains import ask_history
from cmkms.cli.commands.cluster.starting_point import (
    ASKING_SECONDS,
    StartWarning,
    confirm_warnings,
    find,
    halts_chain,
    missing_request,
)
from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.migration.blocks import has_vote, latest_standing, require_current_state
from cmkms.cli.migration.dialing import start_dialing, stop_dialing
from cmkms.cli.migration.old_signer import OldSigner, SignerKind, forget, read_state, recall, remember
from cmkms.cli.migration.tmkms_process import running_tmkms
from cmkms.cli.open_chains import saved_config
from cmkms.cli.replica_client import ReplicaClient, home_at
from cmkms.cli.terminal import confirm, printable
from cmkms.config.model import ChainConfig
from cmkms.config.value_sources import toml_string
from cmkms.core.errors import OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.guard.initial_watermark import InitialWatermark
from cmkms.core.votes.hrs import HRS, NEVER, Step
from cmkms.keys.state_file import MAX_STATE_FILE_BYTES, SignState
from cmkms.keys.types import address_of
from cmkms.nodes.rpc.standing import Standing
from cmkms.replica.control.replies import KeyHistory
from cmkms.replica.control.requests import Activate

_RESUME: Final = "Run `cmkms cluster activate` again to continue"
_MAX_BLOCKS_BACK: Final = 100
"""How far back to look for the first vote. A cutover that is resumed much later may find those blocks pruned."""


def pending_cutover(chain: str | None, options: ActivationOptions, deadline: Deadline) -> Cutover | None:
    """Return the cutover of the named chain, or else of the first one, whose old signer the home remembers."""
    config = saved_config(options.home)
    for key in config.chains if config else ():
        signer = recall(home_at(options.home), key.id) if chain in {None, key.chain_id} else None
        if signer is None:
            continue
        replica = ReplicaClient(options.home, key.chain_id)
        history = deadline.wait_for(partial(ask_history, replica, key.chain_id))  # The replica may still be starting.
        if not history.is_exported:
            return Cutover(key, signer, bytes.fromhex(history.pub_key), options, deadline)
        forget(home_at(options.home), key.id)  # The key has moved on since, and has to be reclaimed instead.
    return None


class Cutover:
    """One run of the cutover for a chain whose home remembers its old signer."""

    def __init__(
        self, chain: ChainConfig, signer: OldSigner, pub_key: bytes, options: ActivationOptions, deadline: Deadline
    ) -> None:
        self._chain = chain
        self._signer = signer
        self._options = options
        self._deadline = deadline
        self._home = home_at(options.home)
        self._replica = ReplicaClient(options.home, chain.chain_id)
        self._pub_key = pub_key
        self._accepted_warnings: set[StartWarning] = set()

    def run(self) -> None:
        if not self._history().is_active:
            self._take_over()
        self._wait_for_vote()
        forget(self._home, self._chain.id)

    def _history(self) -> KeyHistory:
        return ask_history(self._replica, self._chain.chain_id)

    def _standing(self) -> Standing:
        return latest_standing(self._chain.rpc, self._chain.id)

    def _wait(self, attempt: Callable[[], object]) -> None:
        self._deadline.wait_for(attempt, _RESUME)

    # ------------------------------------------------------------------------------------------------------ taking over

    def _take_over(self) -> None:
        signer = self._signer
        signer.require_writable(signer.key)
        self._confirm()
        with self._serving_node():
            standing = self._deadline.wait_for(self._standing, _RESUME)
            is_needed = self._deadline.wait_for(lambda: self._standing().needs(address_of(self._pub_key)), _RESUME)
            if is_needed:
                self._wait_for_request()
            # Find every reason to stop while the old signer still has its key, and could simply carry on.
            self._initial_watermark(standing, is_needed=is_needed)
            self._save_state()
            signer.set_key_aside(self._pub_key)
            typer.echo(printable(f"The old key is now {signer.key_aside}, so {signer.name} cannot sign with it."))

            # tmkms may have restarted just before it lost its key, so its state is final only if it is still stopped.
            self._wait(self._require_tmkms_stopped)
            initial = self._initial_watermark(standing, is_needed=is_needed)
        self._signer = replace(signer, activated_at=standing.latest_block, last_vote=initial.hrs)
        remember(self._home, self._chain.id, self._signer)
        self._replica.call(Activate(initial=initial, members=list(self._history().members)))

    def _confirm(self) -> None:
        """Ask the one thing that cannot be observed from here, before any downtime."""
        signer = self._signer
        typer.echo(printable(f"chain       {self._chain.chain_id}, validator {address_of(self._pub_key)}"))
        typer.echo(printable(f"old signer  {signer.name}, configured in {signer.config}"))
        question = "Is that the only signer that runs with this key, on any machine?"
        if signer.kind is SignerKind.TMKMS and not running_tmkms(signer, self._chain.chain_id):
            question = "No tmkms is visible here. Have you permanently stopped it, and every other signer for this key?"
        confirm(question, yes=self._options.yes)

    @contextmanager
    def _serving_node(self) -> Generator[None]:
        """Wait until the node uses this replica. If the block then fails, leave the node to tmkms again."""
        if self._signer.kind is SignerKind.NODE:
            self._wait(self._require_node_switched)
            yield
            return
        try:
            self._wait(self._require_tmkms_replaced)
            yield
        except BaseException:
            stop_dialing(self._home, self._chain.id)
            raise

    def _require_node_switched(self) -> None:
        """A node that talks to a remote signer has stopped signing from its file, even though it has loaded it."""
        if self._history().chain_node_count:
            return
        config = self._signer.config
        settings = self._signer.node_settings()
        if settings.checks_double_sign:
            # The node would find its own recent votes when it restarts, and exit.
            raise NotYetError(f"Under [consensus] in {config}, set:\n\n    double_sign_check_height = 0\n")
        address = self._chain.validator_addrs[0]
        if settings.signer_laddr.rpartition(":")[2] != str(address).rpartition(":")[2]:
            line = f"priv_validator_laddr = {toml_string(str(address))}"
            raise NotYetError(f"In {config}, change the existing priv_validator_laddr line to:\n\n    {line}\n")
        raise NotYetError("Now restart the node. Leave its key and its state file where they are.")

    def _require_tmkms_replaced(self) -> None:
        try:
            self._require_tmkms_stopped()
        except NotYetError:
            stop_dialing(self._home, self._chain.id)  # A supervisor may have restarted tmkms since the last attempt.
            raise
        start_dialing(self._home, self._chain.id)
        history = self._history()
        if history.foreign_node:
            raise NotYetError(f"The node at {history.foreign_node} is still using another signer. Stop that signer.")
        if not history.chain_node_count:
            raise NotYetError(missing_request(history))

    def _require_tmkms_stopped(self) -> None:
        if self._signer.kind is SignerKind.TMKMS and (pids := running_tmkms(self._signer, self._chain.chain_id)):
            processes = ", ".join(map(str, pids))
            raise NotYetError(f"Now stop tmkms (process {processes}) and disable its service. Leave the node running.")

    def _wait_for_request(self) -> None:
        """Give the node time to show which vote the chain is waiting for. An idle chain requests none."""
        patience = Deadline(ASKING_SECONDS)

        def require_request() -> None:
            history = self._history()
            if not history.is_requesting and patience.remaining:
                raise NotYetError(missing_request(history))

        self._wait(require_request)

    def _initial_watermark(self, standing: Standing, *, is_needed: bool) -> InitialWatermark:
        """Return where signing starts: after the old signer's last vote, unless an option says otherwise."""
        options = self._options
        history = self._history()
        if options.names_starting_point:
            point = find(history, options.source, options.above, never_signed=options.never_signed)
            if point.warnings.keys() - self._accepted_warnings:
                confirm_warnings(history.key_id, point, options)
                self._accepted_warnings.update(point.warnings)
        else:
            file, state = self._last_state()
            require_current_state(standing, self._signer, state.hrs, self._pub_key)
            # The chain has moved on during the switch, which is all that the warnings could be about.
            point = find(history, [] if state.hrs == NEVER else [str(file)], None)
        if is_needed and (error := halts_chain(history, point)):
            raise error
        return point.initial

    def _last_state(self) -> tuple[Path, SignState]:
        """Return the old signer's state file and its contents, or our copy if the node has reset the original."""
        files = (Path(self._signer.state), self._home.old_state_file(self._chain.id))
        states = [(file, read_state(file, self._chain.id, self._pub_key)) for file in files]
        return max(states, key=lambda found: found[1].hrs)

    def _save_state(self) -> None:
        file, state = self._last_state()
        if state.hrs != NEVER:
            write_durably(self._home.old_state_file(self._chain.id), read_bounded(file, MAX_STATE_FILE_BYTES))

    # --------------------------------------------------------------------------------------------------- the first vote

    def _wait_for_vote(self) -> None:
        """Return once a block has a vote that cmkms signed, and say how many blocks lack one."""
        chain_id = self._chain.chain_id
        standing = self._deadline.wait_for(self._standing, _RESUME)
        if address_of(self._pub_key) not in standing.powers:
            typer.echo(
                printable(f"done: cmkms is the signer for {chain_id}, but the validator is not in the active set")
            )
            return
        last = self._signer.last_vote
        earliest = max(self._signer.activated_at, _first_unsigned_height(last))
        start = max(earliest, standing.latest_block - _MAX_BLOCKS_BACK)
        height = start

        def require_vote() -> None:
            nonlocal height
            standing = self._standing()
            # The next block may still add a precommit or drop one, unless the chain cannot do without it.
            final = standing.latest_block if standing.needs(address_of(self._pub_key)) else standing.latest_block - 1
            while height <= final:
                if has_vote(standing.node.commit(height), self._pub_key):
                    return
                height += 1
            reason = self._history().waiting_for
            raise NotYetError(f"Waiting for a block with the validator's vote{f': {reason}' if reason else '.'}")

        self._wait(require_vote)
        if self._history().highest_vote.height < height:
            raise OperatorError(f"block {height} has a vote that cmkms did not sign. Stop the other signer at once")
        summary = f"done: block {height} of {chain_id} has the validator's vote, signed by cmkms"
        if start == earliest and last != NEVER:
            summary += f". Missed blocks: {self._count_missed(last, height)}"
        typer.echo(printable(summary))

    def _count_missed(self, last: HRS, first_vote: int) -> int:
        """Count the blocks from the old signer's last height on, which lacks its precommit if that was never sent."""
        if last.height == first_vote:
            return 0
        is_last_included = has_vote(self._standing().node.commit(last.height), self._pub_key)
        return first_vote - last.height - is_last_included


def _first_unsigned_height(last: HRS) -> int:
    """Return the first height at which the old signer has not precommitted."""
    return last.height + 1 if last.step is Step.PRECOMMIT else max(last.height, 1)
