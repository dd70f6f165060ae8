"""A split key's files are erased only on order, only after its shares have signed, and only if no chain reads them."""

from dataclasses import replace

import pytest

from cmkms.config.cutover_record import CutoverRecord, SignerKind, save_pending, set_aside_path
from cmkms.config.home import Home
from cmkms.core.files import make_private_dir
from cmkms.keys.file import load_key_file, write_key_file
from cmkms.replica.home.key_deletion import copies_of
from cmkms.replica.home.split_key_files import erase_if_due, order_erasure
from cmkms.signing.shares.store import KeyMarker, write_key_marker
from tests.support.operator import CHAIN

HEIGHT = 7


@pytest.fixture
def split(ready):
    """An operator whose key is in shares, with the order to erase its file."""
    home = Home(ready.home)
    pub_key = load_key_file(ready.key_file).pub_key
    write_key_marker(home, CHAIN, KeyMarker(pub_key))
    make_private_dir(home.chain_dir(CHAIN))
    order_erasure(home, CHAIN, HEIGHT, [pub_key], [ready.key_file])
    return ready


def test_file_is_overwritten_once_a_later_height_is_signed(split):
    assert erase_if_due(split.config(), CHAIN, HEIGHT) == []
    with split.key_file.open("rb") as blocks:
        assert erase_if_due(split.config(), CHAIN, HEIGHT + 1) == [split.key_file]
        assert set(blocks.read()) == {0}
    assert not split.key_file.exists()


def test_file_that_a_cutover_has_set_aside_is_erased_too(split, tmp_path):
    home = Home(split.home)
    key = load_key_file(split.key_file)
    save_pending(home, CHAIN, CutoverRecord(SignerKind.NODE, "config.toml", str(tmp_path / "key.json"), "state.json"))
    write_key_file(set_aside := set_aside_path(tmp_path / "key.json"), key)
    set_aside.chmod(0o644)
    order_erasure(home, CHAIN, HEIGHT, [key.pub_key], copies_of(key.pub_key, home))
    assert erase_if_due(split.config(), CHAIN, HEIGHT + 1) == [split.key_file, set_aside]


def test_copy_that_is_not_in_the_order_stays(split):
    write_key_file(copy := split.home / "priv" / "later.json", load_key_file(split.key_file))
    erase_if_due(split.config(), CHAIN, HEIGHT + 1)
    assert copy.exists()


def test_file_that_another_chain_has_begun_to_use_stays(split):
    split.append(f'[[chain]]\nid = "other-1"\nvalidator_addr = "tcp://127.0.0.1:1"\nkey = "{split.key_file}"\n')
    assert erase_if_due(split.config(), CHAIN, HEIGHT + 1) == []


def test_order_waits_while_a_chain_has_invalid_settings(split):
    assert erase_if_due(replace(split.config(), faulty={"other-1": "a mistake"}), CHAIN, HEIGHT + 1) == []
    assert erase_if_due(split.config(), CHAIN, HEIGHT + 2) == [split.key_file]
