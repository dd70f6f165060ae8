"""The control requests that concern the process."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cmkms.config.ids import chain_named, key_named
from cmkms.core.errors import CmkmsError
from cmkms.core.guard.status import GuardPhase
from cmkms.monitoring.history import MAINTENANCE_SECONDS, History
from cmkms.monitoring.status import NodeStatus, status_json
from cmkms.replica.assembly import Assembly
from cmkms.replica.commands.dispatch import operate
from cmkms.replica.daemon.chains import ServedChains
from cmkms.replica.daemon.faults import Faults
from cmkms.replica.daemon.lifecycle import Lifecycle
from cmkms.replica.daemon.live_config import LiveConfig
from cmkms.replica.daemon.node_connections import NodeConnections
from cmkms.replica.ports import Ports

COMMANDS = "serving commands"


class Commands:
    """Answers control requests."""

    def __init__(  # noqa: PLR0913 - one argument for each collaborator
        self,
        config: LiveConfig,
        assembly: Assembly,
        ports: Ports,
        *,
        chains: ServedChains,
        nodes: NodeConnections,
        lifecycle: Lifecycle,
        history: History,
        faults: Faults,
        status: Callable[[], NodeStatus],
    ) -> None:
        self._live = config
        self._config = config.started
        self.replica, self.network = assembly
        self._ports = ports
        self._chains = chains
        self._nodes = nodes.by_chain
        self._lifecycle = lifecycle
        self._history = history
        self._faults = faults
        self.status = status

    def key_name(self, named: object) -> object:
        in_use = {served.chain_id: served.key_id for served in self._chains.in_use}
        if named is None and len(in_use) == 1:
            (named,) = in_use
        return in_use.get(chain_named(named), named) if isinstance(named, str) else named

    def _list_replicas(self, lines: list[str]) -> dict[str, Any]:
        try:
            again = self._live.save_peer_lines(lines)
        except CmkmsError as error:
            return {"ok": False, "why": str(error)}
        if again:
            self._ports.environment.log.warning("this replica is loading the new peer list", peers=", ".join(lines))
            self._lifecycle.restart_soon()
        return {"ok": True, "anew": again}

    def answer(self, request: dict[str, Any]) -> dict[str, Any]:
        is_exact = request.get("exact") is True  # The command is going through the keys of a chain.
        request = request if is_exact else request | {"chain": self.key_name(request.get("chain"))}
        match request:
            case {"do": "status"}:
                return {"ok": True, "status": status_json(self.status())}
            case {"do": "load"}:
                self._live.removed.update({str(request["removed"])} if "removed" in request else ())
                self._live.reload_wanted.set()
                return {"ok": True, "why": ""}
            case {"do": "settings"}:
                return {"ok": True, "settings": self._config.given}
            case {"do": "machines"}:
                return self.machines()
            case {"do": "renew guard", "chain": str(named), "member": self._config.id}:
                return {"ok": True, "asked": self.replica.renew_guard(key_named(named))}
            case {"do": "reopen"}:
                self._lifecycle.restart_soon()
                return {"ok": True}
            case {"do": "list replicas", "lines": [*lines]}:
                return self._list_replicas([str(line) for line in lines])
            case {"do": "maintenance", "seconds": int(seconds)}:
                return self._announce_maintenance(seconds)
            case _:
                answer = operate(self.replica, request)
                name = chain_named(str(answer.get("chain")))
                if request.get("do") == "known" and name in self._nodes:
                    answer["node_troubles"] = self._nodes[name].troubles
                    answer["rpc_problems"] = self._nodes[name].rpc_problems
                return answer

    def _announce_maintenance(self, seconds: int) -> dict[str, Any]:
        if seconds > MAINTENANCE_SECONDS:
            return {"ok": False, "why": "a maintenance takes 24h at most: longer, and a fault would pass for one"}
        self._history.announce(seconds)
        return {"ok": True, "until": self._history.maintained_until}

    def failed(self, request: dict[str, Any], error: Exception) -> str:
        """Report an error as a problem of the chain that the command named, if any. Returns its description."""
        chain = chain_named(str(request.get("chain")))
        return str(self._faults.report(chain if chain in self._nodes else COMMANDS, error))

    def machines(self) -> dict[str, Any]:
        """Return the members of each chain with their identities, and the line of each replica, as values for JSON."""
        signing = {
            key_id: {member.id: member.identity.hex() for member in chain.roster.members}
            for key_id, chain in self.replica.chains.items()
            if chain.roster is not None
        }
        troubles = {
            key_id: {part.replica: str(part.guard) for part in chain.availability.parts if part.guard}
            for key_id, chain in self.replica.chains.items()
        }
        return {
            "ok": True,
            "me": self._config.id,
            "signing": signing,
            "troubles": troubles,
            "listed": [str(peer) for peer in self._config.peers],
            "lines": self.network.lines() | {peer.id: str(peer) for peer in self._config.peers},
            "older": self.network.older_releases,
            "catching_up": self.replica.others.cut_off or bool(self.replica.key_rotation.ineligible),
            "cut_off": self.replica.others.cut_off,
            "others_sign": any(
                claim.phase is GuardPhase.ARMED for other in self.replica.others for claim in other.guards.values()
            ),
            "unreached": {link.id: link.detail for link in self.network.statuses() if link.detail},
        }
