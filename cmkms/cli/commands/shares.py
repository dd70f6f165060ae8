"""`cmkms shares`: manage FROST key shares, including renewal (resharing), thresholds, encryption and recovery.

These commands never print a share, and only `combine` reconstructs the key.
"""

import os
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, NamedTuple

import typer
from nacl.public import PrivateKey

from cmkms.cli.chain_keys import select_keys
from cmkms.cli.commands.cluster.approval import approve
from cmkms.cli.commands.cluster.change_and_reset import show_plan
from cmkms.cli.deadline import Deadline, NotYetError, WaitAbortedError
from cmkms.cli.key_backup import public_half, write_recovery_key
from cmkms.cli.migration.export import EXPORT_NOTE, key_for_tmkms
from cmkms.cli.open_chains import client_for_open_chain
from cmkms.cli.options import HomeDir, OnlyChain, Output, OutputFormat, Timeout, argument, flag, parse_given
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import print_json, printable
from cmkms.common.hardening import harden_process
from cmkms.config.home import Home, HomeLock, check_private_dir
from cmkms.config.ids import chain_named, key_named
from cmkms.config.load import load_config, load_unfinished
from cmkms.config.model import NodeConfig
from cmkms.config.rotated_keys import RotatedKey, read_rotated_keys, write_rotated_key
from cmkms.config.settings import RECOVERY, SEALED_BY, SHARES_TABLE
from cmkms.config.syntax import parse_chain_id, parse_secret_source
from cmkms.config.value_sources import Flags, read_config_text
from cmkms.config.writing import check_new_ids, with_table_values, write_setting
from cmkms.core.errors import OperatorError
from cmkms.core.files import create_durably
from cmkms.core.votes.names import ChainId, KeyId, chain_of, key_id_of, keys_of, number_of
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.encrypted_file import EitherSealer, OwnSealer
from cmkms.keys.file import write_key_file
from cmkms.keys.key_stores import KeyStores, Owner
from cmkms.monitoring.times import duration, rfc3339, to_second
from cmkms.replica.control.codec import reply_document
from cmkms.replica.control.replies import (
    ServedKey,
    SharesReply,
)
from cmkms.replica.control.requests import (
    DeleteOldShares,
    GetProgress,
    GetShares,
    PlanChange,
    RenewShares,
    SetThreshold,
)
from cmkms.replica.home.key_lifecycle import key_in_use, key_states, stored_heights
from cmkms.replica.home.key_loading import share_store
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.shamir import interpolate, usual_threshold
from cmkms.signing.shares.store import KeyMarker, ShareStore, open_kept, read_key_marker

app = typer.Typer()


@app.command()
def show(chain: OnlyChain = None, home: HomeDir = None, output: Output = OutputFormat.TEXT) -> None:
    """Show the share holders, the threshold and the last renewal."""
    replica = ReplicaClient(home, chain)
    in_use = replica.call(GetShares())
    others = [replica.for_key(key).call(GetShares()) for key in _keys_in_shares(replica) if key.id != in_use.key_id]
    if output is OutputFormat.JSON:
        print_json({**reply_document(in_use), "other_keys": [*map(reply_document, others)]})
    else:
        _show_all([in_use, *others])


@app.command()
def renew(chain: OnlyChain = None, home: HomeDir = None, seconds: Timeout = 30) -> None:
    """Renew all shares now, invalidating any stolen ones.

    The key itself does not change, and signing is not interrupted.
    """
    deadline = Deadline(seconds)
    replica = client_for_open_chain(home, chain)
    keys = _keys_in_shares(replica)
    for key in keys:
        replica.require_approved(key)
    # If no key is in shares, send the request anyway, and let the replica respond to it.
    clients = [replica.for_key(key) for key in keys] or [replica]
    _show_all([_renew(client, deadline) for client in clients])


def _renew(client: ReplicaClient, deadline: Deadline) -> SharesReply:
    advice = "Check the progress with `cmkms shares show`"
    before = deadline.wait_for(lambda: client.call(RenewShares()), advice)

    def require_renewed() -> SharesReply:
        info = client.call(GetShares())
        if info.epoch != before.epoch:
            return info
        if not info.is_under_way and info.waiting_for:
            raise WaitAbortedError(f"nothing was changed: {info.waiting_for}")
        raise NotYetError(info.waiting_for or "the new shares are being generated")

    return deadline.wait_for(require_renewed, advice)


def _keys_in_shares(replica: ReplicaClient) -> list[ServedKey]:
    """Return the chain's current and pending threshold keys, starting with the one in use."""
    if not replica.call(GetShares()).pub_key:
        return []  # The first key has not been generated yet, so the chain is not being served.
    return [key for key in replica.served_keys() if key.in_shares and not key.is_outgoing]


def _awaits_first_share(replica: ReplicaClient) -> bool:
    """Return whether the key has yet to be generated, or this host has yet to join the cluster."""
    info = replica.call(GetShares())
    if not info.pub_key:
        return True
    if info.share_count:
        return False
    return not any(key.is_active for key in replica.served_keys())


@app.command()
def threshold(
    number: Annotated[int, argument("N", "New threshold, or 0 for the default of two thirds.", min=0)],
    chain: OnlyChain = None,
    home: HomeDir = None,
    why: Annotated[str, flag("--why TEXT", "Reason for the change, displayed by `cmkms shares show`.")] = "",
    seconds: Timeout = 300,
) -> None:
    """Change how many replicas are needed to sign.

    The output says how many replicas must run this command. The threshold must be at least a majority. A higher
    threshold tolerates more compromised hosts but fewer failed ones. The replicas receive new shares without
    interrupting signing.
    """
    deadline = Deadline(seconds)
    replica = client_for_open_chain(home, chain)
    if _awaits_first_share(replica):
        replica.call(SetThreshold(threshold=number, reason=why))
        typer.echo(f"the threshold will be {replica.call(GetShares()).next_threshold} once this replica has a share")
        return
    keys = _keys_in_shares(replica)
    if not keys:
        raise OperatorError(
            "every replica has the whole key; split it into shares with `cmkms cluster change --shares`"
        )
    key_client = replica.for_key(keys[0])
    replica.require_approved(keys[0], changing=())
    members = key_client.call(GetProgress()).members
    new_threshold = number or usual_threshold(len(members))
    request = PlanChange(members=members, threshold=new_threshold)
    plan = key_client.call(request)
    if plan.has_effect:
        show_plan(plan)
    approve([ReplicaClient(home, keys[0].id)], lambda key: request if key.in_shares else None, deadline, confirmed=plan)
    if why:
        for key in keys:
            replica.for_key(key).call(SetThreshold(threshold=new_threshold, reason=why))
    typer.echo(f"{new_threshold} of {len(members)} replicas are needed to sign")


@app.command()
def delete_old(chain: OnlyChain = None, home: HomeDir = None) -> None:
    """Delete the share that this host kept from before the last change.

    Run this on each host. When every replica is needed to sign, losing one host would lose the key, so cmkms keeps the
    old shares as a fallback. However, an attacker who compromises enough hosts could use them.
    """
    replica = client_for_open_chain(home, chain)
    clients = [replica.for_key(key) for key in replica.served_keys() if key.in_shares]
    with_old_share = [client for client in clients if client.call(GetShares()).keeps_old]
    # If there is no old share, send the request anyway, so that the replica explains why.
    for client in with_old_share or clients[:1] or [replica]:
        client.call(DeleteOldShares())
    typer.echo("done: this host no longer has an old share")


@app.command()
def seal(
    by: Annotated[
        str, flag("--by STORE:NAME", "Location of the secret, such as vault:secret/kms-0. Each replica needs its own.")
    ],
    home: HomeDir = None,
) -> None:
    """Encrypt this replica's shares with a secret from a key store.

    Stop the replica first. The secret is generated if it does not exist, and the replica reads it on every start. If
    the disk is stolen, revoke access to the secret so that the shares cannot be decrypted.
    """
    harden_process()
    parse_given("--by", by, parse_secret_source)  # Reject an invalid source before anything changes.
    config = load_config(Flags(home=home), os.environ)
    file = config.home.config_file
    stores = KeyStores(config.home.path, config.key_stores)
    content = read_config_text(file)
    edited = with_table_values(content, SHARES_TABLE, {SEALED_BY.key: by})
    with HomeLock(config.home, "cmkms shares seal"):
        markers = {key.id: marker for key in config.chains if (marker := read_key_marker(config.home, key.id))}
        if not markers:
            raise OperatorError(f"{config.home.path} has no key shares; to encrypt a whole key, use `cmkms key move`")
        is_new = stores.make_passphrase(by, Owner(config.id, KeyId("")))
        for key_id, marker in markers.items():
            owner = Owner(config.id, key_id)
            old_sealer = stores.share_sealer(owner, config.shares_sealed_by)
            new_sealer = stores.share_sealer(owner, by)
            if new_sealer is not None:
                store = ShareStore(config.home, key_id, marker, sealer=EitherSealer(old_sealer, new_sealer))
                _reseal(store, new_sealer)
        write_setting(file, edited, content)
    typer.echo(f"This replica's shares are now encrypted with {by}{' (newly generated)' if is_new else ''}.")
    typer.echo("Start this replica. Once every replica has encrypted its shares, run `cmkms shares renew`.")
    typer.echo("That invalidates the unencrypted shares that were previously on disk.")


def _reseal(store: ShareStore, sealer: OwnSealer) -> None:
    if store.damage:
        raise OperatorError(
            f"nothing was changed: {store.damage[0]}. Run `cmkms shares renew` first to replace that share"
        )
    sealer.prepare()
    store.reseal(sealer)


@app.command()
def rename(
    old: Annotated[str, argument("OLD", "The chain's current ID.")],
    new: Annotated[str, argument("NEW", "The chain's ID after the upgrade.")],
    home: HomeDir = None,
    delete_old: Annotated[bool, flag("--delete-old", "Delete shares that predate a threshold change.")] = False,
) -> None:
    """Carry key shares over to a new chain ID after an upgrade.

    Stop all replicas and run this on each of them. Then activate the new chain with `cmkms cluster activate`.
    """
    check_new_ids(new)
    if parse_given("NEW", new, parse_chain_id) == old:
        raise OperatorError(f"the old and new chain IDs are both {old}. Nothing was changed")
    config = load_unfinished(Flags(home=home), os.environ)
    check_private_dir(config.home.priv_dir)  # The service would be unable to read files that root wrote here.
    with HomeLock(config.home, "cmkms shares rename"):
        moves = [_plan_move(config, *ids) for ids in _renamed_keys(config.home, old, new)]
        if not moves:
            raise OperatorError(f"{config.home.path} has no key shares for chain {old}")
        if not delete_old and any(_shares_with_former_threshold(move.source) for move in moves):
            raise OperatorError(
                "nothing was changed: this replica still has its share from before the last threshold change, so the "
                "new chain would revert to that threshold. To delete that share, run `cmkms shares rename "
                f"{shlex.join([old, new])} --delete-old`"
            )
        for move in moves:
            for epoch in _shares_with_former_threshold(move.source):
                move.source.wipe(epoch.id)
            if move.new_id != new:  # Only the first key has the chain's own ID, so this is a rotated one.
                write_rotated_key(config.home, move.new_id, read_rotated_keys(config.home)[move.old_id])
            move.target.take_from(move.source)
    typer.echo(
        f"On this host, chain {new} now uses the key from chain {old}. Update the chain ID in "
        f"{config.home.config_file}."
    )
    rotated_keys = read_rotated_keys(config.home)
    later_keys = (rotated_keys[move.new_id] for move in moves if move.new_id != new)
    if any(not key.is_discarded for key in later_keys):
        typer.echo(
            "A key rotation was in progress. After `cmkms cluster activate`, run `cmkms key rotate` to resume it."
        )


class _ShareMove(NamedTuple):
    old_id: KeyId
    new_id: KeyId
    source: ShareStore
    target: ShareStore


def _shares_with_former_threshold(store: ShareStore) -> list[Epoch]:
    """Return the old shares that have the same holders as the latest, but a different threshold.

    A new chain would start with their threshold instead of the latest one (see `needed_at_first`).
    """
    complete = [epoch for epoch in store.epochs if epoch.id not in store.staged]
    if not complete:
        return []
    latest = complete[-1]
    same_holders = [epoch for epoch in complete if epoch.holders.keys() == latest.holders.keys()]
    return [epoch for epoch in same_holders if epoch.threshold != latest.threshold]


def _renamed_keys(home: Home, old: str, new: str) -> list[tuple[KeyId, KeyId]]:
    """Return the old and new ID of each key that has not been moved yet. config.toml may list either chain.

    The key in use becomes the new chain's first key and is moved last. Later keys that have never signed are renumbered
    to follow it.
    """
    rotated_keys = read_rotated_keys(home)
    old_chain = chain_named(old)
    names_whole_chain = old == old_chain  # Otherwise it names one key, such as `testnet-1#2`.
    key_ids = keys_of(old_chain, {key_named(old), *rotated_keys}) if names_whole_chain else [key_named(old)]
    live_ids = [key_id for key_id in key_ids if not rotated_keys.get(key_id, RotatedKey()).has_ended]
    heights = stored_heights(home, live_ids)
    if not heights:
        return []
    in_use = key_in_use(heights, key_states(old_chain, heights, rotated_keys))
    renamed: list[tuple[KeyId, KeyId]] = [(in_use, key_named(new))]
    for key_id, height in heights.items():
        has_never_signed = height == 0
        if number_of(key_id) > number_of(in_use) and has_never_signed:
            renamed.append((key_id, key_id_of(ChainId(new), len(renamed) + 1)))
    return [(old_id, new_id) for old_id, new_id in reversed(renamed) if read_key_marker(home, old_id) is not None]


def _plan_move(config: NodeConfig, old: KeyId, new: KeyId) -> _ShareMove:
    marker = read_key_marker(config.home, old) or KeyMarker()
    if read_key_marker(config.home, new) not in {None, marker}:
        raise OperatorError(f"{config.home.path} already has shares of a different key for chain {chain_of(new)}")
    source = share_store(config, old, marker)
    target = share_store(config, new, marker)
    if source.damage:
        raise OperatorError(
            f"nothing was changed: {source.damage[0]}. Delete the damaged share file; the next renewal will replace it"
        )
    return _ShareMove(old, new, source, target)


def _show_all(keys: Sequence[SharesReply]) -> None:
    typer.echo(f"chain       {printable(chain_named(keys[0].key_id))}")
    for info in keys:
        if info is not keys[0]:
            typer.echo()
        _show(info)


def _show(info: SharesReply) -> None:
    typer.echo(f"public key  {info.pub_key or 'none yet; it is generated once all replicas are connected'}")
    if info.is_whole:
        typer.echo("shares      none; every replica has the whole key")
        return
    typer.echo(f"export      {EXPORT_NOTE}")
    reason = f" ({printable(info.threshold_reason)})" if info.threshold_reason else ""
    if info.epoch:
        since = f"since {to_second(rfc3339(info.dealt_at))} UTC" if info.dealt_at else "dealt by a single host"
        schedule = f"every {duration(info.renew_seconds)}" if info.renew_seconds else "only on request"
        typer.echo(f"shares      set {info.epoch}, {since}; renewed {schedule}")
        typer.echo(f"threshold   {info.threshold} of {info.share_count}{reason}")
    if info.next_threshold != info.threshold:
        typer.echo(f"next        threshold {info.next_threshold}{reason}")
    for holder, state in info.holders.items():
        typer.echo(f"  {holder}  {state}")
    if info.overdue_since:  # A renewal is overdue.
        since = f"since {to_second(rfc3339(info.overdue_since))} UTC: " if info.dealt_at else ""
        typer.echo(f"overdue     {since}any stolen shares are still valid")
    if info.waiting_for:
        typer.echo(f"waiting     {printable(info.waiting_for)}")


# ------------------------------------------------------------------------------------------------------- key recovery


@app.command()
def recovery_key(out: Annotated[Path, flag("--out FILE", "File for the private key, to be kept offline.")]) -> None:
    """Generate a recovery key for the shares.

    With the recovery key, any one replica's home is enough to rebuild the consensus key.
    """
    key = PrivateKey.generate()
    write_recovery_key(out, key)
    public = public_half(key)
    typer.echo(
        f"Together, {out} and any replica's home are enough to rebuild the consensus key. Store them separately."
    )
    typer.echo(f"For a new cluster: cmkms cluster init --shares --recovery {public}")
    typer.echo(
        f'For a running cluster, add this under [{SHARES_TABLE}] in every config.toml: {RECOVERY.key} = "{public}"'
    )


@app.command()
def combine(
    homes: Annotated[
        list[Path], argument("HOME...", "Homes, or copies of them, of enough replicas to meet the threshold.")
    ],
    out: Annotated[Path, flag("--out FILE", "File to write the key to.")],
    chain: Annotated[
        str | None,
        flag(
            "--chain-id CHAIN", "Chain ID, if there are several, or a key ID to select a key other than the one in use."
        ),
    ] = None,
    recovery: Annotated[
        Path | None, flag("--recovery FILE", "Private recovery key. With it, one home is enough.")
    ] = None,
    cmkms: Annotated[bool, flag("--cmkms", "Write the key in cmkms's format instead of tmkms's.")] = False,
) -> None:
    """Reconstruct the whole key from its shares.

    To migrate away from cmkms, run this before `cmkms state export`, while the cluster is still signing. By default,
    the output is a tmkms softsign key, but half of the keys that were generated as shares do not fit that format.
    Anyone who obtains the file can sign as the validator.
    """
    harden_process()
    configs = [load_config(Flags(home=str(home)), {}) for home in homes]
    key_id, *others = _keys_to_combine(configs, chain)
    shares = _newest_sufficient_set([*_shares_in(config, key_id, recovery) for config in configs])
    key = Ed25519ScalarKey.from_scalar(interpolate(ED25519, {share.index: share.secret_share for share in shares}))
    if key.pub_key != shares[0].group_key:
        raise OperatorError("the shares in these homes do not combine into the expected key. Nothing was written")
    if cmkms:
        write_key_file(out, key)
    elif (content := key_for_tmkms(key)) is not None:
        create_durably(out, content)
    else:
        raise OperatorError(
            "tmkms cannot use this key: it was generated as shares, and half of all such keys cannot be represented "
            "in tmkms's format. Nothing was written. Add --cmkms to write a whole key for cmkms instead. To move to "
            "another signer, rotate to a new key (see docs/MIGRATING.md#migrating-back)"
        )
    reader = "cmkms (set it as `key` in config.toml)" if cmkms else "the softsign provider of tmkms 0.15"
    typer.echo(f"Wrote the key of validator {key.address} to {out}, for use with {reader}.")
    typer.echo(
        "Do not start a signer with this key until the replicas have permanently stopped signing with it (see "
        "docs/MIGRATING.md#migrating-back): two signers with the same key will double-sign."
    )
    for other in others:
        typer.echo(f"This chain has another key in shares. To rebuild it, add `--chain-id {shlex.quote(other)}`.")


def _newest_sufficient_set(shares: Sequence[Epoch]) -> list[Epoch]:
    """Return the distinct shares of the newest share set that meets its threshold, or raise OperatorError."""
    if not shares:
        raise OperatorError("these homes contain no key shares")
    if len({share.group_key for share in shares}) > 1:
        raise OperatorError("these homes contain shares of different keys; pass the homes of only one validator")
    share_sets: dict[tuple[int, bytes], dict[int, Epoch]] = {}
    for share in shares:
        by_index = share_sets.setdefault((share.number, share.id), {})
        by_index[share.index] = share
    newest_first = [list(share_sets[set_id].values()) for set_id in sorted(share_sets, reverse=True)]
    for share_set in newest_first:
        if len(share_set) >= share_set[0].threshold:
            return share_set
    needed = min(share_set[0].threshold for share_set in newest_first)
    raise OperatorError(f"these homes contain too few shares from the same share set; {needed} are needed")


def _keys_to_combine(configs: Sequence[NodeConfig], chain: str | None) -> list[KeyId]:
    """Return the key to rebuild, followed by the chain's other threshold keys.

    The home with the latest vote determines which key is in use.
    """
    keys_by_height: dict[int, list[KeyId]] = {}
    for config in configs:
        if chain is None and len(config.chain_ids) > 1:
            names = ", ".join(config.chain_ids)
            raise OperatorError(f"{config.home.path} has several chains; specify one of {names} with --chain-id")
        first, *others = select_keys(config, chain)
        in_shares = [key.id for key in others if read_key_marker(config.home, key.id) is not None]
        height = stored_heights(config.home, [first.id])[first.id]
        keys_by_height.setdefault(height, [first.id, *in_shares])
    return keys_by_height[max(keys_by_height)]


def _shares_in(config: NodeConfig, key_id: KeyId, recovery: Path | None) -> list[Epoch]:
    """Return a home's shares, including any recovery copies of its peers' shares.

    This writes nothing and takes no lock, so the replica may be running.
    """
    marker = read_key_marker(config.home, key_id) or KeyMarker()
    store = share_store(config, key_id, marker, is_owner=False)
    for damage in store.damage:
        typer.echo(printable(damage), err=True)
    if recovery is None:
        return [*store.epochs]
    recovered = open_kept(store, recovery)
    if store.sealed() and not recovered:
        # This is not fatal, because one malicious peer may have sent the only copy here, and other homes may suffice.
        warning = (
            f"{recovery} is not the recovery key for these shares, or the copies in {config.home.path} are invalid"
        )
        typer.echo(printable(warning), err=True)
    return [*store.epochs, *recovered]
