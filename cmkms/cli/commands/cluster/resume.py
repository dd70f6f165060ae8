"""`cmkms cluster activate` on a chain that is already active: reclaim the key, and catch up with another signer.

Scripts repeat the command after a timeout, so it never confirms that a height is unsigned.
"""

from contextlib import suppress
from pathlib import Path
from shlex import quote

import typer

from cmkms.cli.commands.cluster.activation_options import ActivationOptions
from cmkms.cli.commands.cluster.pending_chains import ask_history
from cmkms.cli.commands.cluster.starting_point import (
    last_signature,
)
from cmkms.cli.commands.cluster.verdicts import held_chains, print_verdicts
from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.key_lock import key_lock
from cmkms.cli.migration.dialing import start_dialing
from cmkms.cli.migration.take_back import take_key_back
from cmkms.cli.replica_client import ON_A_SECOND_REPLICA, ReplicaClient, home_at
from cmkms.cli.terminal import confirm_by_chain_id
from cmkms.config.home import Home
from cmkms.core.errors import OperatorError
from cmkms.core.files import write_durably
from cmkms.keys.state_file import SignState, render_state
from cmkms.replica.control.replies import (
    KeyHistory,
)
from cmkms.replica.control.requests import (
    ReclaimKey,
)


def resume_active_chain(
    replica: ReplicaClient, history: KeyHistory, options: ActivationOptions, deadline: Deadline
) -> None:
    """Reclaim an exported key, and raise the guards if another signer has used the key."""
    is_reclaim = history.is_exported
    home = home_at(options.home)
    if is_reclaim:
        with key_lock(home):  # An export may still be returning the key.
            history = _reclaim_key(home, replica, history, deadline, options.confirm)
    if home.no_dialing_marker(history.key_id).exists():  # An export to tmkms has left the node to it.
        start_dialing(home, history.key_id)
    state = None
    if options.source:
        history, state = _read_state(replica, history, options.source)
    chain = history.chain_id
    last = history.highest_vote
    if options.above is not None and options.above > last:
        raise OperatorError(
            f"chain {chain} is already active, at {last.words}, and --above has no effect on an active chain. If "
            "another signer has used the key since, pass its state with --from"
        )

    if state is not None and state.hrs > last:
        _raise_guards(replica, history, state, options.source[0], deadline)
    elif is_reclaim:
        typer.echo(f"done: reclaimed the key for {chain}")
    else:
        typer.echo(f"chain {chain} is already active, at {last.words}; nothing was changed")
    print_verdicts(held_chains(options.home, {chain}))


def _raise_guards(
    replica: ReplicaClient, history: KeyHistory, state: SignState, source: str, deadline: Deadline
) -> None:
    """Raise the guards to another signer's later `state`, which was read from the path `source`."""
    chain = history.chain_id
    discrepancy = (
        f"this cluster last signed {history.highest_vote.words}, but another signer has signed {state.hrs.words}"
    )
    if state.signature is None:
        raise OperatorError(
            f"{discrepancy}. The file contains no signature to prove this. Do not start a node yet. On each replica in "
            f"turn, stop it, run `cmkms state import {quote(chain)} {quote(source)}`, and start it again"
        )
    if history.requested_height > state.hrs.height + 1:
        raise OperatorError(
            f"{discrepancy}. This state is out of date, because the chain has a signature from this key at height "
            f"{history.requested_height - 1}. Do not start a node yet; copy the state again now that the other signer "
            "has stopped"
        )
    typer.echo(discrepancy)
    # The replica picks up the file, raises its guard and notifies its peers.
    file = Path(history.state_file)
    write_durably(file, render_state(state))

    def require_imported() -> KeyHistory:
        current = ask_history(replica, history.key_id, exact=True)
        if file.exists() or current.highest_vote < state.hrs:
            raise NotYetError(current.waiting_for or "some guards have not been raised yet")
        return current

    history = deadline.wait_for(require_imported, "Do not start a node until this succeeds")
    typer.echo(f"done: {', '.join(history.signers)} will continue from there")


def _read_state(replica: ReplicaClient, in_use: KeyHistory, source: list[str]) -> tuple[KeyHistory, SignState]:
    """Read the other signer's state and identify the key that signed it.

    That may not be the key in use here, because the other signer may have completed a rotation.
    """
    try:
        return in_use, last_signature(in_use, source).state
    except OperatorError:
        _in_use, *other_keys = replica.served_keys()
        for key in other_keys:
            with suppress(OperatorError):
                history = ask_history(replica, key.id, exact=True)
                return history, last_signature(history, source).state
        raise


def _reclaim_key(
    home: Home, replica: ReplicaClient, history: KeyHistory, deadline: Deadline, confirm: str | None
) -> KeyHistory:
    """Resume signing after the state was exported or a conflicting signer was detected."""
    if history.is_taken:
        typer.echo("another signer was detected using this key", err=True)
        hold = "that another signer triggered"
    else:
        typer.echo("this key was exported to another signer", err=True)
        hold = "on the exported key"
    purpose = f"lift the hold {hold} and resume signing, confirming that every other signer is permanently stopped"
    confirm_by_chain_id(history.key_id, confirm, purpose)
    take_key_back(home, history.key_id, bytes.fromhex(history.pub_key))
    # The replica refuses until a quorum is connected, which takes a moment after a start.
    needs_second_replica = deadline.wait_for(lambda: replica.call(ReclaimKey())).needs_second_replica

    def require_reclaimed() -> KeyHistory:
        current = ask_history(replica, history.key_id)
        if current.is_exported:
            raise NotYetError(
                ON_A_SECOND_REPLICA if needs_second_replica else ("some replicas have not been notified yet")
            )
        return current

    return deadline.wait_for(require_reclaimed)
