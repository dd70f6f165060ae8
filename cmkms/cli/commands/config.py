"""`cmkms config` and `cmkms doctor`: read-only commands that show the configuration and diagnose a replica."""

import asyncio
import os
from collections.abc import Iterator
from typing import Annotated

import typer
from msgspec.structs import asdict

from cmkms.cli.options import Output, OutputFormat, flag, parse_given, takes_settings
from cmkms.cli.relay_home import find_relay_home
from cmkms.cli.replica_client import status_after_election
from cmkms.cli.terminal import print_findings, print_json
from cmkms.common.hardening import harden_process
from cmkms.config.load import load_config, load_running_config, resolve_config
from cmkms.config.model import NodeConfig
from cmkms.config.syntax import parse_rpc
from cmkms.config.value_sources import Flags
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.diagnosis.doctor import Finding
from cmkms.diagnosis.doctor.cluster import diagnose_cluster, diagnose_guard, diagnose_validators, diagnose_witnesses
from cmkms.diagnosis.doctor.home import diagnose_chains, diagnose_home, why_not_started
from cmkms.diagnosis.doctor.host import diagnose_machine
from cmkms.diagnosis.doctor.network import diagnose_network
from cmkms.monitoring.verdict import Severity
from cmkms.replica.control.client import NoReplyError, NotRunningError
from cmkms.replica.home.key_lifecycle import stored_key_in_use
from cmkms.replica.home.key_loading import LoadedKey
from cmkms.replica.home.stored_members import stored_members
lazy from cmkms.cli.relay_report import diagnose_relay

app = typer.Typer()


@app.command()
@takes_settings()
def check(flags: Flags) -> None:
    """Validate the configuration and the home directory.

    Checks flags, environment variables and config.toml. Exits with 0 if `cmkms start` can use them, or with 2 if not.
    """
    config = load_config(flags, os.environ)
    loaded_keys: list[LoadedKey] = []
    findings = [*diagnose_home(config), *diagnose_chains(config, loaded_keys)]  # The latter fills `loaded_keys`.
    faults = [finding.text for finding in findings if finding.kind == Severity.ERROR]
    faults += [str(problem) for key in loaded_keys if (problem := why_not_started(key.files))]
    if faults:
        raise OperatorError("\n".join(dict.fromkeys(faults)))
    members = stored_members(config)
    count = len(members)
    names = ", ".join(members)
    role = "the standalone signer for" if count == 1 else f"one of {count} replicas ({names}) for"
    typer.echo(f"The configuration is valid: {config.id} is {role} {', '.join(config.chain_ids)}.")
    for finding in findings:
        if finding.kind == Severity.WARNING:
            typer.echo(f"Warning: {finding.text}")


@app.command()
@takes_settings()
def show(flags: Flags, output: Output = OutputFormat.TEXT) -> None:
    """Print every setting with its effective value and source."""
    _, values = resolve_config(flags, os.environ)
    if output is OutputFormat.JSON:
        print_json([asdict(value) for value in values])
        return
    key_width = max(len(value.key) for value in values)
    source_width = max(len(value.source) for value in values)
    for value in values:
        typer.echo(f"{value.key:{key_width}}  {value.source:{source_width}}  {value.value}")


@takes_settings(without=("rpc",))
def doctor(
    flags: Flags,
    rpc: Annotated[
        str | None,
        flag(
            "--rpc URL", "RPC endpoint used to check that the key is in the validator set. Default: the `rpc` setting."
        ),
    ] = None,
    output: Output = OutputFormat.TEXT,
) -> None:
    """Diagnose problems with this host and replica, and suggest fixes.

    Checks the home directory, keys, disk, clock, ports, peers and nodes. It changes nothing, and works whether or not
    the replica is running. Exits with 0 if there are no errors, even if there are warnings. On a host that has only a
    relay, checks the relay instead.
    """
    harden_process()
    if relay_home := find_relay_home(flags.home, flags.http_addr):
        print_findings(diagnose_relay(relay_home), output)
        return
    config = load_running_config(flags, os.environ)
    print_findings(_diagnose(config, rpc), output)


def _diagnose(config: NodeConfig, rpc: str | None) -> Iterator[Finding]:
    loaded_keys: list[LoadedKey] = []
    on_standby: set[str] = set()
    yield from (Finding(Severity.ERROR, chain, error) for chain, error in config.faulty.items())
    yield from diagnose_home(config)
    yield from diagnose_chains(config, loaded_keys)  # This fills `loaded_keys`.
    yield from diagnose_machine(config)
    try:
        status = status_after_election(str(config.home.path))
    except CmkmsError as error:
        yield Finding(Severity.ERROR if isinstance(error, NoReplyError) else Severity.WARNING, "replica", str(error))
        yield from map(diagnose_guard, loaded_keys)
        if isinstance(error, NotRunningError):  # Otherwise, the replica may be holding its ports and connections.
            yield from asyncio.run(diagnose_network(config))
    else:
        yield from diagnose_cluster(status)
        # If a standalone replica's guard is disabled, inspect its files as well.
        disabled = {chain.chain_id for chain in status.chains if chain.guard.fuse and not status.peers}
        yield from (diagnose_guard(key) for key in loaded_keys if key.config.chain_id in disabled)
        on_standby = {chain.chain_id for chain in status.chains if chain.is_on_standby}
    for key in loaded_keys:
        chain_id = key.config.chain_id
        if chain_id not in on_standby and key.config == stored_key_in_use(config, chain_id):
            yield from diagnose_witnesses(key)
    if rpc is None:
        for url in dict.fromkeys(url for chain in config.chains for url in chain.rpc):
            yield from diagnose_validators(url, loaded_keys)
    elif url := parse_given("--rpc", rpc, parse_rpc):  # An empty --rpc skips this check.
        yield from diagnose_validators(url, loaded_keys)
