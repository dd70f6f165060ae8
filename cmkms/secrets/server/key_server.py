"""The key server process: its options, on-disk state, config reload and connections to the other key servers."""

import asyncio
import json
import math
import os
import resource
import signal
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from pathlib import Path
from shlex import join
from typing import Final
from urllib.parse import urlsplit

import uvloop
from msgspec.structs import replace
from nacl.signing import SigningKey
from starlette.types import ASGIApp

from cmkms.common.binary import inert
from cmkms.common.hardening import harden_process
from cmkms.common.memory import keep_memory_flat
from cmkms.common.systemd import notify
from cmkms.common.tcp import listen
from cmkms.config.files import file_version, is_missing
from cmkms.config.home import IF_EXISTING, Home
from cmkms.config.model import HostPort
from cmkms.core.errors import CmkmsError, ConfigError, DiskError, PeerError, UnavailableError
from cmkms.core.files import read_bounded, user_name, write_durably
from cmkms.core.json_text import read_json, read_json_as
from cmkms.keys.identity import create_identity, load_identity
from cmkms.monitoring.http.server import HttpServer
from cmkms.monitoring.logs import Log, configure_logging
from cmkms.monitoring.repeat_filter import RepeatFilter
from cmkms.monitoring.unhandled import begin_job, end_jobs, log_unraisable, loop_exception_handler
from cmkms.problems import Problem, Verbatim
from cmkms.problems.actions import current_platform, user_prefix
from cmkms.problems.key_server import (
    Degraded,
    DeveloperKeyChanged,
    DiskNotWritable,
    FileHasReleases,
    FileRejected,
    NoDevelopersTable,
    Ongoing,
    RegistryUnreachable,
)
from cmkms.secrets.answers import ServerStatus
from cmkms.secrets.backup import Backup
from cmkms.secrets.config import DEV_CHAIN, Operator, Service, check_service, read_service, trial_port, trial_seed
from cmkms.secrets.developers import Developers
from cmkms.secrets.differences import changes
from cmkms.secrets.encoding import from_base64, to_base64
from cmkms.secrets.http_client import fetch, new_http
from cmkms.secrets.registry import read_registry
from cmkms.secrets.server.catch_up import CatchUp
from cmkms.secrets.server.existing_key import ExistingKey
from cmkms.secrets.server.home import lock_home, open_home
from cmkms.secrets.server.link import MAX_ANSWER_BYTES, Answer, Link, Question
from cmkms.secrets.server.master_key import MasterKey
from cmkms.secrets.server.published import PublishedReleases, versions_in_effect
from cmkms.secrets.server.recovery_key import read_own_recovery_key
from cmkms.secrets.server.shares import open_shares
from cmkms.secrets.server.token_keys import TokenKeys
from cmkms.signing.shares.dealing_policy import SharingPorts
from cmkms.signing.shares.shamir import usual_threshold

_PORT: Final = 8000
_TICK_SECONDS: Final = 0.2
_ASK_SECONDS: Final = 5.0
"""Timeout for requests to other key servers. During a large DKG or resharing, a response takes a second or two."""
_RETRY_SECONDS: Final = 1.0
_IDLE_SECONDS: Final = 1.0
"""Polling delay after an empty response, while no DKG or resharing is in progress."""
_RELOAD_SECONDS: Final = 5.0
"""Retry delay after an invalid configuration file."""
_SETTLE_SECONDS: Final = 1.0
"""How long a file that drops a developer must stay unchanged. Revocation is permanent, and it may be half written."""
EXCHANGE_SECONDS: Final = 30.0
"""Maximum lifetime of a connection. Clients wait just as long, since earlier retries would overload a slow server."""
_REGISTRY_SECONDS: Final = 10.0
_LOSS_SECONDS: Final = 30.0
"""Interval for checking for key loss. It outlasts a resharing, during which a share can be missing briefly."""
_MAX_KNOWN_BYTES: Final = 64 * 1024
_CONNECTIONS: Final = 3900
"""Connection limit. It exceeds our serving capacity, so that excess requests get an explicit refusal."""
_OTHER_FILES: Final = 196
"""File descriptors reserved for links to other key servers, logs and shares."""


@dataclass(frozen=True, slots=True)
class Options:
    """The command-line options."""

    node_id: int
    chain_id: int
    home: Path
    host: str = ""
    """The address to listen on. If empty, all interfaces, or only loopback on the development chain."""
    port: int = 0
    config: Path | None = None
    private_key: str = field(default="", repr=False)
    public_key: str = ""
    make_at: int | None = None
    threshold_override: int = 0
    rpc_url: str = ""
    registry: str = ""
    ca_file: Path | None = None
    passphrase: str = ""
    """The source of the passphrase that encrypts the shares. If empty, they are stored unencrypted."""
    verbose: bool = False

    def address(self, own: Operator | None) -> HostPort:
        """Return the address to listen on. `own` is this server's entry in the list of key servers."""
        if self.chain_id != DEV_CHAIN:
            return HostPort(self.host, self.port or _PORT)
        listed_port = urlsplit(own.url).port if own else None
        default_port = listed_port or trial_port(self.node_id)
        return HostPort(self.host or "127.0.0.1", self.port or default_port)


def run(options: Options, create_app: Callable[[Server], ASGIApp]) -> int:
    """Serve until a signal, and return the exit code. Raises `CmkmsError` for problems found at startup."""
    harden_process()
    configure_logging("debug" if options.verbose else "info", "auto")
    log = Log()
    log_unraisable(log)
    home = open_home(options.home)
    with lock_home(home, options.node_id):
        server = Server(options, home, log)
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(server.serve(create_app(server)))


def entry(options: Options, url: str) -> str:
    """Return this server's entry for the shared configuration file, creating its identity key if necessary."""
    return _entry(options, _read_key(options, open_home(options.home)), url)


def _entry(options: Options, key: SigningKey, url: str) -> str:
    public = to_base64(bytes(key.verify_key))
    return f'[[operator]]\nid = {options.node_id}\nurl = "{url}"\npublic_key = "{public}"'


def _read_key(options: Options, home: Home) -> SigningKey:
    """Return this server's identity key: from the options, the public trial key, or the one stored in its home."""
    if options.private_key:
        try:
            # Go uses a 64-byte form: the seed followed by the public key.
            key = SigningKey(from_base64(options.private_key)[:32])
        except ValueError:
            raise ConfigError(
                "--p2p-private-key: expected a base64-encoded Ed25519 key; omit it to generate one and store it in "
                "--home"
            ) from None
    elif options.chain_id == DEV_CHAIN:
        key = _trial_key(options)
    else:
        if is_missing(home.identity_file):
            create_identity(home.identity_file)
        key = SigningKey(load_identity(home.identity_file).seed)
    public_key = to_base64(bytes(key.verify_key))
    expected_public_key = "".join(options.public_key.split())
    if expected_public_key and expected_public_key != public_key:
        raise ConfigError(f"--p2p-public-key: does not match the private key, whose public key is {public_key}")
    return key


def _trial_key(options: Options) -> SigningKey:
    return SigningKey(trial_seed(options.node_id))


class Server:
    """A running key server. Its routes are in `app.py`."""

    def __init__(self, options: Options, home: Home, log: Log) -> None:
        self.id = str(options.node_id)
        self.chain_id = options.chain_id
        self.key = _read_key(options, home)
        self._options = options
        self._home = home
        self._log = log
        self._file_versions: object = None
        """The versions of the watched files at the last reload, or None before the first."""
        self._next_reload_at = math.inf
        """When to reload the configuration file even if it has not changed."""
        self._file_error_filter = RepeatFilter()
        self._disk_errors = RepeatFilter()
        self._problems: dict[type[Problem], Problem] = {}
        self._developers = Developers(home.developers_file)
        self.published = PublishedReleases(home.releases_file)
        self._registry_operators: Mapping[str, Operator] = {}
        """The key servers listed in the registry. Empty until its first response."""
        try:
            service = self._read_service()
        except ConfigError as error:
            own_entry = _entry(options, self.key, f"http://HOST:{options.address(None).port}")
            raise ConfigError(f"{error}\nThis server's entry is:\n{own_entry}") from None
        check_service(service, options.config)
        self.service = self._developers.accept_config(service)
        self.published.apply_config(self.service)
        self._saved_operators: Mapping[str, Operator] = self._read_known_operators()
        self.known_operators: Mapping[str, Operator] = {**self._saved_operators, **self.service.operators}
        # The last three callbacks do nothing here. The holders come from a file or a registry, so there is no peer list
        # to save, and every request looks up the current share.
        ports = SharingPorts(
            self._send,
            time.monotonic,
            time.time,
            os.urandom,
            log,
            save_peers=lambda _members: None,
            on_key=lambda _is_new: None,
            on_dealt=lambda _text: None,
        )
        store = open_shares(home, self.id, options.passphrase)
        self.master = MasterKey(
            self.id,
            self.service.operators,
            store,
            ports,
            self.service.interval,
            make_at=options.make_at or 0,
            threshold_override=options.threshold_override,
        )
        self.existing_key = ExistingKey(options.config, is_ordered=options.make_at is not None)
        self._http = new_http(options.ca_file)
        self.token_keys = TokenKeys(self._http)
        self.catch_up = CatchUp(
            self.id, self.key, self.published, self._developers, self.master.can_vouch, self._http, log
        )
        self._links: dict[str, Link] = {}
        self._polls: dict[str, asyncio.Task[None]] = {}
        self._peer_errors: dict[str, RepeatFilter] = {}
        self._stop = asyncio.Event()
        self._operators_known = asyncio.Event()
        """Set once the list of key servers is known."""
        self._exit_code = 0

    @property
    def trouble(self) -> Problem | None:
        """Any problem other than a missing share. It is public, so it names no application."""
        issuer_problem = self.token_keys.trouble(self.service.tokens)
        candidates = (*self._problems.values(), issuer_problem, self.catch_up.trouble)
        problems = tuple(problem for problem in candidates if problem)
        return Degraded(problems) if problems else None

    @property
    def backup(self) -> Backup:
        """The state of this server's backup, which decides whether it accepts publications."""
        if self.service.declines_recovery or self.chain_id == DEV_CHAIN:
            return Backup.WAIVED
        if not self._read_recovery_key():
            return Backup.NO_KEY
        return Backup.READY if self.master.has_recovery_copies else Backup.TOO_FEW_COPIES

    def _read_recovery_key(self) -> bytes:
        """Return the key to which this server's share is backed up, or `b""`. `entry` may add one at any time."""
        if self.service.declines_recovery:
            return b""
        return self.service.recovery_key or read_own_recovery_key(self._home)

    def _set_problem(self, problem: Problem, *, is_present: bool) -> None:
        """Report or resolve a problem. One that persists keeps the time at which it was first reported."""
        if is_present:
            self._problems.setdefault(type(problem), Ongoing(problem, datetime.now(UTC)))
        else:
            self._problems.pop(type(problem), None)

    # ---------------------------------------------------------------------------------------------------- configuration

    def _read_service(self) -> Service:
        """Read the configuration file and check this server's own entry. Raises `ConfigError`.

        On the development chain, this may switch the server to its trial key.
        """
        service = read_service(self._options.config, self.chain_id)
        if self._options.registry:
            return replace(service, operators=self._registry_operators)
        if not service.operators:
            raise ConfigError(
                f"no key servers are configured for chain {self.chain_id}; pass --config (KMS_CONFIG) with a file "
                "that lists them, or --rpc-url and --registry (KMS_RPC_URL, KMS_REGISTRY) with a contract that does"
            )
        own_entry = service.operators.get(self.id)
        if own_entry is not None and own_entry.public_key != bytes(self.key.verify_key):
            self._fall_back_to_trial_key(own_entry)
        return service

    def _fall_back_to_trial_key(self, own_entry: Operator) -> None:
        """Handle an entry that lists another key than ours: use the trial key if that is the one, or else raise."""
        trial_key = _trial_key(self._options)
        lists_trial_key = self.chain_id == DEV_CHAIN and own_entry.public_key == bytes(trial_key.verify_key)
        if not lists_trial_key:
            raise ConfigError(
                f"{self._options.config}: the public_key for key server {self.id} does not match the key in this home "
                f"directory. {IF_EXISTING.format('key server')}"
            )
        self._log.warning(
            "--p2p-private-key is ignored, because the other servers identify this one by a public test key"
        )
        self.key = trial_key

    def _accept_changes(self, service: Service) -> Service:
        """Return the accepted part of a changed configuration, and report what is wrong with it."""
        # Leftover releases must not make us reject the file, or an application that it drops would still be served.
        check_service(replace(service, has_release_tables=False), self._options.config)
        service = self._developers.accept_config(service)
        self.published.apply_config(service)
        is_suspended = self.published.is_suspended(service)
        self._set_problem(FileHasReleases(), is_present=service.has_release_tables)
        self._set_problem(NoDevelopersTable(), is_present=is_suspended)
        self._set_problem(DeveloperKeyChanged(), is_present=bool(service.unapproved_developers))
        if service.has_release_tables:
            self._log.error("ignoring the releases in the configuration file; run cmkms kms-client migrate")
        if is_suspended:
            self._log.error("all access has been revoked until the configuration file has a [developers] table again")
        for app in service.unapproved_developers:
            self._log_unapproved_developer(app)
        self._log_releases_without_claims(service)
        return service

    def _log_releases_without_claims(self, service: Service) -> None:
        if service.tokens is None:
            return
        for app in service.developers:
            for release in self.published.releases(app, service):
                if not service.admits_tokens(release):
                    self._log.warning(
                        "a release accepts no token, because its claims do not say whose",
                        app=app,
                        image=release.image_digest,
                    )

    def _log_unapproved_developer(self, app: str) -> None:
        """Tell the operator how to resolve a change of developer."""
        command = ["cmkms", "kms-server", "accept-developer"]
        command += ["--config", str(self._options.config), "--chain-id", str(self.chain_id)]
        command += ["--home", str(self._home.path), "--", app]
        line = user_prefix(user_name(os.geteuid()), current_platform()) + join(command)
        remedy = "sign the new key with the old one, using cmkms kms-client hand-over"
        self._log.error(
            "the configuration file names a different developer; ignoring that developer's releases",
            app=app,
            what_to_do=f"{remedy}; or, at the developer's request, run this on every host: {line}",
        )

    def _reload_file(self) -> None:
        """Reload the configuration file if it has changed. An invalid file has no effect."""
        versions = [file_version(path) for path in (self._options.config, self._developers.path) if path]
        now = time.monotonic()
        has_changed = versions != self._file_versions
        if not has_changed and now < self._next_reload_at:
            return
        if has_changed:
            self._file_error_filter.resolve()
        is_first_load = self._file_versions is None
        previous = self.service
        self._file_versions = versions
        self._next_reload_at = math.inf
        try:
            service = self._read_service()
            revokes = any(service.has_dropped(app) for app in versions_in_effect(self.published.logs))
            if has_changed and revokes:
                # Dropping a developer revokes its publication permanently, and the file may be only half written. Read
                # it again shortly, and apply it only if it has not changed by then.
                self._next_reload_at = now + _SETTLE_SECONDS
                return
            self.service = self._accept_changes(service)
        except CmkmsError as error:
            # Retry even without a change, because the error may be a temporary one, such as a full disk.
            self._next_reload_at = now + _RELOAD_SECONDS
            self._set_problem(FileRejected(), is_present=True)
            if self._file_error_filter.should_log(str(error), now):
                self._log.error(
                    "the configuration file is invalid; the previous version remains in effect", reason=str(error)
                )
            return
        self._set_problem(FileRejected(), is_present=False)
        if not is_first_load:
            self._log_changes(previous)

    def _log_changes(self, previous: Service) -> None:
        changed = "; ".join(map(str, changes(previous, self.service))) or "nothing"
        names = ", ".join(self.service.operators)
        self._log.info("the configuration file has changed", key_servers=names, changes=changed)

    def _read_known_operators(self) -> dict[str, Operator]:
        """Return every key server that has ever been listed. A resharing may still need a removed server."""
        try:
            listed = read_json(read_bounded(self._home.key_servers_file, _MAX_KNOWN_BYTES))
            return {server_id: Operator(server_id, url, bytes.fromhex(key)) for server_id, (url, key) in listed.items()}
        except OSError, ValueError, TypeError, AttributeError, CmkmsError:
            return {}

    def _save_known_operators(self) -> None:
        """Add the listed key servers to those ever known, and write that list if it has changed. Raises `DiskError`."""
        self.known_operators = {**self.known_operators, **self.service.operators}
        if self.known_operators != self._saved_operators or is_missing(self._home.key_servers_file):
            data = {name: (server.url, server.public_key.hex()) for name, server in self.known_operators.items()}
            write_durably(self._home.key_servers_file, json.dumps(data).encode())
            self._saved_operators = self.known_operators

    def _save_pending(self) -> None:
        """Write what is only in memory so far. After a failure, the next tick tries again."""
        is_saved = True
        try:
            self.published.save()
        except DiskError as error:
            is_saved = False
            if self._disk_errors.should_log(str(error), time.monotonic()):
                self._log.error("cannot write a revocation to disk", reason=str(error))
        try:
            self._save_known_operators()
        except DiskError as error:
            is_saved = False
            if self._disk_errors.should_log(str(error), time.monotonic()):
                self._log.error("cannot write the list of key servers to disk", reason=str(error))
        self._set_problem(DiskNotWritable(), is_present=not is_saved)

    def service_with_peers(self) -> Service:
        """Return the configuration with a list of key servers, even if the registry has not responded yet.

        Until it does, the holders of the current shares serve as that list.
        """
        if self.service.operators or self.master.current is None:
            return self.service
        holders = self.master.current.holders.keys() & self.known_operators.keys()
        return replace(self.service, operators={holder: self.known_operators[holder] for holder in holders})

    # ---------------------------------------------------------------------------------------------------------- serving

    async def serve(self, app: ASGIApp) -> int:
        """Serve HTTP and run the background jobs until a signal or a bug, and return the exit code."""
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(loop_exception_handler(self._log, self._fatal))
        for signal_number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(signal_number, self._stop.set)
        http = HttpServer(app, _raise_file_limit(), EXCHANGE_SECONDS)
        sock = await listen(self._options.address(self.service.operators.get(self.id)))
        address = await http.start(sock)
        keep_memory_flat(loop.call_later)
        self._log.info(
            "kms-server is up", id=self.id, http=str(address), chain=self.chain_id, home=str(self._home.path)
        )
        if self.chain_id == DEV_CHAIN:
            self._log.warning(
                "chain 31337 is for testing only: attestations are not verified, and the servers' keys are public"
            )
        notify("READY=1")
        background_loops = (
            self._follow_file(),
            self._run_sharing(),
            self._watch_for_loss(),
            self.catch_up.run(self.service_with_peers),
            self.token_keys.run(lambda: self.service.tokens),
        )
        jobs = [begin_job(job, self._fatal) for job in background_loops]
        if self._options.registry:
            jobs.append(begin_job(self._follow_registry(), self._fatal))
        else:
            self._operators_known.set()
        await self._stop.wait()
        notify("STOPPING=1")
        await end_jobs([*jobs, *self._polls.values()])
        await http.stop()
        await self._http.aclose()
        return self._exit_code

    def _warn_about_threshold_override(self) -> None:
        override = self._options.threshold_override
        server_count = len(self.service.operators)
        if override > server_count:
            self._log.error("--threshold-override is higher than the number of key servers and has no effect")
        elif 0 < override < usual_threshold(server_count):
            self._log.warning(
                "--threshold-override is below two thirds, so fewer key servers can collude to read every secret",
                threshold=f"{override} of {server_count}",
                applications_need=usual_threshold(server_count),
            )

    def _fatal(self, error: BaseException) -> None:
        self._log.critical("exiting because of a bug; please report it", exc_info=error)
        self._exit_code = 1
        self._stop.set()

    async def _follow_file(self) -> None:
        """Keep applying changes to the file. This starts before the registry responds, as serving requests does."""
        while True:
            self._reload_file()
            self._save_pending()
            await asyncio.sleep(_TICK_SECONDS)

    async def _run_sharing(self) -> None:
        """Drive the DKG and resharings, and keep polling the key servers that take part in them."""
        await self._operators_known.wait()
        if self.id not in self.service.operators:
            key = to_base64(bytes(self.key.verify_key))
            self._log.warning(
                "this key server is not in the configuration file, so it will not receive a share",
                id=self.id,
                public_key=key,
            )
        self._warn_about_threshold_override()
        while True:
            if not self.master.key:
                has_publications = bool(self.published.logs)
                self.master.sign_of_existing_key = self.existing_key.find(
                    self.service, has_publications=has_publications
                )
            self.master.back_up_to(self._read_recovery_key())
            self.master.tick(self.service.operators, self.service.interval)
            self._start_polls()
            await asyncio.sleep(_TICK_SECONDS)

    def _start_polls(self) -> None:
        """Poll each server that shares the master key or is waiting for us to poll it, unless a poll is running."""
        callers = {caller for caller, link in self._links.items() if link.awaits_our_poll}
        for server in (self.master.others | callers) & set(self.known_operators):
            if server not in self._polls:
                self._polls[server] = begin_job(self._poll(self.known_operators[server]), self._fatal)

    async def _follow_registry(self) -> None:
        """Poll the registry for the list of key servers. If it is unreachable, keep the last list."""
        repeats = RepeatFilter()
        while True:
            try:
                listed = await read_registry(self._http, self._options.rpc_url, self._options.registry)
            except UnavailableError as error:
                if repeats.should_log(str(error), time.monotonic()):
                    self._log.warning("cannot query the registry", reason=str(error))
                self._set_problem(RegistryUnreachable(), is_present=True)
                listed = self._registry_operators
            else:
                self._set_problem(RegistryUnreachable(), is_present=False)
            if listed != self._registry_operators:
                self._use_registry_operators(listed)
            await asyncio.sleep(_REGISTRY_SECONDS if listed else _RETRY_SECONDS)

    def _use_registry_operators(self, listed: Mapping[str, Operator]) -> None:
        names = ", ".join(listed)
        self._log.info("the registry lists key servers", key_servers=names)
        self._registry_operators = listed
        self.service = replace(self.service, operators=listed)
        self._operators_known.set()
        if self.id in listed and listed[self.id].public_key != bytes(self.key.verify_key):
            self._log.error("the registry lists a different public key for this key server", id=self.id)

    async def _watch_for_loss(self) -> None:
        """Periodically log an error if the master key is lost. A server without a share has to ask the others."""
        while True:
            if self.master.current is None:
                statuses = await asyncio.gather(
                    *(self._fetch_status(server) for server in self.service.operators.values())
                )
                # One faulty server must not raise the alarm, so all servers that have a share must agree.
                holders = [status for status in statuses if status is not None and status.epoch]
                is_lost = holders and all(status.loss for status in holders)
                self.master.reported_loss = Verbatim(holders[0].loss) if is_lost else None
            if loss := self.master.loss:
                self._log.error(str(loss))
            await asyncio.sleep(_LOSS_SECONDS)

    async def _fetch_status(self, operator: Operator) -> ServerStatus | None:
        try:
            return read_json_as(await self._fetch("GET", f"{operator.url}/status"), ServerStatus)
        except CmkmsError, ValueError:
            return None

    # ------------------------------------------------------------------------------------------------ other key servers

    def _link_to(self, other: str) -> Link:
        if other not in self._links:
            self._links[other] = Link(
                up=partial(self.master.peer_up, other),
                down=partial(self.master.peer_down, other),
                handle=partial(self.master.received, other),
            )
        return self._links[other]

    def _send(self, other: str, data: bytes) -> None:
        self._link_to(other).send(data)

    def answer(self, question: Question) -> Answer:
        return self._link_to(question.sender).answer(question)

    async def _poll(self, operator: Operator) -> None:
        """Poll another key server once, and then wait until the next poll is due."""
        try:
            delay = await self._exchange(operator, self._link_to(operator.id))
            await asyncio.sleep(delay)
        finally:
            del self._polls[operator.id]

    async def _exchange(self, operator: Operator, link: Link) -> float:
        """Fetch pending messages from another key server, and return the delay before the next poll."""
        question = link.ask(self.chain_id, self.id, operator.id)
        path = "reshare/share" if self.master.key else "dkg/share"
        try:
            body = await self._fetch("POST", f"{operator.url}/{path}", question.seal(self.key))
            answer = question.open_answer(operator, body)
            link.receive(answer)
        except PeerError as error:
            repeats = self._peer_errors.setdefault(operator.id, RepeatFilter())
            if repeats.should_log(str(error), time.monotonic()):
                self._log.warning("another key server refused a request", operator=operator.id, reason=str(error))
        except UnavailableError as error:
            self._log.debug("another key server did not respond", operator=operator.id, reason=str(error))
        else:
            return 0.0 if answer.messages or self.master.under_way else _IDLE_SECONDS
        link.reset()
        return _RETRY_SECONDS

    async def _fetch(self, method: str, url: str, data: bytes | None = None) -> bytes:
        answer = await fetch(self._http, method, url, max_bytes=MAX_ANSWER_BYTES, seconds=_ASK_SECONDS, content=data)
        if answer.status != HTTPStatus.OK:
            raise _error_of(answer.status, answer.body)
        return answer.body


def _raise_file_limit() -> int:
    """Raise the open file limit, and return the maximum number of connections."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed_files = _CONNECTIONS + _OTHER_FILES
    if soft != resource.RLIM_INFINITY and soft < needed_files:
        soft = needed_files if hard == resource.RLIM_INFINITY else min(needed_files, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        return max(1, soft - _OTHER_FILES)
    return _CONNECTIONS


def _error_of(status: int, body: bytes) -> PeerError:
    """Convert another key server's error response into an exception."""
    with suppress(ValueError, KeyError, TypeError):
        if reason := inert(read_json(body)["error"])[:300]:
            return PeerError(reason)
    return PeerError(f"HTTP status {status}")
