"""`cmkms kms-server`: runs and checks a key server for application secrets. Needs `cmkms[secrets]`."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, Final

import typer
from msgspec import Struct, to_builtins
from msgspec.structs import asdict
from typer.core import TyperGroup

from cmkms.cli.commands.secrets.options import CaFile, KeyServers, setting
from cmkms.cli.options import Output, OutputFormat, argument, flag, takes
from cmkms.cli.terminal import EXIT_FAILED, print_findings, print_json, printable
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.core.errors import ConfigError, OperatorError
from cmkms.keys.identity import load_identity
from cmkms.monitoring.times import duration
from cmkms.replica.doctor import Finding
from cmkms.secrets import KMSClient
from cmkms.secrets.answers import ServerStatus, ShareState
from cmkms.secrets.config import http_address, read_service
from cmkms.secrets.encoding import to_base64
from cmkms.secrets.publications import Developers
from cmkms.secrets.server.app import create_app
from cmkms.secrets.server.dev import serve_here
from cmkms.secrets.server.doctor import count_shares, diagnose_changes, diagnose_file, diagnose_issuer, diagnose_servers
from cmkms.secrets.server.key_server import Options, run
from cmkms.secrets.server.key_server import entry as entry_of
from cmkms.secrets.server.shares import recover_shares

_LAST_PORT: Final = 65535
_USUAL_CHAIN: Final = 1
_INSTALLED_FILE: Final = Path("/etc/kms-server/kms.toml")


class _Server(TyperGroup):
    """Serves if no other command is given, because all options can be environment variables."""

    def __init__(self, **attributes: Any) -> None:
        super().__init__(**attributes | {"no_args_is_help": False})


kms_server = typer.Typer(cls=_Server)


_Passphrase = Annotated[
    str,
    setting(
        "--passphrase SOURCE", "Where to read the passphrase of the shares: file:PATH, fd:N, credential:NAME or prompt."
    ),
]
_Home = Annotated[
    Path | None, setting("--home DIR", "Directory of the key server. Default: ~/.cmkms-kms/CHAIN/node-N.")
]
_NodeId = Annotated[int, setting("--node-id N", "Number of this key server.", min=1)]
_ChainId = Annotated[int | None, setting("--chain-id ID", "1 (default), 11155111 (Sepolia), or 31337 for a trial.")]


def _port(text: object) -> int:
    """Parse a port. Kubernetes sets KMS_PORT=tcp://... for a Service named kms, which is ignored."""
    if str(text).startswith("tcp://"):
        return 0
    if not re.fullmatch(r"[0-9]{1,5}", str(text)) or int(str(text)) > _LAST_PORT:
        raise typer.BadParameter(f"{text}: expected a port, 1 to {_LAST_PORT}")
    return int(str(text))


class _Location(Struct, kw_only=True):
    """Where the files of a key server are."""

    node_id: _NodeId = 1
    chain_id: _ChainId = None
    home: _Home = None


def _options(given: _Location | _ServeOptions, **more: Any) -> Options:
    chain = given.chain_id or _USUAL_CHAIN
    usual = Path.home() / ".cmkms-kms" / str(chain) / f"node-{given.node_id}"
    return Options(given.node_id, chain, given.home or usual, **more)


class _ServeOptions(KeyServers, kw_only=True):
    """The flags for `Options`."""

    chain_id: _ChainId = None
    node_id: _NodeId = 1
    host: Annotated[str, setting("--host ADDRESS", "Address to listen on. Default: all interfaces.")] = ""
    port: Annotated[
        int,
        setting(
            "--port PORT",
            "HTTP port. Default: 8000, and on chain 31337 8000 + --node-id.",
            parser=_port,
            show_default=False,
        ),
    ] = 0
    private_key: Annotated[str, setting("--p2p-private-key KEY", "Ed25519, base64. Default: a new key in --home.")] = ""
    public_key: Annotated[str, setting("--p2p-public-key KEY", "Its public key. Optional.")] = ""
    make_at: Annotated[
        str,
        setting(
            "--dkg-at TIME", "Unix time to make a missing master key; 0: at once. Default: the next full interval."
        ),
    ] = ""
    threshold_override: Annotated[
        int,
        setting(
            "--threshold-override N",
            "How many key servers open a key, from the next renewal on. Default: two thirds.",
            min=0,
        ),
    ] = 0
    passphrase: _Passphrase = ""
    home: _Home = None
    verbose: Annotated[bool, setting("--verbose", "Log more.")] = False


@kms_server.callback(invoke_without_command=True)
@takes(_ServeOptions, without=("url",))
def serve(given: _ServeOptions, context: typer.Context) -> None:
    """Run a key server. It has a share of the master key, and gives applications parts of their keys."""
    if context.invoked_subcommand:
        return
    if given.chain_id is None and given.config is None:
        raise ConfigError("--chain-id (KMS_CHAIN_ID): which chain? 1 mainnet, 11155111 Sepolia, 31337 for trying out")
    contract, make_at = given.contract, given.make_at
    if make_at and not re.fullmatch(r"[0-9]{1,10}", make_at):
        raise ConfigError(f"--dkg-at {make_at}: expected Unix seconds, as `date +%s` prints them, or 0")
    more = {name: value for name, value in asdict(given).items() if name not in {"url", *_Location.__struct_fields__}}
    more |= {"make_at": int(make_at) if make_at else None, "registry": contract[1] if contract else ""}
    raise typer.Exit(run(_options(given, **more), create_app))


@kms_server.command()
def dev(
    env_file: Annotated[Path, argument("[FILE]", "The secrets: lines NAME=VALUE.")] = Path(".env"),
    app_id: Annotated[str, flag("--app-id ID", "The application.")] = "app",
    port: Annotated[int, flag("--port PORT", "Port to listen on.", min=1, max=_LAST_PORT)] = 8001,
    home: _Home = None,
) -> None:
    """Serve the secrets of an application on its developer's machine, with a key for this purpose only.

    The log shows how to start the program. Changes of the file with the secrets are loaded at once.
    """
    raise typer.Exit(serve_here(home or Path.home() / ".cmkms-kms" / "dev", app_id, env_file, port))


@kms_server.command()
@takes(KeyServers, without=("url",))
def status(servers: KeyServers, output: Output = OutputFormat.TEXT) -> None:
    """Show the share of each key server. Exits with 1 if too few have one."""
    statuses = servers.client().get_status()
    if output is OutputFormat.JSON:
        print_json(to_builtins(statuses))
    else:
        typer.echo("\n".join(printable(f"{url}  {_summary(state)}") for url, state in statuses.items()))
    having, needed = count_shares(statuses)
    if having < needed:
        raise typer.Exit(EXIT_FAILED)


def _summary(server: ServerStatus | str) -> str:
    if isinstance(server, str):
        return server
    why = "".join(f"; {text}" for text in (server.loss or server.why, server.trouble) if text)
    if not server.epoch:
        return f"key server {server.operator}: has no share{why}"
    age = duration(max(0, time.time() - server.since))
    needed = f"{server.threshold} of {len(server.holders)} open a key"
    others = "".join(
        f"; {other} {'is offline' if state == ShareState.OFFLINE else state}"
        for other, state in server.holders.items()
        if state != ShareState.PRESENT
    )
    return f"key server {server.operator}: share {server.epoch}, {age} old; {needed}{others}{why}"


@kms_server.command()
@takes(_Location)
def entry(
    given: _Location,
    url: Annotated[str, flag("--url URL", "Address for the other key servers and the applications.")],
) -> None:
    """Print the entry of this key server for the file of all key servers. Makes its key if it has none."""
    try:
        address = http_address(url)
    except ValueError as error:
        raise ConfigError(f"--url {url}: {error}") from None
    typer.echo(entry_of(_options(given), address))


@kms_server.command()
@takes(KeyServers, without=("url",))
def wait(
    servers: KeyServers,
    timeout: Annotated[int, flag("--timeout SECONDS", "Give up after this many seconds.", min=0)] = 900,
) -> None:
    """Wait until all key servers have a share, so that you can restart one of them. Exits with 1 after the timeout."""
    client, end = servers.client(), time.monotonic() + timeout
    while missing := [
        state for state in client.get_status().values() if not isinstance(state, ServerStatus) or not state.epoch
    ]:
        if time.monotonic() > end:
            typer.echo("\n".join(printable(_summary(state)) for state in missing), err=True)
            raise typer.Exit(EXIT_FAILED)
        time.sleep(1)
    typer.echo("All key servers have a share.")


_File = Annotated[Path, setting("--config FILE", "The file to check.")]


@kms_server.command()
def check(
    config: _File,
    chain_id: _ChainId = None,
    against: Annotated[Path, flag("--against FILE", "The present file, to show the changes.")] = _INSTALLED_FILE,
    output: Output = OutputFormat.TEXT,
) -> None:
    """Check a configuration file before you copy it to the key servers. Exits with 2 if they would refuse it."""
    chain = chain_id or _USUAL_CHAIN

    def diagnose() -> Iterator[Finding]:
        service = read_service(config, chain)
        yield from diagnose_file(service, config)
        if against != _INSTALLED_FILE or against.is_file():
            yield from diagnose_changes(read_service(against, chain), service, against)

    print_findings(diagnose(), output)


@kms_server.command()
@takes(_Location)
def accept_developer(
    given: _Location,
    app_id: Annotated[str, argument("APP", "The application with a new developer's key.")],
    config: _File,
) -> None:
    """Accept a new key for an application's developer, though the old key has not signed it.

    It counts on this machine only. As many operators must run it as key servers are needed for a secret.
    """
    options = _options(given)
    key, home = read_service(config, options.chain_id).developers.get(app_id, b""), Home(options.home)
    if is_missing(home.key_servers_file):
        raise OperatorError(f"{home.path}: is not the home of a key server. Add --home")
    Developers(home.developers_file).accept(app_id, key)
    typer.echo(f"{app_id}: {to_base64(key) or 'nobody'} signs its releases from now on")


@kms_server.command()
def doctor(config: _File, chain_id: _ChainId = 1, ca_file: CaFile = None, output: Output = OutputFormat.TEXT) -> None:
    """Check the file, the token issuer and all key servers, and show what to do. Exits with 1 if one is wrong."""

    def diagnose() -> Iterator[Finding]:
        service = read_service(config, chain_id or _USUAL_CHAIN)
        yield from diagnose_file(service, config)
        if found := asyncio.run(diagnose_issuer(service, ca_file)):
            yield found
        yield from diagnose_servers(KMSClient(config=config, ca_file=ca_file).get_status(), service)

    print_findings(diagnose(), output)


@kms_server.command()
def recover(
    left: Annotated[Path, argument("HOME", "The home of one remaining key server. Stop it first.")],
    node_id: Annotated[int, flag("--node-id N", "Number of that key server.")],
    recovery: Annotated[Path, flag("--recovery FILE", "The recovery key, which you keep offline.")],
    out: Annotated[Path, flag("--out DIR", "Directory for the homes of the other key servers.")],
    passphrase: _Passphrase = "",
) -> None:
    """Rebuild the homes of lost key servers from the home of another one."""
    for operator, home in recover_shares(left, str(node_id), passphrase, recovery, out).items():
        public = to_base64(load_identity(Home(home).identity_file).public_key)
        typer.echo(f"{home}: copy it to key server {operator} as its --home, and delete it here")
        typer.echo(f'In the file of all key servers, its entry needs: public_key = "{public}"')
