"""`cmkms init --from`: create a standalone home that is ready to take over from a running node or tmkms.

The old signer is only read. Whatever could make the cutover fail is checked here, while that signer is still signing.
"""

import shlex
import socket
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import typer
from msgspec.structs import replace

from cmkms.cli.free_ports import first_free, free_http_addr
from cmkms.cli.home_setup import make_home
from cmkms.cli.installer import find_installer
from cmkms.cli.migration.blocks import require_current_state
from cmkms.cli.migration.dialing import stop_dialing
from cmkms.cli.migration.local_node import LocalNode
from cmkms.cli.migration.old_signer import OldSigner
from cmkms.cli.migration.signer_search import find_signer
from cmkms.cli.migration.signer_watch import record_of
from cmkms.cli.migration.signers import ForeignChain, dialable
from cmkms.cli.migration.states import read_state_file
from cmkms.cli.terminal import CommandPrefix, print_steps, printable
from cmkms.common.hardening import harden_process
from cmkms.config.cutover_record import SignerKind, save_pending
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.config.ids import key_named
from cmkms.config.load import standalone_entry
from cmkms.config.model import HostPort
from cmkms.config.redaction import redact_url
from cmkms.config.syntax import parse_validator_addr
from cmkms.config.value_sources import Flags, split_list
from cmkms.config.writing import check_flags, render_sample, with_standalone_peer
from cmkms.core.errors import OperatorError
from cmkms.core.files import create_durably
from cmkms.keys.file import load_key_file, write_key_file
from cmkms.keys.types import WholeKey, signed_by, type_of
from cmkms.nodes.rpc.chain_snapshot import ChainSnapshot
from cmkms.nodes.rpc.endpoint import RpcError
from cmkms.nodes.rpc.node_rpc import DEFAULT_PORT
from cmkms.problems.host import NeededKeyLacksSentry

_SIGNER_PORT_OFFSET: Final = 2
"""By convention, a node with RPC on port 26657 listens for its signer on 26659. This keeps a host's nodes apart."""
_SEI_VERSIONS: Final = ("0.35.", "0.36.")
"""The releases of Tendermint from which Sei's descends, and whose version it still reports."""


def init_from(flags: Flags, home: Home, path: Path, *, wants_shares: bool) -> None:
    """Create `home` for the validator whose signer is configured at `path`. `flags` override what is found there."""
    harden_process()
    if wants_shares or len(split_list(flags.peer)) > 1:
        raise OperatorError("--from creates a standalone replica; for a cluster, use `cmkms import`")
    if not is_missing(home.config_file):
        raise OperatorError(
            f"{home.path} is already a home directory. Nothing was changed. Continue with `cmkms start`, or choose a "
            "different --home"
        )
    signer = find_signer(path)
    chain = signer.chain
    if not chain.files.keys:
        raise OperatorError(f"{chain.home}: {chain.no_key_reason}")
    key = signer.read_key()
    signer.require_replaceable()
    if isinstance(signer, LocalNode):
        signer.require_no_overrides()

    flags = replace(flags, id=flags.id or socket.gethostname().partition(".")[0])
    check_flags(flags)
    flags = replace(flags, rpc=split_list(flags.rpc) or (_own_rpc(chain),))
    snapshot = _verified_snapshot(flags, signer, key)
    endpoints = _responding_endpoints(flags, snapshot, key)
    _require_usable_on_sei(signer, endpoints, key)
    last = read_state_file(signer.state, key_named(snapshot.network), partial(signed_by, key.pub_key))
    require_current_state(snapshot, signer, last.hrs, key.pub_key)

    validator_addr = flags.validator_addr or _validator_addr(chain)
    flags = replace(flags, chain_id=snapshot.network, validator_addr=validator_addr, http_addr=free_http_addr(flags))
    if not flags.peer and not flags.raft_addr:
        # No peer connects yet, but the replica listens all the same.
        entry = standalone_entry(flags.id or "", None)
        flags = replace(flags, peer=(str(replace(entry, addr=first_free(entry.addr))),))
    flags = with_standalone_peer(flags)
    check_flags(flags)
    _write_home(home, flags, signer, key)
    _print_result(home, flags, signer, key, snapshot)
    has_sentry = any(endpoint.validator_address != key.address for endpoint in endpoints)
    if snapshot.needs(key.address) and len(snapshot.powers) > 1 and not has_sentry:
        typer.echo(printable(f"\nwarning: {NeededKeyLacksSentry()}"), err=True)


def _own_rpc(chain: ForeignChain) -> str:
    """Return the address of the node's RPC. tmkms does not know it, so assume the default port on the node's host."""
    if chain.node is None:
        host = parse_validator_addr(_validator_addr(chain)[0]).host
        return f"http://{HostPort(host or '127.0.0.1', DEFAULT_PORT)}"
    if url := chain.node.rpc_url:
        return url
    raise OperatorError(f"{chain.home}: the node serves no RPC over TCP; pass --rpc with a sentry's URL")


def _verified_snapshot(flags: Flags, signer: OldSigner, key: WholeKey) -> ChainSnapshot:
    """Return the chain's view from the first endpoint, once it has shown that `key` is the validator's."""
    try:
        snapshot = ChainSnapshot(flags.rpc[0])
        is_validator = key.address in snapshot.powers or snapshot.validator_address == key.address
    except RpcError as error:
        raise OperatorError(
            f"cannot check the key against the running node: {error}. Nothing was written. Start the node, or pass "
            "--rpc with the URL of its RPC or of a sentry's"
        ) from None
    expected = flags.chain_id or signer.chain.id
    if expected not in {None, snapshot.network}:
        raise OperatorError(
            f"{snapshot.node.name} is on chain {snapshot.network}, not {expected}. Nothing was written. Pass --rpc "
            "with a node of that chain"
        )
    if not is_validator:
        raise OperatorError(
            f"{signer.key} is the key of {key.address}, which {snapshot.node.name} neither uses nor lists as a "
            f"validator of {snapshot.network}. Nothing was written. Name the signer that is running now"
        )
    return snapshot


def _responding_endpoints(flags: Flags, first: ChainSnapshot, key: WholeKey) -> list[ChainSnapshot]:
    """Return the view of each endpoint that responds. If the chain needs the key, its first vote waits for them all."""
    snapshots = [first]
    for url in flags.rpc[1:]:
        try:
            snapshots.append(ChainSnapshot(url).for_key(key_named(first.network)))
        except RpcError as error:
            if first.needs(key.address):
                raise OperatorError(
                    f"the chain would halt at the cutover until every endpoint responds: {error}. Nothing was written"
                ) from None
    return snapshots


def _require_usable_on_sei(signer: OldSigner, endpoints: Sequence[ChainSnapshot], key: WholeKey) -> None:
    is_sei = isinstance(signer, LocalNode) and signer.settings.is_sei
    for endpoint in endpoints:
        if endpoint.validator_address == key.address and (is_sei or endpoint.version.startswith(_SEI_VERSIONS)):
            raise OperatorError(
                f"{endpoint.node.name} is the validator's own node, whose RPC on Sei hangs while it waits for a "
                "signature. Nothing was written. Pass --rpc with a sentry instead or, if you have none, use "
                "`cmkms import` (see docs/CHAINS.md#sei)"
            )


def _validator_addr(chain: ForeignChain) -> tuple[str, ...]:
    """Return the addresses that tmkms dials, or choose one for a node that has no remote signer yet."""
    if chain.node is None:
        try:
            addresses = tuple(map(dialable, chain.nodes))
        except ValueError as error:
            raise OperatorError(f"{chain.home}: the node's address is unusable: {error}") from None
        if not addresses:
            raise OperatorError(f"{chain.home} has no [[validator]] for {chain.id}")
        return addresses
    rpc_port = DEFAULT_PORT
    with suppress(OperatorError):
        rpc_port = urlsplit(_own_rpc(chain)).port or DEFAULT_PORT
    return (f"tcp://{first_free(HostPort('127.0.0.1', rpc_port + _SIGNER_PORT_OFFSET))}",)


def _write_home(home: Home, flags: Flags, signer: OldSigner, key: WholeKey) -> None:
    """Write config.toml last, so that an interrupted command leaves no home that could start, and can be repeated."""
    key_id = key_named(flags.chain_id or "")
    make_home(home)
    if is_missing(home.default_key_file):
        write_key_file(home.default_key_file, key)
    elif load_key_file(home.default_key_file, type_of(key.pub_key)).pub_key != key.pub_key:
        raise OperatorError(f"{home.default_key_file} is another validator's key; choose a different --home")
    save_pending(home, key_id, record_of(signer))
    if signer.kind is SignerKind.TMKMS:
        stop_dialing(home, key_id)
    create_durably(home.config_file, render_sample(flags).encode())


def _print_result(home: Home, flags: Flags, signer: OldSigner, key: WholeKey, snapshot: ChainSnapshot) -> None:
    facts = {
        "replica": f"{flags.id}, standalone",
        "chain": f"{snapshot.network}, at height {snapshot.latest_block}",
        "validator": f"{key.address}, from {signer.key}",
        "node": ", ".join(flags.validator_addr),
        "rpc": ", ".join(map(redact_url, flags.rpc)),
        "status page": f"http://{flags.http_addr}/",
    }
    typer.echo(
        printable(f"Created {shlex.quote(str(home.path))}. Nothing else was changed, so {signer.name} still signs.")
    )
    for label, text in facts.items():
        typer.echo(printable(f"  {label:12} {text}"))
    print_steps([_start_step(home, signer), f"Cut over:\ncmkms cluster activate{CommandPrefix.after}"])


def _start_step(home: Home, signer: OldSigner) -> str:
    start = f"cmkms start{CommandPrefix.after}"
    installer = find_installer()
    if installer is None:
        return f"In another terminal, start the replica, which leaves {signer.name} alone for now:\n{start}"
    service = shlex.join(["sudo", str(installer), "--service", str(home.path)])
    return (
        f"Start the replica as a service, which leaves {signer.name} alone for now:\n{service}\n"
        f"For a trial, run this in another terminal instead:\n{start}"
    )
