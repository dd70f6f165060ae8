"""Check that each dealer's local peer list, and never a message, decides who receives key shares."""

from itertools import count

import pytest

from cmkms.core.errors import OperatorError
from cmkms.problems.shares import (
    LeavingDealers,
    OtherListsDiffer,
    RecipientsLeftOut,
    SingleHolder,
    UnexpectedPlan,
)
from cmkms.signing.shares.dealing_policy import MAX_EPOCH_INCREMENT
from cmkms.signing.shares.dkg import plan_next
from cmkms.signing.shares.holdings import StoredEpoch
from cmkms.signing.shares.messages import SessionOrigin
from tests.support.dealing import run
from tests.support.sharing_cluster import START, SharingCluster


def sharing(folder, ids, members, **options):
    """Return a cluster whose `members` have generated a key, and that key. The other homes have only the public key."""
    cluster = SharingCluster(folder, ids, **options)
    cluster.members = cluster.guards = tuple(members)
    cluster.up()
    (key,) = cluster.recoverable()
    cluster.type_key(key, *({*ids} - {*members}))
    return cluster, key


def type_list(cluster, replicas, members, needed):
    """Run `cmkms cluster change` on these replicas."""
    for name in replicas:
        cluster.live[name].set_holders({member: member.encode() for member in members}, needed)


@pytest.mark.parametrize(
    ("before", "after", "typed"),
    [("abc", "abx", "ab"), ("abc", "abcxy", "abc"), ("abcde", "abc", "abcd"), ("abc", "xyz", "ab")],
)
def test_resharing_starts_once_threshold_of_peer_lists_agree(tmp_path, before, after, typed):
    everybody = "".join(sorted({*before, *after}))
    cluster, key = sharing(tmp_path, everybody, before, renew=30)
    cluster.members = everybody
    cluster.lists = dict.fromkeys(before, before) | dict.fromkeys({*after} - {*before}, after)
    cluster.start(*({*after} - {*before}))
    for name in typed[:-1]:
        cluster.write_list(name, after)
        assert isinstance(cluster.live[name].deal_to_list(), OtherListsDiffer)
    cluster.run(70)  # long enough for the shares to be renewed
    cluster.write_list(typed[-1], after)
    cluster.until(lambda: cluster.live[typed[-1]].deal_to_list() is None)
    cluster.guards = tuple(after)
    cluster.until(lambda: cluster.settled(*after))
    assert cluster.recoverable() == {key}


def test_new_hosts_missing_from_each_others_lists_are_reported_with_command(tmp_path):
    cluster, _ = sharing(tmp_path, "abcxy", "abc")
    cluster.members = "abcxy"
    cluster.lists = {"x": "abcx", "y": "abcy"}
    cluster.start("x", "y")
    cluster.write_list("abc", "abcxy")
    assert "run the same command on x, y. This replica's list is a, b, c, x, y" in str(cluster.live["a"].deal_to_list())
    cluster.write_list("xy", "abcxy")
    cluster.until(lambda: cluster.live["a"].deal_to_list() is None)


def test_replacement_gets_share_after_approval_on_two_replicas(tmp_path):
    cluster, key = sharing(tmp_path, "abcx", "abc")
    cluster.kill("c")
    cluster.homes["c"] = cluster.homes.pop("x")
    cluster.identities["c"] = cluster.typed["c"] = b"the new one"
    cluster.part("b", "c")
    cluster.write_list("ac", "abc")
    cluster.run(3)
    assert "run the same command on b. This replica's list is a, b, c" in str(cluster.live["a"].deal_to_list())
    cluster.write_list("b", "abc")
    cluster.heal()
    cluster.until(cluster.settled)
    assert cluster.recoverable() == {key}


def test_removed_replica_gets_no_share_through_later_member(tmp_path):
    cluster, _ = sharing(tmp_path, "abcxy", "abc")
    cluster.members = "abcxy"
    for wanted in ("abx", "abxy"):
        cluster.write_list(wanted, wanted)
        cluster.until(lambda: cluster.live["a"].deal_to_list() is None)
        cluster.guards = tuple(wanted)
        cluster.run(10)
    assert cluster.settled(*"abxy")
    cluster.write_list("x", "abcxy")
    assert "run the same command on a, b, c, y" in str(cluster.live["x"].deal_to_list())
    cluster.run(5)
    assert cluster.settled(*"abxy")


def test_list_approved_during_reconnect_reaches_peer(tmp_path):
    """Neither replica has received the other's list yet."""
    cluster, key = sharing(tmp_path, "abc", "abc")
    cluster.kill("c")
    cluster.part("a", "b")
    cluster.heal()
    type_list(cluster, "ab", "ab", 2)
    cluster.until(lambda: cluster.live["a"].deal_to_list() is None)
    cluster.guards = tuple("ab")
    cluster.run(10)
    assert {tuple(epoch.threshold for epoch in cluster.stored(name)) for name in "ab"} == {(2, 2)}
    assert cluster.recoverable() == {key}


def test_key_cannot_be_reshared_to_single_host(tmp_path):
    cluster, key = sharing(tmp_path, "abc", "abc")
    cluster.write_list("c", "c")
    assert cluster.live["c"].deal_to_list() == SingleHolder()
    cluster.run(10)
    assert cluster.recoverable() == {key}


def raised_to_three_of_three(tmp_path):
    cluster, _ = sharing(tmp_path, "abc", "abc")
    for replica in cluster.live.values():
        replica.set_threshold(3, "a test says so")
    cluster.run(0.1)
    cluster.live["a"].renew()
    cluster.run(1)
    assert {sharing.current.threshold for sharing in cluster.live.values()} == {3}
    cluster.run(10)
    return cluster


def test_old_shares_can_be_deleted_after_raising_threshold(tmp_path):
    cluster = raised_to_three_of_three(tmp_path)
    for one in cluster.live.values():
        assert [epoch.threshold for epoch in one._store.epochs] == [2, 3]
        one.delete_old()
    assert cluster.settled()
    with pytest.raises(OperatorError, match="has no old shares"):
        cluster.live["a"].delete_old()


def test_deleting_old_shares_includes_those_of_a_renewal_just_before(tmp_path):
    cluster, _ = sharing(tmp_path, "abc", "abc")
    cluster.live["a"].renew()
    cluster.run(0.5)
    for replica in cluster.live.values():
        replica.set_threshold(3, "a test says so")
    cluster.run(0.1)
    cluster.live["a"].renew()
    cluster.run(1)
    assert [epoch.threshold for epoch in cluster.stored("a")] == [2, 2, 3]
    cluster.live["a"].delete_old()
    assert [epoch.threshold for epoch in cluster.stored("a")] == [3]


def test_old_share_is_kept_and_not_denied_while_a_holder_is_offline(tmp_path):
    cluster = raised_to_three_of_three(tmp_path)
    cluster.kill("c")
    cluster.run(1)
    with pytest.raises(OperatorError, match="keeps its old share until every holder is connected"):
        cluster.live["a"].delete_old()
    assert [epoch.threshold for epoch in cluster.live["a"]._store.epochs] == [2, 3]


def test_share_copied_from_another_replica_is_ignored_and_replaced(tmp_path):
    cluster, _ = sharing(tmp_path, "abc", "abc")
    cluster.kill("a")
    (path,) = cluster.homes["a"].chain_dir(cluster.chain).glob("share-*")
    path.write_bytes(next(cluster.homes["b"].chain_dir(cluster.chain).glob("share-*")).read_bytes())
    cluster.start("a")
    assert cluster.live["a"].current is None
    cluster.until(cluster.settled, 100)
    assert len({sharing.current.index for sharing in cluster.live.values()}) == 3


def test_all_dealers_record_who_requested_session_and_its_recipients(tmp_path):
    cluster, _ = sharing(tmp_path, "abcx", "abc")
    cluster.members = "abcx"
    cluster.lists["x"] = "abx"
    reported = {}
    cluster.start("x")
    cluster.write_list("abc", "abcx")
    for name in cluster.live:
        reported[name] = cluster.dealings[name]
        reported[name].clear()
    type_list(cluster, "ab", "abx", 2)
    cluster.run(0.2)
    cluster.until(lambda: cluster.live["b"].deal_to_list() is None)
    text = "a, b, x are receiving new shares of the key for testnet-1 (threshold 2 of 3), requested by b, "
    quoted = "\"with 'cmkms cluster change'\""
    own = "with `cmkms cluster change`"
    assert reported == {"a": [text + quoted], "b": [text + own], "c": [], "x": []}


def test_relayed_request_names_relaying_replica(tmp_path):
    cluster, _ = sharing(tmp_path, "abc", "abc")
    reported = cluster.dealings["a"]
    late = []
    hiding = cluster.live["c"]
    reported.clear()
    send = hiding._send
    hiding._send = lambda member, message: late.append(message) if member == "a" else send(member, message)
    hiding.renew()
    cluster.run(0.1)
    hiding._send = send
    for message in late:
        if not isinstance(message, SessionOrigin):
            send("a", message)
    cluster.run(1)
    assert reported == [
        (
            "a, b, c are receiving new shares of the key for testnet-1 (threshold 2 of 3), "
            "requested by somebody, according to b"
        )
    ]


@pytest.mark.parametrize("messages", range(4, 24, 4))
def test_host_with_unapproved_identity_key_gets_no_share(tmp_path, messages):
    cluster, _ = sharing(tmp_path, "abc", "abc")
    cluster.live["a"].renew()
    left = count(messages, -1)

    def take_the_place_of_c():
        if next(left) == 0:
            cluster.kill("c")
            cluster.identities["c"] = b"another machine"
            cluster.start("c")

    cluster.run(1, take_the_place_of_c)
    number = cluster.live["a"]._store.epochs[-1].number
    with pytest.raises(
        OperatorError, match=("c cannot receive a share because its identity key does not match a's peer list")
    ):
        cluster.live["a"].renew()
    cluster.run(100)
    assert cluster.live["a"]._store.epochs[-1].number == number


def test_replacement_gets_share_although_one_operator_has_not_approved(tmp_path):
    """With 3 of 5, one more replica than the threshold is connected, so one can be left out."""
    cluster, key = sharing(tmp_path, "abcdef", "abcde", renew=30)
    cluster.have_sign_together(3)
    cluster.kill("e")
    cluster.members = "abcdf"
    cluster.lists = dict.fromkeys("abcdf", "abcdf") | {"d": "abcde"}
    cluster.start("f")
    cluster.live["f"].set_threshold(3, "as the others")
    cluster.run(0.1)
    type_list(cluster, "abc", "abcdf", 3)
    cluster.run(0.2)
    cluster.until(lambda: cluster.live["a"].deal_to_list() is None)
    cluster.guards = tuple("abcdf")
    cluster.until(lambda: cluster.settled(*"abcf") or {*cluster.live["a"].current.holders} == {*"abcf"})
    type_list(cluster, "d", "abcdf", 3)
    cluster.until(lambda: cluster.settled(*"abcdf"), 200)
    assert cluster.recoverable() == {key}


def test_share_with_unapproved_threshold_is_rejected(tmp_path):
    cluster, _ = sharing(tmp_path, "abc", "abc", renew=30)
    for name in "ab":
        cluster.live[name].set_threshold(3, "a test says so")
    cluster.run(100)
    assert {epoch.threshold for name in "abc" for epoch in cluster.stored(name)} == {2}
    assert "run the same command on c" in str(cluster.live["a"].waiting_for)
    cluster.live["c"].set_threshold(3, "a test says so")
    cluster.until(lambda: all(sharing.current.threshold == 3 for sharing in cluster.live.values()), 700)


def plan(cluster, by, members, dealers, more=1, since=0):
    """Return a plan that the malicious replica `by` could propose from its current epoch."""
    old = cluster.live[by].current
    needed = cluster.live["b"].peer_list.own_threshold
    return plan_next(cluster.random.randbytes(32), since, old, old.number + more, dealers, members, needed)


def test_session_cannot_omit_listed_host(tmp_path):
    cluster, _ = sharing(tmp_path, "abcde", "abcde", renew=30)
    cluster.have_sign_together(3)
    for _ in range(2):
        assert cluster.live["b"].review(plan(cluster, "e", "bcde", "bcde")) == RecipientsLeftOut(("a",))
        cluster.kill("a")
    cluster.start("a")
    cluster.run(1)
    assert cluster.live["b"].review(plan(cluster, "e", "abcde", "bcd")) is None


def test_removed_member_deals_only_if_too_few_remain(tmp_path):
    cluster, _ = sharing(tmp_path, "abcde", "abcde")
    cluster.write_list("abcd", "abcd")
    assert cluster.live["b"].review(plan(cluster, "e", "abcd", "acde")) == LeavingDealers()
    assert cluster.live["b"].review(plan(cluster, "a", "abcd", "abcd")) is None
    cluster.write_list("abcd", "abc")
    assert cluster.live["b"].review(plan(cluster, "d", "abc", "abcd")) is None


def test_removal_does_not_wait_for_session_with_removed_member(tmp_path):
    cluster, _ = sharing(tmp_path, "abc", "abc")
    cluster.live["c"].received = lambda *_: None
    cluster.live["a"].renew()
    cluster.run(0.2)
    type_list(cluster, "ab", "ab", 2)
    cluster.until(lambda: cluster.live["a"].deal_to_list() is None, 5)


def test_replicas_divided_by_liar_converge_again(tmp_path):
    """The liar starts a session with the highest allowed epoch number, and one of the others stores no share."""
    cluster, key = sharing(tmp_path, "abc", "abc")
    far = plan(cluster, "c", "abc", "abc", more=MAX_EPOCH_INCREMENT + 1)
    assert cluster.live["b"].review(far) is None
    made = run(far, {name: cluster.live[name].current for name in "abc"})
    cluster.live["a"]._store.stage(made["a"].epoch)
    cluster.run(3)
    cluster.kill("a")
    cluster.start("a")
    cluster.run(1)
    cluster.live["b"].renew()
    cluster.until(cluster.settled, 20)
    assert cluster.recoverable() == {key}


def test_lagging_replica_needs_two_peers_to_confirm_distant_epoch(tmp_path):
    cluster, _ = sharing(tmp_path, "abc", "abc")
    behind = cluster.live["c"]
    far = plan(cluster, "a", "abc", "abc", more=50_000)
    reported = (StoredEpoch(bytes(32), far.number - 1, staged=False),)
    for names, why in (("a", UnexpectedPlan()), ("ab", None)):
        behind._holdings.peer_epochs |= {name: reported + behind._holdings.peer_epochs[name] for name in names}
        assert behind.review(far) == why


def test_new_shares_are_dated_by_local_clock(tmp_path):
    cluster, _ = sharing(tmp_path, "abc", "abc")
    cluster.live["c"]._start_session(plan(cluster, "c", "abc", "abc", since=2**62), "to be renewed never again")
    cluster.run(1)
    assert {int(START + cluster.now) - sharing.current.since for sharing in cluster.live.values()} <= {0, 1}


def test_new_host_accepts_share_once_public_key_is_configured(tmp_path):
    cluster, key = sharing(tmp_path, "abcx", "abc")
    cluster.type_key(b"", "x")
    cluster.members = "abcx"
    cluster.lists["x"] = "abcx"
    cluster.start("x")
    cluster.write_list("abc", "abcx")
    cluster.until(lambda: "does not know this public key" in str(cluster.live["a"].deal_to_list()))
    found = cluster.keys_learnt["x"]
    cluster.type_key(key, "x")
    cluster.until(lambda: cluster.live["a"].deal_to_list() is None)
    assert found == [key]
