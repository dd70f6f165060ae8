"""The holders of a key's shares, for signing with FROST in memory."""

from nacl.exceptions import BadSignatureError
from nacl.signing import VerifyKey

from cmkms.signing.shares.collection import CommitmentStock, ShareCollection
from cmkms.signing.shares.cosigner import Cosigner
from cmkms.signing.shares.epoch import split_key
from cmkms.signing.shares.group import ED25519


def verify(epoch):
    def check(message, signature):
        try:
            VerifyKey(epoch.group_key).verify(message, signature)
        except BadSignatureError:
            return False
        return True

    return check


class Holders:
    """The holders of a key's shares, with "a" as the leader."""

    def __init__(self, count, threshold):
        self.epochs = split_key(ED25519, ED25519.random_scalar(), threshold, "abcdefg"[:count])
        self.cosigners = {name: Cosigner() for name in self.epochs}
        self.stock = CommitmentStock()
        self.epoch = self.epochs["a"]
        for name, cosigner in self.cosigners.items():
            self.stock.add(name, cosigner.deal("a", self.epochs[name]))

    def collect(self, *messages):
        return ShareCollection(self.epoch, messages, self.stock, verify(self.epoch))

    def shares(self, attempt, member, epochs=None):
        return self.cosigners[member].shares("a", (epochs or self.epochs)[member], attempt.signings)
