"""Give a node or tmkms on this machine everything that it needs to sign again after an export.

The signer has to be unable to sign until its state covers every vote by cmkms. Its state file is therefore written
before its key returns, and a node keeps `priv_validator_laddr` until both are in place.
"""

import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import typer

from cmkms.cli.migration.dialing import start_dialing, stop_dialing
from cmkms.cli.migration.export import ExportFormat, render_for, retirement
from cmkms.cli.migration.old_signer import OldSigner, SignerKind, old_signer_of, only_chain, read_state
from cmkms.cli.migration.signers import dialable
from cmkms.cli.migration.sources import find_chains, read_text
from cmkms.cli.migration.tmkms_process import running_tmkms
from cmkms.cli.terminal import print_steps, printable
from cmkms.config.home import Home
from cmkms.config.model import ChainConfig, NodeConfig
from cmkms.config.writing import with_top_level_values, write_config
from cmkms.core.errors import OperatorError
from cmkms.core.files import write_durably
from cmkms.core.votes.names import KeyId, chain_of
from cmkms.keys.state_file import SignState


class HandBack:
    """The return of one key to the signer that is configured at `path`.

    Creating it raises OperatorError if that signer could not use the key, and changes nothing.
    """

    def __init__(self, path: Path, home: Home, key_id: KeyId, pub_key: bytes) -> None:
        self._home = home
        self._key_id = key_id
        self._pub_key = pub_key
        chain_id = chain_of(key_id)
        # A node's genesis file may be out of date or too large to read, so its key identifies it instead.
        chains = [chain for chain in find_chains([path]) if chain.node is not None or chain.id in {None, chain_id}]
        if not chains:
            raise OperatorError(f"{path} is not configured for chain {chain_id}. Nothing was changed")
        self._chain = only_chain(path, chains)
        self.signer: OldSigner = old_signer_of(self._chain)
        self.signer.require_key(pub_key)
        self.signer.require_writable(
            self.signer.key, self.signer.state, *([self.signer.config] if self.is_node else [])
        )
        self._old_state()  # This rejects the state of another chain or key.

    def require_stopped(self) -> None:
        """Raise OperatorError if tmkms is running. The replicas themselves notice a running node."""
        if not self.is_node and (pids := running_tmkms(self.signer, chain_of(self._key_id))):
            raise OperatorError(
                f"tmkms is running (process {pids[0]}), and would not read the new state. Nothing was changed. Stop it"
            )

    @property
    def is_node(self) -> bool:
        return self.signer.kind is SignerKind.NODE

    @property
    def format(self) -> ExportFormat:
        return ExportFormat.COMETBFT if self.is_node else ExportFormat.TMKMS

    @contextmanager
    def releasing_node(self) -> Generator[None]:
        """Hang up on a node that tmkms is to serve, so that it need not stop. Dial it again if the block fails."""
        if self.is_node or self._home.no_dialing_marker(self._key_id).exists():
            yield
            return
        stop_dialing(self._home, self._key_id)
        try:
            yield
        except BaseException:
            start_dialing(self._home, self._key_id)
            raise

    def install(self, state: SignState) -> None:
        """Let the signer continue after `state`."""
        if not self.is_node:
            stop_dialing(self._home, self._key_id)
        self._raise_state(state)
        self.signer.put_key_back(self._pub_key)
        self._raise_state(state)  # A node that started while it had no key has reset the file.
        if self.is_node:
            config = Path(self.signer.config).resolve()
            owner = config.stat()
            write_config(config, with_top_level_values(read_text(config), {"priv_validator_laddr": ""}))
            _keep_owner(config, owner)

    def print_next_steps(self, config: NodeConfig, chain: ChainConfig) -> None:
        signer = self.signer
        typer.echo(printable(f"Stopped signing for {chain.chain_id}, so that {signer.name} can continue:"))
        typer.echo(printable(f"  key     {signer.key}\n  state   {signer.state}"))
        if self.is_node:
            typer.echo(printable(f'  config  {signer.config}, with priv_validator_laddr = ""'))
            steps = ["Start the node. If a flag or a variable sets priv_validator_laddr too, remove that first."]
        else:
            # Another replica or a relay would take the node's connection from tmkms.
            is_direct = {*map(dialable, self._chain.nodes)} == {*map(str, chain.validator_addrs)}
            steps = [] if is_direct and len(config.peers) == 1 else [self._free_node_step()]
            steps.append("Enable its service again, and start tmkms.")
        if len(chain.validator_addrs) > 1:
            steps.insert(0, "Disable every other node of this validator, because two signers can double-sign.")
        steps.append(f"Once a block has the validator's vote, {retirement(config, chain.chain_id)}.")
        print_steps(map(printable, steps))

    def _free_node_step(self) -> str:
        addresses = " or ".join(self._chain.nodes)
        return (
            "Stop the chain's relays, and keep the other replicas from dialing the node.\n"
            f"Start the node with a priv_validator_laddr at which tmkms reaches it: {addresses}"
        )

    def _old_state(self) -> SignState:
        return read_state(Path(self.signer.state), self._key_id, self._pub_key)

    def _raise_state(self, state: SignState) -> None:
        """Write `state`, unless the signer has got that far by itself."""
        if self._old_state().hrs >= state.hrs:
            return
        file = Path(self.signer.state).resolve()
        owner = (file if file.exists() else file.parent).stat()
        write_durably(file, render_for(self.format, state))
        _keep_owner(file, owner)


def _keep_owner(file: Path, owner: os.stat_result) -> None:
    """Give a file that root has rewritten back to the signer's user, who could not read it otherwise."""
    if os.geteuid() == 0:
        os.chown(file, owner.st_uid, owner.st_gid)
