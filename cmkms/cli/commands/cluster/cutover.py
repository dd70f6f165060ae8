"""Lead an operator through the cutover from a node's local key or from tmkms, on the machine that they share with us.

The old state is final only once the old signer has stopped, and anything can happen while the command waits. The
takeover is therefore one attempt that starts over after every wait, and that checks once more after it has moved the
key. Each attempt looks at what is true now, which is also why an interrupted cutover continues when it is run again.

None of this is proof for the guards, which apply the proof rule as after any other activation.
"""

from functools import partial
from pathlib import Path
from typing import Final

import typer
from msgspec.structs import replace

from cmkms.cli.commands.cluster.activation_options import ActivationOptions
from cmkms.cli.commands.cluster.first_vote import FirstVote
from cmkms.cli.commands.cluster.pending_chains import ask_history
from cmkms.cli.commands.cluster.starting_point import (
    ASKING_SECONDS,
    StartWarning,
    confirm_warnings,
    find,
    halts_chain,
    missing_request,
)
from cmkms.cli.deadline import Deadline, NotYetError, settled
from cmkms.cli.key_lock import key_lock
from cmkms.cli.migration.blocks import latest_snapshot, require_current_state
from cmkms.cli.migration.dialing import start_dialing, stop_dialing
from cmkms.cli.migration.local_node import LocalNode
from cmkms.cli.migration.old_signer import name_processes
from cmkms.cli.migration.process import boot_time
from cmkms.cli.migration.signer_watch import SignerWatch
from cmkms.cli.migration.states import read_state_file
from cmkms.cli.open_chains import saved_config
from cmkms.cli.replica_client import ReplicaClient, home_at
from cmkms.cli.terminal import confirm, printable
from cmkms.config.cutover_record import SignerKind, finish, pending_record
from cmkms.config.files import is_missing
from cmkms.config.model import ChainConfig
from cmkms.core.errors import OperatorError
from cmkms.core.files import read_bounded, write_durably
from cmkms.core.guard.initial_watermark import InitialWatermark
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.keys.state_file import MAX_STATE_FILE_BYTES
from cmkms.keys.types import address_of, signed_by
from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
from cmkms.replica.control.replies import KeyHistory
from cmkms.replica.control.requests import Activate

_RESUME: Final = "Run `cmkms cluster activate` again to continue"
_CONNECT_SECONDS: Final = 1.0
"""How long the replica may take to dial the node before we tell the operator that none is connected."""


def run_pending_cutover(chain: str | None, options: ActivationOptions, deadline: Deadline) -> bool:
    """Carry out the cutover of the named chain, or else of the first one. Return False if none is pending."""
    home = home_at(options.home)
    config = saved_config(options.home)
    for key in config.chains if config else ():
        if chain not in {None, key.chain_id} or is_missing(home.old_signer_file(key.id)):
            continue
        with key_lock(home):
            if _run(key, options, deadline):
                return True
    return False


def _run(key: ChainConfig, options: ActivationOptions, deadline: Deadline) -> bool:
    home = home_at(options.home)
    record = pending_record(home, key.id)
    if record is None:  # Another command has just finished it.
        return False
    replica = ReplicaClient(options.home, key.chain_id)
    history = deadline.wait_for(partial(ask_history, replica, key.chain_id))  # The replica may still be starting.
    if history.is_exported:
        finish(home, key.id)  # The key has moved on since, and has to be reclaimed instead.
        return False
    pub_key = bytes.fromhex(history.pub_key)
    if not history.is_active:
        watch = SignerWatch(home, key.id, pub_key, record)
        Cutover(key, watch, pub_key, options, deadline).take_over()
        record = watch.record
    first_vote = FirstVote(options.home, key, record, is_resumed=history.is_active)
    summary = deadline.wait_for(first_vote.require_in_block, _RESUME)
    finish(home, key.id)
    typer.echo(printable(summary))
    return True


class Cutover:
    """The part of a cutover that ends with the activation."""

    def __init__(
        self, chain: ChainConfig, watch: SignerWatch, pub_key: bytes, options: ActivationOptions, deadline: Deadline
    ) -> None:
        self._chain = chain
        self._watch = watch
        self._options = options
        self._deadline = deadline
        self._home = home_at(options.home)
        self._replica = ReplicaClient(options.home, chain.chain_id)
        self._pub_key = pub_key
        self._accepted_warnings: set[StartWarning] = set()
        self._request_deadline: Deadline | None = None

    def take_over(self) -> None:
        """Wait for the operator to stop the old signer, take its key, and activate the guards after its last vote."""
        self._watch.signer.require_replaceable()
        self._confirm()
        try:
            activation = self._deadline.wait_for(self._retire_old_signer, _RESUME)
        except BaseException:
            if self._watch.signer.kind is SignerKind.TMKMS:
                stop_dialing(self._home, self._chain.id)  # Leave the node to tmkms.
            raise
        signer = self._watch.signer
        typer.echo(printable(f"The old key is now {signer.key_aside}, so {signer.name} cannot sign with it."))
        self._replica.call(activation)

    def _retire_old_signer(self) -> Activate:
        """Take the key from the stopped signer, and return the request that continues from its last vote.

        Raises NotYetError, with the operator's next step, if the signer has not stopped. It then still has its key.
        """
        # Step 1: wait until the node uses this replica and the old signer has stopped, which makes its state final.
        watch = self._watch
        self._replace_signer()
        if watch.final_state is None:
            self._confirm_end()
        final_state = watch.final_state

        # Step 2: find the starting point, and with it every reason to give up while the old signer could carry on.
        snapshot = latest_snapshot(self._chain.rpc, self._chain.id)
        file, last = self._last_state()
        watch.require_rest(has_later_block=snapshot.latest_block > last.height)
        # A state from before the boot may come from a backup, and the cutover may have finished since.
        may_be_restored = file.stat().st_mtime < boot_time()
        initial = self._initial_watermark(snapshot, file, last)

        # Step 3: take the key, unless the old signer has signed again during the queries and prompts.
        self._require_unchanged(final_state)
        signer = watch.signer
        if file == signer.state:
            write_durably(self._home.old_state_file(self._chain.id), read_bounded(file, MAX_STATE_FILE_BYTES))
        had_key = signer.holds_key(signer.key, self._pub_key)
        try:
            signer.set_key_aside(self._pub_key)
            self._require_unchanged(final_state)  # It may have started just before it lost its key.
            members = list(self._history().members)
            watch.update(replace(watch.record, activated_at=snapshot.latest_block, last_vote=initial.hrs))
        except BaseException:
            if had_key:
                signer.put_key_back(self._pub_key)
            raise
        return Activate(initial=initial, members=members, may_be_restored=may_be_restored)

    def _history(self) -> KeyHistory:
        return ask_history(self._replica, self._chain.chain_id)

    # ---------------------------------------------------------------------------------------------- the operator's word

    def _confirm(self) -> None:
        """Ask the one thing that cannot be observed from here, before any downtime."""
        signer = self._watch.signer
        typer.echo(printable(f"chain       {self._chain.chain_id}, validator {address_of(self._pub_key)}"))
        typer.echo(printable(f"old signer  {signer.name}, configured in {signer.config}"))
        if signer.kind is SignerKind.TMKMS and not self._watch.signing_pids and not self._watch.is_visible:
            self._confirm_end()
        else:
            confirm("Is that the only signer that runs with this key, on any machine?", yes=self._options.yes)

    def _confirm_end(self) -> None:
        signer = self._watch.signer
        question = "No tmkms is visible here. Have you permanently stopped it, and every other signer for this key?"
        if signer.kind is SignerKind.NODE:
            question = "The node's process is not visible here. Has the one that signed with its own key exited?"
        elif pids := [process.pid for process in signer.unidentified()]:
            question = (
                f"cmkms cannot tell which chain tmkms ({name_processes(pids)}) signs for. Have you permanently stopped "
                "this chain's, and every other signer for this key?"
            )
        confirm(question, yes=self._options.yes)
        self._watch.note_confirmed_end()

    # --------------------------------------------------------------------------------------------- the old signer's end

    def _require_unchanged(self, final_state: bytes | None) -> None:
        self._replace_signer()
        if final_state is None or self._watch.final_state != final_state:
            raise NotYetError(f"{self._watch.signer.state} has changed, so {self._watch.signer.name} has signed again.")

    def _replace_signer(self) -> None:
        """Put this replica in the old signer's place, as far as that is up to us.

        Raises NotYetError until no visible process of the old signer can sign, and a node uses this replica.
        """
        self._watch.look()
        signer = self._watch.signer
        signer.require_replaceable()
        if isinstance(signer, LocalNode):
            self._require_node_switched(signer)
        else:
            self._replace_tmkms()

    def _require_node_switched(self, node: LocalNode) -> None:
        """A connection does not say which node has made it, so it shows only that there is one to sign for."""
        if node.settings.checks_double_sign:
            # The node would find its own recent votes when it restarts, and exit.
            name = "double-sign-check-height" if node.settings.is_sei else "double_sign_check_height"
            raise NotYetError(f"Under [consensus] in {node.config}, set:\n\n    {name} = 0\n")
        laddr = node.settings.signer_laddr
        address = str(self._chain.validator_addrs[0])
        pids = self._watch.signing_pids
        if not self._history().chain_node_count:
            if laddr.rpartition(":")[2] != address.rpartition(":")[2]:
                raise NotYetError(node.describe_edit(address))
            raise NotYetError("Now restart the node. Leave its key and its state file where they are.")
        # Unless another node has replaced it, the node must also be set to use us at its next start.
        is_retired = self._watch.is_visible and not node.processes and not pids
        if not laddr and not is_retired:
            raise NotYetError(f"{node.describe_edit(address)}\nIf another node is to take over, stop this one instead.")
        if pids:
            raise NotYetError(f"Now stop or restart the node ({name_processes(pids)}), which still signs by itself.")

    def _replace_tmkms(self) -> None:
        """Dial the node only while tmkms is stopped, because the node accepts whichever signer connects first."""
        if pids := self._watch.signing_pids:
            stop_dialing(self._home, self._chain.id)  # A supervisor may have restarted tmkms since the last attempt.
            raise NotYetError(
                f"Now stop tmkms ({name_processes(pids)}) and disable its service. Leave the node running."
            )
        start_dialing(self._home, self._chain.id)
        history = settled(self._history, lambda history: not history.chain_node_count, _CONNECT_SECONDS)
        if history.foreign_node:
            raise NotYetError(f"The node at {history.foreign_node} is still using another signer. Stop that signer.")
        if not history.chain_node_count:
            raise NotYetError(missing_request(history))

    # ----------------------------------------------------------------------------------------------- the starting point

    def _initial_watermark(self, snapshot: ChainSnapshot, file: Path, last: HRS) -> InitialWatermark:
        """Return where signing starts: after the vote `last` in `file`, unless an option says otherwise."""
        options = self._options
        history = self._history()
        is_needed = snapshot.needs(address_of(self._pub_key))
        if is_needed and not history.is_requesting:
            # Give the node time to show which vote the chain is waiting for. An idle chain requests none.
            self._request_deadline = self._request_deadline or Deadline(ASKING_SECONDS)
            if self._request_deadline.remaining:
                raise NotYetError(missing_request(history))
        if options.names_starting_point:
            point = find(history, options.source, options.above, never_signed=options.never_signed)
            if point.warnings.keys() - self._accepted_warnings:
                confirm_warnings(history.key_id, point, options)
                self._accepted_warnings.update(point.warnings)
        else:
            try:
                require_current_state(snapshot, self._watch.signer, last, self._pub_key)
            except OperatorError as error:
                raise OperatorError(
                    f"{error}. If this machine was restored from a snapshot instead, run `cmkms cluster activate "
                    f"--above {snapshot.latest_block}`"
                ) from None
            # The chain has moved on during the switch, which is all that the warnings could be about.
            point = find(history, [] if last == NEVER else [str(file)], None)
        if is_needed and (refusal := halts_chain(history, point)):
            raise refusal
        return point.initial

    def _last_state(self) -> tuple[Path, HRS]:
        """Return the old signer's state file and its last vote, or our copy if the node has reset the original."""
        files = (self._watch.signer.state, self._home.old_state_file(self._chain.id))
        verify = partial(signed_by, self._pub_key)
        votes = {file: read_state_file(file, self._chain.id, verify).hrs for file in files if not is_missing(file)}
        return max(votes.items(), key=lambda found: found[1])
