"""Before a reclaim, take the key from the signer to which an export has returned it, as the cutover did."""

from pathlib import Path

import typer

from cmkms.cli.migration.local_node import LocalNode
from cmkms.cli.migration.old_signer import OldSigner, name_processes
from cmkms.cli.migration.signer_search import find_signer
from cmkms.cli.terminal import printable
from cmkms.config.cutover_record import latest_record
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.core.errors import OperatorError
from cmkms.core.votes.names import KeyId, chain_of


def take_key_back(home: Home, key_id: KeyId, pub_key: bytes) -> None:
    """Set the key of the home's old signer aside, if there is one. Raises OperatorError if that signer is running."""
    record = latest_record(home, key_id)
    if record is None or is_missing(Path(record.config)) or is_missing(Path(record.state)):
        return  # It has been removed, so there is only the operator's word.
    try:
        signer = find_signer(Path(record.config), home, chain_of(key_id))
    except OperatorError as error:
        raise OperatorError(
            f"{error}. If that signer is gone for good, delete {home.former_signer_file(key_id)}"
        ) from None
    _require_stopped(signer, pub_key)
    if not signer.holds_key(signer.key, pub_key):
        return
    signer.set_key_aside(pub_key)
    try:
        # It may have started just before it lost its key.
        _require_stopped(find_signer(signer.config, home, chain_of(key_id)), pub_key)
    except OperatorError:
        signer.put_key_back(pub_key)
        raise
    typer.echo(printable(f"The old key is now {signer.key_aside}, so {signer.name} cannot sign with it."))
    if isinstance(signer, LocalNode) and not signer.settings.signer_laddr:
        typer.echo(printable(f"Set the signer's address in {signer.config} again before you start the node."))


def _require_stopped(signer: OldSigner, pub_key: bytes) -> None:
    if pids := [process.pid for process in signer.signing(pub_key)]:
        raise OperatorError(
            f"{signer.name} is running ({name_processes(pids)}), and may be signing with this key. Nothing was "
            f"changed. Stop {signer.name}, and run this command again"
        )
