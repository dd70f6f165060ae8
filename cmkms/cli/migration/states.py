"""Read a key's last sign state from another signer's files."""

import json
from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import Struct

from cmkms.cli.migration.keys import narrow_to, public_key_of
from cmkms.cli.migration.signers import SHARE_STATE, ForeignChain
from cmkms.cli.migration.sources import explain_denied, find_chains, parse_document, read_text
from cmkms.config.cutover_record import set_aside_path
from cmkms.config.files import is_missing
from cmkms.core.errors import OperatorError
from cmkms.core.files import read_bounded
from cmkms.core.votes.hrs import NEVER
from cmkms.core.votes.names import KeyId
from cmkms.keys.state_file import MAX_STATE_FILE_BYTES, SignState, parse_state
from cmkms.keys.types import signed_by

_OTHERWISE: Final = "if you do not have the latest state, use --above HEIGHT"


class LastSignature(Struct, frozen=True):
    """The highest state that was found, and the file it came from."""

    state: SignState
    where: str
    is_proven: bool
    """Whether a signature in the file, or the key next to it, proves which key it belongs to."""


@explain_denied()
def read_last_signature(paths: Sequence[Path], key_id: KeyId, pub_key: bytes) -> LastSignature:
    """Return the last signature that another, stopped signer made with `pub_key` on a chain.

    `paths` may be state files or anything that `cmkms import` reads; the private key is not required. The returned HRS
    is `NEVER` if every file is at height 0, which proves nothing.

    Raises:
        OperatorError: If there is no state, if a state is corrupt or belongs to another key, or if the signer keeps its
            state in more homes than were given.
    """
    homes_of_chain = [narrow_to(chain, pub_key) for chain in find_chains(paths) if chain.id in {None, key_id}]
    if candidates := ambiguous_states(homes_of_chain):
        raise OperatorError(f"{describe_ambiguity(candidates)}; {_OTHERWISE}")
    sources = [chain for chain in homes_of_chain if not all(map(is_missing, chain.files.states))]
    if not sources:
        raise OperatorError(
            f"no state for chain {key_id!r} was found in {', '.join(map(str, paths))}. Specify the state file; "
            f"{_OTHERWISE}"
        )
    _require_enough_homes(sources)
    keys = {path: _key_at(path, chain, pub_key) for chain in sources for path in chain.files.keys}
    _require_our_key(keys, pub_key)

    state, where = last_signature_of(sources, key_id, partial(signed_by, pub_key))
    is_key_beside_every_state = all(chain.files.keys for chain in sources) and None not in keys.values()
    return LastSignature(state, where, is_proven=state.signature is not None or is_key_beside_every_state)


def _key_at(path: Path, chain: ForeignChain, pub_key: bytes) -> bytes | None:
    """Return the public key to which a state belongs. If ours has been set aside, the file itself is only a dummy."""
    is_set_aside = public_key_of(set_aside_path(path), chain, pub_key) == pub_key
    return pub_key if is_set_aside else public_key_of(path, chain, pub_key)


def _require_enough_homes(sources: Sequence[ForeignChain]) -> None:
    home_counts = Counter(chain.signer for chain in sources)
    for chain in sources:
        if home_counts[chain.signer] < chain.homes_needed:
            raise OperatorError(
                f"{chain.home}: not every home of {chain.signer} records the last signed height. Specify "
                f"{chain.homes_needed} homes that include their states; {_OTHERWISE}"
            )


def _require_our_key(keys: dict[Path, bytes | None], pub_key: bytes) -> None:
    """Raise OperatorError if a key file has a public key other than `pub_key`. An unreadable one has None."""
    for path, key in keys.items():
        if key is not None and key != pub_key:
            theirs = b64encode(key).decode()
            ours = b64encode(pub_key).decode()
            raise OperatorError(
                f"{path} is a different key (public key {theirs}) from this cluster's ({ours}), so the state next to "
                f"it does not apply. Specify the state for this cluster's key; {_OTHERWISE}"
            )


def ambiguous_states(sources: Sequence[ForeignChain]) -> list[Path]:
    """Return the conflicting candidates for the state file, unless the operator has named one."""
    if any(chain.is_state_file for chain in sources):
        return []
    return [*chain.files.candidate_states for chain in sources]


def describe_ambiguity(candidates: Sequence[Path]) -> str:
    return (
        f"{' and '.join(map(str, candidates))} differ, and either could be the signer's state. Specify the correct file"
    )


@explain_denied()
def last_signature_of(
    sources: list[ForeignChain], key_id: KeyId, verify: Callable[[bytes, bytes], bool]
) -> tuple[SignState, str]:
    """Return the highest state in these homes and its file, raising OperatorError if any state is corrupt."""
    files = [*chain.files.states for chain in sources]
    states = {path: read_state_file(path, key_id, verify) for path in files if not is_missing(path)}
    if not states:
        return SignState(NEVER), "there is no state file"
    # At the same HRS, prefer a state that records what was signed.
    path = max(states, key=lambda file: (states[file].hrs, states[file].sign_bytes is not None))
    last = states[path]
    if last.hrs == NEVER:
        return last, f"{path} is at height 0, so it does not show what has been signed"
    signed_at_last = {state.sign_bytes for state in states.values() if state.hrs == last.hrs and state.sign_bytes}
    if len(signed_at_last) > 1:
        # The states disagree about what was signed at this HRS, so block it.
        last = SignState(last.hrs)
    return last, str(path)


def read_state_file(path: Path, key_id: KeyId, verify: Callable[[bytes, bytes], bool]) -> SignState:
    """Read one state file of any signer, raising OperatorError if it is corrupt or not this key's."""
    content = read_bounded(path, MAX_STATE_FILE_BYTES)
    document = parse_document(read_text(path)) or {}
    if "last_height" in document:
        # No node requests this legacy format's sign-bytes any more, so use only the height, round and step.
        content = json.dumps({name: document.get(f"last_{name}") for name in ("height", "round", "step")}).encode()
    if not path.name.endswith(SHARE_STATE):
        return parse_state(content, str(path), key_id, verify)
    # A partial signature cannot be verified, but it may have contributed to a complete one.
    return SignState(parse_state(content, str(path), key_id, lambda _bytes, _signature: True).hrs)
