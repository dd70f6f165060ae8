"""`cmkms state export`: stop signing for a chain, and write the state file from which another signer continues.

The next signer signs whatever is above that file, so the file must cover every vote by the key. Either the guards know
such a bound (`replica/key/export_status.py`), or the operator names one, or the command refuses. Everything that can
be checked is checked before the guards stop, because from then on they can no longer vouch for the key.
"""

import os
import secrets
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Annotated, Final

import typer
from msgspec.structs import replace

from cmkms.cli.chain_keys import load_keys
from cmkms.cli.deadline import Deadline, NotYetError, settled
from cmkms.cli.key_lock import key_lock
from cmkms.cli.migration.export import STATE_DESTINATIONS, ExportFormat, render_for, retirement
from cmkms.cli.migration.hand_back import OPERATOR_SECONDS, HandBack
from cmkms.cli.open_chains import client_for_open_chain
from cmkms.cli.options import HomeDir, OnlyChain, flag
from cmkms.cli.terminal import printable
from cmkms.common.background import in_background
from cmkms.config.home import HomeLockedError
from cmkms.config.load import load_config
from cmkms.config.value_sources import Flags
from cmkms.core.errors import AlreadyThereError, DiskError, OperatorError
from cmkms.core.files import create_durably, remove_durably
from cmkms.core.guard.observation import ChainObservation, VoteObservation
from cmkms.core.votes.hrs import MAX_HEIGHT, Step, end_of
from cmkms.core.votes.names import signs_for
from cmkms.keys.state_file import SignState
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc_observer import RpcObserver
from cmkms.replica.control.client import NotRunningError
from cmkms.replica.control.replies import ExportDoubt, ExportStatus
from cmkms.replica.control.requests import ExportKey, GetExportStatus
from cmkms.replica.home import guard_recovery
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.home.offline_export import stopped_replica

_EXPORT_SECONDS: Final = 10.0
"""Timeout for the node to disconnect, and then for the peers to stop signing, which normally takes 0.2 s."""
_SETTLE_SECONDS: Final = 1.0
"""How long a doubt may last before the export is refused. Reports that end it may be on their way."""

_NOTHING_EXPORTED: Final = "Nothing was exported"
_SIGN_FIRST: Final = "Start the replicas and the node, let them sign a vote, stop the node and export again"
_RECLAIM_FIRST: Final = (
    "Use that signer's own state file, or stop it permanently and reclaim the key with `cmkms cluster activate {chain}`"
)
_DOUBTS: Final = {
    ExportDoubt.TAKEN: ("another signer was detected using the key", _RECLAIM_FIRST),
    ExportDoubt.EXPORTED: ("the key has already been exported to another signer", _RECLAIM_FIRST),
    ExportDoubt.OTHER_SIGNER: ("another signer has had the key", _SIGN_FIRST),
    ExportDoubt.LOST_VOTES: ("to a guard, a reboot or a long stop looks like a restore from a backup", _SIGN_FIRST),
}
"""The cause of each doubt, and how to end it."""


def export(
    chain: OnlyChain = None,
    home: HomeDir = None,
    to: Annotated[
        str,
        flag("--to SIGNER", "A node's home or a tmkms.toml, or a format: tmkms, horcrux, cosmos-kms or cometbft."),
    ] = ExportFormat.COMETBFT.value,
    out: Annotated[Path | None, flag("--out FILE", "Write to a new file instead of standard output.")] = None,
    above: Annotated[
        int | None,
        flag("--above HEIGHT", "Confirm that the key has signed nothing above this height.", min=1),
    ] = None,
) -> None:
    """Export the last sign state and stop signing, to move to another signer.

    If --to names a node's home or a tmkms.toml on this machine, the command says when to stop and start what, and gives
    that signer its key, its state and its settings back.

    With a format, first check that the other signer can use the key; with key shares, run `cmkms shares combine`. Then
    stop each node, and leave the replicas running. One file covers the whole cluster. After an export, the replicas
    sign nothing for this chain, but keep signing for any others. Only if the other signer is permanently stopped or was
    never started, run `cmkms cluster activate` to reclaim the key.

    If the key may have signed more than the guards know, as after a reboot or an earlier export, this command refuses
    and changes nothing. With --above, it exports the end of that height instead. If the height is too low, the
    validator can double-sign.
    """
    in_use, *other_keys = load_keys(home, chain, all_keys=True)
    keys = [in_use, *(key for key in other_keys if guard_recovery.may_have_been_active(key.files))]
    for key in keys:
        guard_recovery.refuse_export(key.files)
    _require_creatable(out)
    if above is not None:
        _require_not_contradicted(keys, above)

    with key_lock(in_use.files.home):
        if to not in list(ExportFormat):
            _hand_back(home, keys, _signer_path(to, out), above)
            return
        signer = ExportFormat(to)
        handover = _Handover(in_use.config.chain_id, signer, partial(_write, signer, out), above)
        try:
            state = handover.from_stopped_replica(keys)
        except HomeLockedError:
            state = handover.from_running_replicas(home, Deadline(_EXPORT_SECONDS), partial(_require_creatable, out))
    _print_next_steps(keys, state, signer)


def _signer_path(to: str, out: Path | None) -> Path:
    path = Path(to).expanduser()
    if not path.exists():
        raise OperatorError(
            f"--to {quote(to)}: expected a node's home, a tmkms.toml or one of {', '.join(ExportFormat)}. To name "
            "an output file, use --out"
        )
    if out is not None:
        raise OperatorError("--out: the state goes into the signer's own file if --to is a path; omit this option")
    return path


def _write(signer: ExportFormat, out: Path | None, state: SignState) -> None:
    content = render_for(signer, state)
    if out is None:
        typer.echo(content.decode(), nl=False)
    else:
        create_durably(out, content)
        typer.echo(f"Wrote {out}", err=True)


def _hand_back(home: str | None, keys: Sequence[LoadedKey], path: Path, above: int | None) -> None:
    """Export into the files of the signer that is configured at `path`."""
    key = keys[0]
    back = HandBack(path, load_config(Flags(home=str(key.files.home.path)), os.environ), key)
    handover = _Handover(key.config.chain_id, back.signer.format, back.install, above)
    with suppress(NotRunningError):
        handover.require_no_doubt(home)  # Find that out before the validator starts to miss blocks.
    deadline = Deadline(OPERATOR_SECONDS)
    deadline.wait_for(back.require_ready, _NOTHING_EXPORTED)
    try:
        handover.from_stopped_replica(keys)
    except HomeLockedError:
        with back.releasing_node():
            handover.from_running_replicas(home, deadline, back.require_still_ready)
    back.print_next_steps()


class _Handover:
    """One export, from the first check until the file is written. Both ways of running it return the file's state."""

    def __init__(
        self, chain_id: str, signer: ExportFormat, write: Callable[[SignState], None], above: int | None
    ) -> None:
        self._chain_id = chain_id
        self._signer = signer
        self._write = write
        self._above = above

    def from_stopped_replica(self, keys: Sequence[LoadedKey]) -> SignState:
        """Raises HomeLockedError if the replica is running."""
        with stopped_replica(keys) as replica:
            state = self._state_to_export(replica.status)
            with self._explaining_failure(state):
                replica.stop_signing()
                self._write(state)
        return state

    def require_no_doubt(self, home: str | None) -> None:
        """Raise OperatorError if the export would be refused even after the node has disconnected."""
        replica = client_for_open_chain(home, self._chain_id)
        status = settled(lambda: replica.call(GetExportStatus()), lambda now: now.doubt is not None, _SETTLE_SECONDS)
        if status.doubt is not None:
            self._state_to_export(replace(status, obstacle=None))

    def from_running_replicas(
        self, home: str | None, deadline: Deadline, require_ready: Callable[[], None]
    ) -> SignState:
        """`deadline` limits the wait for the nodes to disconnect. `require_ready` is the last check before the stop."""
        replica = client_for_open_chain(home, self._chain_id)
        settling = Deadline(_SETTLE_SECONDS)

        def stop_local_guards() -> SignState:
            status = replica.call(GetExportStatus())
            if status.doubt is not None and self._above is None and settling.remaining:
                raise NotYetError("waiting for the guards' reports")
            self._state_to_export(status)
            require_ready()
            # The replica checks again as it stops, so that nothing can change in between.
            return self._state_to_export(replica.call(ExportKey(despite_doubt=self._above is not None)))

        def require_stopped() -> SignState:
            status = replica.call(GetExportStatus())
            if not status.has_stopped:
                raise NotYetError(status.obstacle or "too few guards have stopped signing")
            return status.last

        state = deadline.wait_for(stop_local_guards, _NOTHING_EXPORTED)
        with self._explaining_failure(state):
            last = Deadline(_EXPORT_SECONDS).wait_for(require_stopped)
            if last.hrs > state.hrs:  # A peer accepted another vote before it stopped.
                state = last
            self._write(state)
        return state

    def _state_to_export(self, status: ExportStatus) -> SignState:
        """Return a state that covers every vote and that the file can express, or raise the reason there is none."""
        if status.obstacle is not None:
            raise NotYetError(status.obstacle)
        known = status.last.hrs
        if self._above is not None:
            if known.height > self._above:
                raise OperatorError(f"--above {self._above}: the guards cover {known.words}; specify a greater height")
            return SignState(end_of(self._above))
        if status.doubt is not None:
            cause, remedy = _DOUBTS[status.doubt]
            raise OperatorError(
                f"the guards have recorded {known.words}, but the key may have signed more, because {cause}. Nothing "
                f"was exported. {remedy.format(chain=quote(self._chain_id))}. If you know a height above which no "
                "signer has used the key, pass --above HEIGHT instead"
            )
        render_for(self._signer, status.last)
        return status.last

    @contextmanager
    def _explaining_failure(self, state: SignState) -> Generator[None]:
        """Tell the operator how to go on if the export fails, or is interrupted, after a guard may have stopped."""
        try:
            yield
        except BaseException:
            advice = (
                "The export is incomplete, so do not start the next signer. To finish it, run this command again with "
                f"--above {max(state.hrs.height, 1)}. To resume signing instead, run `cmkms cluster activate "
                f"{quote(self._chain_id)}`."
            )
            typer.echo(printable(advice), err=True)
            raise


def _require_creatable(out: Path | None) -> None:
    """Raise the error that creating `out` would, so that a bad path is reported before signing stops."""
    if out is None:
        return
    if os.path.lexists(out):
        raise AlreadyThereError(out)
    # Use another name, so that an interruption cannot leave something that passes for the exported state.
    probe = out.with_name(f".{out.name}.{secrets.token_hex(4)}")
    try:
        create_durably(probe, b"\n")
        remove_durably(probe)
    except DiskError as error:
        raise DiskError(f"{str(error).replace(probe.name, out.name)}. Nothing was exported") from error.__cause__


def _require_not_contradicted(keys: Sequence[LoadedKey], above: int) -> None:
    """Raise OperatorError if an endpoint in `rpc` shows a block, or a vote by one of the keys, above `above`."""
    if above > MAX_HEIGHT:
        raise OperatorError(f"--above {above}: no chain has such a height")
    queries = [in_background("rpc", partial(_height_shown, url, key, keys)) for key in keys for url in key.config.rpc]
    shown = max((query.result() for query in queries), default=0)
    if shown > above:
        raise OperatorError(
            f"--above {above}: the chain has reached height {shown}, and the key may have signed up to that point; "
            "specify a greater height"
        )


def _height_shown(url: str, key: LoadedKey, keys: Sequence[LoadedKey]) -> int:
    """Return the height of an endpoint's latest block or vote by `key`, or 0 if it is down or on another chain."""
    observer = RpcObserver(NodeRpc(url), key.config.id, key.key.address, {other.key.address for other in keys})
    # An endpoint shows only the votes at its own height, so ask about a height that it cannot have passed.
    observations = list(observer.show(MAX_HEIGHT))
    tips = [shown for shown in observations if isinstance(shown, ChainObservation)]
    if not tips or not signs_for(key.config.id, tips[-1].chain_id):
        return 0
    votes = [shown.voted for shown in observations if isinstance(shown, VoteObservation)]
    return max([tips[-1].newest, *(vote.height for vote in votes if vote is not None)])


def _print_next_steps(keys: Sequence[LoadedKey], state: SignState, signer: ExportFormat) -> None:
    """Tell the operator how to install the file. The key in use comes first in `keys`."""
    in_use = keys[0]
    chain_id = in_use.config.chain_id
    has_signature = state.signature is not None and signer is not ExportFormat.HORCRUX
    if not has_signature and state.hrs.step in {Step.PROPOSE, Step.PREVOTE}:
        unsigned = f"The file has no signature for the {state.hrs.words}, so the next signer cannot repeat it."
        typer.echo(unsigned, err=True)
    if any(key.config.is_rotated for key in keys):
        typer.echo(
            printable("The key has been rotated. Give the new signer the key that `cmkms key show` lists as signing."),
            err=True,
        )
    where = STATE_DESTINATIONS[signer].format(chain=quote(chain_id))
    config = load_config(Flags(home=str(in_use.files.home.path)), os.environ)
    typer.echo(
        printable(f"Copy the file {where}. Before you start that signer, {retirement(config, chain_id)}."), err=True
    )
