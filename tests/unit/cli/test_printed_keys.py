"""Options that take a public key accept every form that `cmkms key show` prints."""

import base64
import json
import re

import pytest

from cmkms.config.home import Home
from cmkms.config.value_sources import RelayFlags
from cmkms.keys.file import parse_pub_key
from cmkms.nodes.relay.config import load_relay_config
from cmkms.signing.shares.store import read_key_marker
from tests.support.operator import CHAIN, Operator


def printed_forms(operator):
    fields = dict(re.findall(r"(?m)^(\w+) +(.+)$", operator.at_home("key", "show").out))
    genesis_form = fields["pub_key"]
    return [fields["public_key"], genesis_form, json.loads(genesis_form)["value"], fields["create_validator"]]


@pytest.mark.parametrize("key_type", ["ed25519", "secp256k1"])
def test_relay_accepts_and_saves_every_form(operator, tmp_path, key_type):
    operator.init("--standalone")
    operator.at_home("key", "generate", "--type", key_type)
    relay = Operator(tmp_path / "relay")
    settings = ("--node", "tcp://127.0.0.1:26659", "--listen", "127.0.0.1:9440", "--replica", "a" * 64)
    for form in printed_forms(operator):
        assert relay.at_home("relay", "--save", *settings, "--pub-key", form).code == 0
        assert load_relay_config(RelayFlags(home=str(relay.home)), {}).pub_key == operator.loaded().key.pub_key


def test_init_accepts_every_form(ready, tmp_path):
    for number, form in enumerate(printed_forms(ready)):
        joiner = Operator(tmp_path / str(number))
        assert joiner.init("--shares", "--public-key", form).code == 0
        assert read_key_marker(Home(joiner.home), CHAIN).key == ready.loaded().key.pub_key


PRIVATE_KEY = json.dumps({"type": "tendermint/PrivKeySecp256k1", "value": base64.b64encode(bytes(32)).decode()})


@pytest.mark.parametrize("text", ["", "ab" * 20, "zz" * 32, "é", "{", "{}", '{"value": 1}', PRIVATE_KEY])
def test_anything_else_is_rejected(text):
    with pytest.raises(ValueError, match="expected the validator's public key"):
        parse_pub_key(text)
