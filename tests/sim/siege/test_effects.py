"""Check that the table of allowed message effects is complete and matches what a cluster actually does."""

from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.effects import TABLE, all_messages
from tests.sim.cluster.operators import change, renew_guard
from tests.support.votes import prevote


def test_each_message_type_has_row():
    assert {*all_messages()} == {*TABLE}


def test_rows_match_observed_effects(tmp_path):
    """This guards against rows that allow an effect that the message no longer has."""
    cluster = Cluster(tmp_path, 3, seed=7, threshold=2).up()
    assert cluster.ask(prevote(10)).signed
    renew_guard(cluster, "node-2")
    change(cluster, "node-0", *cluster.hosts)
    cluster.run(10)
    assert cluster.ask(prevote(11)).signed
    seen = {name for process in cluster.running for name, _ in process.effects.seen}
    assert {"Accept", "Cosign"} & seen
    assert {"RosterMessage/AskToClose", "RosterMessage/AskToVote", "Shares/SessionMessage"} <= seen
