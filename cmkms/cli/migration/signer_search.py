"""Find the node or tmkms that an operator has named, as it is now."""

from pathlib import Path

from cmkms.cli.migration.local_node import LocalNode
from cmkms.cli.migration.local_tmkms import LocalTmkms
from cmkms.cli.migration.old_signer import USE_IMPORT
from cmkms.cli.migration.sources import find_signers, node_configs_in
from cmkms.config.cutover_record import record_about
from cmkms.config.home import Home
from cmkms.core.errors import OperatorError

type LocalSigner = LocalNode | LocalTmkms


def find_signer(path: Path, home: Home | None = None, chain_id: str | None = None) -> LocalSigner:
    """Return the signer that is configured at `path`, or raise OperatorError unless it is a node or tmkms.

    Args:
        path: A configuration file, or a directory that has one.
        home: The home that may remember this signer.
        chain_id: The chain to select, if tmkms serves several. A node is identified by its key instead.
    """
    found = find_signers(node_configs_in(path) or [path])
    if not any(chain.node or chain.tmkms for chain in found):
        raise OperatorError(f"{path} is neither a node's configuration nor a tmkms.toml; {USE_IMPORT}")
    chains = [chain for chain in found if chain_id is None or chain.id in {None, chain_id}]
    files = dict.fromkeys(str(chain.home) for chain in chains)
    if len(files) > 1:
        raise OperatorError(f"{path} has several configurations: {', '.join(files)}. Name the one that is in use")
    if len(chains) > 1:
        raise OperatorError(f"{path} serves several chains, and stopping it interrupts them all; {USE_IMPORT}")
    for chain in chains:
        if chain.node is not None:
            return LocalNode(chain, chain.node)
        if chain.tmkms is not None:
            record = None if home is None else record_about(home, chain.home)
            return LocalTmkms(chain, chain.tmkms, {} if record is None else record.learned_paths)
    raise OperatorError(f"{path} is not configured for chain {chain_id}. Nothing was changed")
