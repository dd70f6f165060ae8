"""Set up key shares on simulated replicas and report every signature share to the judge.

The leader may be malicious, so a threshold of shares for one message counts as a signature, whoever requested them.
"""

from cmkms.core.guard.messages import Accept, Peek
from cmkms.core.votes.signbytes import extension_sign_bytes, parse_sign_bytes
from cmkms.privval.messages import SignRawBytesRequest, raw_sign_bytes
from cmkms.signing.shares.cosigning import Cosign, Cosigned, CosigningGuard
from cmkms.signing.shares.epoch import split_key
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.store import KeyMarker, ShareStore, read_key_marker, write_key_marker
from tests.support.votes import CHAIN, KEY


def split_among(homes, threshold):
    """Split the test key among the replicas with these homes."""
    marker = KeyMarker(KEY.pub_key, threshold, "a test says so")
    for name, epoch in split_key(ED25519, KEY.scalar(), threshold, tuple(homes)).items():
        write_key_marker(homes[name], CHAIN, marker)
        store = ShareStore(homes[name], CHAIN, marker)
        store.stage(epoch)
        store.use(epoch.id)


def shares_of(host):
    """Open a replica's share stores by key ID. The result is empty if it has the whole key."""
    marker = read_key_marker(host.home, CHAIN)
    return {} if marker is None else {CHAIN: ShareStore(host.home, CHAIN, marker)}


def watch_shares(name, open_key, judge):
    """Report every signature share that a replica produces to the judge, if its key is split."""
    guard = open_key.transport._cosigning
    sharing = open_key.sharing
    if sharing is not None:
        assert isinstance(guard, CosigningGuard)
        open_key.transport._cosigning = _WatchedGuard(name, sharing, guard, judge)


class _WatchedGuard:
    """A wrapper for `CosigningGuard` that shows each signature share to the judge before it is sent."""

    def __init__(self, name, sharing, guard, judge):
        self._name = name
        self._sharing = sharing
        self._guard = guard
        self._judge = judge

    def answer(self, leader, question):
        answer = self._guard.answer(leader, question)
        if isinstance(answer, Cosigned) and answer.shares and isinstance(question, Cosign):
            epoch = self._sharing.get(question.epoch)
            assert epoch is not None
            for sign_bytes, signatories in zip(_messages_of(question), question.signatories, strict=True):
                self._judge.share(self._name, epoch, sign_bytes, signatories)
        return answer

    def peer_down(self, leader):
        self._guard.peer_down(leader)


def _messages_of(question):
    """Return the sign-bytes of each message that a `Cosign` request covers."""
    about = question.about
    assert not isinstance(about, Peek)
    if isinstance(about, SignRawBytesRequest):
        return [raw_sign_bytes(about)]
    messages = [about.sign_bytes] if isinstance(about, Accept) else []
    if question.extension is not None:
        said = parse_sign_bytes(about.sign_bytes)
        messages.append(extension_sign_bytes(said.chain_id, said.height, said.round, question.extension))
    return messages
