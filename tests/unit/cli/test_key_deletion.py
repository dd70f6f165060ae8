"""Safe key deletion: no command deletes a key, or advises deleting it, while a chain still signs with it."""

import ast
import json
import shutil
from base64 import b64encode
from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from cmkms.config.rotated_keys import RotatedKey, read_rotated_keys, write_rotated_key
from cmkms.diagnosis.doctor.home import diagnose_home
from cmkms.keys.file import generate_key, load_key_file, write_key_file
from cmkms.replica.rotation.files import store_key
from cmkms.signing.shares.store import KeyMarker, write_key_marker
from tests.support.fake_replica import FakeReplica
from tests.support.node_rpc import node
from tests.support.operator import CHAIN
from tests.support.sources import sources
from tests.support.statuses import STATUS
from tests.support.web_server import web

CONSUMER = "consumer-1"
OFFLINE_VAULT = '[vault]\naddr = "http://127.0.0.1:1"\n'


def add_consumer(operator, key, tables=""):
    operator.append(f'[[chain]]\nid = "{CONSUMER}"\nvalidator_addr = ["tcp://127.0.0.1:1"]\nkey = "{key}"\n{tables}')


def retire(operator):
    """Rotate the first chain's key, and return the retired one."""
    config = operator.config()
    old = load_key_file(operator.key_file)
    store_key(config, f"{CHAIN}#2", generate_key(), RotatedKey())
    write_rotated_key(config.home, CHAIN, RotatedKey(pub_key=old.pub_key.hex(), last_height=41))
    return old


def assert_kept(operator, reason, *flags):
    ran = operator.at_home("key", "delete-retired", "--yes", *flags)
    assert reason in ran.refused
    assert "backups" not in ran.out
    assert operator.key_file.exists()
    assert not read_rotated_keys(operator.config().home)[CHAIN].is_deleted


@pytest.mark.parametrize("where", ["the same file", "its own copy", "outside the home", "a store", "shares"])
def test_retired_key_is_kept_until_the_other_chain_is_removed(ready, tmp_path, where):
    old = retire(ready)
    before = ready.config_file.read_text()
    match where:
        case "the same file":
            add_consumer(ready, ready.key_file)
        case "its own copy":
            add_consumer(ready, shutil.copy(ready.key_file, ready.home / "priv/consumer.json"))
        case "outside the home":
            add_consumer(ready, shutil.copy(ready.key_file, tmp_path / "consumer.json"))
        case "a store":
            add_consumer(ready, f"vault:secret/consumer#{old.pub_key.hex()}", OFFLINE_VAULT)
        case "shares":
            add_consumer(ready, "priv/none.json")
            write_key_marker(ready.config().home, CONSUMER, KeyMarker(old.pub_key))
    assert_kept(ready, f"still signs for {CONSUMER}")
    ready.config_file.write_text(before)
    assert ready.at_home("key", "delete-retired", "--yes", "--confirm", CHAIN).code == 0
    assert not ready.key_file.exists()


@pytest.mark.parametrize("key", ["priv/missing.json", "vault:secret/consumer"])
def test_retired_key_is_kept_while_another_chains_key_is_unknown(ready, key):
    retire(ready)
    add_consumer(ready, key, OFFLINE_VAULT)
    assert_kept(ready, f"{CONSUMER} may sign with it")


def test_retired_key_is_kept_for_a_chain_that_is_still_served_but_no_longer_configured(ready):
    old = retire(ready)
    with FakeReplica(home=ready.home) as running:
        running.status = replace(STATUS, chains=(replace(STATUS.chains[0], chain_id=CONSUMER, address=old.address),))
        assert_kept(ready, f"still signs for {CONSUMER}")


def test_retired_key_and_its_shares_are_deleted_if_the_other_chain_has_its_own_key(ready):
    retire(ready)
    write_key_file(own := ready.home / "priv/consumer.json", generate_key())
    add_consumer(ready, own)
    (directory := ready.config().home.chain_dir(CHAIN)).mkdir(parents=True, exist_ok=True)
    for name in ("share-3", "sealed-3-kms-1"):
        (directory / name).write_text("a share")
    assert ready.at_home("key", "delete-retired", "--yes", "--confirm", CHAIN).code == 0
    assert (ready.key_file.exists(), [*directory.iterdir()], own.exists()) == (False, [], True)


def test_move_keeps_a_file_that_another_chain_reads_through_a_symlinked_directory(ready):
    (ready.home / "keys").symlink_to("priv")
    passphrase = ready.write_secret("passphrase", "a passphrase")
    add_consumer(
        ready,
        f"keys/{ready.key_file.name}",
        f'state = "priv/consumer-state.json"\n[encrypted-file]\npassphrase = "file:{passphrase}"\n',
    )
    spare = shutil.copy(ready.key_file, ready.home / "priv/spare.json")
    assert ready.at_home("key", "move", CHAIN, "--to", "encrypted-file:priv/sealed").code == 0
    assert (ready.key_file.exists(), spare.exists()) == (True, False)


def advice(operator):
    findings = diagnose_home(operator.config())
    return " ".join(finding.text for finding in findings) + operator.at_home("key", "check").err


def test_whole_key_of_a_split_chain_is_not_called_a_leftover_while_another_chain_reads_it(ready):
    write_key_marker(ready.config().home, CHAIN, KeyMarker(load_key_file(ready.key_file).pub_key))
    assert advice(ready).count("shred -u") == 2, "from both `key check` and `doctor`"
    add_consumer(ready, ready.key_file)
    assert "shred -u" not in advice(ready)


def test_leftover_of_a_key_that_two_chains_share_is_reported_once(ready):
    add_consumer(ready, ready.key_file)
    for chain in (CHAIN, CONSUMER):
        write_key_marker(ready.config().home, chain, KeyMarker(load_key_file(ready.key_file).pub_key))
    text = advice(ready)
    assert text.count("shred -u") == 2, "once by `key check`, and once by `doctor`"
    assert f"unused copy of the key for {CHAIN}, {CONSUMER};" in text


# ----------------------------------------------------------------------------------------------------- asking the chain

OTHERS = [f"{number:040X}" for number in range(1, 151)]
LAST_HEIGHT = {"latest_block_height": "40"}


def responding(**results):
    """Serve an RPC endpoint at height 100, with the given results by call. Any other call fails."""
    results = {"status": {"node_info": {"network": CHAIN}, "sync_info": {"latest_block_height": "100"}}} | results

    def answer(_method, path, _body):
        result = results.get(path[1:].partition("?")[0])
        return (200, json.dumps({"result": result}).encode()) if result else (500, b'{"error": "internal error"}')

    return web(answer)


def page(addresses, total):
    return {"validators": [{"address": address, "voting_power": "1"} for address in addresses], "total": total}


@pytest.fixture
def use_rpc(ready):
    """Return a function that starts RPC endpoints and lists them in config.toml."""
    with ExitStack() as stack:

        def use(*endpoints):
            urls = [getattr(started, "name", started) for started in map(stack.enter_context, endpoints)]
            ready.prepend(f"rpc = {json.dumps(urls)}")

        yield use


def sentry(*validators, **more):
    return node(chain=CHAIN, validators=validators or OTHERS, **more)


def entering(key):
    pub_key = {"Sum": {"value": {"ed25519": b64encode(key.pub_key).decode()}}}
    updates = {"validator_updates": [{"pub_key": pub_key, "power": "5"}]}
    return responding(validators=page(OTHERS[:1], 1), block_results=updates)


NEEDED = {
    "in the set": lambda key: [sentry(key.address)],
    "on the second page": lambda key: [sentry(*OTHERS, key.address)],
    "endpoints disagree": lambda key: [sentry(), responding(), sentry(key.address)],
    "only a lagging endpoint": lambda key: [sentry(key.address, sync=LAST_HEIGHT)],
    "only in the next set": lambda key: [entering(key)],
    "jailed": lambda key: [sentry(address=key.address, is_jailed=True)],
}
UNKNOWN = {
    "no `rpc` setting": list,
    "failed with": lambda: [responding()],
    "is on chain": lambda: [node(chain="other-1")],
    "catching up": lambda: [sentry(sync={"catching_up": True})],
    "not up to date": lambda: [sentry(sync={"latest_block_time": "2020-01-01T00:00:00Z"})],
    "1 of 2 validators": lambda: [responding(validators=page(OTHERS[:1], 2))],
}


@pytest.mark.parametrize("case", NEEDED)
def test_key_that_the_chain_needs_is_kept_whatever_the_flags(ready, use_rpc, case):
    use_rpc(*NEEDED[case](retire(ready)))
    assert_kept(ready, "Keep the key and its backups", "--confirm", CHAIN)


def test_key_in_another_chains_validator_set_is_kept(ready, use_rpc):
    old = retire(ready)
    use_rpc(sentry())
    write_key_file(own := ready.home / "priv/consumer.json", generate_key())
    with node(chain=CONSUMER, validators=[old.address]) as consumer:
        add_consumer(ready, own, f'rpc = "{consumer.name}"')
        assert_kept(ready, f"is in the validator set on {CONSUMER}", "--confirm", CHAIN)


@pytest.mark.parametrize("reason", UNKNOWN)
def test_deletion_needs_the_chain_id_if_no_endpoint_can_tell(ready, use_rpc, reason):
    retire(ready)
    if endpoints := UNKNOWN[reason]():
        use_rpc(*endpoints)
    assert_kept(ready, reason)
    assert_kept(ready, f"--confirm {CHAIN}", "--confirm", CONSUMER)
    assert "does not match" in ready.refused("key", "delete-retired", typed="y\n")
    assert ready.at_home("key", "delete-retired", typed=f"{CHAIN}\ny\n").code == 0
    assert not ready.key_file.exists()


def test_one_current_endpoint_is_enough_despite_broken_and_lagging_ones(ready, use_rpc):
    use_rpc(responding(), sentry(retire(ready).address, sync=LAST_HEIGHT), sentry())
    assert ready.at_home("key", "delete-retired", "--yes").code == 0
    assert not ready.key_file.exists()


def test_only_known_modules_delete_files():
    """Code that deletes a consensus key must call `erase`. Extend this list only for files of other kinds."""
    deleting = {"overwrite", "remove_durably", "unlink", "rmtree"}
    found = {
        str(path)
        for path, nodes in sources(mentioning="|".join(deleting))
        for node in nodes
        if (node.id if isinstance(node, ast.Name) else node.attr if isinstance(node, ast.Attribute) else "") in deleting
    }
    assert found == {
        "cmkms/replica/home/key_deletion.py",
        "cmkms/replica/home/split_key_files.py",  # The order to erase a key, but not the key.
        "cmkms/nodes/stale_socket.py",  # Only sockets.
        "cmkms/cli/commands/export.py",  # The probe that precedes an export.
        "cmkms/cli/commands/identity.py",  # A peer's fingerprint or a relay's ID.
        "cmkms/cli/migration/dialing.py",  # A marker.
        "cmkms/config/cutover_record.py",  # The copy of the old signer's state.
        "cmkms/cluster/peers/trust_on_first_use.py",  # Just a parameter name.
        "cmkms/core/files.py",  # Temporary files.
        "cmkms/daemon/startup.py",  # Temporary files.
        "cmkms/core/membership/files.py",  # Ballots.
        "cmkms/keys/derived_identities.py",  # A Noise identity.
        "cmkms/keys/stores/rejections.py",  # The record of rejected credentials.
        "cmkms/replica/control/server.py",  # The socket.
        "cmkms/signing/shares/store.py",  # A chain's superseded shares.
    }
