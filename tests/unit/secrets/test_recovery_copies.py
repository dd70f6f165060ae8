"""With one recovery key per server, a key server knows whether its disk can rebuild the master key, and it can."""

import shutil

import pytest
from nacl.public import PrivateKey

from cmkms.cli.key_backup import write_recovery_key
from cmkms.config.home import Home
from cmkms.problems.key_server import KeyLost, KeyRecoverable
from cmkms.secrets.server.recovery_key import read_own_recovery_key
from cmkms.secrets.server.shares import recover_shares
from cmkms.signing.shares.group import ED25519
from tests.support.key_servers import Operators

KEYS = {server: PrivateKey(server.encode() * 32) for server in "1234"}


def start(folder, servers, with_keys, **options):
    operators = Operators(folder, [*"1234"], listed=[*servers], **options)
    operators.start(*servers)
    give_keys(operators, with_keys)
    settle(operators, servers)
    return operators


def give_keys(operators, servers):
    for server in servers:
        operators.live[server].back_up_to(bytes(KEYS[server].public_key))


def settle(operators, servers):
    operators.until(lambda: operators.settled(*servers), 100)
    operators.run(10)


def with_copies(operators):
    return "".join(sorted(server for server, master in operators.live.items() if master.has_recovery_copies))


def lose(operators, servers):
    operators.kill(*servers)
    for server in servers:
        for directory in (operators.homes[server].data_dir, operators.homes[server].priv_dir):
            shutil.rmtree(directory)
            directory.mkdir(0o700)


def recover(operators, folder, key_owners):
    files = [folder / f"recovery-{server}.key" for server in key_owners]
    for server, file in zip(key_owners, files, strict=True):
        if not file.exists():
            write_recovery_key(file, KEYS[server])
    return recover_shares(operators.homes["4"].path, "4", "", files, folder / "out", ED25519)


@pytest.mark.parametrize(("with_keys", "expected"), [("", ""), ("1", ""), ("12", "34"), ("123", "1234")])
def test_copies_count_once_they_reach_the_threshold_with_the_local_share(tmp_path, with_keys, expected):
    assert with_copies(start(tmp_path, "1234", with_keys)) == expected


def test_backup_has_no_gap_during_a_renewal(tmp_path):
    operators = start(tmp_path, "123", "123", renew=20)
    first_epoch = operators.live["1"].current.number
    seen = set()
    operators.run(50, each=lambda: seen.add(with_copies(operators)))
    assert (seen, operators.live["1"].current.number > first_epoch) == ({"123"}, True)


def test_backup_follows_the_servers_as_they_join_and_leave(tmp_path):
    operators = start(tmp_path, "123", "12")
    assert with_copies(operators) == "123"
    operators.listed = [*"1234"]
    operators.start("4")
    settle(operators, "1234")
    assert with_copies(operators) == "34"  # The threshold is now 3.
    give_keys(operators, "4")
    operators.run(2)
    assert with_copies(operators) == "1234"
    operators.listed = [*"134"]
    operators.run(60)
    assert with_copies(operators) == "134"


@pytest.mark.parametrize(("with_keys", "problem"), [("1", KeyRecoverable), ("34", KeyLost), ("", KeyLost)])
def test_key_is_called_recoverable_only_if_enough_lost_shares_have_copies(tmp_path, with_keys, problem):
    operators = start(tmp_path, "1234", with_keys)
    lose(operators, "12")
    operators.start(*"12")
    operators.run(10)
    assert type(operators.live["4"].loss) is problem


def test_one_survivor_and_enough_operators_keys_rebuild_the_service(tmp_path):
    operators = start(tmp_path, "1234", "1234")
    [master_key] = operators.recoverable()
    operators.kill("4")
    lose(operators, "123")

    partial = recover(operators, tmp_path, "14")
    assert ([*partial.homes], partial.unused_keys, partial.missing_shares) == (["1"], [tmp_path / "recovery-4.key"], 1)
    complete = recover(operators, tmp_path, "12")
    assert ([*complete.homes], complete.missing_shares) == (["1", "2"], 0)

    for server, path in complete.homes.items():
        assert read_own_recovery_key(Home(path)) == bytes(KEYS[server].public_key)
        shutil.rmtree(operators.homes[server].path)
        path.rename(operators.homes[server].path)
    operators.start(*"1234")
    settle(operators, "1234")
    assert operators.recoverable() == {master_key}


def test_previous_shares_are_recovered_if_the_loss_follows_a_renewal_at_once(tmp_path):
    operators = start(tmp_path, "1234", "1234", renew=30)
    [master_key] = operators.recoverable()
    epoch = operators.live["4"].current.number
    operators.live["2"].back_up_to(b"")  # Its next copy never arrives.
    operators.until(lambda: any(operators.homes["4"].path.rglob(f"sealed-{epoch + 1}-1")), 100)
    operators.kill("4")
    lose(operators, "123")

    recovered = recover(operators, tmp_path, "12")
    assert recovered.missing_shares == 0
    for server, path in recovered.homes.items():
        shutil.rmtree(operators.homes[server].path)
        path.rename(operators.homes[server].path)
    operators.start(*"1234")
    operators.run(60)
    settle(operators, "1234")
    assert operators.recoverable() == {master_key}
