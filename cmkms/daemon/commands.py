"""Connect the control request handlers to the running daemon."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec import Struct

from cmkms.common.steps import Steps
from cmkms.config.ids import chain_named
from cmkms.config.model import NodeConfig
from cmkms.core.errors import CmkmsError
from cmkms.core.votes.names import ChainId, KeyId
from cmkms.daemon.faults import Faults
from cmkms.daemon.lifecycle import Lifecycle
from cmkms.daemon.live_config import LiveConfig
from cmkms.daemon.load_errors import LoadErrors
from cmkms.daemon.node_connections import NodeConnections
from cmkms.daemon.served_chains import ServedChains
from cmkms.diagnosis.status.standby import running_instead, siblings_of
from cmkms.monitoring.history import History
from cmkms.monitoring.status import NodeStatus
from cmkms.replica.assembly import Assembly
from cmkms.replica.commands.context import Context, NodeProblems
from cmkms.replica.commands.dispatch import dispatch
from cmkms.replica.control.requests import AnyRequest
from cmkms.replica.ports import Ports

COMMANDS: Final = "serving commands"
"""The subject under which `Faults` reports an error in the control server."""


class Commands:
    """The daemon's `Process` implementation, which also supplies the control server's two callbacks."""

    def __init__(  # noqa: PLR0913 - one argument per collaborator
        self,
        config: LiveConfig,
        assembly: Assembly,
        ports: Ports,
        *,
        chains: ServedChains,
        nodes: NodeConnections,
        errors: LoadErrors,
        lifecycle: Lifecycle,
        history: History,
        faults: Faults,
        status: Callable[[], Steps[NodeStatus]],
    ) -> None:
        self.history = history
        self._replica, self.network = assembly
        self._live_config = config
        self._log = ports.environment.log
        self._recent = ports.recent
        self._chains = chains
        self._nodes = nodes.by_chain
        self._errors = errors
        self._lifecycle = lifecycle
        self._faults = faults
        self.status = status

    @property
    def config(self) -> NodeConfig:
        return self._live_config.at_start

    def answer(self, request: AnyRequest) -> Struct | Steps[Struct]:
        return dispatch(Context(self._replica, self), request)

    def failed(self, request: AnyRequest, error: Exception) -> CmkmsError:
        """Report an error against the chain named in the request, if any, and return a client-safe version."""
        chain = chain_named(request.chain or "")
        return self._faults.report(chain if chain in self._nodes else COMMANDS, error)

    def keys_in_use(self) -> Mapping[ChainId, KeyId]:
        return {key.chain_id: key.key_id for key in self._chains.in_use}

    def load_errors(self) -> Mapping[KeyId, CmkmsError]:
        return self._errors.of_unserved_keys

    def node_problems(self, chain_id: ChainId) -> NodeProblems:
        if (nodes := self._nodes.get(chain_id)) is None:
            return NodeProblems()
        connections = tuple(map(str, nodes.problems))
        key = nodes.served[-1]
        # Around a hard fork, the nodes may be running the other chain. The sentries are then expected to run it too, so
        # their errors are not worth reporting.
        siblings = siblings_of(key, self._live_config.current, self._replica.key_rotation)
        if other_chain := running_instead(key, siblings, self._recent.requests):
            return NodeProblems(connections, running_instead=other_chain.chain_id)
        return NodeProblems(connections, tuple(map(str, nodes.rpc_problems)))

    def reload(self, removed: str | None) -> None:
        if removed is not None:
            self._live_config.removed_chains.add(removed)
        self._live_config.reload_wanted.set()

    def restart_soon(self) -> None:
        self._lifecycle.restart_soon()

    def save_peers(self, lines: Sequence[str]) -> bool:
        live = self._live_config
        if not live.save_peer_lines([*lines]):
            return False
        self._log.warning("this replica is loading the new peer list", peers=", ".join(lines))
        # A standalone replica opens its guards under different rules, so becoming or ceasing to be one takes a restart.
        must_restart = len(live.at_start.peers) == 1 or len(live.current.peers) == 1
        if must_restart:
            self._lifecycle.restart_soon()
        else:
            live.has_new_peers = True
            live.reload_wanted.set()
        return must_restart
