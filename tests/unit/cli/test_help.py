"""The contents of `--help`, and the hidden aliases that keep renamed commands and flags working."""

import inspect
import re
import shlex

import pytest

from cmkms.cli.compat import RENAMED_COMMANDS, RENAMED_FLAGS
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
    current = {name: one for name, one in parent.commands.items() if f"{group} {name}" not in RENAMED_COMMANDS}
    assert sorted(re.findall(r"(?m)^  ([a-z][a-z-]+)  ", shown)) == sorted(current)
    for name, command in current.items():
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


@pytest.mark.parametrize(("old", "new"), RENAMED_COMMANDS.items())
def test_old_command_name_runs_the_renamed_command(ready, old, new):
    ready.activate()
    words = {"cluster lower": ("--to", "0"), "cluster replace": ("node-0",)}.get(old, ())
    before, after = (
        ready.at_home(*name.split(), *words, *["--timeout", "0"] * ("birth" not in old)) for name in (old, new)
    )
    assert (before.code, before.out, before.err) == (after.code, after.out, after.err)
    assert "Usage:" not in before.err


@pytest.mark.parametrize("name", ["cluster init", "import", "init", "start"])
def test_old_flag_names_are_hidden(operator, name):
    assert set(re.findall(r"--[a-z-]+", help_of(operator, name))).isdisjoint(RENAMED_FLAGS)


@pytest.mark.parametrize("flags", [("--replica", "--replica"), ("--node", "--node"), ("--node", "--replica")])
def test_cluster_init_accepts_replicas_under_either_flag(operator, tmp_path, flags):
    replicas = [f"{flag}=kms-{number}=127.0.0.1:{number + 1}" for number, flag in enumerate(flags)]
    assert operator.run("cluster", "init", "--out", str(tmp_path / "homes"), *replicas).code == 0
    assert sorted(home.name for home in (tmp_path / "homes").iterdir()) == ["kms-0", "kms-1"]


@pytest.mark.parametrize("flag", ["--standalone", "--alone"])
def test_init_creates_a_standalone_replica_under_either_flag(operator, flag):
    assert "a standalone replica" in operator.at_home("init", flag).out


@pytest.mark.parametrize(("old", "new"), RENAMED_COMMANDS.items())
def test_suggestion_names_the_renamed_command(operator, old, new):
    message = operator.run(old.split()[-1]).err
    assert f"cmkms {new}" in message
    assert f"cmkms {old}" not in message
