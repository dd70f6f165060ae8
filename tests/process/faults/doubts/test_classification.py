"""Every command must be known either to change no state, to be unrelated to the guards, or to keep their doubts."""

from tests.process.faults.doubts.uses import UNRELATED, USES
from tests.support.command_tree import tree
from tests.support.read_only_commands import READ_ONLY

COMMANDS = {name for name, _, is_listed in tree() if is_listed}
USED = {command for use in USES.values() for command in use.commands}
EXEMPT = READ_ONLY.keys() | UNRELATED.keys()


def test_every_command_is_classified():
    assert set() == COMMANDS - USED - EXEMPT, "add a use to uses.py, or exempt the command there"


def test_every_classified_command_exists_and_has_one_class():
    assert set() == (USED | EXEMPT) - COMMANDS
    assert set() == USED & EXEMPT


def test_every_hidden_command_is_an_alias_of_a_listed_one():
    summaries = {command.help for _, command, is_listed in tree() if is_listed}
    assert [name for name, command, _ in tree() if command.help not in summaries] == []


def test_only_the_documented_commands_confirm_a_height():
    confirming = {command for use in USES.values() if use.confirms for command in use.commands}
    assert confirming == {"chain allow-height", "cluster reset-watermark"}
