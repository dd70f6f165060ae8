"""The quick start's replica grows by invitation, and then leaves its host without a key."""

import asyncio
import json
import re
import shlex
import signal
from contextlib import ExitStack, aclosing

import pytest
from msgspec.structs import replace

from cmkms.cli.deadline import Deadline
from cmkms.cli.joining.protocol import PROTOCOL, Answer, ChainOffer, Channel, Keys, Offer
from cmkms.cli.joining.sender import deliver
from cmkms.cluster.peers.tls import TlsCredentials
from cmkms.config.invitation import InvitedKey, format_invitation, parse_invitation
from cmkms.config.syntax import parse_peer
from cmkms.core.errors import PeerError
from cmkms.keys.file import encode_key, generate_key
from cmkms.keys.identity import Identity, load_identity
from judge import signer_process
from tests.support import fork_server
from tests.support.joining import Joiner, invitation_in
from tests.support.machines import machines, on, why_none
from tests.support.moving_validator import moving_validator
from tests.support.old_signers import CHAIN
from tests.support.ports import free_port
from tests.support.service import PATIENCE, Service
from tests.support.timeouts import wait_until

PASSPHRASE = "the member's own passphrase"
TOKEN = "a-token-in-the-file"


class Site:
    """A validator that cmkms has taken over, and its new hosts."""

    def __init__(self, directory, stack):
        self._directory = directory
        self._stack = stack
        self.validator = stack.enter_context(moving_validator(directory, with_tmkms=False))
        self.validator.cut_over()
        self.member = self.validator.operator
        self.key = self.member.loaded().key

    def invite(self):
        return invitation_in(self.validator.succeed("cluster", "invite", "--address", self.validator.peer_address))

    def joiner(self, name, invitation=None, address=None):
        joiner = Joiner(self._directory, name, address)
        self._stack.callback(joiner.service.close)
        joiner.init(invitation or self.invite())
        joiner.start()
        return joiner

    def add(self, *lines, seconds=3 * PATIENCE):
        return self.member.at_home("cluster", "add", *lines, "--yes", "--timeout", str(seconds))

    def grow(self):
        invitation = self.invite()
        joiners = [self.joiner(name, invitation) for name in ("kms-1", "kms-2")]
        result = self.add(*(joiner.line for joiner in joiners))
        assert result.code == 0, result
        return joiners

    def copies_of_key(self, *directories):
        """Return the files in which the key is stored without encryption."""
        secret = json.loads(encode_key(self.key))["priv_key"]["value"].encode()
        files = (path for directory in directories for path in directory.rglob("*") if path.is_file())
        return [path for path in files if secret in path.read_bytes()]

    def has_key(self, joiner):
        return bool(self.copies_of_key(joiner.operator.home))


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


def test_invited_hosts_get_the_settings_and_the_key_and_sign(site):
    invitation = site.invite()
    joiners = [site.joiner(name, invitation) for name in ("kms-1", "kms-2")]
    first = joiners[0]
    for command in (["status"], ["doctor"], ["config", "check"]):
        result = first.operator.at_home(*command)
        assert f"`cmkms cluster add '{first.line}'` on validator" in " ".join((result.out + result.err).split())
    assert not site.has_key(first)

    for _ in range(2):
        result = site.add(*(joiner.line for joiner in joiners))
        assert result.code == 0, result

    site.validator.wait_for_status("kms-1, kms-2, validator; quorum 2")
    (ours,) = site.member.config().chains
    for joiner in joiners:
        (theirs,) = joiner.operator.config().chains
        assert (theirs.validator_addrs, theirs.rpc) == (ours.validator_addrs, ours.rpc)
        assert site.has_key(joiner)
    site.validator.stop_replica()
    site.validator.node.wait_for_signature()


def test_each_step_can_be_repeated_and_interrupted(site):
    joiner = site.joiner("kms-1")
    line = joiner.line
    joiner.service.process.send_signal(signal.SIGTERM)
    assert joiner.service.process.wait() == 0
    assert "nothing is listening" in site.add(line, seconds=0).failed
    assert len(site.member.config().peers) == 1

    joiner.init(site.invite())
    joiner.start()
    assert joiner.line == line
    joiner.address = f"127.0.0.1:{free_port()}"  # The running process follows a corrected address.
    joiner.init(site.invite())
    line = joiner.line
    assert site.add(line).code == 0

    before = joiner.operator.config_file.read_bytes()
    assert "Nothing was changed" in joiner.init(site.invite())
    assert (joiner.line, joiner.operator.config_file.read_bytes()) == (line, before)


def test_nothing_is_sent_to_anyone_if_a_fingerprint_is_wrong(site):
    genuine, impostor = (site.joiner(name) for name in ("kms-1", "kms-2"))
    expected = f"kms-2={impostor.address}#{Identity.generate().public_key.hex()}"

    assert "does not match the fingerprint for kms-2" in site.add(genuine.line, expected).refused

    assert not site.has_key(genuine)
    assert not site.has_key(impostor)
    assert len(site.member.config().peers) == 1


def test_nothing_is_sent_unless_the_operator_confirms(site):
    joiner = site.joiner("kms-1")
    assert site.member.at_home("cluster", "add", joiner.line, typed="n\n").code == 1
    assert not site.has_key(joiner)


def test_encrypted_key_needs_the_new_hosts_own_passphrase_and_no_credential_is_sent(site):
    site.member.write_secret("passphrase", PASSPHRASE)
    site.member.append(f'[encrypted-file]\npassphrase = "file:priv/passphrase"\n[vault]\ntoken = "{TOKEN}"\n')
    site.validator.succeed("key", "move", "--to", "encrypted-file:priv/key.sealed", "--backed-up")
    joiner = site.joiner("kms-1")
    before = joiner.files()

    assert f"{joiner.operator.home}/priv/passphrase: no such file" in site.add(joiner.line).refused
    assert joiner.files() == before

    joiner.operator.write_secret("passphrase", "another passphrase")
    assert site.add(joiner.line).code == 0
    assert joiner.operator.config().chains[0].key.store == "encrypted-file"
    assert joiner.operator.loaded().key.pub_key == site.key.pub_key
    assert not site.has_key(joiner)
    for content in joiner.files().values():
        assert PASSPHRASE.encode() not in content
        assert TOKEN.encode() not in content


def test_invitation_for_another_key_is_refused_until_it_is_replaced(site):
    current = site.invite()
    stale = replace(parse_invitation(current), keys={CHAIN: InvitedKey(generate_key().pub_key)})
    joiner = site.joiner("kms-1", format_invitation(stale))

    assert f"does not have the current key for {CHAIN}" in site.add(joiner.line).refused
    assert not site.has_key(joiner)

    joiner.init(current)
    assert site.add(joiner.line).code == 0


def converse(identity, line, offer, keys):
    """Speak the joining protocol to the host in `line`, and return its last answer."""
    peer = parse_peer(line)
    context = TlsCredentials(identity).dialing(bytes.fromhex(peer.pin))
    context.set_alpn_protocols([PROTOCOL])

    async def run():
        reader, writer = await asyncio.open_connection(peer.addr.host, peer.addr.port, ssl=context)
        async with aclosing(Channel(reader, writer)) as channel:
            await channel.send(offer)
            if (answer := await channel.receive(Answer)).refusal:
                return answer
            await channel.send(keys)
            return await channel.receive(Answer)

    return asyncio.run(run())


def offer_of(site, pub_key, place="priv/priv_validator_key.json"):
    line = site.member.at_home("identity", "show").out.strip()
    return Offer([line], {}, {}, [ChainOffer(CHAIN, pub_key, place, {"validator_addr": "tcp://127.0.0.1:1"})])


def test_waiting_host_takes_nothing_from_a_stranger_and_no_other_key_from_a_member(site):
    joiner = site.joiner("kms-1")
    before = joiner.files()
    member = load_identity(site.member.config().home.identity_file)
    genuine = Keys({CHAIN: encode_key(site.key)})
    other = generate_key()

    with pytest.raises((PeerError, OSError)):
        converse(Identity.generate(), joiner.line, offer_of(site, site.key.pub_key), genuine)
    attempts = {
        "does not have the current key": (offer_of(site, other.pub_key), Keys({CHAIN: encode_key(other)})),
        "is not the invitation's": (offer_of(site, site.key.pub_key), Keys({CHAIN: encode_key(other)})),
        "stored outside": (offer_of(site, site.key.pub_key, "../key.json"), genuine),
    }
    for reason, (offer, keys) in attempts.items():
        assert reason in converse(member, joiner.line, offer, keys).refusal

    assert joiner.files() == before
    assert site.add(joiner.line).code == 0


def test_host_whose_admission_was_interrupted_says_so_and_is_admitted_later(site):
    joiner = site.joiner("kms-1")
    deliver(str(site.member.home), [parse_peer(joiner.line)], Deadline(3 * PATIENCE))

    def status():
        return " ".join(joiner.operator.at_home("status").out.split())

    wait_until(lambda: "has its settings, but is not a member yet" in status(), logs=status)
    assert "cluster add LINE" in status()
    assert "cluster activate" not in status()
    assert site.add(joiner.line).code == 0
    wait_until(lambda: "not a member yet" not in status(), logs=status)


def test_host_that_is_refused_after_the_delivery_can_erase_the_key(site):
    joiner = site.joiner("kms-1")
    unreachable = f'validator_addr = "tcp://127.0.0.1:{free_port()}"\n'
    joiner.operator.config_file.write_text(unreachable + joiner.operator.config_file.read_text())

    result = site.add(joiner.line, seconds=PATIENCE)
    assert "The membership was not changed" in result.failed
    assert "run `cmkms cluster remove kms-1` there" in result.out
    assert "add --backed-up" in joiner.operator.refused("cluster", "remove", "kms-1")
    assert site.has_key(joiner)

    assert joiner.operator.at_home("cluster", "remove", "kms-1", "--backed-up").code == 0
    assert not site.has_key(joiner)
    site.validator.node.wait_for_signature()


@pytest.mark.skipif(bool(why_none()), reason=why_none())
def test_standalone_replica_prints_its_relays_command_and_switches_over(tmp_path, monkeypatch):
    monkeypatch.setattr(signer_process, "launch", fork_server.launch_anew)  # That server is outside the namespace.
    with machines(["10.0.0.20"]) as (host,), on(host), ExitStack() as stack:
        site = Site(tmp_path, stack)
        invite = ("cluster", "invite", "--address", "10.0.0.20")
        assert "pass this host's network address with --address" in site.member.refused("cluster", "invite")
        assert "no interface" in site.member.refused("cluster", "invite", "--address", "10.0.0.99")

        interrupted = site.member.at_home(*invite, "--timeout", "0")
        assert "--join" not in interrupted.out
        site.validator.node.wait_for_signature()
        relay = Service(tmp_path / "relay", tmp_path / "relay.log")
        stack.callback(relay.close)
        relay.launch(*shlex.split(re.search(r"cmkms (relay .*)", interrupted.out)[1]))
        invitation = invitation_in(site.validator.succeed(*invite))
        site.validator.node.wait_for_signature()
        assert "restart" not in site.validator.succeed("status")

        joiners = [site.joiner(f"kms-{number}", invitation, f"10.0.0.20:943{number}") for number in (1, 2)]
        result = site.add(*(joiner.line for joiner in joiners))
        assert result.code == 0, result
        (chain,) = joiners[0].operator.config().chains
        assert re.fullmatch(r"tcp://\w{40}@10.0.0.20:9440", str(*chain.validator_addrs))
        assert chain.rpc == ()
        site.validator.stop_replica()
        site.validator.node.wait_for_signature()


def test_running_replica_neither_gives_a_key_nor_takes_settings(site):
    first, second = site.grow()
    insider = load_identity(second.operator.config().home.identity_file)
    second.service.close()
    before = first.operator.config_file.read_bytes()

    with pytest.raises((PeerError, OSError)):
        converse(insider, first.line, offer_of(site, site.key.pub_key), Keys({}))

    assert first.operator.config_file.read_bytes() == before
    site.validator.node.wait_for_signature()


def copies_on_first_host(site):
    return site.copies_of_key(site.member.home, site.validator.old.path)


def test_leaving_replica_erases_every_copy_once_a_backup_is_confirmed(site):
    first, _ = site.grow()
    assert len(copies_on_first_host(site)) == 2
    remove = ("cluster", "remove", "validator", "--yes", "--timeout", str(3 * PATIENCE))

    assert "add --backed-up. Nothing was changed" in site.member.refused(*remove)
    site.validator.wait_for_status("kms-1, kms-2, validator; quorum 2")
    assert len(copies_on_first_host(site)) == 2

    for _ in range(2):
        assert "Stop this replica" in site.validator.succeed(*remove, "--backed-up")
        assert copies_on_first_host(site) == []
    site.validator.stop_replica()
    site.validator.node.wait_for_signature()
    assert "no member would remain" in first.operator.refused("cluster", "remove", "kms-1", "kms-2", "--backed-up")


def test_replica_that_another_member_removed_erases_its_key_while_stopped(site):
    first, _ = site.grow()
    result = first.operator.at_home("cluster", "remove", "validator", "--yes", "--timeout", str(3 * PATIENCE))
    assert "run `cmkms cluster remove validator` there" in result.out, result
    site.validator.wait_for_status("was removed")
    site.validator.stop_replica()

    site.validator.succeed("cluster", "remove", "validator", "--backed-up")

    assert copies_on_first_host(site) == []


def test_stopped_member_keeps_its_key(site):
    site.grow()
    site.validator.stop_replica()

    assert "no replica is running" in site.member.at_home("cluster", "remove", "validator", "--backed-up").failed

    assert len(copies_on_first_host(site)) == 2
