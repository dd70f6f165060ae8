"""How the playbook reads and edits `validator_addr` on a replica."""

import os
import runpy
import sys
from pathlib import Path

import pytest

from tests.support.packaging.playbook import ROLE

MODULE = runpy.run_path(ROLE / "library/cmkms_validator_addr.py")
read_config = runpy.run_path(ROLE / "files/read_config.py")["main"]

CMKMS = str(Path(sys.executable).with_name("cmkms"))
LOST = "tcp://127.0.0.20:9440"
KEPT = "tcp://[::1]:9440"
NEW = "tcp://127.0.0.22:9440"
HEAD = f'id = "a"\npeer = "a=127.0.0.1:9430"\n# validator_addr = "{LOST}"\n'
SINGLE = f'{HEAD}chain_id = "testnet-1"\nvalidator_addr = VALUE  # ours\n'
OTHER = f'[[chain]]\nid = "other-1"\nkey = "priv/other/key.json"\nvalidator_addr = "{LOST}"\n'
SECOND = f'{HEAD}{OTHER}[[ chain ]]\n  "validator_addr"=VALUE\nid = "testnet-1"\nkey = "aws-kms:alias/v"\n'


@pytest.fixture
def config(tmp_path):
    file = tmp_path / "config.toml"
    file.write_text(SINGLE.replace("VALUE", f'"{LOST}"'))
    return file


def edit(config, program="true", add=NEW, **options):
    return MODULE["edit"](config, program, "testnet-1", add=[add], remove=[LOST], **options)


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize("layout", [SINGLE, f"\ufeff{SINGLE}{OTHER}", SECOND], ids=["single", "first", "second"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (f"'{LOST}'", f'["{NEW}"]'),
        (f'"{LOST}, {KEPT}"', f'["{KEPT}", "{NEW}"]'),
        (f'"""\n{LOST}\n{KEPT}\n"""', f'["{KEPT}", "{NEW}"]'),
        (f'["{KEPT}","{LOST}"]', f'["{KEPT}", "{NEW}"]'),
        (f'[\n  "{LOST}",\n  "{KEPT}",\n]', f'["{KEPT}", "{NEW}"]'),
    ],
)
def test_edit_changes_only_this_chains_addresses(config, layout, newline, before, after):
    config.write_text(layout.replace("VALUE", before), newline=newline)
    assert edit(config)["changed"]
    assert config.read_bytes().decode() == layout.replace("VALUE", after).replace("\n", newline)
    assert not edit(config)["changed"]


def test_array_with_comments_is_left_to_the_operator(config):
    config.write_text(before := SINGLE.replace("VALUE", f'[\n  "{LOST}",  # Bob\n]'))
    with pytest.raises(MODULE["EditError"], match="has comments"):
        edit(config)
    assert config.read_text() == before


def test_edit_keeps_the_symlink_owner_and_mode(config):
    if os.geteuid() == 0:
        os.chown(config, 1234, 4321)
    config.chmod(0o640)
    link = config.with_name("link.toml")
    link.symlink_to(config)
    before = config.stat()
    edit(link)
    after = config.stat()
    assert NEW in config.read_text()
    assert (after.st_uid, after.st_gid, after.st_mode) == (before.st_uid, before.st_gid, before.st_mode)


def test_draft_of_an_interrupted_run_is_removed(config):
    config.with_name(".config.toml.playbook").write_text("id =")
    edit(config)
    assert list(config.parent.glob(".config*")) == []


def test_check_mode_shows_only_the_addresses_and_writes_nothing(config):
    diff = edit(config, check_mode=True)["diff"]
    assert (diff["before"], diff["after"]) == (f"{LOST}\n", f"{NEW}\n")
    assert NEW not in config.read_text()


def test_validation_needs_no_key_or_key_store(config):
    config.write_text(SECOND.replace("VALUE", f'"{LOST}"'))
    assert edit(config, CMKMS)["changed"]


def test_result_that_cmkms_rejects_is_not_written(config):
    before = config.read_text()
    with pytest.raises(MODULE["EditError"], match=r"would reject.*validator_addr"):
        edit(config, CMKMS, add="tcp://ID@127.0.0.22:9440")
    assert config.read_text() == before


@pytest.mark.parametrize(
    ("cmdline", "environ", "source", "addresses"),
    [
        ("", "CMKMS_VALIDATOR_ADDR=\0", None, [LOST]),
        ("", f"A=1\0COMETKMS_VALIDATOR_ADDR='{KEPT},{NEW}'\0", "COMETKMS_VALIDATOR_ADDR", [KEPT, NEW]),
        (f"--validator-addr\0{NEW}\0", f"CMKMS_VALIDATOR_ADDR={KEPT}\0", "--validator-addr", [NEW]),
    ],
)
def test_flag_or_variable_of_the_running_replica_takes_precedence(config, cmdline, environ, source, addresses):
    config.with_name("cmdline").write_text(f"cmkms\0start\0{cmdline}")
    config.with_name("environ").write_text(environ)
    saved = read_config("testnet-1", config, "", config.parent)["saved"]
    assert (saved.get("validator_addr_override"), saved["validator_addr"]) == (source, addresses)
