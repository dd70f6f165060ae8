"""`cmkms shares`: manages key shares. Never shows a share, and rebuilds the key only in `combine`."""

from __future__ import annotations

import os
import shlex
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, NamedTuple

import typer
from nacl.public import PrivateKey

from cmkms.cli.chain_keys import select_keys
from cmkms.cli.commands.cluster.approval import approve
from cmkms.cli.commands.cluster.approve_change import show_plan
from cmkms.cli.migration.export import key_for_tmkms
from cmkms.cli.options import HomeDir, OnlyChain, Output, OutputFormat, Timeout, argument, flag, parse_given
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import print_json, printable
from cmkms.cli.waiting import NotYetError, WaitAbortedError, wait_for
from cmkms.common.hardening import harden_process
from cmkms.config.home import Home, HomeLock, check_private_dir
from cmkms.config.ids import chain_named, key_named
from cmkms.config.load import load_config, load_unfinished
from cmkms.config.model import NodeConfig
from cmkms.config.rotation import RotatedKey, read_rotated_keys, write_rotated_key
from cmkms.config.settings import RECOVERY, SEALED_BY, SHARES_TABLE
from cmkms.config.syntax import parse_chain_id, parse_secret_source
from cmkms.config.value_sources import Flags, read_config_text
from cmkms.config.writing import with_table_value, write_setting
from cmkms.core.errors import OperatorError
from cmkms.core.files import create_durably
from cmkms.core.votes.names import ChainId, KeyId, chain_of, key_id_of, keys_of, number_of
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.file import write_key_file
from cmkms.keys.loading import KeyStores, Owner
from cmkms.keys.sealed import EitherSealer, OwnSealer
from cmkms.replica.control.codec import reply_document
from cmkms.replica.control.replies import (
    ServedKey,
    SharesReply,
)
from cmkms.replica.control.requests import (
    DeleteOldShares,
    GetProgress,
    GetShares,
    Plan,
    RenewShares,
    SetThreshold,
)
from cmkms.replica.home.key_life import key_in_use, key_states, stored_heights
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.shamir import interpolate, usual_threshold
from cmkms.signing.shares.store import KeyMarker, ShareStore, open_kept, read_key_marker

app = typer.Typer()


@app.command()
def show(chain: OnlyChain = None, home: HomeDir = None, output: Output = OutputFormat.TEXT) -> None:
    """Show which replicas have a key share, since when, and how many sign together."""
    replica = ReplicaClient(home, chain)
    in_use = replica.call(GetShares())
    others = [replica.for_key(key).call(GetShares()) for key in _keys_in_shares(replica) if key.id != in_use.key_id]
    if output is OutputFormat.JSON:
        print_json({**reply_document(in_use), "other_keys": [*map(reply_document, others)]})
    else:
        _show_all([in_use, *others])


@app.command()
def renew(chain: OnlyChain = None, home: HomeDir = None, seconds: Timeout = 30) -> None:
    """Renew all shares now. Shares stolen before are then worthless. The key stays the same, and signing continues."""
    replica = ReplicaClient(home, chain)
    keys = _keys_in_shares(replica)
    for key in keys:
        replica.require_approved(key)
    _show_all([_renew(client, seconds) for client in [*map(replica.for_key, keys)] or [replica]])


def _renew(key: ReplicaClient, seconds: float) -> SharesReply:
    before = key.call(GetShares())
    key.call(RenewShares())

    def renewed() -> SharesReply:
        info = key.call(GetShares())
        if info.epoch != before.epoch:
            return info
        if not info.is_under_way and info.waiting_for:
            raise WaitAbortedError(f"nothing was changed: {info.waiting_for}")
        raise NotYetError(info.waiting_for or "new shares are being made")

    return wait_for(seconds, renewed, "`cmkms shares show` shows the progress")


def _keys_in_shares(replica: ReplicaClient) -> list[ServedKey]:
    """Return the chain's keys in shares that sign or may come to sign, the one in use first."""
    if not replica.call(GetShares()).pub_key:
        return []  # The first key does not exist yet, so the chain is not served.
    return [key for key in replica.served_keys() if key.in_shares and not key.is_outgoing]


def _awaits_first_share(replica: ReplicaClient) -> bool:
    """Return whether the key does not exist yet, or this is a new machine that has not been added yet."""
    info = replica.call(GetShares())
    return not info.pub_key or not (info.share_count or any(key.is_active for key in replica.served_keys()))


@app.command()
def threshold(
    number: Annotated[int, argument("N", "How many sign together; 0: two thirds (default).", min=0)],
    chain: OnlyChain = None,
    home: HomeDir = None,
    why: Annotated[str, flag("--why TEXT", "The reason. `cmkms shares show` shows it.")] = "",
    seconds: Timeout = 300,
) -> None:
    """Change how many replicas sign together. Run the same command on as many replicas as it names.

    At least a majority must sign together. A higher number protects against more stolen machines, and against fewer
    lost machines. The replicas get new shares, and signing continues.
    """
    replica = ReplicaClient(home, chain)
    if _awaits_first_share(replica):
        replica.call(SetThreshold(threshold=number, reason=why))
        typer.echo(f"{replica.call(GetShares()).next_threshold} sign together when this replica has a share")
        return
    keys = _keys_in_shares(replica)
    if not keys:
        raise OperatorError("each replica has the whole key. `cmkms cluster change --shares` splits it into shares")
    first = replica.for_key(keys[0])
    replica.require_approved(keys[0], changing=())
    members = first.call(GetProgress()).members
    wanted = number or usual_threshold(len(members))
    request = Plan(members=members, threshold=wanted)
    plan = first.call(request)
    if plan.has_effect:
        show_plan(plan)
    approve([ReplicaClient(home, keys[0].id)], lambda key: request if key.in_shares else None, seconds, confirmed=plan)
    for key in keys if why else ():
        replica.for_key(key).call(SetThreshold(threshold=wanted, reason=why))
    typer.echo(f"{wanted} of {len(members)} replicas sign together")


@app.command()
def delete_old(chain: OnlyChain = None, home: HomeDir = None) -> None:
    """Delete the old share of this machine, from before the last change. Run it on each machine.

    cmkms keeps old shares while all replicas must sign together, because then one lost machine costs the key. A thief
    of enough machines could use the old shares.
    """
    replica = ReplicaClient(home, chain)
    shared = [replica.for_key(key) for key in replica.served_keys() if key.in_shares]
    for key in [key for key in shared if key.call(GetShares()).keeps_old] or shared[:1] or [replica]:
        key.call(DeleteOldShares())  # If there is nothing to delete, the replica says why.
    typer.echo("done: this machine has no old share")


@app.command()
def seal(
    by: Annotated[str, flag("--by STORE:NAME", "Such as vault:secret/kms-0. Each replica needs its own secret.")],
    home: HomeDir = None,
) -> None:
    """Encrypt the shares of this replica with a secret in a store. Stop the replica first.

    The replica reads the secret at each start. A missing secret is made. If the disk is stolen, revoke the access to
    the secret, and the thief has no share.
    """
    harden_process()
    parse_given("--by", by, parse_secret_source)
    config = load_config(Flags(home=home), os.environ)
    file, stores = config.home.config_file, KeyStores(config.home.path, config.key_stores)
    content = read_config_text(file)
    if (edited := with_table_value(content, SHARES_TABLE, SEALED_BY.key, by)) is None:
        raise OperatorError(f"{file}: this command cannot change it. Write [{SHARES_TABLE}] as a separate table")
    with HomeLock(config.home, "cmkms shares seal"):
        chains = {chain.id: marker for chain in config.chains if (marker := read_key_marker(config.home, chain.id))}
        if not chains:
            raise OperatorError(f"{config.home.path}: has no key shares. `cmkms key move` encrypts a whole key")
        is_new = stores.make_passphrase(by, Owner(config.id, KeyId("")))
        for chain, marker in chains.items():
            owner = Owner(config.id, chain)
            before, after = stores.share_sealer(owner, config.shares_sealed_by), stores.share_sealer(owner, by)
            if after is not None:
                _reseal(ShareStore(config.home, chain, marker, sealer=EitherSealer(before, after)), after)
        write_setting(file, edited, content)
    typer.echo(f"The shares here are encrypted with {by}{', which is new' if is_new else ''}.")
    typer.echo("Start this replica. When all replicas have encrypted their shares, run `cmkms shares renew`.")
    typer.echo("Then the unencrypted shares that were on the disks are worthless.")


def _reseal(store: ShareStore, sealer: OwnSealer) -> None:
    if store.damage:
        raise OperatorError(
            f"nothing was changed: {store.damage[0]}. Run `cmkms shares renew` first, which replaces that share"
        )
    sealer.prepare()
    store.reseal(sealer)


@app.command()
def rename(
    old: Annotated[str, argument("OLD", "The chain's id until now.")],
    new: Annotated[str, argument("NEW", "Its id after the upgrade.")],
    home: HomeDir = None,
    delete_old: Annotated[bool, flag("--delete-old", "Delete the shares from before a threshold change.")] = False,
) -> None:
    """Keep the key shares of a chain whose id was changed by an upgrade.

    Stop every replica, and run it on each. Then activate the new chain with `cmkms cluster begin`.
    """
    if parse_given("NEW", new, parse_chain_id) == old:
        raise OperatorError(f"{old} is both the old id and the new id. Nothing was changed")
    config = load_unfinished(Flags(home=home), os.environ)
    stores = KeyStores(config.home.path, config.key_stores)
    check_private_dir(config.home.priv_dir)  # The service could not read files that root writes there.
    with HomeLock(config.home, "cmkms shares rename"):
        moves = [_plan_move(config, stores, *ids) for ids in _renamed_keys(config.home, old, new)]
        if not moves:
            raise OperatorError(f"{config.home.path}: has no key shares of chain {old}")
        if not delete_old and any(_with_former_threshold(move.source) for move in moves):
            raise OperatorError(
                f"nothing was changed: this replica has kept its share from before the last threshold change, and the "
                f"new chain would fall back to that threshold. To delete that share, run "
                f"`cmkms shares rename {shlex.join([old, new])} --delete-old`"
            )
        for move in moves:
            for epoch in _with_former_threshold(move.source):
                move.source.wipe(epoch.id)
            if move.new_id != new:
                write_rotated_key(config.home, move.new_id, read_rotated_keys(config.home)[move.old_id])
            move.target.take_from(move.source)
    typer.echo(f"Chain {new} uses the key of chain {old} here. Write the new id into {config.home.config_file}.")
    stored = read_rotated_keys(config.home)
    if any(move.new_id != new and not stored[move.new_id].is_discarded for move in moves):
        typer.echo("A rotation was under way. After `cmkms cluster begin`, run `cmkms key rotate` to resume it.")


class _Move(NamedTuple):
    old_id: KeyId
    new_id: KeyId
    source: ShareStore
    target: ShareStore


def _with_former_threshold(store: ShareStore) -> list[Epoch]:
    """Return the shares that would decide a new chain's threshold instead of the latest; see `needed_at_first`."""
    complete = [epoch for epoch in store.epochs if epoch.id not in store.staged]
    return [
        epoch
        for epoch in complete
        if epoch.holders.keys() == complete[-1].holders.keys() and epoch.threshold != complete[-1].threshold
    ]


def _renamed_keys(home: Home, old: str, new: str) -> list[tuple[KeyId, KeyId]]:
    """Return the old and new id of each key that has yet to move. config.toml may name either chain.

    The key in use becomes the first key of the new chain, and comes last. Later keys that have not signed follow it.
    """
    stored = read_rotated_keys(home)
    chain, named = chain_named(old), key_named(old)
    ids = keys_of(chain, {named, *stored}) if old == chain else [named]
    heights = stored_heights(home, (key for key in ids if not stored.get(key, RotatedKey()).has_ended))
    if not heights:
        return []
    in_use = key_in_use(heights, key_states(chain, heights, stored))
    renamed: list[tuple[KeyId, KeyId]] = [(in_use, key_named(new))]
    for key, height in heights.items():
        if number_of(key) > number_of(in_use) and not height:
            renamed.append((key, key_id_of(ChainId(new), len(renamed) + 1)))
    return [pair for pair in reversed(renamed) if read_key_marker(home, pair[0]) is not None]


def _plan_move(config: NodeConfig, stores: KeyStores, old: KeyId, new: KeyId) -> _Move:
    marker = read_key_marker(config.home, old) or KeyMarker()
    if read_key_marker(config.home, new) not in {None, marker}:
        raise OperatorError(f"{config.home.path}: has shares of another key for chain {chain_of(new)} already")
    source, target = (_open_store(config, stores, key, marker) for key in (old, new))
    if source.damage:
        raise OperatorError(
            f"nothing was changed: {source.damage[0]}. Remove the file of the damaged share. The next renewal makes a "
            f"new share"
        )
    return _Move(old, new, source, target)


def _open_store(config: NodeConfig, stores: KeyStores, key_id: KeyId, marker: KeyMarker) -> ShareStore:
    sealer = stores.share_sealer(Owner(config.id, key_id), config.shares_sealed_by)
    return ShareStore(config.home, key_id, marker, sealer=sealer)


def _show_all(keys: Sequence[SharesReply]) -> None:
    typer.echo(f"chain       {printable(chain_named(keys[0].key_id))}")
    for info in keys:
        if info is not keys[0]:
            typer.echo()
        _show(info)


def _show(info: SharesReply) -> None:
    typer.echo(f"public key  {info.pub_key or 'none yet: the replicas make it when all are connected'}")
    if info.is_whole:
        typer.echo("shares      none: each replica has the whole key")
        return
    why = f" ({printable(info.threshold_reason)})" if info.threshold_reason else ""
    if info.epoch:
        since = f"since {_local_time(info.dealt_at)}" if info.dealt_at else "all made by one machine"
        hours, rest = divmod(info.renew_seconds, 3600)
        every = f"{hours:g}h" * bool(hours) + f"{rest / 60:g}m" * bool(rest)
        renewed = f"every {every}" if every else "never by itself"
        typer.echo(f"shares      set {info.epoch}, {since}; renewed {renewed}")
        typer.echo(f"sign        {info.threshold} of {info.share_count} together{why}")
    if info.next_threshold != info.threshold:
        typer.echo(f"from next   {info.next_threshold} together{why}")
    for holder, state in info.holders.items():
        typer.echo(f"  {holder}  {state}")
    if info.overdue_since:
        since = f"since {_local_time(info.overdue_since)}: " if info.dealt_at else ""
        typer.echo(f"overdue     {since}stolen shares are still valid")
    if info.waiting_for:
        typer.echo(f"waits       {printable(info.waiting_for)}")


def _local_time(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))


# ------------------------------------------------------------------------------------------------------- the whole key


@app.command()
def recovery_key(out: Annotated[Path, flag("--out FILE", "File for the private half. Keep it offline.")]) -> None:
    """Make a recovery key. With it, one home is enough to rebuild the consensus key."""
    key = PrivateKey.generate()
    create_durably(out, key.encode().hex().encode() + b"\n")
    public = key.public_key.encode().hex()
    typer.echo(f"{out} and the home of any replica are enough to rebuild the consensus key. Keep them apart.")
    typer.echo(f"For a new cluster: cmkms cluster init --shares --recovery {public}")
    typer.echo(f'For a cluster that runs, in every config.toml, below [{SHARES_TABLE}]: {RECOVERY.key} = "{public}"')


@app.command()
def combine(
    homes: Annotated[list[Path], argument("HOME...", "The homes of enough stopped replicas.")],
    out: Annotated[Path, flag("--out FILE", "Where the key is written.")],
    chain: Annotated[
        str | None, flag("--chain-id CHAIN", "Of several. A key id selects that key, not the one in use.")
    ] = None,
    recovery: Annotated[
        Path | None, flag("--recovery FILE", "The private half of the recovery key: then one home is enough.")
    ] = None,
    cmkms: Annotated[bool, flag("--cmkms", "For replicas of cmkms that each have the whole key.")] = False,
) -> None:
    """Rebuild the whole key from its shares, to leave cmkms. The file is for softsign of tmkms.

    Anybody who gets this file can sign anything.
    """
    harden_process()
    epochs: dict[tuple[int, bytes], dict[int, Epoch]] = {}
    configs = [load_config(Flags(home=str(home)), {}) for home in homes]
    key_id, *others = _keys_to_combine(configs, chain)
    for epoch in [epoch for config in configs for epoch in _shares_in(config, key_id, recovery)]:
        epochs.setdefault((epoch.number, epoch.id), {})[epoch.index] = epoch
    if not epochs:
        raise OperatorError("there is no share of a key in these homes")
    needed = {at: next(iter(shares.values())).threshold for at, shares in epochs.items()}
    newest = max((at for at, shares in epochs.items() if len(shares) >= needed[at]), default=None)
    if newest is None:
        raise OperatorError(f"these homes have too few shares of the same renewal: {min(needed.values())} are needed")
    shares = epochs[newest]
    key = Ed25519ScalarKey.from_scalar(interpolate(ED25519, {at: share.secret_share for at, share in shares.items()}))
    if key.pub_key != next(iter(shares.values())).group_key:
        raise OperatorError("the shares in these homes do not make one key. Nothing was written")
    if cmkms:
        write_key_file(out, key)
    elif (content := key_for_tmkms(key)) is not None:
        create_durably(out, content)
    else:
        raise OperatorError(
            "tmkms cannot use this key. Replicas made it as shares, and half of all such keys have no form for tmkms. "
            "Nothing was written. With --cmkms, the file is for replicas that each have the whole key"
        )
    reader = "cmkms, as `key` in config.toml" if cmkms else "softsign of tmkms 0.15"
    typer.echo(f"{out} is the key of validator {key.address}, for {reader}.")
    typer.echo("Start none of these replicas again: two signers of one key sign twice.")
    for other in others:
        typer.echo(f"The chain has a further key in shares. `--chain-id {shlex.quote(other)}` rebuilds that one.")


def _keys_to_combine(configs: Sequence[NodeConfig], chain: str | None) -> list[KeyId]:
    """Return the key to rebuild, then the chain's other keys in shares. The home that has signed furthest decides."""
    candidates: list[tuple[int, list[KeyId]]] = []
    for config in configs:
        if chain is None and len(config.chain_ids) > 1:
            names = ", ".join(config.chain_ids)
            raise OperatorError(f"{config.home.path}: which chain? Add --chain-id with one of {names}")
        first, *others = select_keys(config, chain)
        shared = [key.id for key in others if read_key_marker(config.home, key.id) is not None]
        candidates.append((stored_heights(config.home, [first.id])[first.id], [first.id, *shared]))
    return max(candidates, key=lambda candidate: candidate[0])[1]


def _shares_in(config: NodeConfig, key_id: KeyId, recovery: Path | None) -> list[Epoch]:
    """Return the shares in a home, also those that it keeps for others. Raises UnavailableError if its replica runs."""
    with HomeLock(config.home, "cmkms shares combine"):
        marker = read_key_marker(config.home, key_id)
        store = _open_store(config, KeyStores(config.home.path, config.key_stores), key_id, marker or KeyMarker())
        for damage in store.damage:
            typer.echo(printable(damage), err=True)
        opened = open_kept(store, ED25519, recovery) if recovery else []
        if recovery and store.sealed() and not opened:
            raise OperatorError(f"{recovery}: is not the recovery key of these shares")
    return [*store.epochs, *opened]
