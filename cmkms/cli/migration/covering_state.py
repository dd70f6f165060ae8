"""Apply `keys/export_rule.py` to the state of guards that have stopped, and explain the result to the operator."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from shlex import quote

from msgspec import Struct

from cmkms.cli.migration.chain_view import view_chain
from cmkms.core.votes.hrs import end_of
from cmkms.keys.export_rule import Cover, Doubt, DoubtKind, cover
from cmkms.keys.state_file import SignState
from cmkms.replica.home.key_loading import LoadedKey


class FinalState(Struct, frozen=True):
    """The highest state among the stopped guards, and their doubt. For the other fields, see `ExportReply`."""

    last: SignState
    doubt: Doubt
    sentries: Collection[str] | None = None
    latest_block: int = 0


class CoveringState(Struct, frozen=True):
    """The state to export. If `is_raised`, it blocks more than the guards have recorded."""

    state: SignState
    is_raised: bool = False
    warnings: tuple[str, ...] = ()


def covering_state(keys: Sequence[LoadedKey], final: FinalState) -> CoveringState:
    """Return the state to export for a chain's keys. Only if there is a doubt does this query `rpc`."""
    last = final.last
    if final.doubt.kind is DoubtKind.NONE:
        return CoveringState(last)
    height = final.latest_block + 1 if final.latest_block else 0
    covered = cover(last.hrs, final.doubt, view_chain(keys, final.sentries, height))
    is_raised = covered.blocked > last.hrs
    state = SignState(covered.blocked) if is_raised else last

    warnings: list[str] = []
    if is_raised or not covered.is_proven:
        is_restore = final.doubt.kind is DoubtKind.LOST_VOTES
        cause = "a reboot or a long stop looks like a restore" if is_restore else "another signer has had the key"
        extent = f" The file therefore blocks {_extent(state)}." if is_raised else ""
        warnings.append(f"WARNING: the key may have signed more than the guards recorded, because {cause}.{extent}")
    return CoveringState(state, is_raised, (*warnings, *_advice(keys[0].config.chain_id, covered)))


def _extent(state: SignState) -> str:
    hrs = state.hrs
    return hrs.words if hrs == end_of(hrs.height) else f"everything up to the {hrs.words}"


def _advice(chain_id: str, covered: Cover) -> tuple[str, ...]:
    if covered.is_proven:
        return ()
    if not covered.awaits_block:
        left_open = (
            "The file leaves the next vote open, because the chain may be unable to advance without this key. If it "
            "can advance, wait for a new block before you start the next signer. Otherwise, start that signer only if "
            "the key has signed nothing that the file does not cover, or the validator can double-sign."
        )
        return (left_open,)
    wait = (
        "The key may have signed later heights too. Do not start the next signer until the chain has committed a new "
        f"block above height {covered.blocked.height}."
    )
    if_halted = (
        "If the chain is halted waiting for this validator, reclaim the key with `cmkms cluster activate "
        f"{quote(chain_id)}`. Only if the key has signed nothing at the chain's height or above, run `cmkms chain "
        f"allow-height {quote(chain_id)} HEIGHT`, and export again."
    )
    return wait, if_halted
