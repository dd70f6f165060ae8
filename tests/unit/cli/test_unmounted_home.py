"""A home whose disk is not mounted must not lead an operator to create another."""

import re

import pytest


@pytest.mark.parametrize("command", ["start", "status", "doctor", "relay"])
@pytest.mark.parametrize("home", ["mount", "mount/home", "mount/parent/home"])
def test_mounting_is_advised_before_setting_up(operator, tmp_path, command, home):
    (tmp_path / "mount").mkdir()
    set_up = "node is missing" if command == "relay" else "Only for a new replica, run `cmkms init"
    assert re.search(f"(?s)mount its disk.*{set_up}", operator.run(command, "--home", str(tmp_path / home)).refused)


@pytest.mark.parametrize("command", ["start", "status", "init", "relay", "kms-server entry --url http://127.0.0.1:1"])
@pytest.mark.parametrize("home", ["link", "link/home"])
def test_dangling_symlink_is_never_taken_for_a_new_home(operator, tmp_path, command, home):
    (tmp_path / "link").symlink_to(tmp_path / "disk")
    assert operator.run(*command.split(), "--home", str(tmp_path / home)).code != 0
    assert not (tmp_path / "disk").exists()


@pytest.mark.parametrize("name", ["priv", "data"])
def test_part_of_a_home_on_another_disk_is_not_initialized_again(operator, tmp_path, name):
    operator.init()
    (operator.home / name).rename(tmp_path / "unmounted")
    (operator.home / name).symlink_to(tmp_path / "disk")
    assert operator.at_home("doctor").code != 0
    operator.at_home("init")
    assert not (tmp_path / "disk").exists()
