"""Every option and setting that takes a time accepts both `15s` and `15`."""

import re

import pytest
import typer

from cmkms.config.settings import DEFAULT_TTL
from cmkms.config.syntax import parse_duration
from tests.support.command_tree import tree

_SOUNDS_LIKE_A_TIME = re.compile(r"(?i)seconds|timeout|interval|duration|\btime\b|ttl")
TIME_OPTIONS = {
    f"{name} {option.opts[0]}": (command, option)
    for name, command, _ in tree()
    for option in command.params
    if _SOUNDS_LIKE_A_TIME.search(f"{option.name} {option.opts} {option.metavar}") or option.bare_type() == "float"
}
# A setting's flag passes its text on to the configuration.
OWN_OPTIONS = [name for name in TIME_OPTIONS if not name.endswith(DEFAULT_TTL.flag)]


def parsed(name, text):
    command, option = TIME_OPTIONS[name]
    return option.process_value(typer.Context(command), text)


def test_search_finds_the_options_of_every_kind_of_command():
    expected = {"status --watch", "maintenance on --for", "kms-server wait --timeout", "kms-client watch --every"}
    assert expected <= set(OWN_OPTIONS)
    assert {option.metavar for _, option in TIME_OPTIONS.values()} == {"DURATION"}


@pytest.mark.parametrize("name", OWN_OPTIONS)
def test_option_accepts_both_forms(name):
    assert [parsed(name, text) for text in ("15", "15s", "0.25m")] == [15, 15, 15]


@pytest.mark.parametrize("text", ["", "s", "-1", "nan", "inf", "15 s", "1m30", "15d"])
def test_anything_else_is_rejected(text):
    with pytest.raises(ValueError, match="expected a number of seconds or a duration"):
        parse_duration(text)


def test_error_names_the_option_and_its_minimum(operator):
    assert re.search(r"--watch.*expected at least 0\.2s", operator.refused("status", "--watch", "100ms"))


@pytest.mark.parametrize("form", ["{}", '"{}"', '"{}s"'])
def test_settings_accept_both_forms(ready, form):
    ready.prepend(f"default_ttl = {form.format(15)}")
    ready.append(f"[shares]\nrenew = {form.format(90)}\n")
    assert (ready.config().default_ttl_seconds, ready.config().renew_seconds) == (15, 90)
