"""The contents of `--help`."""

import inspect
import re
import shlex

import pytest

from cmkms.cli.help import EXAMPLES
from tests.support.command_tree import complaint, find_command, tree

COMMANDS = {name: command for name, command, _ in tree()}
GROUPS = sorted({name.rpartition(" ")[0] for name in COMMANDS})


def help_of(operator, name):
    ran = operator.run(*name.split(), "--help")
    assert ran.code == 0
    return ran.out


@pytest.mark.parametrize("group", GROUPS)
def test_group_lists_every_command_with_its_whole_summary(operator, group):
    shown = help_of(operator, group)
    parent, _ = find_command(group.split())
    assert sorted(re.findall(r"(?m)^  ([a-z][a-z-]+)  ", shown)) == sorted(parent.commands)
    for name, command in parent.commands.items():
        summary = inspect.cleandoc(command.help).splitlines()[0]
        assert f"{name} {summary}" in " ".join(re.sub(r"(?<=\w-)\n +", "", shown).split())


def test_every_option_and_argument_is_described():
    assert [(name, one.name) for name, command in COMMANDS.items() for one in command.params if not one.help] == []


@pytest.mark.parametrize("name", EXAMPLES)
def test_examples_are_shown_and_valid(operator, name):
    examples = help_of(operator, name).partition("Examples:\n")[2].replace("\\\n", " ").splitlines()
    commands = [shlex.split(line) for line in examples if not line.lstrip().startswith("#")]
    assert commands
    for words in commands:
        assert shlex.join(words).startswith(f"cmkms {name} ") or words == ["cmkms", *name.split()]
        assert complaint(words[1:]) == ""
