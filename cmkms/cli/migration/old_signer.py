"""The signer on this machine from which cmkms takes a key, or to which it returns one: a node, or tmkms.

Only these two can be cut over under guidance, because each keeps one key and its whole state in two files. A home
remembers its old signer for as long as a cutover is pending, which is from `init --from` until a block has
a vote by cmkms.
"""

import os
from collections.abc import Sequence
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from cmkms.cli.migration.keys import public_key_of
from cmkms.cli.migration.locations import set_aside_path
from cmkms.cli.migration.signers import ForeignChain, NodeSettings
from cmkms.cli.migration.sources import MAX_FILE_BYTES, find_chains
from cmkms.cli.migration.states import ambiguous_states, describe_ambiguity, read_state_file
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.core.errors import OperatorError
from cmkms.core.files import make_private_dir, read_bounded, remove_durably, rename_durably, user_name, write_durably
from cmkms.core.json_text import read_json_as
from cmkms.core.votes.hrs import HRS, NEVER
from cmkms.core.votes.names import KeyId
from cmkms.keys.state_file import SignState
from cmkms.keys.types import address_of, signed_by

_USE_IMPORT: Final = "use `cmkms import` instead (see docs/MIGRATING.md)"


class SignerKind(StrEnum):
    """The signers that cmkms can cut over from by itself. The values are stored."""

    NODE = "node"
    TMKMS = "tmkms"


class OldSigner(Struct, frozen=True):
    """The files of a node that signs with a local key, or of tmkms. The paths are absolute.

    Attributes:
        activated_at: The chain's latest block when cmkms took over, or 0 if it has not yet.
        last_vote: The old signer's last vote at that time.
    """

    kind: SignerKind
    config: str
    key: str
    state: str
    activated_at: int = 0
    last_vote: HRS = NEVER

    @property
    def name(self) -> str:
        return "the node" if self.kind is SignerKind.NODE else "tmkms"

    @property
    def key_aside(self) -> Path:
        return set_aside_path(Path(self.key))

    def node_settings(self) -> NodeSettings:
        """Read the node's configuration as it is now."""
        settings = find_chains([Path(self.config)])[0].node
        if settings is None:
            raise OperatorError(f"{self.config} is no longer a node's configuration")
        return settings

    def require_writable(self, *files: str) -> None:
        """Raise OperatorError unless this user can replace these files, so that no command fails halfway."""
        for directory in (Path(file).parent for file in files):
            if not os.access(directory, os.W_OK | os.X_OK):
                raise OperatorError(
                    f"user {user_name(os.geteuid())} cannot write to {directory}. Nothing was changed. Run cmkms as "
                    f"the user that runs {self.name}, or migrate by hand as in docs/MIGRATING.md"
                )

    def holds_key(self, path: Path, pub_key: bytes) -> bool:
        """Return True if `path`, which is one of this signer's key files, has the private half of `pub_key`."""
        return public_key_of(path, ForeignChain(self.name, Path(self.config)), pub_key) == pub_key

    def set_key_aside(self, pub_key: bytes) -> None:
        """Rename the validator's key file, so that the signer cannot sign if it starts. A node's dummy key stays."""
        if self.holds_key(Path(self.key), pub_key):
            _rename_keeping_target(Path(self.key), self.key_aside, same_key=self.holds_key(self.key_aside, pub_key))

    def put_key_back(self, pub_key: bytes) -> None:
        """Undo `set_key_aside`."""
        if not self.holds_key(Path(self.key), pub_key):
            _rename_keeping_target(self.key_aside, Path(self.key), same_key=False)

    def require_key(self, pub_key: bytes) -> None:
        """Raise OperatorError unless the signer has the validator's key, or `put_key_back` can give it that key."""
        if not any(self.holds_key(path, pub_key) for path in (Path(self.key), self.key_aside)):
            raise OperatorError(
                f"{self.name} does not have the key of validator {address_of(pub_key)}. Nothing was changed. Put that "
                f"key at {self.key_aside}, where it cannot sign yet, and run this command again"
            )


def read_state(file: Path, key_id: KeyId, pub_key: bytes) -> SignState:
    """Return a signer's last vote, which is `NEVER` if its state file is missing or has been reset."""
    return SignState(NEVER) if is_missing(file) else read_state_file(file, key_id, partial(signed_by, pub_key))


def _rename_keeping_target(old: Path, new: Path, *, same_key: bool) -> None:
    """Rename a key file. Another key at `new` is probably a node's dummy, but it is kept in case it is not."""
    if os.path.lexists(new) and not same_key:
        rename_durably(new, new.with_name(f"{new.name}.unused-{os.urandom(4).hex()}"))
    rename_durably(old, new)


def old_signer_of(chain: ForeignChain) -> OldSigner:
    """Return a chain's signer, or raise OperatorError unless it is a node or tmkms with one key file."""
    keys: Sequence[Path] = chain.files.keys if chain.node is None else chain.node.keys
    if chain.node is None and chain.signer != SignerKind.TMKMS:
        raise OperatorError(f"{chain.home} is neither a node's configuration nor a tmkms.toml; {_USE_IMPORT}")
    if chain.devices or len(keys) != 1:
        raise OperatorError(f"{chain.home} does not name exactly one key file for {chain.id}; {_USE_IMPORT}")
    if candidates := ambiguous_states([chain]):
        raise OperatorError(f"{describe_ambiguity(candidates)} in {chain.home}")
    if len(chain.files.states) != 1:
        raise OperatorError(f"{chain.home} matches several state files; {_USE_IMPORT}")
    kind = SignerKind.TMKMS if chain.node is None else SignerKind.NODE
    config, key, state = (str(path.absolute()) for path in (chain.home, keys[0], chain.files.states[0]))
    return OldSigner(kind, config, key, state)


def only_chain(path: Path, chains: Sequence[ForeignChain]) -> ForeignChain:
    """Return the one chain that was found at `path`, or raise OperatorError."""
    files = dict.fromkeys(str(chain.home) for chain in chains)
    if len(files) > 1:
        raise OperatorError(f"{path} has several configurations: {', '.join(files)}. Name the one that is in use")
    if len(chains) > 1:
        raise OperatorError(f"{path} serves several chains, and stopping it interrupts them all; {_USE_IMPORT}")
    return chains[0]


# ---------------------------------------------------------------------------------------------- what a home remembers


def remember(home: Home, key_id: KeyId, signer: OldSigner) -> None:
    """Record that a cutover from `signer` is pending."""
    file = home.old_signer_file(key_id)
    make_private_dir(file.parent)
    write_durably(file, msgspec.json.format(msgspec.json.encode(signer)) + b"\n")


def recall(home: Home, key_id: KeyId) -> OldSigner | None:
    """Return the signer from which a cutover is pending, if any."""
    file = home.old_signer_file(key_id)
    if is_missing(file):
        return None
    try:
        return read_json_as(read_bounded(file, MAX_FILE_BYTES), OldSigner)
    except ValueError:
        raise OperatorError(f"{file} is damaged; delete it, and cut over as in docs/INSTALL.md#cut-over") from None


def forget(home: Home, key_id: KeyId) -> None:
    remove_durably(home.old_signer_file(key_id))
    home.old_state_file(key_id).unlink(missing_ok=True)
