"""`cmkms kms-server`: run, check and recover a key server for application secrets.

Requires the `cmkms[secrets]` extra.
"""

import asyncio
import re
import time
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, Final

import typer
from msgspec import Struct, to_builtins
from msgspec.structs import asdict, replace
from typer.core import TyperGroup

from cmkms.cli.commands.secrets.key_servers import CaFile, KeyServers, setting
from cmkms.cli.commands.secrets.recovery_key import provide_recovery_key
from cmkms.cli.options import Output, OutputFormat, argument, duration_flag, flag, takes
from cmkms.cli.terminal import EXIT_FAILED, print_findings, print_json, printable
from cmkms.config.home import Home
from cmkms.core.errors import CmkmsError, ConfigError
from cmkms.diagnosis.doctor import Finding
from cmkms.keys.identity import load_identity
from cmkms.monitoring.times import duration
from cmkms.monitoring.verdict import Severity
from cmkms.problems.key_server import CatchingUp
from cmkms.secrets import KMSClient
from cmkms.secrets.answers import ServerStatus, ShareState
from cmkms.secrets.config import DEV_CHAIN, Service, check_service, http_address, read_service
from cmkms.secrets.developers import Developers
from cmkms.secrets.encoding import to_base64
from cmkms.secrets.server.agreement import Agreement
from cmkms.secrets.server.app import create_app
from cmkms.secrets.server.audit import Reports, predict_access, verify_access
from cmkms.secrets.server.dev import serve_here
from cmkms.secrets.server.doctor import (
    awaits_copies,
    count_ready_and_needed,
    diagnose_backup,
    diagnose_changes,
    diagnose_file,
    diagnose_issuer,
    diagnose_servers,
    find_outliers,
    settled_statuses,
)
from cmkms.secrets.server.existing_key import pin_master_key
from cmkms.secrets.server.home import open_home
from cmkms.secrets.server.key_server import Options, run
from cmkms.secrets.server.key_server import entry as entry_of
from cmkms.secrets.server.rollout import assess_rollout
from cmkms.secrets.server.shares import recover_shares

_LAST_PORT: Final = 65535
_DEFAULT_CHAIN: Final = 1
_INSTALLED_FILE: Final = Path("/etc/kms-server/kms.toml")
_QUIET_SECONDS: Final = 15.0
"""How long `wait` stays silent before it says what it is waiting for, which may need the operator's help."""
_SETTLE_SECONDS: Final = 3.0
"""How long `wait` lets the servers disagree before it warns. Catching up takes a second or two."""
_CHECK_SECONDS: Final = 3.0
"""How long `check` waits for the key servers. It also runs before they are set up, and where they are out of reach."""


class _Server(TyperGroup):
    """A command group that runs the server when given no arguments, since all options can come from the environment."""

    def __init__(self, **attributes: Any) -> None:
        super().__init__(**attributes)
        self.no_args_is_help = False


kms_server = typer.Typer(cls=_Server)


_Passphrase = Annotated[
    str,
    setting(
        "--passphrase SOURCE", "Source of the passphrase for the shares: file:PATH, fd:N, credential:NAME or prompt."
    ),
]
_Home = Annotated[
    Path | None, setting("--home DIR", "The key server's home directory. Default: ~/.cmkms-kms/CHAIN/node-N.")
]
_NodeId = Annotated[int, setting("--node-id N", "This key server's number.", min=1)]
_ChainId = Annotated[
    int | None,
    setting("--chain-id ID", "1 (Ethereum mainnet, the default), 11155111 (Sepolia) or 31337 (local testing)."),
]


def _port(value: object) -> int:
    """Parse a port, ignoring the `KMS_PORT=tcp://...` that Kubernetes sets for a Service named kms."""
    text = str(value)
    if text.startswith("tcp://"):
        return 0  # This selects the default port.
    if not re.fullmatch(r"[0-9]{1,5}", text) or int(text) > _LAST_PORT:
        raise typer.BadParameter(f"{text}: expected a port from 1 to {_LAST_PORT}")
    return int(text)


class _Location(Struct, kw_only=True):
    """The options that locate a key server's home directory."""

    node_id: _NodeId = 1
    chain_id: _ChainId = None
    home: _Home = None


def _options(given: _Location | _ServeOptions, **more: Any) -> Options:
    """Build a key server's `Options`, using the default chain and home unless they are given."""
    chain = given.chain_id or _DEFAULT_CHAIN
    default_home = Path.home() / ".cmkms-kms" / str(chain) / f"node-{given.node_id}"
    return Options(given.node_id, chain, given.home or default_home, **more)


class _ServeOptions(KeyServers, kw_only=True):
    """The command-line counterpart of `Options`."""

    chain_id: _ChainId = None
    node_id: _NodeId = 1
    host: Annotated[str, setting("--host ADDRESS", "Address to listen on. Default: all interfaces.")] = ""
    port: Annotated[
        int,
        setting(
            "--port PORT",
            "HTTP port. Default: 8000, or 8000 + --node-id on chain 31337.",
            parser=_port,
            show_default=False,
        ),
    ] = 0
    private_key: Annotated[
        str,
        setting("--p2p-private-key KEY", "Ed25519 identity key, in base64. Default: generated and saved in --home."),
    ] = ""
    public_key: Annotated[str, setting("--p2p-public-key KEY", "The matching public key. Optional.")] = ""
    make_at: Annotated[
        str,
        setting(
            "--dkg-at TIME",
            "Unix time at which to generate a new service's master key; 0 means now. Default: now, unless --config "
            "already lists applications.",
        ),
    ] = ""
    threshold_override: Annotated[
        int,
        setting(
            "--threshold-override N",
            "Number of key servers needed to derive a key, effective from the next resharing. Default: two thirds. "
            "Applications always need at least two thirds.",
            min=0,
        ),
    ] = 0
    passphrase: _Passphrase = ""
    home: _Home = None
    verbose: Annotated[bool, setting("--verbose", "Enable verbose logging.")] = False


@kms_server.callback(invoke_without_command=True)
@takes(_ServeOptions, without=("url",))
def serve(given: _ServeOptions, context: typer.Context) -> None:
    """Run a key server, which holds a share of the master key and issues partial keys to applications."""
    if context.invoked_subcommand:
        return
    if given.chain_id is None and given.config is None:
        raise ConfigError(
            "--chain-id (KMS_CHAIN_ID) is required: 1 for mainnet, 11155111 for Sepolia or 31337 for local testing"
        )
    contract = given.contract
    make_at = given.make_at
    if make_at and not re.fullmatch(r"[0-9]{1,10}", make_at):
        raise ConfigError(f"--dkg-at {make_at}: expected a Unix timestamp, as printed by `date +%s`, or 0")
    # The other options have the same names in `Options`.
    excluded = {"url", *_Location.__struct_fields__}  # `_options` fills in the location.
    settings = {name: value for name, value in asdict(given).items() if name not in excluded}
    settings["make_at"] = int(make_at) if make_at else None
    _, registry_address = contract or ("", "")
    settings["registry"] = registry_address
    raise typer.Exit(run(_options(given, **settings), create_app))


@kms_server.command()
def dev(
    env_file: Annotated[Path, argument("[FILE]", "File of secrets, as NAME=VALUE lines.")] = Path(".env"),
    app_id: Annotated[str, flag("--app-id ID", "Application ID.")] = "app",
    port: Annotated[int, flag("--port PORT", "Port to listen on.", min=1, max=_LAST_PORT)] = 8001,
    home: _Home = None,
) -> None:
    """Serve an application's secrets locally for development.

    The server uses a development-only master key, and logs the command that starts your program. Changes to the secrets
    file take effect immediately.
    """
    raise typer.Exit(serve_here(home or Path.home() / ".cmkms-kms" / "dev", app_id, env_file, port))


@kms_server.command()
@takes(KeyServers, without=("url",))
def status(servers: KeyServers, output: Output = OutputFormat.TEXT) -> None:
    """Show the state of each key server's share.

    Exits with 1 if too few servers can serve applications, which takes a share, the same releases and any token
    issuer's keys. Warns if a server has no backup, or if they disagree about an application in --config.
    """
    client = servers.client()
    statuses = settled_statuses(client)
    ready, needed = count_ready_and_needed(statuses)
    if output is OutputFormat.JSON:
        print_json(to_builtins(statuses))
    else:
        outliers = find_outliers(statuses)
        for url, state in statuses.items():
            typer.echo(printable(f"{url}  {_summary(state, outliers.get(url))}"))
        typer.echo(f"Key servers ready: {ready}; applications need {needed}.")
    reports = _query_online_servers(client, _list_applications(servers.config), statuses)
    _warn([*Agreement(statuses, reports).diagnose(), *diagnose_backup(statuses)])
    if ready < needed:
        raise typer.Exit(EXIT_FAILED)


def _summary(server: ServerStatus | str, difference: str | None) -> str:
    """Describe a server in one line. A string in place of its status says why it did not respond."""
    if isinstance(server, str):
        return server
    catching_up = CatchingUp() if server.catching_up else None
    notes = [server.loss or server.why, server.trouble, catching_up, difference]
    remarks = "".join(f"; {text}" for text in notes if text)
    if not server.epoch:
        return f"key server {server.operator}: no share{remarks}"
    age = duration(max(0, time.time() - server.since))
    needed = f"threshold {server.threshold} of {len(server.holders)}"
    others = "".join(
        f"; {other} {'is offline' if state == ShareState.OFFLINE else state}"
        for other, state in server.holders.items()
        if state != ShareState.PRESENT
    )
    return f"key server {server.operator}: share {server.epoch}, {age} old; {needed}{others}{remarks}"


@kms_server.command()
@takes(_Location)
def entry(
    given: _Location,
    url: Annotated[str, flag("--url URL", "URL at which other key servers and applications reach this server.")],
) -> None:
    """Print this server's entry for the shared configuration file.

    Generates the server's identity key and recovery key if they do not exist yet. The recovery key is written to
    recovery-N.key in the current directory; move that file offline.
    """
    try:
        address = http_address(url)
    except ValueError as error:
        raise ConfigError(f"--url {url}: {error}") from None
    options = _options(given)
    typer.echo(entry_of(options, address))
    if options.chain_id != DEV_CHAIN:
        advice = provide_recovery_key(Home(options.home), options.node_id)
        # This is a TOML comment, because a container's log mixes it with the entry.
        typer.echo(printable(f"# {advice}"), err=True)


@kms_server.command()
@takes(KeyServers, without=("url",))
def wait(servers: KeyServers, timeout: Annotated[float, duration_flag("--timeout", "Time limit.")] = 900) -> None:
    """Wait until everything in the file is in effect on every key server.

    Each server must also have a current share and the same publications. A client's copy, which lists only the key
    servers, is not compared. Use this after installing a file, and before restarting or removing a server. Exits with 1
    on timeout.

    The first success records the master public key in FILE.pubkey, beside --config, and later runs reject any other.
    """
    client = servers.client()
    config = servers.config if servers.config and servers.config.is_file() else None
    start = time.monotonic()
    ready_since = None
    has_explained = False
    while True:
        statuses = client.get_status()
        # Read it each time, because it may be the installed file, and be replaced while we wait.
        service = _read_as_servers_do(config, statuses) if config else None
        reports = _query_online_servers(client, service.developers if service else (), statuses)
        findings = (
            list(assess_rollout(statuses, reports, service, uses_registry=bool(servers.registry))) if service else []
        )
        disagreements = list(Agreement(statuses, reports).diagnose())
        errors = [finding for finding in findings if finding.kind == Severity.ERROR]
        obstacles = [*_describe_unready(statuses), *map(_describe_finding, errors)]
        now = time.monotonic()
        is_overdue = now > start + timeout
        if not obstacles:
            ready_since = ready_since or now
            is_settled = not (disagreements or awaits_copies(statuses))
            if is_settled or is_overdue or now > ready_since + _SETTLE_SECONDS:
                break
        elif is_overdue:
            typer.echo("\n".join(map(printable, obstacles)), err=True)
            raise typer.Exit(EXIT_FAILED)
        elif not has_explained and now > start + _QUIET_SECONDS:
            typer.echo("\n".join(printable(f"still waiting: {reason}") for reason in obstacles), err=True)
            has_explained = True
        time.sleep(1)
    if config:
        pin_master_key(config, client.get_pubkey())
    _warn(
        [
            *(finding for finding in findings if finding.kind == Severity.WARNING),
            *disagreements,
            *diagnose_backup(statuses),
        ]
    )
    typer.echo("All key servers have a share.")


def _read_as_servers_do(config: Path, statuses: Mapping[str, ServerStatus | str]) -> Service:
    """Read a copy of the configuration file with the defaults of the key servers' chain."""
    chains = [status.chain for status in statuses.values() if isinstance(status, ServerStatus)]
    commonest_chain = max(chains, key=chains.count, default=DEV_CHAIN)
    return _read_usable(config, commonest_chain)


def _read_usable(config: Path, chain_id: int) -> Service:
    """Read a configuration file, or raise `ConfigError` if a key server would not start with it."""
    service = read_service(config, chain_id)
    check_service(service, config)
    return service


def _list_applications(config: Path | None) -> list[str]:
    """Return the applications in a configuration file, or none if it is missing or invalid."""
    if config is None:
        return []
    try:
        return list(read_service(config, DEV_CHAIN).developers)
    except CmkmsError:
        return []


def _describe_finding(finding: Finding) -> str:
    return f"{finding.about}: {finding.text}"


def _warn(findings: Iterable[Finding]) -> None:
    for finding in findings:
        typer.echo(printable(f"warning: {_describe_finding(finding)}"), err=True)


def _query_online_servers(
    client: KMSClient, apps: Iterable[str], statuses: Mapping[str, ServerStatus | str]
) -> Reports:
    offline = [url for url, state in statuses.items() if isinstance(state, str)]
    return client.get_access(sorted(apps), offline)


def _is_up_to_date(server: ServerStatus | str) -> bool:
    if isinstance(server, str):  # It did not respond.
        return False
    return bool(server.epoch) and not (server.catching_up or server.is_suspended)


def _describe_unready(statuses: Mapping[str, ServerStatus | str]) -> list[str]:
    outliers = find_outliers(statuses)
    return [
        _summary(state, outliers.get(url))
        for url, state in statuses.items()
        if not _is_up_to_date(state) or url in outliers
    ]


_File = Annotated[Path, setting("--config FILE", "The shared configuration file.")]


@kms_server.command()
@takes(KeyServers, without=("url", "config"))
def check(
    servers: KeyServers,
    config: _File,
    chain_id: _ChainId = None,
    against: Annotated[
        Path, flag("--against FILE", "Current configuration file to compare against.")
    ] = _INSTALLED_FILE,
    output: Output = OutputFormat.TEXT,
) -> None:
    """Validate a configuration file before deploying it.

    Asks the key servers what they serve now, and shows who would gain or lose access. Exits with 2 if they would reject
    the file.
    """
    chain = chain_id or _DEFAULT_CHAIN

    def diagnose() -> Iterator[Finding]:
        service = _read_usable(config, chain)
        has_registry = servers.contract is not None
        yield from diagnose_file(service, config)
        old = None
        apps = set(service.developers)
        if against != _INSTALLED_FILE or against.is_file():  # Only the default file may be missing.
            old = read_service(against, chain)
            apps.update(old.developers)
            yield from diagnose_changes(old, service, against)
        # The servers that run now are those of the old file, if it lists any.
        current_file = against if old and old.operators else config
        has_servers = has_registry or service.operators or (old and old.operators)
        yield from predict_access(query_access(current_file, apps) if has_servers else {}, old, service)

    def query_access(current_file: Path, apps: set[str]) -> Reports:
        """Ask the key servers that the registry or `current_file` lists what they serve for `apps`."""
        try:
            client = replace(servers, config=current_file).client()
            client.patience = _CHECK_SECONDS
            return client.get_access(sorted(apps))
        except CmkmsError as error:
            return {servers.rpc_url: error}

    print_findings(diagnose(), output)


@kms_server.command()
@takes(_Location)
def accept_developer(
    given: _Location,
    app_id: Annotated[str, argument("APP", "Application whose developer key has changed.")],
    config: _File,
) -> None:
    """Accept a new developer key that the old key has not signed.

    The approval applies to this host only, so each operator must run this command, as the key server's user.
    """
    options = _options(given)
    home = open_home(options.home, create=False)
    key = read_service(config, options.chain_id).developers.get(app_id)
    if key is None:
        raise ConfigError(f"{config}: [developers] does not list {app_id}; check the name")
    Developers(home.developers_file).accept(app_id, key)
    typer.echo(printable(f"{app_id}: releases are now signed by {to_base64(key)}"))


@kms_server.command()
def doctor(config: _File, chain_id: _ChainId = 1, ca_file: CaFile = None, output: Output = OutputFormat.TEXT) -> None:
    """Diagnose the configuration, the token issuer and every key server.

    Suggests a fix for each problem, and exits with 1 if there are errors.
    """

    def diagnose() -> Iterator[Finding]:
        service = _read_usable(config, chain_id or _DEFAULT_CHAIN)
        yield from diagnose_file(service, config)
        if finding := asyncio.run(diagnose_issuer(service, ca_file)):
            yield finding
        client = KMSClient(config=config, ca_file=ca_file)
        statuses = settled_statuses(client)
        reports = _query_online_servers(client, service.developers, statuses)
        agreement = Agreement(statuses, reports)
        yield from verify_access(reports, service)
        yield from agreement.diagnose()
        yield from diagnose_servers(statuses, service, agreement.unserved())

    print_findings(diagnose(), output)


@kms_server.command()
def recover(
    survivor: Annotated[Path, argument("HOME", "Home directory of a surviving key server, which must be stopped.")],
    node_id: Annotated[int, flag("--node-id N", "Number of the surviving key server.")],
    recovery: Annotated[
        list[Path], flag("--recovery FILE", "Recovery key of a lost key server, or of the whole service. Repeatable.")
    ],
    out: Annotated[Path, flag("--out DIR", "Directory in which to create the other key servers' homes.")],
    passphrase: _Passphrase = "",
) -> None:
    """Rebuild lost key servers from a surviving one and their recovery keys."""
    recovered = recover_shares(survivor, str(node_id), passphrase, recovery, out)
    for operator, home in recovered.homes.items():
        public = to_base64(load_identity(Home(home).identity_file).public_key)
        typer.echo(f"{home}: copy this to key server {operator} as its --home, owned by its user, then delete it here")
        typer.echo(f'In the shared configuration file, set this in its entry: public_key = "{public}"')
    for key_file in recovered.unused_keys:
        typer.echo(printable(f"warning: {key_file} decrypts no other server's share in {survivor}"), err=True)
    if recovered.missing_shares:
        typer.echo(
            f"warning: these homes and key server {node_id} do not reach the threshold yet, and need "
            f"{recovered.missing_shares} more of the shares. Unless enough other servers have survived or been "
            "rebuilt, run this command again with more recovery keys",
            err=True,
        )
