"""Take commands and settings from the manual, so that a test follows a procedure as it is printed."""

import re
import textwrap

from tests.support.markdown import fences, inline_code, repository, section


class Section:
    """The code spans and the lines of the code blocks under one heading of the manual."""

    def __init__(self, page, heading):
        text = section((repository() / "docs" / page).read_text(), heading)
        lines = (line for fence in fences(text) for line in fence.text.replace("\\\n", "").splitlines())
        self._code = {line.strip().removeprefix("$ ").removesuffix(" &&") for line in (*lines, *inline_code(text))}

    def __getitem__(self, prefix):
        [code] = (code for code in self._code if code.startswith(prefix))
        return code


def blocks(page, heading):
    """Return every code block under one heading, in order. A console session is reduced to its commands.

    A test that unpacks the result fails when the page gains or loses a block.
    """
    text = section((repository() / "docs" / page).read_text(), heading)
    return [_typed(fence) for fence in fences(text)]


def _typed(fence):
    text = textwrap.dedent(fence.text)
    if fence.language == "console":
        return "\n".join(re.findall(r"(?m)^\$ ((?:.*\\\n)*.*)", text))
    return text.strip()


def filled(block, values):
    """Return `block` with a value in place of each placeholder. Every placeholder must occur as a whole word."""
    pattern = re.compile(rf"\b({'|'.join(map(re.escape, values))})\b")
    assert set(pattern.findall(block)) == set(values), block
    return pattern.sub(lambda found: values[found[1]], block)


def with_settings(config, lines):
    """Return a TOML file in which each of `lines` replaces the first setting of the same name."""
    for line in lines.splitlines():
        name = line.partition(" = ")[0]
        config, count = re.subn(rf"(?m)^#? ?{name} = (\[[^]]*\]|.*)", line, config, count=1)
        assert count == 1, name
    return config


def with_validator_addr(config, line):
    """Return a replica's config.toml with `line` in place of its first chain's `validator_addr`."""
    edited, count = re.subn(r"(?m)^validator_addr = (\[[^]]*\]|.*)", line, config, count=1)
    assert count == 1
    return edited


def with_one_node(command, address):
    """Return a command from the manual with `address` as its only `--validator-addr`."""
    edited, count = re.subn(r"--validator-addr \S+( +--validator-addr \S+)*", f"--validator-addr {address}", command)
    assert count == 1
    return edited


def with_addresses(line, **addresses):
    """Replace the manual's example addresses, each of which is named by its placeholder for the relay's ID."""
    return re.sub(r"tcp://(\w+)@[\d.:]+", lambda example: addresses[example[1]], line)
