"""A holder that confirms new shares selectively leaves the others unsure whether they can deal without it."""

from cmkms.signing.shares.holdings import MAX_ANNOUNCED, StoredEpoch
from cmkms.signing.shares.messages import MESSAGES, EpochsAnnouncement
from tests.sim.sharing.hostile import CompromisedCluster


class Withholding(CompromisedCluster):
    """A cluster in which `c` confirms the second epoch to everyone but `b`, and no later epoch to anyone."""

    confirmed = ()

    def _send(self, name, to, data):
        if name == "c" and isinstance(state := MESSAGES.unpack(data), EpochsAnnouncement):
            second = (StoredEpoch(stored.id, 2, staged=False) for stored in state.stored if stored.number == 2)
            self.confirmed = self.confirmed or tuple(second)
            if self.confirmed:
                data = MESSAGES.write(EpochsAnnouncement(state.key, () if to == "b" else self.confirmed))
        super()._send(name, to, data)


def test_holder_that_withheld_confirmations_is_replaced(tmp_path):
    """`b` no longer announces the epoch that the others use, so it alone can plan a session that does not need `c`."""
    cluster = Withholding(tmp_path, "abcdex")
    cluster.members = cluster.guards = tuple("abcde")
    (key,) = cluster.up().recoverable()
    cluster.type_key(key, "x")
    cluster.live["c"].run_periodic = lambda _guards: None  # It keeps its old shares.
    for _ in range(1 + MAX_ANNOUNCED):
        cluster.live["a"].renew()
        cluster.run(3)
    assert [name for name in "abde" if cluster.live[name].current.number != 2] == ["b"]
    cluster.turn("c")
    cluster.members = tuple("abcdex")
    cluster.write_list("abdex", "abdex")
    cluster.deal_to_list("abde", seconds=40)
    cluster.guards = tuple("abdex")
    cluster.until(lambda: cluster.settled(*cluster.guards))
    assert cluster.recoverable() == {key}
