"""`cmkms chain`: add, remove and list this host's chains without restarting the replica.

These commands never modify a guard, so a chain that is removed and added again resumes where it left off.
"""

import os
import shlex
from pathlib import Path
from typing import Annotated, Final

import typer

from cmkms.cli.bare_keys import KeyTypeOption, key_type_named, read_key_file
from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.hard_fork import HardFork, redundant_share_files
from cmkms.cli.height_confirmation import allow_height
from cmkms.cli.home_setup import DISPLACEMENT_WARNING
from cmkms.cli.open_chains import saved_config
from cmkms.cli.options import Chain, HomeDir, Output, OutputFormat, Yes, flag, parse_given
from cmkms.cli.replica_client import ReplicaClient, ask_status, home_at
from cmkms.cli.terminal import confirm, print_json, printable
from cmkms.common.hardening import harden_process
from cmkms.config.files import is_missing
from cmkms.config.home import Home
from cmkms.config.ids import chain_named, key_named
from cmkms.config.load import load_running_config
from cmkms.config.model import NodeConfig
from cmkms.config.rotated_keys import read_rotated_keys
from cmkms.config.settings import CHAIN_ID
from cmkms.config.syntax import parse_chain_id, parse_rpc, parse_validator_addr
from cmkms.config.value_sources import Flags, given_outside_file, read_config_text
from cmkms.config.writing import chain_table, check_new_ids, without_chain, write_config
from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.core.files import make_private_dir
from cmkms.core.votes.names import ChainId, KeyId, chain_of, keys_of
from cmkms.keys.file import generate_key, load_key_file, write_key_file
from cmkms.keys.types import ED25519, WholeKey, type_of
from cmkms.monitoring.chain_status import ChainStatus
from cmkms.problems.actions import Action, Platform, current_platform
from cmkms.replica.control.client import NoReplyError, NotRunningError
from cmkms.replica.control.requests import (
    Reload,
)

LOADING_SECONDS: Final = 30.0
"""How long to wait for the replica to load a chain.

A key store can be slow. If this times out, the replica still starts serving the chain once the store responds.
"""

app = typer.Typer()
app.command("allow-height")(allow_height)


@app.command()
def add(
    chain: Chain,
    validator_addr: Annotated[
        list[str], flag("--validator-addr ADDR", "Address on which the node listens for a signer. Repeatable.")
    ],
    key: Annotated[
        str | None, flag("--key FILE", "Consensus key file to copy, or a key store reference such as vault:PATH.")
    ] = None,
    new_key: Annotated[bool, flag("--generate-key", "Generate a key for a new validator.")] = False,
    key_type: KeyTypeOption = None,
    rpc: Annotated[list[str] | None, flag("--rpc URL", "RPC endpoint, preferably a sentry's. Repeatable.")] = None,
    home: HomeDir = None,
) -> None:
    """Add a chain to this replica.

    Run this on every host. No restart is needed, and other chains are not interrupted. If this host has signed for the
    chain before, it resumes where it left off. Otherwise, run `cmkms cluster activate` once, after adding the chain on
    all hosts.

    If config.toml is mounted read-only, the command only stores the key in the home and prints the settings. Once you
    have run it on every replica, add them to the file's source, and restart the replicas one at a time.

    A running replica dials the node at once. If another signer still serves the node at that address, stop it first, or
    pass the address of a relay.

    To prepare a hard fork, pass every address that the old chain uses, and no key. The new chain gets the old one's key
    and settings, and the replica signs for whichever of the two the node is running.
    """
    replica_home = home_at(home)
    key_id = key_named(parse_given("CHAIN", chain, parse_chain_id))
    check_new_ids(key_id)
    addresses = [parse_given("--validator-addr", addr, parse_validator_addr) for addr in validator_addr]
    urls = [parse_given("--rpc", url, parse_rpc) for url in rpc or ()]
    old_content = _read_config(replica_home)
    config = saved_config(home)
    fork = HardFork.find(config, key_id, addresses) if config else None

    inherits_key = key is None and not new_key and not _has_rotated_key(replica_home, key_id)
    if fork and inherits_key:
        reference = fork.key.written(replica_home.path)
        whole_key = None
    else:
        reference, whole_key = _choose_key(replica_home, key_id, key, key_type, urls, new_key=new_key)

    # Validate the new settings before anything is written.
    values: dict[str, str | list[str]] = {"id": chain, "validator_addr": [*map(str, addresses)], "key": reference}
    if fork:
        values |= fork.settings
    if urls:
        values["rpc"] = urls
    lines = chain_table(values)
    content = f"{old_content.rstrip()}\n\n{lines}"
    new_config = load_running_config(Flags(home=str(replica_home.path)), os.environ, content)
    if error := new_config.faulty.get(key_id):  # Errors in other chains' settings predate this change.
        raise OperatorError(error)

    if fork:
        _prepare_fork(fork, chain, whole_key, inherits_key=inherits_key)
    if whole_key is not None:
        _store_key(replica_home.chain_key_file(key_id), whole_key, is_new=new_key)
    if not fork:
        undo = f"cmkms chain remove {shlex.quote(chain)}"
        typer.echo(f"{DISPLACEMENT_WARNING}\nA running replica dials the node at once. To undo that: {undo}", err=True)
    how_to_apply = _how_to_apply(on_host=". The replica will load it without a restart")
    manual_steps = f"Run this command on every replica, and add the following to config.toml{how_to_apply}"
    _write_config(replica_home, content, f"{manual_steps}:\n\n{lines}")
    _reload_and_report(home, chain, should_serve=True)


def _store_key(key_file: Path, key: WholeKey, *, is_new: bool) -> None:
    make_private_dir(key_file.parent)
    write_key_file(key_file, key)
    if is_new:
        typer.echo(
            f"Generated {key_file}. Back it up offline, and pass it to this command on the other hosts with --key."
        )


def _prepare_fork(fork: HardFork, chain: str, given: WholeKey | None, *, inherits_key: bool) -> None:
    """Give the new chain the old one's key and Noise identity. A key that the operator has `given` must be the same."""
    harden_process()
    if inherits_key:
        fork.copy_key()
    elif given is not None:
        fork.require_same_key(given.pub_key)
    fork.copy_noise_identity()
    typer.echo(f"{chain} shares its node with {fork.old.chain_id}. This replica signs for whichever the node runs.")
    typer.echo(f"If {chain} has not started yet, add it on every host, and then activate it with --never-signed.")


@app.command()
def remove(chain: Chain, home: HomeDir = None, yes: Yes = False) -> None:
    """Stop signing for a chain on this host.

    The chain's key and guard are kept, so `cmkms chain add` can resume with them later.
    """
    replica_home = home_at(home)
    old_content = _read_config(replica_home)
    config = load_running_config(Flags(home=str(replica_home.path)), os.environ)
    ids = config.chain_ids
    # A host that was set up after a key rotation may list the chain under the rotated key's ID.
    key_ids = [*read_rotated_keys(replica_home), *(key.id for key in config.chains)]
    content = _without_first_listed(old_content, [chain, *keys_of(chain_named(chain), key_ids)])
    if content is None:
        # A chain that was already deleted from the file by hand can still be removed from the running replica.
        was_deleted_by_hand = chain not in ids and chain in _served_chain_ids(home)
        if not was_deleted_by_hand:
            raise OperatorError(
                f"cannot remove chain {chain} from {replica_home.config_file}; the configured chains are "
                f"{', '.join(ids)}"
            )
    elif ids == (chain,) and not config.faulty:
        raise OperatorError(
            f"{chain} is the only chain on this host. To stop signing, stop the replica. If a hard fork changes the "
            "chain ID, first run `cmkms chain add CHAIN --validator-addr ADDR` with the new ID and the same address"
        )
    else:
        load_running_config(Flags(home=str(replica_home.path)), os.environ, content)  # Raises if the edit is invalid.
    confirm(f"Stop signing for {chain} on this host?", yes=yes)
    shares_advice = _describe_redundant_shares(config, chain)
    if content is not None:
        how_to_apply = _how_to_apply(on_host=", then run this command again")
        manual_steps = [f"Remove the settings for {chain} from config.toml{how_to_apply}", *shares_advice]
        _write_config(replica_home, content, "\n".join(manual_steps))
    _reload_and_report(home, chain, should_serve=False)
    for line in shares_advice:
        typer.echo(line)


def _describe_redundant_shares(config: NodeConfig, chain: str) -> list[str]:
    """Return the advice to erase a removed chain's shares, if they could be used to rebuild another chain's key."""
    shares = redundant_share_files(config, chain_named(chain))
    if not shares:
        return []
    return [
        "Another chain has the same key, and a removed chain's shares of it are no longer renewed.",
        f"If you will never resume {chain}, delete them once it is removed: shred -u {shlex.join(map(str, shares))}",
    ]


def _without_first_listed(content: str, names: list[str]) -> str | None:
    """Return the text of config.toml without the first of these chains that can be removed, or None if none can."""
    for name in names:
        if (edited := without_chain(content, name)) is not None:
            return edited
    return None


def _served_chain_ids(home: str | None) -> tuple[str, ...]:
    """Return the chains that the running replica serves, which may include some that are no longer configured."""
    try:
        return ask_status(home).chain_ids
    except NotRunningError:
        return ()


@app.command(name="list")
def list_chains(home: HomeDir = None, output: Output = OutputFormat.TEXT) -> None:
    """List the chains on this host and their status."""
    status = ask_status(home)
    if output is OutputFormat.JSON:
        print_json(
            [
                {"chain": chain.chain_id, "validator": chain.address, "state": _describe_state(chain)}
                for chain in status.chains
            ]
        )
        return
    width = max((len(chain.chain_id) for chain in status.chains), default=0)
    for chain in status.chains:
        typer.echo(printable(f"{chain.chain_id:{width}}  {_describe_state(chain)}"))


def _describe_state(chain: ChainStatus) -> str:
    if chain.jail:
        return chain.notice
    if not chain.can_sign:
        return chain.verdict.explanation
    if chain.is_on_standby:
        return f"can sign; {chain.inclusion.text}"
    return "can sign"


def _choose_key(
    home: Home, key_id: KeyId, key: str | None, type_name: str | None, rpcs: list[str], *, new_key: bool
) -> tuple[str, WholeKey | None]:
    """Return the `key` setting for config.toml, and the key to write to the home directory, if any."""
    key_file = home.chain_key_file(key_id)
    reference = str(key_file.relative_to(home.path))
    if new_key:
        if key is not None or not is_missing(key_file):
            raise OperatorError(f"--generate-key: {key or key_file} already exists; omit this option to use that key")
        return reference, generate_key(key_type_named(type_name or ED25519.name))
    # The working directory may be unreadable.
    is_in_store = key is not None and ":" in key and not os.path.lexists(Path(key).expanduser())
    if type_name is not None and (key is None or is_in_store):
        raise OperatorError(f"--type {type_name} requires --generate-key or a key file")
    if key is None:
        lacks_key_and_shares = is_missing(key_file) and is_missing(home.shares_marker(key_id))
        if lacks_key_and_shares and not _has_rotated_key(home, key_id):
            raise OperatorError(
                f"no key for {key_id}; pass the same key on every host with --key FILE. For a new validator, use "
                "--generate-key on the first host"
            )
        return reference, None
    if is_in_store:
        return key, None
    file = Path(key).expanduser()
    if is_missing(file):
        raise OperatorError(f"--key {key}: no such file")
    whole_key = read_key_file(file, rpcs, type_name)
    if is_missing(key_file):
        return reference, whole_key
    if load_key_file(key_file, type_of(whole_key.pub_key)).pub_key != whole_key.pub_key:
        raise OperatorError(
            f"{key_file} holds a different key for {key_id}, which may have been used to sign; move it out of the way "
            "first"
        )
    return reference, None


def _has_rotated_key(home: Home, key_id: KeyId) -> bool:
    """Return True if a rotation has left this home with a live key for the chain."""
    stored = read_rotated_keys(home)
    rotated_keys = (stored[rotated_id] for rotated_id in keys_of(chain_of(key_id), stored))
    return any(rotated.key and not rotated.has_ended for rotated in rotated_keys)


def _read_config(home: Home) -> str:
    """Read config.toml for editing, or raise OperatorError if the chain is set by a flag or environment variable."""
    overrides = given_outside_file(Flags(), os.environ)
    if override := overrides.get(CHAIN_ID.variables[0]):
        _, source = override
        raise OperatorError(
            f"this replica's chain is set by {source}. Move chain_id, validator_addr and related settings to "
            f"{home.config_file}, restart the replica without those flags or variables, and try again"
        )
    return read_config_text(home.config_file)


def _how_to_apply(*, on_host: str) -> str:
    """Return the end of a sentence that asks for a manual edit of config.toml, which this command could not write."""
    if current_platform() is Platform.CONTAINER:
        return f", then {Action.RESTART.render()}, which may not see an edit to a mounted file"
    return Action.APPLY_CONFIG.render() or on_host


def _write_config(home: Home, content: str, manual_steps: str) -> None:
    """Write config.toml, or print the manual steps in `manual_steps` and exit if it is not writable."""
    try:
        write_config(home.config_file, content)
    except (CmkmsError, OSError) as error:
        typer.echo(f"cannot write {home.config_file} ({error})", err=True)
        typer.echo(manual_steps)
        raise typer.Exit from None


def _reload_and_report(home: str | None, chain: str, *, should_serve: bool) -> None:
    """Have the replica reload its settings, and wait until it has added (`should_serve`) or removed the chain."""
    replica = ReplicaClient(home)
    try:
        replica.call(Reload(removed=None if should_serve else chain))
    except NotRunningError:
        typer.echo("done. The replica is not running and will use the new settings when it starts")
        return
    except NoReplyError as error:
        raise NoReplyError(f"config.toml has been changed, but the replica has not confirmed that: {error}") from None

    def require_reloaded() -> ChainStatus | None:
        """Return the chain's status once it has been added, or None once it has been removed."""
        chains = {listed.chain_id: listed for listed in ask_status(home).chains}
        entry = chains.get(ChainId(chain))
        # The status lists a served `net#2` as `net`. After a removal, however, `net` may be a different chain.
        if entry is None and should_serve:
            entry = chains.get(chain_named(chain))
        is_listed = entry is not None
        if is_listed != should_serve:
            raise NotYetError("the replica has not reloaded its configuration yet")
        return entry

    if (status := Deadline(LOADING_SECONDS).wait_for(require_reloaded)) is None:
        typer.echo(f"done: this host no longer signs for {chain}; its key and guard have been kept")
        return
    typer.echo(printable(f"{chain}: {_describe_state(status)}"))
