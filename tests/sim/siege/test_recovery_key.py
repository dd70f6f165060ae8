"""Check that nothing a malicious replica deposits can defeat the recovery key."""

from dataclasses import replace

import pytest
from nacl.public import SealedBox

from cmkms.config.home import Home
from cmkms.core.files import create_durably
from cmkms.keys.file import load_key_file
from cmkms.signing.shares.epoch import encode_epoch
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.messages import MESSAGES, EncryptedShare
from tests.sim.sharing.hostile import RECOVERY
from tests.sim.siege.invalid_values import invalid_scalars
from tests.support.guard_records import GOLDEN_PUB_KEY, SIGNERS
from tests.support.operator import Operator
from tests.support.sharing_cluster import SharingCluster

NODES = ("--replica", "a=127.0.0.1:9430", "--replica", "b=127.0.0.2:9430", "--replica", "c=127.0.0.3:9430")


class Cluster(SharingCluster):
    """Three replicas with homes that `cmkms shares combine` can read. "c" is malicious."""

    chain = "golden-1"

    def __init__(self, folder):
        super().__init__(folder, ())
        self._operator = Operator(folder)
        self._folder = folder
        imported = self._operator.run("import", str(SIGNERS / "horcrux-2of3"), "--shares", *NODES, "--out", str(folder))
        assert imported.code == 0, imported
        create_durably(folder / "recovery.key", bytes(RECOVERY).hex().encode())
        self.members = tuple("abc")
        self.homes = {name: Home(folder / name) for name in self.members}
        self.start()
        self.until(lambda: self.settled() and self.live["a"].current.number == 2)

    def deposit(self, sender, **changed):
        """Have a replica send "a" its share for the recovery key, with these fields changed."""
        epoch = self.live[sender].current
        sealed = SealedBox(RECOVERY.public_key).encrypt(encode_epoch(replace(epoch, **changed)))
        self.live["a"].received(sender, MESSAGES.write(EncryptedShare(epoch.number, sealed)))

    def recover(self, *names):
        """Run `cmkms shares combine --recovery` on these homes, and return the public key of the result."""
        out = self._folder / "key.json"
        homes = [str(self.homes[name].path) for name in names]
        out.unlink(missing_ok=True)
        recovery = "--recovery", str(self._folder / "recovery.key")
        result = self._operator.run("shares", "combine", *homes, *recovery, "--cmkms", "--out", str(out))
        assert result.code == 0, result.err
        return load_key_file(out).pub_key


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path / "homes")


def test_deposit_with_invalid_scalar_does_not_defeat_recovery(cluster):
    """A replica cannot read a deposit, so it stores each one, as earlier releases did."""
    cluster.deposit("b")
    for share in invalid_scalars(ED25519, cluster.live["c"].current.secret_share):
        cluster.deposit("c", secret_share=share)
        assert cluster.recover("a") == GOLDEN_PUB_KEY


def test_home_with_only_an_invalid_deposit_still_contributes_its_share(cluster):
    cluster.deposit("c", secret_share=ED25519.random_scalar())
    assert cluster.recover("a", "b") == GOLDEN_PUB_KEY
