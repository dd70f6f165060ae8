"""The process of one replica: creates its parts, starts them and stops them. Only this module knows all of them.

It decides nothing about signing. `faults.py` isolates errors in chains, commands and background jobs. A bug in the
machinery that all chains share, such as elections and timers, ends the process, and a supervisor starts it again.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import gc
import signal
import socket
import time
from collections.abc import Callable
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final

import uvloop
from msgspec.structs import replace

from cmkms import __version__
from cmkms.cluster.peers.messages import MAX_NODES, NodeInfo
from cmkms.cluster.timing import too_short
from cmkms.common.hardening import harden_process
from cmkms.common.reports import NodeSeen
from cmkms.common.systemd import notify
from cmkms.common.tcp import listen, why_only_here
from cmkms.config.files import file_state
from cmkms.config.home import HomeLock
from cmkms.config.ids import chain_named, key_named
from cmkms.config.load import save_peer_list
from cmkms.config.model import HostPort, NodeConfig
from cmkms.core.errors import CmkmsError, OperatorError, RefusedError
from cmkms.core.files import make_private_dir
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.roster import Roster
from cmkms.core.limits import explain_limit
from cmkms.core.votes.names import ChainId, KeyId
from cmkms.keys.identity import load_identity
from cmkms.monitoring.history import MAINTENANCE_SECONDS, History
from cmkms.monitoring.logs import ChainsLog, Log, configure_logging
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.rate_limit import RepeatFilter
from cmkms.monitoring.recent_requests import RecentRequests
from cmkms.monitoring.request_log import Journal
from cmkms.monitoring.retry import retry
from cmkms.monitoring.status import NodeStatus, status_json
from cmkms.monitoring.unhandled import end_jobs, log_unraisable, loop_exception_handler
from cmkms.replica.commands.dispatch import operate
from cmkms.replica.control.server import ControlServer
from cmkms.replica.daemon.chains import ServedChains
from cmkms.replica.daemon.faults import Faults
from cmkms.replica.daemon.key_keeper import KeyKeeper
from cmkms.replica.daemon.opening import OpenedChains, open_chains
from cmkms.replica.daemon.replica_runner import ReplicaRunner
from cmkms.replica.doctor.home import check_home
from cmkms.replica.home.guard_recovery import set_guard_aside
from cmkms.replica.home.key_loading import LoadedKey, open_shares
from cmkms.replica.rotation.keys import KeyHome
from cmkms.signing.shares.sharing import Sharing

if TYPE_CHECKING:
    from cmkms.monitoring.http.server import HttpServer


CONFIG_SECONDS: Final = 2.0
"""How often config.toml is checked for changes. A command that has changed it does not wait for this."""
HISTORY_SECONDS: Final = 2.0
"""How often the history compares the status with the one before."""
CALM_HISTORY_SECONDS: Final = 10.0
"""The same while every chain is signed and nothing happens. The status of 100 chains delays votes by 30 ms."""
REMINDER_SECONDS: Final = 60.0
SIGNING_FIRST_SECONDS: Final = 1.0
"""How long HTTP waits for a replica that cannot sign yet. After that the page is served, because it says why."""
REFUSED_SECONDS: Final = 15.0
"""How long the process waits before it ends because a key store refused it. The supervisor restarts it at once, and
a store may lock out a client that asks too often. systemd waits for 30 s.
"""
RETRY_SECONDS: Final = 5.0
"""How often a failed start of a server is repeated: at boot a network interface may come up late, and a port may be
in use or a disk full for a while.
"""
_COMMANDS: Final = "serving commands"
_NO_PAGE: Final = "no status page and no metrics"
_NO_COMMANDS: Final = "commands do not work here"
_NOT_READ: Final = "config.toml has a mistake, and this replica goes on with the former settings"
_NOT_USED: Final = "config.toml has changed"


def run(config: NodeConfig, never_signed: frozenset[str], load: Callable[[], NodeConfig] | None = None) -> int:
    """Run this replica until SIGTERM, SIGINT or SIGHUP. Returns the exit code: 0 after a signal, 1 after a bug.

    `never_signed` names the chains whose key has never signed, as the operator states. `load` reads the configuration
    again; without it, changes are not followed. Raises OperatorError if the operator has to correct something before
    anything can run, and UnavailableError or DiskError for what may pass by itself.
    """
    harden_process()
    configure_logging(config.log_level, config.log_format)
    log: Log = ChainsLog()
    log_unraisable(log)
    unknown = never_signed - {*config.chain_ids, *(key.id for key in config.chains)}
    if unknown:
        raise OperatorError(f"--never-signed {', '.join(sorted(unknown))}: no such chain in the configuration")
    for warning in check_home(config):
        log.warning(warning)
    make_private_dir(config.home.data_dir)
    lock = HomeLock(config.home, f"cmkms start --id {config.id}")
    former: dict[KeyId, LoadedKey] = {}
    handlers = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)}
    try:
        while True:
            opened = open_chains(config, never_signed, log, former)
            with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
                replica = runner.run(_serve(config, opened, log, load))
            # asyncio has removed its own handlers, and the first process of a container needs some.
            for number, handler in handlers.items():
                signal.signal(number, handler)
            if replica.exit_code or not replica.is_restarting:
                return replica.exit_code
            never_signed |= replica.made_keys
            config, former = replica.config, replica.opened
            for chain in replica.opened.values():
                if chain.files.key_id in replica.lost_guards:
                    _give_up_guard(chain, replica.lost_guards[chain.files.key_id], log)
    except RefusedError:
        time.sleep(REFUSED_SECONDS)
        raise
    finally:
        lock.close()


def _give_up_guard(chain: LoadedKey, roster: Roster | None, log: Log) -> None:
    """Set a lost guard aside, as an operator asked. A new one is created, and joins by the next membership change."""
    try:
        what = f"set aside as {', '.join(map(str, set_guard_aside(chain.files, Disk(), roster)))}"
    except CmkmsError as error:
        what = f"it cannot be given up: {error}"
    log.warning("the lost guard is replaced, as an operator asked", chain=chain.files.key_id, what=what)


def _with_chains(config: NodeConfig, other: NodeConfig) -> NodeConfig:
    """Return this configuration with the chains and key stores of another one."""
    return dataclasses.replace(config, chains=other.chains, faulty=other.faulty, key_stores=other.key_stores)


async def _serve(config: NodeConfig, opened: OpenedChains, log: Log, load: Callable[[], NodeConfig] | None) -> _Replica:
    replica = _Replica(config, opened, log, load)
    await replica.serve(opened)
    return replica


class _Replica:
    """A running replica, from the call of `serve` to its return."""

    def __init__(
        self, config: NodeConfig, opened: OpenedChains, log: Log, load: Callable[[], NodeConfig] | None = None
    ) -> None:
        self._load = load
        self._config = config
        self.config = config
        """The configuration for the next start within this process: the peer list may have been changed."""
        self._identity = load_identity(config.home.identity_file)
        self._log = log
        self._faults = Faults(log, self._fatal)
        self._started = time.monotonic()
        self._stop = asyncio.Event()
        self._http_tried = asyncio.Event()
        self._http_state = ""
        self._config_wanted = asyncio.Event()
        self._removed: set[str] = set()
        """The chains that an operator has removed since config.toml was last read."""
        self._troubles: dict[str, str] = {}
        """The problems of this machine: what does not work, and why."""
        self.exit_code = 0
        """0 after a signal, 1 after a bug."""
        self.is_restarting = False
        """Whether everything has to be opened again, because there is a new key or another peer list."""
        self.lost_guards: dict[KeyId, Roster | None] = {}
        """The keys for which an operator has asked for a new guard, each with the roster that it is to join."""
        self.made_keys: frozenset[KeyId] = frozenset()
        """The chains whose key the replicas have made since the start. It has signed nothing."""
        chains = config.chain_ids
        self._metrics = Metrics(chains)
        self._journal = Journal(Log(), self._metrics)
        self._recent = RecentRequests(config.id, chains)
        self._history = History(config.home.history_file)
        self._has_history = False
        self._recent.noticed = self._history.request
        self.key_home: KeyHome = KeyKeeper(self, log, self._history, self._faults)
        self._runner = ReplicaRunner(config, self._identity, opened, self._metrics, self._fatal, self, self._recent)
        for sharing in self._runner.replica.sharings.values():
            self._watch_sharing(sharing)
        self._runner.replica.on_lost_guard = self._give_up_guard
        self._chains = ServedChains(
            config, self._identity, self._runner.replica, self._journal, self._metrics, self._recent, self._faults
        )
        self._chains.make_in_shares = self._make_in_shares
        self._runner.replica.on_roster = self._chains.roster_changed

    async def serve(self, opened: OpenedChains) -> None:
        """Serve until a signal or a bug."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(loop_exception_handler(self._log, self._fatal))
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop_permanently)
        # The terminal was closed. `nohup` ignores the signal, so that the process survives.
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
            loop.add_signal_handler(signal.SIGHUP, self._stop_permanently)
        await self._runner.start()
        await self._chains.start(opened)
        jobs = {
            "saving the last signatures": self._chains.keep_released,
            "polling the nodes": self._chains.keep_watching,
            "logging reminders": self._remind,
            "serving HTTP": self._serve_http,
            _COMMANDS: self._serve_control,
            "recording the history": self._keep_history,
            "reloading config.toml": self._watch_config,
        }
        tasks = [self._faults.start(subject, job) for subject, job in jobs.items()]
        await self._http_tried.wait()
        # These objects live until the end: the garbage collector need not visit them while a vote waits.
        gc.collect()
        gc.freeze()
        gc.enable()
        self._log.info(
            "cmkms is up",
            id=self._config.id,
            version=__version__,
            http=self._http_state,
            chains=", ".join(self._chains.served),
        )
        notify("READY=1")
        await self._stop.wait()
        notify("STOPPING=1")
        await self._shut_down(tasks)

    async def _serve_http(self) -> None:
        """Serve the status page and metrics as soon as the address can be bound. Signing never waits for it.

        Loading FastAPI takes half as much processor time as everything else together, and all replicas may be starting
        at the same time, so the first signature comes first.
        """
        end = time.monotonic() + SIGNING_FIRST_SECONDS
        while time.monotonic() < end and not all(served.chain.can_sign for served in self._chains.served.values()):  # noqa: ASYNC110
            await asyncio.sleep(SIGNING_FIRST_SECONDS / 20)
        try:
            http = await asyncio.to_thread(self._make_http)
            self._http_state = str(await http.start(await self._bind_http()))
        finally:
            self._http_tried.set()
        try:
            await asyncio.Future[None]()
        finally:
            await http.stop()

    async def _serve_control(self) -> None:
        """Accept the operator's commands. Signing never waits for it."""
        path = self._config.home.control_socket
        server = ControlServer(path, self._take_command, self._command_failed)

        def failed(why: str, times: int) -> None:
            reason = self._troubles[_NO_COMMANDS] = f"{path}: {why}"
            if times:
                self._log.error("commands do not work here: the control socket cannot be opened", reason=reason)

        await retry(server.start, failed, RETRY_SECONDS)
        self._troubles.pop(_NO_COMMANDS, None)
        try:
            await asyncio.Future[None]()
        finally:
            await server.stop(is_restarting=self.is_restarting)

    async def _watch_config(self) -> None:
        """Follow changes of config.toml: chains come and go without a restart. A faulty file changes nothing."""
        file, reported = self._config.home.config_file, RepeatFilter()
        seen: tuple[int, ...] | None = None
        while self._load is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CONFIG_SECONDS):
                    await self._config_wanted.wait()
            is_asked = self._config_wanted.is_set()
            self._config_wanted.clear()
            now = await asyncio.to_thread(file_state, file)
            is_new = now != seen or is_asked
            if not is_new and not self._chains.is_due:
                continue
            seen = now
            try:
                config = await asyncio.to_thread(self._load)
            except CmkmsError as error:
                self._troubles[_NOT_READ] = str(error)
                if reported.should_log(str(error), time.monotonic()):
                    self._log.error("config.toml has a mistake: the replica goes on as before", reason=str(error))
                continue
            self._troubles.pop(_NOT_READ, None)
            await self._follow(config, is_new=is_new)

    async def _follow(self, config: NodeConfig, *, is_new: bool) -> None:
        if _with_chains(config, self.config) == self.config:
            self._troubles.pop(_NOT_USED, None)
        elif is_new:
            self._troubles[_NOT_USED] = "restart this replica, one machine after the other"
            self._log.warning("config.toml has changed: restart the replica, one machine after the other")
        before, removed, self._removed = self._chains.served.copy(), self._removed, set()
        opens_all = await self._chains.follow(_with_chains(self.config, config), removed, is_new=is_new)
        # A command may have saved a peer list meanwhile, which takes effect only with a restart.
        self.config = _with_chains(self.config, self._chains.config)
        if opens_all:
            self._restart()
            return
        self._config = _with_chains(self._config, self.config)
        if before != self._chains.served:
            self._log.info("config.toml has changed", chains=", ".join(self._chains.served))

    def _take_command(self, request: dict[str, Any]) -> dict[str, Any]:
        is_exact = request.get("exact") is True  # The command is going through the keys of a chain.
        request = request if is_exact else request | {"chain": self._chains.key_name(request.get("chain"))}
        match request:
            case {"do": "status"}:
                return {"ok": True, "status": status_json(self.status())}
            case {"do": "load"}:
                self._removed |= {str(request["removed"])} if "removed" in request else set()
                self._config_wanted.set()
                return {"ok": self._load is not None, "why": "" if self._load else "restart the replica"}
            case {"do": "settings"}:
                return {"ok": True, "settings": self._config.given}
            case {"do": "machines"}:
                return self._runner.machines()
            case {"do": "renew guard", "chain": str(named), "member": self._config.id}:
                return {"ok": True, "asked": self._runner.replica.give_up_guard(key_named(named))}
            case {"do": "reopen"}:
                asyncio.get_running_loop().call_soon(self._restart)
                return {"ok": True}
            case {"do": "list replicas", "lines": [*lines]}:
                return self._list_replicas([str(line) for line in lines])
            case {"do": "maintenance", "seconds": int(seconds)}:
                return self._announce_maintenance(seconds)
            case _:
                answer = operate(self._runner.replica, request)
                name = chain_named(str(answer.get("chain")))
                if request.get("do") == "known" and name in self._chains.nodes:
                    answer["node_troubles"] = self._chains.nodes[name].troubles
                    answer["rpc_problems"] = self._chains.nodes[name].rpc_problems
                return answer

    def _announce_maintenance(self, seconds: int) -> dict[str, Any]:
        if seconds > MAINTENANCE_SECONDS:
            return {"ok": False, "why": "a maintenance takes 24h at most: longer, and a fault would pass for one"}
        self._history.announce(seconds)
        return {"ok": True, "until": self._history.maintained_until}

    def _command_failed(self, request: dict[str, Any], error: Exception) -> str:
        """Report an error as a problem of the chain that the command named, if any. Returns its description."""
        chain = chain_named(str(request.get("chain")))
        return self._faults.report(chain if chain in self._chains.nodes else _COMMANDS, error)

    def _list_replicas(self, lines: list[str]) -> dict[str, Any]:
        """Save the peer list that was typed on this machine, and restart with it if it is a new one."""
        try:
            self.config = save_peer_list(self.config, lines)
        except CmkmsError as error:
            return {"ok": False, "why": str(error)}
        if again := self.config.peers != self._config.peers:
            self._log.warning("this replica is loading the new peer list", peers=", ".join(lines))
            asyncio.get_running_loop().call_soon(self._restart)
        return {"ok": True, "anew": again}

    def _keep_list(self, members: tuple[str, ...]) -> str:
        """Save these members as the peer list, with the addresses typed here. Returns an error, or nothing."""
        lines = {peer.id: str(peer) for peer in (*self.config.peer_setting, *self._config.peers, *self.config.peers)}
        wanted = [lines[member] for member in sorted({*members, self.config.id}) if member in lines]
        if wanted != [str(peer) for peer in self.config.peers]:
            try:
                self.config = save_peer_list(self.config, wanted)
            except CmkmsError as error:
                return str(error)
        return ""

    async def _bind_http(self) -> socket.socket:
        address = self._config.http_addr

        def failed(why: str, times: int) -> None:
            self._http_state, self._troubles[_NO_PAGE] = "not served", f"http_addr {why}"
            if times:
                self._log.error(
                    "no status page and no metrics: trying again every few seconds", reason=f"http_addr {why}"
                )
            self._http_tried.set()

        sock = await retry(partial(listen, address), failed, RETRY_SECONDS)
        self._troubles.pop(_NO_PAGE, None)
        if why := why_only_here(address, sock):
            self._troubles[_NO_PAGE] = f"http_addr {why}"
        return sock

    @property
    def opened(self) -> dict[KeyId, LoadedKey]:
        """The chains as they are served now, for the next start within this process."""
        return {key_id: served.opened for key_id, served in self._chains.served.items()}

    def node_info(self) -> NodeInfo:
        """Return what the other replicas cannot see by themselves."""
        nodes = tuple(link.seen for chain in self._chains.nodes.values() for link in chain.links)
        return NodeInfo(nodes=nodes[:MAX_NODES], page=self._page, maintenance=self._history.maintenance)

    def count_nodes(self) -> int:
        return sum(link.is_served for chain in self._chains.nodes.values() for link in chain.links)

    def seen(self, chain_id: ChainId) -> tuple[NodeSeen, ...]:
        nodes = self._chains.nodes.get(chain_id)
        return () if nodes is None else tuple(link.seen for link in nodes.links)

    @cached_property
    def _page(self) -> str:
        """The address of the status page for other machines; empty if they cannot reach it."""
        address = self._config.http_addr
        if address.is_every_interface:
            address = HostPort(self._config.own_peer.addr.host, address.port)
        return "" if address.is_loopback else str(address)

    async def _keep_history(self) -> None:
        """Write what changes into the history. A disk that hangs delays nothing else."""
        history, reported = self._history, RepeatFilter()
        if not self._has_history:
            self._has_history = True  # After a failure, this job restarts without loading the file again.
            await asyncio.to_thread(history.load)
            history.note("note", f"{self._config.id} was started (cmkms {__version__})")
        replica, calm_until = self._runner.replica, 0.0
        recorded: object = None
        while True:
            for other in replica.others:
                if other.node_info is not None:
                    history.maintain(other.node_info.maintenance)
            changes = replica.changes, [chain.on_chain.penalties for chain in replica.chains.values()]
            if changes != recorded or not history.is_written or time.monotonic() >= calm_until:
                status, recorded = self.status(), changes
                history.record_changes(status, self._recent.sync_seconds)
                is_calm = all(chain.can_sign and status.served(chain) for chain in status.chains)
                calm_until = time.monotonic() + CALM_HISTORY_SECONDS if is_calm else 0.0
            try:
                if not history.is_written:
                    await asyncio.to_thread(history.write)
            except OSError as error:
                if reported.should_log(str(error), time.monotonic()):
                    self._log.warning("the history could not be written", reason=str(error))
            await asyncio.sleep(HISTORY_SECONDS)

    async def _remind(self) -> None:
        """Log once a minute what keeps a chain from signing: nobody finds a line of last week."""
        while True:
            await asyncio.sleep(REMINDER_SECONDS)
            for served in self._chains.in_use:
                verdict = served.evaluate(served.chain.on_chain.newest_report)
                if why := verdict.waiting_for:
                    self._log.warning("still waiting", chain=served.name, code=verdict.code, waiting_for=why)
            if why := self._runner.network.trouble:
                self._log.warning("the other replicas cannot connect to this one", reason=why)
            for chain in tuple(self._chains.refused.values()):
                self._log.warning("still waiting", chain=chain.chain_id, waiting_for=chain.waiting_for)

    def _fatal(self, error: BaseException) -> None:
        """End the process because of a bug. The next one starts from what is on disk."""
        if why := explain_limit(error):
            self._log.critical("a limit ends this process", reason=f"{error}{why}")
        else:
            self._log.critical("a bug ends this process; please report it", exc_info=error)
        self.exit_code = 1
        self._end()

    def _watch_sharing(self, sharing: Sharing) -> None:
        sharing.on_key = partial(self._open_key, sharing)
        sharing.keep_list = self._keep_list
        sharing.on_dealt = partial(self._history.note, "note")

    async def _make_in_shares(self, config: NodeConfig, key_id: KeyId) -> None:
        """Generate a chain's next key together with the other replicas, while the current key signs."""
        if (store := await asyncio.to_thread(open_shares, config, key_id)) is not None:
            self._watch_sharing(sharing := self._runner.share(key_id, store, self.config.peers))
            sharing.on_key = self.reload

    def _open_key(self, sharing: Sharing) -> None:
        """Open the chain of a new key, as at a start."""
        if sharing.is_new:
            self.made_keys |= {sharing.key_id}
        self._restart()

    def saved_config(self) -> NodeConfig:
        """See `ChainLoader.saved_config`."""
        return self.config if self._load is None else _with_chains(self.config, self._load())

    def reload(self) -> None:
        """See `ChainLoader.reload`."""
        self._config_wanted.set()

    def load_error(self, chain: ChainId) -> str:
        """See `ChainLoader.load_error`."""
        return self._chains.load_error(chain)

    def _give_up_guard(self, key_id: KeyId) -> None:
        self.lost_guards[key_id] = self._runner.replica.chains[key_id].roster
        self._restart()

    def _restart(self) -> None:
        self.is_restarting |= not self._stop.is_set()
        self._end()

    def _stop_permanently(self) -> None:
        self.is_restarting = False
        self._end()

    def _end(self) -> None:
        self._stop.set()
        # The name of the HTTP address may take long to resolve; do not wait for it.
        self._http_tried.set()

    async def _shut_down(self, tasks: list[asyncio.Task[None]]) -> None:
        self._log.info("stopping")
        if not self.exit_code:
            # After a bug no part finishes its work, since any of them may be wrong.
            await self._runner.hand_over()
        await end_jobs(tasks)
        await self._chains.disconnect()
        await self._runner.stop()
        self._chains.close()
        self._history.note("note", f"{self._config.id} has stopped")
        with contextlib.suppress(OSError):
            self._history.write()
        self._log.info("stopped")

    def _own_troubles(self) -> tuple[str, ...]:
        """Return the problems of this machine that the other replicas cannot know."""
        deaf = self._runner.network.trouble
        unreachable = {f"the other replicas cannot connect to {self._config.id}": deaf} if deaf else {}
        sources = (unreachable, self._troubles, self._chains.troubles, self._faults.troubles)
        return tuple(f"{what}: {why}" for troubles in sources for what, why in troubles.items())

    def status(self) -> NodeStatus:
        """Return the state of this replica, and what it knows of the others. A single replica is its own leader."""
        config, runner = self._config, self._runner
        alone = NodeStatus(
            id=config.id,
            version=__version__,
            uptime_seconds=round(time.monotonic() - self._started, 3),
            is_leader=True,
            leader_id=config.id,
            leader_addr=str(config.own_peer.addr),
            chains=self._chains.statuses(),
            maintenance=self._history.maintained_until,
            troubles=self._own_troubles(),
        )
        if len(config.peers) == 1:
            return alone
        leadership, lease, too_far = runner.replica.leadership, runner.lease, runner.replica.too_far
        holder = lease.holder if lease is not None else ""
        return replace(
            alone,
            is_leader=leadership.leads,
            leader_id=holder,
            leader_addr=runner.address_of(holder),
            term=leadership.term,
            lease=lease,
            peers=tuple(map(self._chains.as_chains, runner.peers())),
            advice=too_short(config.default_ttl_seconds, too_far) if too_far else "",
        )

    def _make_http(self) -> HttpServer:
        from cmkms.monitoring.http.app import create_app  # noqa: PLC0415 - see `_serve_http`
        from cmkms.monitoring.http.server import HttpServer  # noqa: PLC0415

        address = self._config.http_addr
        return HttpServer(create_app(self.status, self._metrics, self._recent, self._history, address))
