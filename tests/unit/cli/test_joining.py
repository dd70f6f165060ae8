"""Invitations, `cmkms init --join`, and what a member offers a new host."""

import re
import textwrap

import pytest
from hypothesis import given, strategies
from msgspec.structs import replace

from cmkms.cli.joining.acceptance import Acceptance
from cmkms.cli.joining.offer import build_offer
from cmkms.cli.joining.protocol import Keys
from cmkms.config.invitation import Invitation, InvitedKey, format_invitation, parse_invitation
from cmkms.config.syntax import parse_peer
from cmkms.config.value_sources import Flags
from cmkms.core.errors import OperatorError
from cmkms.keys.file import encode_key, generate_key
from cmkms.signing.shares.store import KeyMarker, read_key_marker, write_key_marker
from tests.support.joining import Joiner
from tests.support.operator import CHAIN, Operator

KEY = generate_key()
LINES = tuple(f"kms-{number}=127.0.0.1{number}:9430#{f'a{number}' * 32}" for number in range(3))
INVITATION = Invitation(LINES, {CHAIN: InvitedKey(KEY.pub_key)}, has_shares=False)
WORD = format_invitation(INVITATION)
REMOTE = parse_peer(f"kms-3=10.0.0.13:9430#{'b3' * 32}")


@pytest.mark.parametrize("text", [WORD, f" {WORD}\r\n", f"'{WORD}'", "\n  ".join(textwrap.wrap(WORD, 60))])
def test_invitation_is_read_however_it_was_pasted(text):
    assert parse_invitation(text) == INVITATION


def test_invitation_that_is_cut_short_anywhere_is_refused():
    for length in range(len(WORD)):
        with pytest.raises(ValueError, match=r"copy it again|expected the word"):
            parse_invitation(WORD[:length])


@given(strategies.integers(0, len(WORD) - 1), strategies.characters())
def test_mistyped_invitation_never_reads_as_another(position, character):
    try:
        parsed = parse_invitation(WORD[:position] + character + WORD[position + 1 :])
    except ValueError:
        return
    assert parsed == INVITATION


def test_joiner_lists_the_members_in_place_of_the_one_that_it_replaces(tmp_path):
    joiner = Joiner(tmp_path, "kms-2")
    assert KEY.address in joiner.init(WORD)
    config = joiner.operator.config_file.read_text()
    assert [line in config for line in LINES] == [True, True, False]
    assert joiner.operator.at_home("identity", "show").out.strip() == joiner.line


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        (["--id", "kms-0"], "needs another ID"),
        (["--standalone"], "omit the options"),
        (["--chain-id", CHAIN], "omit the options"),
        (["--id", "kms-3", "--raft-addr", "127.0.0.11:9430"], "each replica needs its own address"),
    ],
)
def test_wrong_option_creates_nothing(tmp_path, flags, reason):
    operator = Operator(tmp_path / "home")
    assert reason in operator.refused("init", "--join", WORD, *flags)
    assert not operator.home.exists()


def test_existing_replica_is_not_turned_into_a_joiner(tmp_path):
    operator = Operator(tmp_path / "home")
    operator.init("--standalone")
    before = operator.config_file.read_bytes()
    assert "already a home directory" in operator.refused("init", "--join", WORD)
    assert operator.config_file.read_bytes() == before


@pytest.fixture
def member(tmp_path):
    operator = Operator(tmp_path / "member")
    operator.init("--standalone", "--id", "kms-0")
    return operator


def offer_from(member, joiner=REMOTE, *, keeps_size=True):
    config = member.config()
    keys = [replace(key, key=replace(key.key, pub_key=KEY.pub_key.hex())) for key in config.chains]
    return build_offer(config, keys, joiner, INVITATION.members, keeps_size=keeps_size)


def test_offer_has_no_credential(member):
    member.prepend(
        'rpc = ["http://10.0.0.30:26657", "http://127.0.0.1:26657", "https://u:SECRET@a", "https://b/SECRET"]'
    )
    member.append(
        '[vault]\naddr = "https://vault:8200"\nrole_id = "SECRET"\nsecret_id = "SECRET"\n'
        '[infisical]\nsite_url = "https://u:SECRET@c"\nclient_id = "SECRET"\nclient_secret = "SECRET"\n'
        '[pkcs11]\npin = "SECRET"\n[aws-kms]\naccess_key_id = "SECRET"\nsecret_access_key = "credential:aws"\n'
        '[shares]\nsealed_by = "vault:secret/kms-0"\n'
    )

    offer = offer_from(member)

    assert "SECRET" not in repr(offer)
    assert offer.chains[0].settings["rpc"] == ["http://10.0.0.30:26657"]
    assert offer.tables["vault"] == {"addr": "https://vault:8200", "secret_id": "file:priv/vault-secret_id"}
    assert offer.tables["aws-kms"] == {"secret_access_key": "credential:aws"}
    assert offer.tables["shares"] == {"sealed_by": "vault:secret/kms-3"}


def accept(joiner, invitation, offer, keys):
    Acceptance(Flags(home=str(joiner.operator.home), allow_unsafe_disk=True), invitation, offer).store(Keys(keys))


def test_every_chain_and_node_arrives_with_its_settings(member, tmp_path):
    member.prepend('default_ttl = "1.5s"\non_outage = "refuse"\nraw_bytes = "celestia"')
    member.append('[[chain]]\nid = "other-1"\nvalidator_addr = ["tcp://10.0.0.40:9440", "tcp://10.0.0.41:9440"]\n')
    invitation = replace(INVITATION, keys=dict.fromkeys((CHAIN, "other-1"), InvitedKey(KEY.pub_key)))
    joiner = Joiner(tmp_path, "kms-3")
    joiner.init(format_invitation(invitation))

    for _ in range(2):
        joiner.operator.write_secret("join.json", "{}")  # As if the process had been killed before its last step.
        accept(joiner, invitation, offer_from(member), dict.fromkeys(invitation.keys, encode_key(KEY)))

    ours = member.config()
    theirs = joiner.operator.config()
    assert theirs.default_ttl_seconds == 1.5
    for our_key, their_key in zip(ours.chains, theirs.chains, strict=True):
        assert replace(their_key, key=our_key.key, state_file=our_key.state_file) == our_key
    assert joiner.operator.at_home("key", "check").out.count(KEY.address) == 2


def test_delivered_setting_is_where_an_operator_would_edit_it(member, tmp_path):
    joiner = Joiner(tmp_path, "kms-3")
    joiner.init(WORD)

    accept(joiner, INVITATION, offer_from(member), {CHAIN: encode_key(KEY)})

    first = re.search(r"(?m)^(# )?validator_addr = .*", joiner.operator.config_file.read_text())[0]
    assert first == 'validator_addr = ["tcp://127.0.0.1:26659"]'


def test_member_cannot_set_what_is_the_hosts_own(member, tmp_path):
    joiner = Joiner(tmp_path, "kms-3")
    joiner.init(WORD)
    offer = offer_from(member)
    offer.settings.update(allow_unsafe_disk="true", raft_addr=":1", peer=[LINES[0]])
    offer.chains[0].settings.update(state="/etc/passwd")

    accept(joiner, INVITATION, offer, {CHAIN: encode_key(KEY)})

    config = joiner.operator.config()
    assert (config.allow_unsafe_disk, len(config.peers), config.chains[0].names_state) == (False, 4, False)


def test_invitation_that_names_a_former_member_is_refused(member, tmp_path):
    joiner = Joiner(tmp_path, "kms-3")
    joiner.init(WORD)
    offer = offer_from(member)
    offer.lines.remove(LINES[2])

    with pytest.raises(OperatorError, match="names a former member, kms-2"):
        accept(joiner, INVITATION, offer, {CHAIN: encode_key(KEY)})


def test_share_holder_must_be_approved_on_the_new_host(member, tmp_path):
    write_key_marker(member.config().home, CHAIN, KeyMarker(KEY.pub_key, 3, "policy"))
    invitation = Invitation(LINES, {CHAIN: InvitedKey(KEY.pub_key, in_shares=True)}, has_shares=True)
    joiner = Joiner(tmp_path, "kms-4")
    joiner.init(format_invitation(invitation))
    offer = offer_from(member)
    offer.lines.append(str(REMOTE))

    with pytest.raises(OperatorError, match=f"--peer {REMOTE}"):
        accept(joiner, invitation, offer, {})
    joiner.init(format_invitation(invitation), "--peer", str(REMOTE))
    accept(joiner, invitation, offer, {})

    assert read_key_marker(joiner.operator.config().home, CHAIN) == KeyMarker(KEY.pub_key, 3, "policy")
    assert offer_from(member, keeps_size=False).chains[0].threshold == 0
    assert invitation.senders == (invitation.inviter,)
