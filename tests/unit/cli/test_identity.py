"""`cmkms identity show`: printing a replica's line for the peer list."""

import re
import shlex

import pytest

from cmkms.config.syntax import parse_peer
from cmkms.keys.identity import load_identity


def pin_of(operator):
    return load_identity(operator.home / "priv" / "identity_key.json").public_key.hex()


def test_output_is_a_valid_peer_line(operator):
    operator.init("--id", "kms-a", "--raft-addr", "10.0.0.10:9430")
    ran = operator.at_home("identity", "show")
    assert (ran.code, ran.out, ran.err) == (0, f"kms-a=10.0.0.10:9430#{pin_of(operator)}\n", "")
    assert parse_peer(ran.out.strip()).pin == pin_of(operator)


def test_warns_about_loopback_address(operator):
    operator.init("--standalone")
    ran = operator.at_home("identity", "show")
    assert ran.out.startswith("node-0=127.0.0.1:9430#")
    assert "127.0.0.1:9430 is reachable only from this host" in ran.err


def test_missing_identity_is_reported_with_a_working_remedy(operator):
    operator.init()
    identity = operator.home / "priv" / "identity_key.json"
    identity.unlink()
    ran = operator.at_home("identity", "show")
    assert (ran.code, f"{identity}: no such file. If this home had an identity, mount" in ran.err) == (2, True)
    (command,) = re.findall("`cmkms (init --home [^`]+)`", ran.err)
    assert operator.run(*shlex.split(command)).code == 0
    assert operator.at_home("identity", "show").code == 0


def test_peer_list_address_takes_precedence_over_listen_address(operator):
    operator.init("--id", "a", "--raft-addr", "192.168.0.1:1", "--peer", "a=10.0.0.10:1,b=10.0.0.11:1")
    assert operator.at_home("identity", "show").out.startswith("a=10.0.0.10:1#")


@pytest.mark.parametrize("listening", [":1", "0.0.0.0:1", "10.0.0.1:0"])
def test_incomplete_address_is_replaced_by_a_placeholder(operator, listening):
    operator.init()
    assert "=HOST:PORT#" in operator.at_home("identity", "show", "--raft-addr", listening).out


def test_works_with_incomplete_peer_list(operator):
    operator.init("--id", "a")
    operator.prepend('peer = ["a=10.0.0.10:1#PIN", "b=10.0.0.11:1#PIN"]')
    assert operator.at_home("identity", "show").out == f"a=10.0.0.10:1#{pin_of(operator)}\n"
