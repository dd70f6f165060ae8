"""Export a key and its last sign state in another signer's format."""

import json
from base64 import b64encode
from enum import StrEnum
from shlex import quote
from typing import Final

from cmkms.config.model import NodeConfig
from cmkms.core.errors import OperatorError
from cmkms.core.votes.hrs import HRS, NEVER, Step, end_of
from cmkms.core.votes.signbytes import parse_sign_bytes
from cmkms.core.votes.values import NIL_BLOCK
from cmkms.keys.ed25519 import GROUP_ORDER, SEED_BYTES
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.state_file import SignState, render_state


class ExportFormat(StrEnum):
    """A signer that cmkms can export to."""

    TMKMS = "tmkms"
    HORCRUX = "horcrux"
    COSMOS_KMS = "cosmos-kms"
    COMETBFT = "cometbft"


STATE_DESTINATIONS: Final = {
    ExportFormat.TMKMS: "to the path set as state_file in tmkms.toml",
    ExportFormat.HORCRUX: (
        "to state/{chain}_priv_validator_state.json in the home directory of a Horcrux single signer. In threshold "
        "mode, run `horcrux state import {chain} < FILE` on every cosigner instead"
    ),
    ExportFormat.COSMOS_KMS: "to state/{chain}.json in the cosmos/kms home directory",
    ExportFormat.COMETBFT: "to data/priv_validator_state.json in the node's home directory",
}

_TMKMS_END_OF_ROUND: Final = 3
"""A step after the precommit, so that tmkms refuses the whole round as a regression, and nothing in the next one."""

EXPORT_WARNING: Final = (
    "Warning: a key that is generated as shares may never be able to leave cmkms. Only half of such keys fit tmkms "
    "0.15, and none fits the priv_validator_key.json of CometBFT and other signers. To keep those options, split a "
    "whole key instead (see docs/KEYS.md)."
)
"""Whether a key fits tmkms depends on the secret itself (see `key_for_tmkms`), so no replica can know."""
EXPORT_NOTE: Final = (
    "if this key was generated as shares, only cmkms is sure to accept it; tmkms accepts half of such keys"
)


def retirement(config: NodeConfig, chain_id: str) -> str:
    """Say how to take an exported chain off the replicas."""
    if len(config.chain_ids) > 1:
        return (
            f"run `cmkms chain remove {quote(chain_id)}` on every replica, and leave them running for the other chains"
        )
    return "stop every replica and delete its key"


def key_for_tmkms(key: Ed25519ScalarKey) -> bytes | None:
    """Encode a key as a seedless softsign key (base64 of scalar and prefix), or return None if that is impossible.

    tmkms clamps the scalar: it clears the lowest three bits and sets the second-highest (RFC 8032, section 5.1.5). A
    scalar derived from a seed is always congruent to a clamped value modulo the group order, but only half of all other
    scalars are.
    """
    scalar = int.from_bytes(key.scalar(), "little")
    for congruent in range(scalar, 2**255, GROUP_ORDER):
        is_clamped = congruent >= 2**254 and congruent % 8 == 0
        if is_clamped:
            return b64encode(congruent.to_bytes(SEED_BYTES, "little") + key.expose_secret()[SEED_BYTES:])
    return None


def render_for(signer: ExportFormat, state: SignState) -> bytes:
    """Return a state file with which `signer` signs nothing new at or below `state`, and everything above it.

    Raises OperatorError if the signer's format cannot express that.
    """
    match signer:
        case ExportFormat.TMKMS:
            return _tmkms(state)
        case ExportFormat.HORCRUX:
            # `horcrux state import` reads only the height, round and step, and a single signer would misread
            # CometBFT's hexadecimal sign-bytes as base64.
            return render_state(SignState(state.hrs))
        case _:
            return render_state(state)


def _tmkms(state: SignState) -> bytes:
    """Render a tmkms state file, in which steps are numbered from 0.

    At the stored step, tmkms signs the stored block again, and at the round's later steps it signs no other block.
    Without the block, a file can therefore block a whole round, but not a part of one.
    """
    hrs = state.hrs
    block = NIL_BLOCK
    if state.sign_bytes is not None:
        block = parse_sign_bytes(state.sign_bytes).block_id
        step = int(hrs.step) - 1
    elif hrs.step is Step.PRECOMMIT:
        step = _TMKMS_END_OF_ROUND
    elif hrs.step is Step.NONE:  # Nothing is signed in this round yet.
        hrs = HRS(hrs.height, hrs.round - 1, Step.PRECOMMIT) if hrs.round else end_of(max(hrs.height - 1, 0))
        step = 0 if hrs == NEVER else _TMKMS_END_OF_ROUND
    else:
        raise OperatorError(
            f"a tmkms state file cannot express the {hrs.words}, because the guards do not know which block it was "
            f"for. If the chain can advance without this key, pass --above {hrs.height}. Otherwise, let the node sign "
            "another block first"
        )
    parts = {"total": block.part_set_header.total, "hash": block.part_set_header.hash.hex().upper()}
    block_id = {"hash": block.hash.hex().upper(), "parts": parts}
    fields = {"height": str(hrs.height), "round": str(hrs.round), "step": step, "block_id": block_id}
    return json.dumps(fields, separators=(",", ":")).encode()
