"""Every invocation that a release documented still runs unattended, with and without a terminal."""

import ast
import re
import subprocess
from pathlib import Path

import pytest

from tests.process.drills.layout import Layout
from tests.process.drills.program import program_at
from tests.process.drills.released import scripts
from tests.process.drills.released.shell import Shell
from tests.process.drills.site import Site
from tests.support import releases
from tests.support.command_tree import tree
from tests.support.markdown import repository

COMMANDS = sorted((name for name, _, _ in tree()), key=len, reverse=True)


async def run(script, source, directory, *, has_terminal):
    site = Site(directory, Layout(), program_at(source), program_at(source))
    try:
        await script(Shell(site, has_terminal=has_terminal), site)
    finally:
        await site.close()


@pytest.mark.parametrize(
    "has_terminal", [True, pytest.param(False, marks=pytest.mark.slow)], ids=["terminal", "no-terminal"]
)
@pytest.mark.parametrize("script", scripts.SCRIPTS)
async def test_released_script_still_runs(script, has_terminal, tmp_path):
    await run(script, repository(), tmp_path, has_terminal=has_terminal)


@pytest.mark.slow
@pytest.mark.parametrize("script", scripts.SCRIPTS)
async def test_script_runs_on_the_release_that_it_was_written_for(script, tmp_path, tmp_path_factory):
    releases.unpack(releases.PREVIOUS, source := tmp_path_factory.mktemp("release"))
    await run(script, source, tmp_path, has_terminal=True)


def parse(line):
    """Return the command and the options in a line, or None if it names no command."""
    name = next((name for name in COMMANDS if f"{line} ".startswith(f"{name} ")), None)
    options = {*re.findall(r"(?<!\S)--[a-z-]+", line)} - {"--home", "--help"}
    return name and (name, options)


def scripted():
    for node in ast.walk(ast.parse(Path(scripts.__file__).read_text())):
        if isinstance(node, ast.Call) and ast.unparse(node.func).startswith("sh."):
            yield ast.unparse(node.args[0]).removeprefix("f").strip("'\"").replace("{CONFIRM}", scripts.CONFIRM)


def documented(commit, folder):
    releases.unpack(commit, folder)
    pages = (*folder.glob("docs/*.md"), *folder.glob("docs/reference/*.md"), *folder.glob("docs/secrets/*.md"))
    texts = [page.read_text() for page in pages]
    texts += [subprocess.check_output(["git", "show", f"{commit}:README.md"], cwd=repository(), text=True)]
    texts += [(folder / "cmkms/cli/help.py").read_text()]
    joined = re.sub(r"\\+\n\s*", " ", "\n".join(texts))
    return {*re.findall(r"""(?m)(?:^ *|\$ |[`"']|-u \S+ )cmkms (?!cmkms)([a-z][^`|\n]*)""", joined)}


def test_scripts_cover_every_documented_combination_of_options(tmp_path):
    covered = [*filter(None, map(parse, scripted()))]
    wanted = {line: parse(line) for line in documented(releases.PREVIOUS, tmp_path) if parse(line)}
    missing = [
        line
        for line, (name, options) in wanted.items()
        if not any(name == command and options <= given for command, given in covered)
    ]
    assert len(wanted) > 150
    assert not missing, "\n".join(missing)


def test_installer_and_playbook_never_wait_for_input():
    assert not re.search(r"(?m)^\s*read ", (repository() / "release/install.sh").read_text())
    assert [path for path in repository().glob("configs/ansible/**/*.yaml") if "prompt:" in path.read_text()] == []
