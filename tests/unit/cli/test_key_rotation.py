"""Storage of rotated keys in a home directory, and the rule that a key never has two guards."""

import pytest
from msgspec.structs import replace

from cmkms.config.rotated_keys import RotatedKey, write_rotated_key
from cmkms.core.guard.activation_marker import GuardRefusedError
from cmkms.core.guard.disk_operations import Disk
from cmkms.keys.file import generate_key, load_key_file
from cmkms.replica.rotation.files import store_key
from tests.support.guard_homes import open_offline
from tests.support.operator import CHAIN

NEXT = f"{CHAIN}#2"


def test_next_key_is_served_alongside_the_first_with_the_same_settings(ready):
    key = generate_key()
    for _ in range(2):  # The key may be delivered twice.
        store_key(ready.config(), NEXT, key, RotatedKey())
    first, new = ready.config().chains
    assert (first.id, new.id) == (CHAIN, NEXT)
    assert new.validator_addrs == first.validator_addrs
    assert load_key_file(new.key.path).pub_key == key.pub_key
    assert new.state_file != first.state_file


def test_same_key_cannot_get_second_guard_under_another_key_id(ready):
    files = ready.loaded().files
    open_offline(files, Disk()).close()
    with pytest.raises(GuardRefusedError, match=f"{NEXT} uses the same key as {CHAIN}"):
        open_offline(replace(files, key_id=NEXT), Disk())


def test_next_key_can_be_moved_to_a_key_store(ready):
    key = generate_key()
    store_key(ready.config(), NEXT, key, RotatedKey())
    former = ready.config().chains[1].key.path
    passphrase = ready.write_secret("passphrase", "a passphrase")
    ready.append(f'[encrypted-file]\npassphrase = "file:{passphrase}"\n')
    ran = ready.at_home("key", "move", NEXT, "--to", "encrypted-file:priv/next.sealed")
    assert ran.code == 0, ran
    assert ready.config().chains[1].key.written(ready.home).startswith("encrypted-file:priv/next.sealed#")
    assert not former.exists()


def test_retired_key_is_no_longer_served_and_can_be_deleted(ready):
    config = ready.config()
    first = load_key_file(ready.key_file)
    store_key(config, NEXT, generate_key(), RotatedKey())
    write_rotated_key(config.home, CHAIN, RotatedKey(pub_key=first.pub_key.hex(), last_height=41))
    assert [chain.id for chain in ready.config().chains] == [NEXT]
    ran = ready.at_home("key", "delete-retired", "--yes", "--confirm", CHAIN)
    assert f"validator {first.address}, last signed at height 41" in ran.out
    assert not ready.key_file.exists()
    assert "no key on this host is retired" in ready.refused("key", "delete-retired", "--yes")
