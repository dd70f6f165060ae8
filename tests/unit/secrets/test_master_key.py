"""The key servers' master key: DKG, periodic resharing and membership changes, which all preserve the key."""

from functools import partial

import pytest

from cmkms.config.home import Home
from cmkms.monitoring.logs import configure_logging
from cmkms.problems import Verbatim
from cmkms.problems.key_server import (
    KeyLost,
)
from cmkms.problems.shares import (
    FoundersOffline,
)
from cmkms.secrets.server.master_key import KEY_NAME, FileList
from cmkms.signing.shares.shamir import usual_threshold
from cmkms.signing.shares.store import KeyMarker, ShareStore
from tests.support.key_servers import Operators


def started(folder, homes="123", **options):
    operators = Operators(folder, [*homes], listed=[*"123"], **options)
    operators.start(*"123")
    operators.until(lambda: operators.settled(*"123"), 100)
    (key,) = operators.recoverable()
    return operators, key


def epochs(operators):
    return {server: master.current and master.current.number for server, master in operators.live.items()}


def test_key_is_generated_at_once_and_reshared_on_schedule(tmp_path):
    operators, key = started(tmp_path)
    assert operators.now < 10
    first = operators.live["1"].current
    operators.until(lambda: epochs(operators) == dict.fromkeys("123", first.number + 3), 200)
    assert operators.now >= 180
    assert operators.recoverable() == {key}


def kill_at_the_end(operators, server, left):
    """Kill a key server once the iterator `left`, advanced on each call, is exhausted."""
    if next(left, None) is None:
        operators.kill(server)


@pytest.mark.parametrize("dies", ["1", *(pytest.param(server, marks=pytest.mark.slow) for server in "23")])
def test_remaining_servers_agree_after_crash_during_resharing(tmp_path, dies):
    renew = 20
    operators, _ = started(tmp_path, renew=renew)
    for last in range(10, 26):
        left = iter(range(last))
        operators.until(lambda: operators.now % renew < 1, 100)
        while dies in operators.live:
            operators.run(0.1, partial(kill_at_the_end, operators, dies, left))
        operators.run(5)
        assert len({master.answers.epoch.id for master in operators.live.values()}) == 1, last
        operators.start(dies)
        operators.until(lambda: operators.settled(*"123"), 100)


def test_each_server_reports_when_the_key_will_be_generated(tmp_path):
    operators = Operators(tmp_path, [*"123"], make_at=1_800_000_060)
    operators.start(*"12")
    operators.run(10)
    assert operators.live["2"].waiting_for == FoundersOffline(("3",))
    operators.start("3")
    operators.run(10)
    assert {str(master.waiting_for)[:53] for master in operators.live.values()} == {
        "the key will be generated at 2027-01-15 08:01:00 UTC;"
    }


def test_key_moves_from_three_servers_to_three_others(tmp_path):
    operators, key = started(tmp_path, "123456")
    operators.listed = "123456"
    operators.start(*"456")
    operators.until(lambda: operators.settled(*"123456"), 100)
    assert operators.live["6"].current.threshold == 4
    operators.listed = "456"
    operators.until(lambda: operators.settled(*"456"), 100)
    assert operators.recoverable() == {key}


def test_status_shows_which_servers_hold_shares(tmp_path):
    operators, _ = started(tmp_path)
    operators.kill("2")
    operators.run(5)
    assert operators.live["1"].status().holders == {"1": "has a share", "2": "away", "3": "has a share"}


def test_removed_server_deletes_its_share_when_it_returns(tmp_path):
    operators, key = started(tmp_path)
    operators.kill("1")
    operators.listed = "23"
    operators.until(lambda: operators.settled(*"23"), 100)
    operators.run(20)
    operators.start("1")
    operators.until(lambda: operators.settled(*"23"))
    assert operators.recoverable() == {key}


def test_lower_threshold_allows_removing_offline_servers(tmp_path):
    operators, key = started(tmp_path, "123456")
    operators.kill(*"123")
    operators.override = 3
    operators.listed = "123456"
    operators.start(*"123456")
    operators.until(lambda: operators.settled(*"123456"), 100)
    assert operators.live["6"].current.threshold == 3
    operators.kill(*"123")
    operators.listed = "456"
    operators.until(lambda: operators.settled(*"456"), 100)
    assert operators.live["4"].current.group_key == key


@pytest.mark.parametrize("listed", ["1234", "12"])
def test_servers_can_change_right_after_the_threshold_was_raised(tmp_path, listed):
    operators, key = started(tmp_path, "1234")
    operators.kill(*"123")
    operators.override = 3
    operators.start(*"123")
    operators.until(lambda: all(master.current.threshold == 3 for master in operators.live.values()), 100)
    operators.listed = listed
    operators.start(*listed[3:])
    operators.until(lambda: operators.settled(*listed), 30)
    assert operators.recoverable() == {key}


def test_removed_servers_delete_their_shares_even_if_they_outnumber_the_rest(tmp_path):
    removed = ["1", "2", "3"]
    remaining = ["4", "5"]
    everyone = removed + remaining
    operators, key = started(tmp_path, everyone)
    # Grow to five servers with a threshold of two. A server reads the override only when it starts.
    operators.kill(*everyone)
    operators.override = 2
    operators.listed = everyone
    operators.start(*everyone)
    operators.until(lambda: operators.settled(*everyone), 100)

    operators.listed = remaining
    operators.until(lambda: all(operators.live[server].current is None for server in removed), 30)
    assert operators.recoverable() == {key}


def test_threshold_override_applies_only_while_set(tmp_path, capfd):
    operators, key = started(tmp_path)

    def restart(override):
        operators.kill(*"123")
        operators.override = override
        operators.start(*"123")

    def renew(times):
        last = epochs(operators)["1"] + times
        operators.until(lambda: operators.settled(*"123") and epochs(operators)["1"] >= last, 100 * times)
        return {master.current.threshold for master in operators.live.values()}

    configure_logging("info", "json")
    restart(3)
    assert renew(3) == {3}
    restart(3)
    assert renew(2) == {3}
    restart(0)
    assert renew(2) == {2}
    assert operators.recoverable() == {key}
    logged = [line for line in capfd.readouterr().err.splitlines() if "--threshold-override" in line]
    assert ["now in effect" in line for line in logged] == [True] * 3 + [False] * 3
    assert ["3 of 3" in line for line in logged] == [True] * 3 + [False] * 3


@pytest.mark.parametrize("dead", [*"123"])
def test_new_server_gets_a_share_while_another_is_offline(tmp_path, dead):
    operators, key = started(tmp_path, "1234")
    operators.kill(dead)
    there = {*"1234"} - {dead}
    operators.listed = "1234"
    operators.start("4")
    operators.until(lambda: operators.settled(*there), 30)
    current = operators.live["4"].current
    assert ({*current.holders}, current.threshold) == (there, 2)
    # Clients have a list of four servers, so they require three to agree.
    assert operators.live["4"].status().needed == 3
    # Another server dies and the first one returns with an obsolete share.
    operators.kill(*min(there))
    operators.start(dead)
    again = {*"1234"} - {min(there)}
    operators.until(lambda: operators.settled(*again), 30)
    operators.start(min(there))
    operators.until(lambda: operators.settled(*"1234"), 30)
    assert operators.live["4"].current.threshold == 3
    assert operators.recoverable() == {key}


def test_offline_server_does_not_lower_the_threshold(tmp_path):
    """Otherwise a server could reduce the accomplices it needs to read every secret by keeping a peer offline."""
    for count in range(3, 20):
        names = [str(number) for number in range(count)]
        listed = FileList("0", names, ShareStore(Home(tmp_path), KEY_NAME, KeyMarker()), 0)
        needed = listed.own_threshold
        assert listed.threshold_among(count) == needed == usual_threshold(count)
        for there in range(needed + 1, count):
            assert needed == listed.threshold_among(there) < len(listed.recipients(names[:there])) == there
    assert listed.recipients(names[:2]) == listed.members


def test_scheduled_resharing_requires_all_servers(tmp_path):
    operators, _ = started(tmp_path)
    operators.kill("3")
    before = epochs(operators)
    operators.run(130)
    assert epochs(operators) == before
    assert "are offline: 3" in str(operators.live["1"].waiting_for)


def test_key_generated_by_a_single_server_is_not_adopted(tmp_path):
    operators = Operators(tmp_path, [*"123"], lists={"1": "1"})
    operators.start("1")
    operators.until(lambda: operators.settled("1"), 100)
    operators.lists.clear()
    operators.start("2", "3")
    operators.run(100)
    assert epochs(operators) == {"1": 1, "2": None, "3": None}
    assert "at least half" in str(operators.live["1"].waiting_for)


def test_lost_share_does_not_trigger_a_new_key(tmp_path):
    operators, key = started(tmp_path)
    operators.kill(*"123")
    for path in operators.homes["3"].path.rglob("*"):
        if path.is_file():
            path.unlink()
    operators.start("3")
    operators.run(100)
    assert "still missing: 1, 2" in str(operators.live["3"].waiting_for)
    operators.start("1")
    operators.run(100)
    assert epochs(operators)["3"] is None
    operators.start("2")
    operators.until(lambda: operators.settled(*"123"), 400)
    assert operators.recoverable() == {key}


def test_every_server_reports_a_lost_key(tmp_path):
    operators, _ = started(tmp_path)
    operators.kill(*"123")
    for path in [path for server in "12" for path in operators.homes[server].path.rglob("*")]:
        if path.is_file():
            path.unlink()
    operators.start(*"23")
    operators.run(10)
    assert operators.live["3"].loss is None
    operators.start("1")
    operators.run(10)
    assert operators.live["3"].loss == KeyLost(2, ("3",))
    for server in "12":
        operators.live[server].reported_loss = Verbatim("lost")
        assert operators.live[server].loss == Verbatim("lost")


@pytest.mark.parametrize("others", ["124", "12"])
def test_server_with_different_list_is_reported(tmp_path, others):
    operators, key = started(tmp_path, "1234")
    before = epochs(operators)
    operators.lists["2"] = others
    operators.run(70)
    assert epochs(operators) == before
    assert f"key server 2 lists {', '.join(others)}" in str(operators.live["1"].waiting_for)
    operators.lists.clear()
    operators.until(lambda: epochs(operators)["1"] > before["1"], 400)
    operators.until(lambda: operators.settled(*"123"), 400)
    assert operators.recoverable() == {key}


def test_advice_for_mismatched_settings_is_specific_to_key_servers(tmp_path):
    operators, _ = started(tmp_path)
    operators.kill("1")
    operators.override = 3
    operators.start("1")
    reasons = set()
    operators.run(100, lambda: reasons.update(str(master.waiting_for) for master in operators.live.values()))
    assert any("start all key servers with the same --threshold-override" in reason for reason in reasons), reasons
    operators.override = 0
    operators.lists = {"2": "12"}
    operators.run(200, lambda: reasons.update(str(master.waiting_for) for master in operators.live.values()))
    assert any("lists 1, 2" in reason for reason in reasons), reasons
    assert not any("cmkms cluster" in reason or "cmkms shares" in reason for reason in reasons), reasons
