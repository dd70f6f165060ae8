"""Set each field of each peer message to its boundary values, and check that the other replicas keep signing."""

from itertools import cycle

import pytest

from tests.sim.cluster.cluster import Cluster
from tests.sim.siege.lies import can_be_written, lies, places, put, samples
from tests.support.votes import precommit, prevote

LIAR = "node-2"
HONEST = ("node-0", "node-1")
LIE_SECONDS = 0.5
EACH_SECONDS = 0.1


class Liar:
    """A normally running replica that falsifies one message type, and also sends it ten times per second."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.process = cluster.process(LIAR)
        self.change = lambda message: message
        send = self.process.network.send
        self.process.network.send = lambda member, message: send(member, self.change(message))

    def say(self, kind, path, new):
        """Repeat one lie for `LIE_SECONDS`, so that the others have received it before the next vote."""

        def change(message):
            return put(message, path, new) if type(message).__name__ == kind else message

        self.change = change
        for _ in range(round(LIE_SECONDS / EACH_SECONDS)):
            for message in samples(self.process, HONEST):
                if type(message).__name__ == kind:
                    for name in HONEST:
                        self.process.network.send(name, message)
            self.cluster.run(EACH_SECONDS)


@pytest.mark.parametrize("threshold", [0, 2], ids=["whole key", "shares"])
@pytest.mark.parametrize("every", [pytest.param(5, id="sample"), pytest.param(1, id="all", marks=pytest.mark.slow)])
def test_false_field_does_not_disrupt_other_replicas(tmp_path, threshold, every):
    is_tried = cycle(number == threshold % every for number in range(every))
    cluster = Cluster(tmp_path, 3, seed=7, threshold=threshold).up()
    height = 10
    assert cluster.ask(precommit(height)).signed
    cluster.run(1)
    liar = Liar(cluster)
    roster = cluster.process("node-0").open_key.roster
    for message in (liar.process.replica.broadcast._current_status(), *samples(liar.process, HONEST)):
        kind = type(message).__name__
        for path, value in places(message):
            for new in lies(value):
                if not can_be_written(put(message, path, new)) or not next(is_tried):
                    continue
                liar.say(kind, path, new)
                height += 1
                told = f"{kind}.{'.'.join(map(str, path))} = {new!r}"
                assert cluster.ask(prevote(height)).signed, told
                for name in HONEST:
                    key = cluster.process(name).open_key
                    assert (key.guard.disabled, key.roster) == (None, roster), told
    cluster.kill(LIAR)
    assert cluster.ask(prevote(height + 1)).signed
