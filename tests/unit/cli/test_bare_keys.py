"""A bare key does not state its type, so the commands that read one find it out, or say what they have assumed."""

from base64 import b64encode

import pytest

from cmkms.keys.file import generate_key, load_key_file
from cmkms.keys.types import ED25519, SECP256K1
from tests.support.node_rpc import sentry
from tests.support.operator import CHAIN
from tests.unit.cli.samples import NODES

KEY = generate_key(SECP256K1)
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
    return lambda *more: (ready.run(*words, *more), load_key_file(stored / "priv_validator_key.json"))


def test_type_is_taken_from_the_chain(run):
    with sentry([], validator=KEY.address) as url:
        ran, key = run("--rpc", url)
    assert (key.address, "assumed" in ran.err) == (KEY.address, False)


def test_assumed_type_is_reported_with_both_addresses(run):
    ran, key = run("--rpc", "http://127.0.0.1:1")
    assert key.type_name == ED25519.name
    assert f"{key.address} (ed25519) or {KEY.address} (secp256k1)" in ran.err


def test_cluster_init_takes_the_type_as_an_option(operator, bare, tmp_path):
    ran = operator.run("cluster", "init", *NODES, f"--key={bare}", "--type=secp256k1", f"--out={tmp_path}/homes")
    assert (KEY.address in ran.out, "assumed" in ran.err) == (True, False)


@pytest.mark.parametrize("is_listed", [True, False], ids=["tmkms has an account key", "tmkms has no key"])
def test_type_is_taken_from_tmkms_if_it_states_one(operator, bare, tmp_path, is_listed):
    softsign = f'softsign = [{{ chain_ids = ["{CHAIN}"], key_type = "account", path = "/gone" }}]'
    (config := tmp_path / "tmkms.toml").write_text(TMKMS + (softsign if is_listed else ""))
    ran = operator.run("import", str(config), str(bare))
    assert (KEY.address in ran.out, "assumed" in ran.err) == (is_listed, not is_listed)
