"""The context passed to control request handlers: the replica and the process that hosts it."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from msgspec import Struct

from cmkms.cluster.peers.network import PeerNetwork
from cmkms.common.steps import Steps
from cmkms.config.ids import key_named
from cmkms.config.model import NodeConfig
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.core.votes.names import ChainId, KeyId, chain_of
from cmkms.monitoring.history import History
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.control.codec import quote_value
from cmkms.replica.control.requests import AnyRequest
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.replica import Replica


class NodeProblems(NamedTuple):
    """Why a chain's nodes are unreachable, over privval connections and over RPC."""

    connections: tuple[str, ...] = ()
    rpc: tuple[str, ...] = ()
    running_instead: str = ""
    """The other side of a hard fork, if the nodes are running it."""


class Process(Protocol):
    """The services provided by the process that hosts a replica."""

    @property
    def config(self) -> NodeConfig:
        """The configuration that the replica was started with, and its current peer list."""

    @property
    def network(self) -> PeerNetwork: ...

    @property
    def history(self) -> History: ...

    def status(self) -> Steps[NodeStatus]: ...

    def keys_in_use(self) -> Mapping[ChainId, KeyId]: ...

    def load_errors(self) -> Mapping[KeyId, CmkmsError]:
        """Return the error for each configured key that is not being served."""

    def node_problems(self, chain_id: ChainId) -> NodeProblems: ...

    def reload(self, removed: str | None) -> None:
        """Schedule a reload of `config.toml`. `removed` names a chain that was deliberately deleted from it."""

    def restart_soon(self) -> None: ...

    def save_peers(self, lines: Sequence[str]) -> bool:
        """Save a peer list, and return True if the replica will restart to load it.

        Raises:
            CmkmsError: If the list cannot be saved.
        """


class Context(Struct, frozen=True):
    """The context that every handler receives as its first argument."""

    replica: Replica
    process: Process

    def key(self, request: AnyRequest) -> OpenKey:
        """Return the key that a request refers to.

        Raises:
            OperatorError: If this replica does not serve that key.
        """
        keys = self.replica.keys
        name = request.chain
        if name is None:
            if len(keys) != 1:
                raise OperatorError(f"specify a chain; this replica serves {list_chains(keys)}")
            (name,) = keys
        key = keys.get(key_named(name))
        if key is None:
            raise OperatorError(f"unknown chain {quote_value(name)}; this replica serves {list_chains(keys)}")
        return key


def list_chains(key_ids: Iterable[KeyId]) -> str:
    """Return a comma-separated list of the chains that these keys belong to, for error messages."""
    return ", ".join(dict.fromkeys(map(chain_of, key_ids))) or "no chains"
