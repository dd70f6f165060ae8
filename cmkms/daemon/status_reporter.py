"""Build the running replica's status for `/status`, the metrics and `cmkms status`."""

import time
from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from cmkms import __version__
from cmkms.common.binary import quoted
from cmkms.common.reports import KeyState
from cmkms.common.steps import Steps
from cmkms.core.errors import CmkmsError
from cmkms.core.votes.names import ChainId, KeyId, chain_of, key_id_of
from cmkms.daemon.faults import Faults
from cmkms.daemon.live_config import LiveConfig
from cmkms.daemon.load_errors import LoadErrors
from cmkms.daemon.node_connections import NodeConnections
from cmkms.daemon.served_chains import ServedChains
from cmkms.diagnosis.chain_watch import validator_report
from cmkms.diagnosis.findings import Findings
from cmkms.diagnosis.periods import Periods
from cmkms.diagnosis.status.chain import ChainStatuses
from cmkms.diagnosis.status.peers import own_stall, peer_statuses
from cmkms.diagnosis.status.rotation import key_statuses, missing_key, rotation_note
from cmkms.diagnosis.status.standby import on_standby, running_instead, siblings_of
from cmkms.diagnosis.verdict import conclude_chain, with_host_problems
from cmkms.monitoring.chain_status import ChainStatus, GuardState, OwnGuardStatus, PubKey
from cmkms.monitoring.history import History
from cmkms.monitoring.status import LeaseStatus, NodeStatus, PeerStatus
from cmkms.monitoring.verdict import NO_VERDICT
from cmkms.problems import Problem, problem_of, text_of
from cmkms.problems.host import ChainUnlisted, SettingsNotApplied, Unreachable
from cmkms.problems.membership import Starting
from cmkms.problems.network import RejectedAt
from cmkms.replica.assembly import Assembly
from cmkms.replica.key.open_key import OpenKey
from cmkms.replica.ports import Ports
from cmkms.replica.rotation.validator_keys import ValidatorKeys


class StatusReporter:
    """Takes status snapshots of a replica. `machine_problems` reports on the process's servers and jobs."""

    def __init__(  # noqa: PLR0913 - one argument per collaborator
        self,
        config: LiveConfig,
        assembly: Assembly,
        ports: Ports,
        *,
        chains: ServedChains,
        nodes: NodeConnections,
        errors: LoadErrors,
        history: History,
        faults: Faults,
        machine_problems: Callable[[], Sequence[Problem]],
    ) -> None:
        self._config = config
        self._replica, self._network = assembly
        self._ports = ports
        self._chains = chains
        self._nodes = nodes.by_chain
        self._errors = errors
        self._history = history
        self._faults = faults
        self._machine_problems = machine_problems
        self._statuses = ChainStatuses(ports.recent, ports.environment)
        self._periods = Periods(ports.recent.blocks, ports.environment.wall)
        self._started = time.monotonic()

    def status(self) -> Steps[NodeStatus]:
        """Return this replica's state and its view of the peers. A standalone replica is its own leader.

        Each chain is examined and judged within one step, so its status is consistent, but may be slightly newer than
        that of the replica.
        """
        self._ports.recent.backlog.flush()
        replica = self._replica
        stall = own_stall(replica.others, self._ports.recent)
        latency_problem = None if stall else replica.latency_problem  # A stall inflates every round trip.
        host_problems = [problem for problem in (stall, *self._local_problems(), latency_problem) if problem]
        status = with_host_problems(self._replica_status(is_stalled=bool(stall)), host_problems)

        load_errors = self._load_errors()
        served = [key.chain_id for key in self._chains.in_use]
        # The configuration's order comes first, followed by any unlisted or misconfigured chains.
        names = dict.fromkeys([*self._config.current.chain_ids, *served, *load_errors])
        self._periods.keep_only(names)
        chains = []
        for name in names:
            if found := self._findings(name) or load_errors.get(name):
                chains.append(self._periods.observe(conclude_chain(status, host_problems, found)))
            yield
        return replace(status, chains=tuple(chains))

    def _replica_status(self, *, is_stalled: bool) -> NodeStatus:
        """Return the status without its chains. `is_stalled` means that this replica's own process is stalling."""
        config = self._config.at_start
        new_status = partial(
            NodeStatus,
            id=config.id,
            version=__version__,
            uptime_seconds=round(time.monotonic() - self._started, 3),
            maintenance=self._history.maintained_until,
        )
        if len(config.peers) <= 1:
            return new_status(is_leader=True, leader_id=config.id, leader_addr=str(config.own_peer.addr))

        replica = self._replica
        links = self._network.statuses()
        lease = self._lease()
        leader_id = "" if lease is None else lease.leader
        # The leader is not necessarily in the peer list, so take the addresses from the connections too.
        addresses = {link.id: link.address for link in links}
        addresses |= {peer.id: str(peer.addr) for peer in config.peers}
        # Hide a removed replica that is still in the peer list, unless it is connected. Before any key is active, there
        # are no members, and every peer is shown.
        members = replica.others.identities
        shown_links = [link for link in links if link.connected or link.id in members or not members]
        peers = peer_statuses(shown_links, replica.others)
        if is_stalled:  # A peer that gives up on our stalled handshake only seems to reject us.
            peers = tuple(replace(peer, rejects_us=False, detail="") if peer.rejects_us else peer for peer in peers)
        return new_status(
            is_leader=replica.leadership.leads,
            leader_id=leader_id,
            leader_addr=addresses.get(leader_id, ""),
            term=replica.leadership.term,
            lease=lease,
            handover=replica.placement.handover,
            peers=tuple(map(self._with_guards_by_chain, peers)),
        )

    def log_reminders(self) -> Steps[None]:
        """Log the reasons why chains cannot sign again, because an old log line is easily missed."""
        log = self._ports.environment.log
        status = yield from self.status()
        for chain in status.chains:
            if chain.address and not chain.can_sign:  # A chain without an address has failed to load, as logged below.
                verdict = chain.verdict
                log.warning("still waiting", chain=chain.chain_id, code=verdict.code, waiting_for=verdict.explanation)
            yield
        if why := text_of(self._network.trouble):
            log.warning("the other replicas cannot connect to this one", reason=why)
        for key_id, error in self._errors.of_unserved_keys.items():
            log.warning("still waiting", chain=self._shown_name(key_id), waiting_for=str(error))

    def _local_problems(self) -> list[Problem]:
        """Return the problems on this host, which the peers cannot see."""
        problems: list[Problem] = []
        if listen_problem := self._network.trouble:
            problems.append(Unreachable(self._config.at_start.id, listen_problem))
        problems += self._machine_problems()
        problems += [problem for nodes in self._nodes.values() if (problem := nodes.not_dialing)]
        problems += [problem for nodes in self._nodes.values() if (problem := nodes.replaced_nodes_warning)]
        settings_errors = self._errors.of_new_settings
        problems += [ChainUnlisted(key_id) for key_id in self._chains.unlisted if key_id not in settings_errors]
        problems += [SettingsNotApplied(key_id, problem_of(error)) for key_id, error in settings_errors.items()]
        problems += self._faults.problems
        return problems

    def _lease(self) -> LeaseStatus | None:
        leader, term = self._replica.others.leader()
        if not leader:
            return None
        lease = self._replica.leadership.lease
        now = self._ports.environment.clock()
        # We may know of the leader only through a peer, in which case we have no lease for it.
        remaining_seconds = lease.until - now if lease is not None and lease.leader == leader else 0.0
        return LeaseStatus(leader, term, round(max(0.0, remaining_seconds), 3))

    def _load_errors(self) -> dict[ChainId, Findings]:
        """Return the findings about each key that failed to load, unless its chain has a working key."""
        return {
            self._shown_name(key_id): self._only_error(key_id, error)
            for key_id, error in self._errors.of_unserved_keys.items()
            if not self._chains.keys_of(chain_of(key_id))
        }

    def _findings(self, chain_id: ChainId) -> Findings | None:
        """Return the findings about a chain, or None if it is not being served."""
        if not (keys := self._chains.keys_of(chain_id)):
            return None
        key = self._chains.key_in_use(keys)
        try:
            return self._chain_findings(key)
        except Exception as error:  # noqa: BLE001 - keep showing the other chains
            return self._only_error(key_id_of(chain_id, 1), self._faults.report(chain_id, error))

    def _only_error(self, key_id: KeyId, error: CmkmsError) -> Findings:
        """Return a placeholder that shows only the error, with an empty address and public key."""
        guard = OwnGuardStatus(GuardState.UNUSABLE, str(self._config.at_start.home.guard_file(key_id)))
        status = ChainStatus(self._shown_name(key_id), "", PubKey("", ""), guard, NO_VERDICT)
        return Findings(status, obstacle=problem_of(error))

    def _shown_name(self, key_id: KeyId) -> ChainId:
        """Return the display name of an unserved key. A key from `config.toml` keeps its name, including any suffix."""
        is_rotated = any(key.id == key_id and key.is_rotated for key in self._config.current.chains)
        return chain_of(key_id) if is_rotated else ChainId(key_id)

    def _chain_findings(self, key: OpenKey) -> Findings:
        """Return the findings about a chain's current key. For its other keys, show only the rotation progress."""
        nodes = self._nodes[key.chain_id]
        rotation = self._replica.key_rotation
        keys = ValidatorKeys(nodes.served, self._ports.keys.stored)
        siblings = siblings_of(key, self._config.current, rotation)
        running_sibling = running_instead(key, siblings, self._ports.recent.requests)
        found = self._statuses.find(
            key,
            validator_report(key, nodes.served, rotation.retirement),
            unloaded_key=self._why_unloaded(key, keys),
            is_on_standby=running_sibling is not None,
        )
        chain = replace(
            found.chain,
            refusals=nodes.refusals(key),
            connections=tuple(link.status() for link in nodes.links),
            rotation=rotation_note(rotation, keys, self._replica.keys.values()),
            keys=key_statuses(keys),
        )
        rejections = (RejectedAt(str(link.address), link.rejection) for link in nodes.links if link.rejection)
        changed_relays = (link.changed_relay for link in nodes.links)
        from_relays = filter(None, (nodes.old_membership, *rejections, *changed_relays))
        found = replace(found, chain=chain, warnings=(*from_relays, *found.warnings))
        return found if running_sibling is None else on_standby(found, key, running_sibling)

    def _why_unloaded(self, in_use: OpenKey, keys: ValidatorKeys) -> Problem | None:
        """Return why the key with which the validator signs is not open on this replica, or None if it is."""
        rotation = self._replica.key_rotation
        if any(report.state is KeyState.SIGNING for report in rotation.exchange.missing_keys(keys)):
            return missing_key(rotation, keys) or Starting()
        if keys.states[in_use.key_id] is not KeyState.SIGNING:
            return self._errors.of_chain(in_use.chain_id) or Starting()
        return None

    def _with_guards_by_chain(self, peer: PeerStatus) -> PeerStatus:
        """Return a peer's status with only the current key's guard for each chain.

        The name of a chain that is not configured here is untrusted input from the peer, so it is quoted.
        """
        chains_by_current_key = {key.key_id: key.chain_id for key in self._chains.in_use}
        served_chains = set(chains_by_current_key.values())
        unserved_names = {key_id: self._shown_name(key_id) for key_id in self._errors.of_unserved_keys}
        guards = []
        for guard in peer.guards:
            key_id = KeyId(guard.chain_id)
            if key_id in chains_by_current_key:
                guards.append(replace(guard, chain_id=chains_by_current_key[key_id]))
            elif chain_of(key_id) not in served_chains:
                guards.append(replace(guard, chain_id=unserved_names.get(key_id) or quoted(key_id)))
        return replace(peer, guards=tuple(guards))
