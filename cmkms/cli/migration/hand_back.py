"""Give a node or tmkms on this machine everything that it needs to sign again after an export.

The signer has to be unable to sign until its state covers every vote by cmkms. Its state file is therefore written
before its key returns, and a node keeps `priv_validator_laddr` until both are in place.
"""

import time
from collections.abc import Generator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import Final

import typer

from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.migration.dialing import pause_dialing, start_dialing, stop_dialing
from cmkms.cli.migration.export import render_for, retirement
from cmkms.cli.migration.local_node import LocalNode
from cmkms.cli.migration.local_tmkms import LocalTmkms
from cmkms.cli.migration.old_signer import name_processes
from cmkms.cli.migration.signer_search import LocalSigner, find_signer
from cmkms.cli.migration.signers import dialable
from cmkms.cli.migration.states import read_state_file
from cmkms.cli.terminal import print_steps, printable
from cmkms.config.cutover_record import record_about
from cmkms.config.files import is_missing
from cmkms.config.model import NodeConfig
from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import HRS
from cmkms.keys.consensus import ConsensusKey
from cmkms.keys.state_file import SignState
from cmkms.keys.types import WholeKey, signed_by
from cmkms.replica.home.key_loading import LoadedKey, load_key

OPERATOR_SECONDS: Final = 3600.0
"""Timeout for the operator to stop a process, if the command is the one to ask for that."""
_RECONNECT_SECONDS: Final = 1.0
"""How long a replica may take to reach a running node again after a restart or a broken connection."""


class HandBack:
    """The return of one key to the signer that is configured at `path`.

    Creating it raises OperatorError if that signer could not use the key, and changes nothing.
    """

    def __init__(self, path: Path, config: NodeConfig, key: LoadedKey) -> None:
        self._config = config
        self._path = path
        self._key = key
        self._home = key.files.home
        self._key_id = key.config.id
        self._pub_key = key.key.pub_key
        self._has_seen_node = False
        self.signer = self._usable_signer()

    def _find(self) -> LocalSigner:
        return find_signer(self._path, self._home, self._key.config.chain_id)

    def _usable_signer(self) -> LocalSigner:
        signer = self._find()
        if not self._has_key(signer) and self._new_key_file(signer) is None:
            raise OperatorError(
                f"{signer.name} does not have the key of validator {self._key.key.address}. Nothing was changed. Put "
                f"that key at {signer.key_aside}, where it cannot sign yet, and run this command again"
            )
        signer.require_writable(signer.key, signer.state)
        if isinstance(signer, LocalNode):
            signer.require_writable(signer.config.resolve())
        self._last_vote(signer)  # This rejects the state of another chain or key.
        return signer

    def _last_vote(self, signer: LocalSigner) -> HRS:
        # The signer from which this home took over has last signed with whichever key the validator had then.
        is_old_signer = record_about(self._home, signer.config) is not None
        state = read_state_file(
            signer.state, self._key_id, lambda *signed: is_old_signer or signed_by(self._pub_key, *signed)
        )
        return state.hrs

    def _has_key(self, signer: LocalSigner) -> bool:
        return any(signer.holds_key(path, self._pub_key) for path in (signer.key, signer.key_aside))

    def _new_key_file(self, signer: LocalSigner) -> bytes | None:
        """Return a key file for the signer from which this home took the key. Its own may have been erased since."""
        if record_about(self._home, signer.config) is None:
            return None
        return signer.encode_key(self._secret) if isinstance(self._secret, WholeKey) else None

    @cached_property
    def _secret(self) -> ConsensusKey:
        """The key itself, if its store reveals it. An export does not otherwise ask for a passphrase."""
        return load_key(self._config, self._key.config).key

    def require_ready(self) -> None:
        """Check the signer again, and that it is stopped. Raises NotYetError for a node, which we have to wait for."""
        signer = self.signer = self._usable_signer()
        if isinstance(signer, LocalNode) and signer.processes:
            self._has_seen_node = True
            pids = [process.pid for process in signer.processes]
            raise NotYetError(f"Now stop the node ({name_processes(pids)}), which reads its key only when it starts.")
        if pids := [process.pid for process in signer.signing(self._pub_key)]:
            raise OperatorError(
                f"tmkms is running ({name_processes(pids)}), and would not read the new state. Nothing was changed. "
                "Stop it"
            )
        # Without its key file, tmkms cannot have started.
        pids = [process.pid for process in signer.unidentified()]
        if pids and signer.holds_key(signer.key, self._pub_key):
            raise OperatorError(
                f"cmkms cannot tell which chain tmkms ({name_processes(pids)}) signs for. Nothing was changed. If this "
                f"chain's is stopped, rename {signer.key} to {signer.key_aside.name}, and run this command again"
            )

    def require_still_ready(self) -> None:
        """Like `require_ready`, for the moment at which the replica has no node."""
        if isinstance(self.signer, LocalNode) and not self._has_seen_node:
            time.sleep(_RECONNECT_SECONDS)  # If the node is merely reconnecting, the replica then refuses the export.
        self.require_ready()

    @contextmanager
    def releasing_node(self) -> Generator[None]:
        """Hang up on a node that tmkms is to serve, so that it need not stop. Dial it again if the block fails."""
        if isinstance(self.signer, LocalNode):
            yield
            return
        was_dialing = is_missing(self._home.no_dialing_marker(self._key_id))
        pause_dialing(self._home, self._key_id)
        try:
            yield
        except BaseException:
            if was_dialing:
                start_dialing(self._home, self._key_id)
            raise

    def install(self, state: SignState) -> None:
        """Let the signer continue after `state`."""
        if isinstance(self.signer, LocalTmkms):
            stop_dialing(self._home, self._key_id)
        self._raise_state(state)
        # A supervisor may have started the signer just before that, in which case it has the old state in memory.
        Deadline(OPERATOR_SECONDS).wait_for(self._require_no_stale_process)
        signer = self.signer
        signer.put_key_back(self._pub_key, None if self._has_key(signer) else self._new_key_file(signer))
        self._raise_state(state)  # A node that started while it had no key has reset the file.
        if isinstance(signer, LocalNode):
            signer.clear_signer_address()

    def _require_no_stale_process(self) -> None:
        signer = self.signer = self._find()
        if pids := [process.pid for process in signer.signing(self._pub_key)]:
            raise NotYetError(f"Stop {signer.name} ({name_processes(pids)}), which has started too early.")

    def _raise_state(self, state: SignState) -> None:
        """Write `state`, unless the signer has got that far by itself."""
        signer = self.signer
        if self._last_vote(signer) < state.hrs:
            signer.write(signer.state.resolve(), render_for(signer.format, state))

    def print_next_steps(self) -> None:
        config = self._config
        signer = self._find()
        chain = self._key.config
        typer.echo(printable(f"Stopped signing for {chain.chain_id}, so that {signer.name} can continue:"))
        typer.echo(printable(f"  key     {signer.key}\n  state   {signer.state}"))
        if isinstance(signer, LocalNode):
            typer.echo(printable(f"  config  {signer.config}, without a remote signer"))
            start = "Restart the node, which has started too early" if signer.processes else "Start the node"
            steps = [f"{start}. If a flag or a variable sets the signer's address too, remove that first."]
        else:
            # Another replica or a relay would take the node's connection from tmkms.
            is_direct = {*map(dialable, signer.chain.nodes)} == {*map(str, chain.validator_addrs)}
            steps = [] if is_direct and len(config.peers) == 1 else [_free_node_step(signer)]
            steps.append("Enable its service again, and start tmkms.")
            if signer.depends_on_working_directory:
                steps[-1] += "\nUse the same working directory as before, because that is where it finds its state."
        if len(chain.validator_addrs) > 1:
            steps.insert(0, "Disable every other node of this validator, because two signers can double-sign.")
        steps.append(f"Once a block has the validator's vote, {retirement(config, chain.chain_id)}.")
        print_steps(map(printable, steps))


def _free_node_step(tmkms: LocalTmkms) -> str:
    addresses = " or ".join(tmkms.chain.nodes)
    return (
        "Stop the chain's relays, and keep the other replicas from dialing the node.\n"
        f"Start the node with a priv_validator_laddr at which tmkms reaches it: {addresses}"
    )
