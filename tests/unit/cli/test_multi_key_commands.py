"""Offline commands during key rotation: given a chain ID, they act on all of that chain's live keys."""

import json
from contextlib import closing

import pytest

from cmkms.config.home import Home
from cmkms.config.rotated_keys import RotatedKey, write_rotated_key
from cmkms.core.guard.custody import Holder
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.record_file import readable_record
from cmkms.core.votes.hrs import chain_and_hrs_of
from cmkms.core.votes.signbytes import vote_sign_bytes
from cmkms.keys.file import generate_key, load_key_file, write_key_file
from cmkms.keys.state_file import SignState, render_state
from cmkms.keys.types import address_of
from cmkms.replica.home.key_lifecycle import stored_key_in_use
from cmkms.replica.home.key_loading import load_key
from cmkms.signing.shares.epoch import split_key
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.store import KeyMarker, ShareStore, read_key_marker
from tests.support.command_tree import tree
from tests.support.guard_homes import open_alone
from tests.support.operator import CHAIN, config_of, replace_in
from tests.support.votes import prevote
from tests.unit.cli.samples import NODES

NEXT = f"{CHAIN}#2"


class TwoKeys:
    """A standalone replica whose first key has signed height 3 and whose second key is pending."""

    def __init__(self, operator):
        self.operator = operator
        write_key_file(operator.home / "priv" / "next.json", generate_key())
        write_rotated_key(Home(operator.home), NEXT, RotatedKey("priv/next.json"))
        config = operator.config()
        self.keys = {key.id: load_key(config, key) for key in config.chains}
        for key in self.keys.values():
            open_alone(key.files, Disk(), never_signed=True).close()
        self.import_vote(CHAIN, 3)

    def import_vote(self, key_id, height):
        sign_bytes = vote_sign_bytes(CHAIN, prevote(height).vote)
        file = self.operator.home.parent / "state.json"
        state = SignState(chain_and_hrs_of(sign_bytes)[1], sign_bytes, self.keys[key_id].key.sign(sign_bytes))
        file.write_bytes(render_state(state))
        ran = self.operator.at_home("state", "import", CHAIN, str(file))
        assert ran.code == 0, ran

    def retire_first(self):
        self.import_vote(NEXT, 43)
        retired = RotatedKey(pub_key=self.keys[CHAIN].key.pub_key.hex(), last_height=3)
        write_rotated_key(Home(self.operator.home), CHAIN, retired)

    def replace_guard(self, key_id, above):
        self.keys[key_id].files.path.unlink()
        assert self.operator.at_home("guard", "replace", CHAIN, "--above", str(above), "--confirm", CHAIN).code == 0

    @property
    def states(self):
        states = {
            row["address"]: row["state"] for row in json.loads(self.operator.at_home("key", "show", "-o", "json").out)
        }
        return [states[key.key.address] for key in self.keys.values()]

    @property
    def in_use(self):
        return stored_key_in_use(self.operator.config(), CHAIN).id

    @property
    def records(self):
        return [readable_record(key.files.path) for key in self.keys.values()]

    @property
    def heights(self):
        return [record.hrs.height for record in self.records]


@pytest.fixture
def home(ready):
    return TwoKeys(ready)


def test_import_raises_only_the_key_that_signed_the_file(home):
    assert home.heights == [3, 0]
    home.import_vote(NEXT, 43)
    assert home.heights == [3, 43]


@pytest.mark.parametrize("name", [(), (CHAIN,), (NEXT,)])
def test_export_covers_and_stops_every_key(home, name):
    home.import_vote(NEXT, 43)
    assert "prevote at 43/0" in home.operator.refused("state", "export", *name, "--above", "42")
    assert json.loads(home.operator.at_home("state", "export", *name, "--above", "44").out)["height"] == "44"
    assert [record.is_exported for record in home.records] == [True, True]


def test_guard_show_tells_a_takeover_from_an_export(home):
    for key, holder in zip(home.keys.values(), (Holder.EXPORTED, Holder.TAKEN), strict=True):
        with closing(open_alone(key.files, Disk())) as guard:
            guard.transfer_custody(holder)
    shown = json.loads(home.operator.at_home("guard", "show", "-o", "json").out)
    assert [row["custody"] for row in shown] == ["exported", "taken"]
    assert "taken by another signer" in home.operator.at_home("guard", "show", NEXT).out


def test_export_refuses_if_the_guard_of_any_key_is_lost(home):
    home.keys[NEXT].files.path.unlink()
    assert "is lost" in home.operator.refused("state", "export")
    assert not home.records[0].is_exported


@pytest.mark.parametrize(
    "command", [("state", "show"), ("guard", "verify"), ("cluster", "history"), ("state", "export", "--above", "43")]
)
def test_chain_id_still_works_after_the_first_key_is_retired(home, command):
    home.retire_first()
    assert home.operator.at_home(*command, CHAIN).code == 0


def test_key_id_selects_one_key(home):
    def shown(name):
        return [row["chain_id"] for row in json.loads(home.operator.at_home("guard", "show", name, "-o", "json").out)]

    assert (shown(CHAIN), shown(NEXT)) == ([CHAIN, NEXT], [NEXT])


def test_advice_for_a_lost_guard_names_the_chain_and_repairs_that_key(home):
    home.keys[NEXT].files.path.unlink()
    assert f"{CHAIN} --above HEIGHT" in home.operator.refused("config", "check")
    assert home.operator.at_home("guard", "replace", CHAIN, "--above", "50", "--confirm", CHAIN).code == 0
    assert home.heights == [3, 50]


def test_pending_key_stays_pending_when_its_guard_is_replaced(home):
    home.replace_guard(NEXT, above=50)
    assert (home.states, home.in_use) == (["signing", "pending"], CHAIN)


@pytest.mark.parametrize("replaced", [CHAIN, NEXT])
def test_successor_stays_in_use_when_either_guard_is_replaced(home, replaced):
    home.import_vote(NEXT, 43)
    home.replace_guard(replaced, above=50)
    assert (home.states, home.in_use) == (["signing", "signing"], NEXT)


def test_pending_key_stays_pending_when_a_state_file_without_a_signature_raises_its_guard(home, tmp_path):
    (file := tmp_path / "unsigned.json").write_text(json.dumps({"height": "90", "round": 0, "step": 3}))
    assert home.operator.at_home("state", "import", NEXT, str(file)).code == 0
    assert (home.heights, home.states, home.in_use) == ([3, 90], ["signing", "pending"], CHAIN)


def test_testnet_reset_lowers_every_key(home):
    home.import_vote(NEXT, 43)
    reset = ("guard", "replace", CHAIN, "--lower", "--above", "0", "--yes")
    named = home.operator.at_home(*reset).err.split()[-2:]
    assert (named[0], home.heights) == ("--discard", [3, 43])
    assert home.operator.at_home(*reset, *named).code == 0
    assert home.heights == [0, 0]


@pytest.mark.parametrize("more", [(), ("--discard", "6/0/3@1")], ids=["unnamed", "named"])
def test_repeated_reset_keeps_the_new_chains_votes_at_the_same_watermark(ready, tmp_path, more):
    ready.activate()
    (state := tmp_path / "state.json").write_text('{"height": "6", "round": 0, "step": 3}')
    for code in (0, 2):
        assert ready.at_home("state", "import", CHAIN, str(state)).code == 0
        ran = ready.at_home("guard", "replace", CHAIN, "--lower", "--above", "0", "--confirm", CHAIN, *more)
        assert ran.code == code
    assert "add --discard 6/0/3@2" in ran.err


def test_rotated_chain_is_added_again_without_its_deleted_first_key(ready):
    node = ("--validator-addr", "tcp://127.0.0.1:26660")
    assert ready.at_home("chain", "add", "other-1", *node, "--generate-key").code == 0
    first = Home(ready.home).chain_key_file("other-1")
    write_rotated_key(Home(ready.home), "other-1", RotatedKey(pub_key=load_key_file(first).pub_key.hex()))
    write_rotated_key(Home(ready.home), "other-1#2", RotatedKey("priv/next.json"))
    first.unlink()
    assert ready.at_home("chain", "remove", "other-1", "--yes").code == 0
    assert ready.at_home("chain", "add", "other-1", *node).code == 0
    assert [key.id for key in ready.config().chains] == [CHAIN, "other-1#2"]


@pytest.fixture
def shared(operator, tmp_path):
    """Homes a and b with shares of a retired, a current and a pending key, and the public keys by key ID."""
    out = tmp_path / "homes"
    public = {}
    assert operator.run("cluster", "init", "--shares", "--chain-id", CHAIN, *NODES, "--out", str(out)).code == 0
    homes = [Home(out / name) for name in "ab"]
    for key_id in (CHAIN, NEXT, f"{CHAIN}#3"):
        epochs = split_key(ED25519, ED25519.random_scalar(), 2, "abc")
        public[key_id] = epochs["a"].group_key
        for home in homes:
            store = ShareStore(home, key_id, KeyMarker())
            store.stage(epoch := epochs[home.path.name])
            store.use(epoch.id)
            record = RotatedKey(pub_key=epoch.group_key.hex()) if key_id == CHAIN else RotatedKey("in-shares")
            write_rotated_key(home, key_id, record)
    for home in homes:
        home.config_file.write_text(f'validator_addr = "tcp://127.0.0.1:26659"\n{home.config_file.read_text()}')
    return homes, public


@pytest.mark.parametrize(("name", "key_id"), [(None, NEXT), (CHAIN, NEXT), (f"{CHAIN}#3", f"{CHAIN}#3")])
def test_combine_rebuilds_the_key_in_use_unless_a_key_id_is_given(operator, shared, tmp_path, name, key_id):
    homes, public = shared
    words = ("--cmkms", "--out", str(tmp_path / "key.json"), *(("--chain-id", name) if name else ()))
    assert (
        address_of(public[key_id]) in operator.run("shares", "combine", *(str(one.path) for one in homes), *words).out
    )


def test_rename_moves_the_key_in_use_and_its_successor(operator, shared):
    (home, _), public = shared
    renamed = operator.run("shares", "rename", CHAIN, "testnet-2", "--home", str(home.path))
    assert (renamed.code, "cmkms key rotate" in renamed.out) == (0, True)
    replace_in(home.config_file, CHAIN, "testnet-2")
    keys = {key.id: read_key_marker(home, key.id).key for key in config_of(home.path).chains}
    assert keys == {"testnet-2": public[NEXT], "testnet-2#2": public[f"{CHAIN}#3"]}


@pytest.mark.parametrize("group", ["key", "guard", "state"])
def test_argument_selects_one_of_a_chains_keys(home, group):
    selected = home.operator.at_home(group, "show", NEXT)
    assert selected.code == 0
    assert selected != home.operator.at_home(group, "show")


def test_every_command_that_selects_a_chain_takes_it_as_an_argument():
    only_flag = set()
    for name, command, _ in tree():
        flags = {flag for item in command.params for flag in item.opts}
        is_setting = "--validator-addr" in flags or name.startswith("kms-")
        if "--chain-id" in flags and not is_setting and all(item.metavar != "[CHAIN]" for item in command.params):
            only_flag.add(name)
    assert only_flag == {"shares combine"}  # Its arguments are homes.


@pytest.mark.parametrize("out", ["config.toml", "priv", "missing/state.json", "config.toml/state.json"])
def test_export_to_an_unusable_path_does_not_stop_signing(home, out):
    path = home.operator.home / out
    ran = home.operator.at_home("state", "export", "--above", "3", "--out", str(path))
    assert ran.code != 0
    assert f"{path} " in ran.err
    assert [record.is_exported for record in home.records] == [False, False]
