"""A bare key does not state its type, so whatever reads one finds it out, or refuses."""

import re
import shutil
from base64 import b64encode

import pytest

from cmkms.keys.file import encode_key, generate_key, load_key_file
from cmkms.keys.types import ED25519, SECP256K1
from tests.support.node_rpc import sentry
from tests.support.operator import CHAIN
from tests.unit.cli.samples import NODES

KEY = generate_key(SECP256K1)
SAME_BYTES = ED25519.make(KEY.expose_secret())
BOTH = f"{SAME_BYTES.address} (ed25519) or {KEY.address} (secp256k1)"
TMKMS = f"""
chain = [{{ id = "{CHAIN}" }}]
validator = [{{ chain_id = "{CHAIN}", addr = "tcp://127.0.0.1:1" }}]
[providers]
"""


@pytest.fixture
def bare(tmp_path):
    path = tmp_path / "bare.key"
    path.touch(0o600)
    path.write_bytes(b64encode(KEY.expose_secret()))
    return path


@pytest.fixture(params=["import", "cluster init", "chain add"])
def run(request, ready, bare, tmp_path):
    """A function that runs one of the commands, and returns its result and the key that it stored."""
    node = "--validator-addr=tcp://127.0.0.1:1"
    homes = *NODES, f"--chain-id={CHAIN}", node, f"--out={tmp_path}/homes"
    words, stored = {
        "import": (("import", str(bare), *homes), tmp_path / "homes/a/priv"),
        "cluster init": (("cluster", "init", f"--key={bare}", *homes), tmp_path / "homes/a/priv"),
        "chain add": (("chain", "add", "b", f"--key={bare}", node, f"--home={ready.home}"), ready.home / "priv/b"),
    }[request.param]
    file = stored / "priv_validator_key.json"
    return lambda *more: (ready.run(*words, *more), load_key_file(file).address if file.exists() else None)


@pytest.mark.parametrize("key", [KEY, SAME_BYTES], ids=lambda key: key.type_name)
def test_type_is_taken_from_the_chain(run, key):
    with sentry([], validator=key.address) as url:
        assert run("--rpc", url)[1] == key.address


@pytest.mark.parametrize("key", [KEY, SAME_BYTES], ids=lambda key: key.type_name)
def test_type_is_taken_from_the_option(run, key):
    assert run("--type", key.type_name)[1] == key.address


@pytest.mark.parametrize("options", [(), ("--rpc", "http://127.0.0.1:1")], ids=["no rpc", "rpc is down"])
def test_unknown_type_is_refused_with_both_addresses(run, options):
    ran, stored = run(*options)
    assert stored is None
    assert BOTH in ran.err
    assert "add --type" in ran.err


@pytest.mark.parametrize("is_listed", [True, False], ids=["tmkms has an account key", "tmkms has no key"])
def test_type_is_taken_from_tmkms_if_it_states_one(operator, bare, tmp_path, is_listed):
    softsign = f'softsign = [{{ chain_ids = ["{CHAIN}"], key_type = "account", path = "/gone" }}]'
    (config := tmp_path / "tmkms.toml").write_text(TMKMS + (softsign if is_listed else ""))
    ran = operator.run("import", str(config), str(bare))
    assert (KEY.address in ran.out, BOTH in ran.err) == (is_listed, not is_listed)


# ------------------------------------------------------------------------------------------------- a bare key in a home


@pytest.fixture
def home(ready, bare):
    """An operator whose home has a bare key."""
    ready.key_file.write_bytes(bare.read_bytes())
    return ready


@pytest.mark.parametrize("words", ["key show", "key check", "key move --to priv/moved.json", "start"])
def test_home_refuses_a_key_of_unknown_type(home, words):
    assert BOTH in home.refused(*words.split())
    assert home.key_file.exists()


def test_home_refuses_a_key_that_is_outside_the_validator_set(home):
    with sentry([], validator=generate_key().address) as url:
        home.prepend(f'rpc = "{url}"')
        assert "the validator set does not tell" in home.refused("key", "check")


def test_home_takes_the_type_from_the_chain(home):
    with sentry([], validator=KEY.address) as url:
        home.prepend(f'rpc = "{url}"')
        assert KEY.address in home.at_home("key", "show").out
        assert home.at_home("key", "move", "--to", "priv/moved.json").code == 0
    assert load_key_file(home.home / "priv/moved.json").address == KEY.address


@pytest.mark.parametrize(("choice", "key"), [(0, SAME_BYTES), (1, KEY)], ids=["ed25519", "secp256k1"])
def test_home_takes_the_type_from_the_advised_setting(home, choice, key):
    settings = re.findall(r'"[^"]+#\w+"', home.refused("key", "check"))
    home.prepend(f"key = {settings[choice]}")
    assert home.loaded().key.address == key.address


@pytest.mark.parametrize("key", [KEY, SAME_BYTES], ids=lambda key: key.type_name)
@pytest.mark.parametrize("lost", ["nothing", "data", "priv/born"])
def test_activated_home_keeps_its_key_without_asking(ready, bare, key, lost):
    ready.key_file.write_bytes(encode_key(key))
    ready.activate()
    ready.key_file.write_bytes(bare.read_bytes())
    shutil.rmtree(ready.home / lost, ignore_errors=True)
    assert ready.loaded().key.address == key.address
