"""ARCHITECTURE must list all code outside the core that the guarantee depends on."""

import ast
import re

import pytest

from tests.repo.structure import trusted_base
from tests.repo.structure.trusted_base import PACKAGE, definitions, lines_of, listed, parse, skipped, trusted

MAX_LINES = 2560
"""Lower this when the trusted base shrinks."""

INPUTS = {
    # Creating a guard, and what it is opened with.
    *("Guard", "VotingGuard", "GuardRecord", "GuardClocks", "LivenessMarker", "Mark"),
    # Evidence.
    *("ChainObservation", "ObservedGuard", "Confirmed", "Vouched", "CaughtUp", "VoteAllowed"),
    # An operator's word that a height is unsigned.
    *("starting_at", "Activate", "OpenHeight", "confirm_unsigned", "begin_activation"),
    # A key that changes hands.
    *("ExportKey", "ReclaimKey", "render_for", "render_state"),
    # Signing.
    *("GuardedKey", "GuardedShare", "granted_by", "signing_function_of"),
}
"""Code that calls one of these supplies input that the core cannot check."""
GUARD_UPDATES = {"adopt_custody", "load_liveness", "mark_unproven", "observe_tip", "raise_to", "transfer_custody"}
COMMON_UPDATES = {"activate", "apply", "bind", "install", "mark_exported", "observe", "resume"}
"""Other classes have these methods too, so they count only on a receiver that is named like a guard or its verifier."""


def supplies_input(node):
    match node:
        case ast.Call(args=[ast.Name(id="NEVER_SIGNED"), *_]) | ast.Assign(value=ast.Name(id="NEVER_SIGNED")):
            return True
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)) if name in INPUTS | GUARD_UPDATES:
            return True
        case ast.Call(func=ast.Attribute(value=ast.Name(id=receiver) | ast.Attribute(attr=receiver), attr=method)):
            is_guard = receiver.endswith(("guard", "local", "verifier"))
            return (is_guard and method in COMMON_UPDATES) or (receiver, method) == ("GuardFile", "create")
    return False


def suppliers():
    """Yield the file and the line of every such input outside the core. The filters cannot reach a guard."""
    called = "|".join({*INPUTS, *GUARD_UPDATES, *COMMON_UPDATES, r"GuardFile\.create"})
    mention = re.compile(rf"NEVER_SIGNED|\b({called})\(")  # Parsing every file would take seconds.
    files = (path.relative_to(PACKAGE).as_posix() for path in PACKAGE.rglob("*.py"))
    for file in files:
        is_outside = not file.startswith(("core/", "replica/filters/", "config/", "secrets/"))
        if is_outside and mention.search((PACKAGE / file).read_text()):
            yield from ((file, node.lineno) for node in ast.walk(parse(file)) if supplies_input(node))


def test_every_listed_name_exists():
    assert not [place for place in listed() | skipped() if place.name not in definitions(place.file)]
    assert not [path for path in trusted_base.uncounted_paths() if not (PACKAGE / path).exists()]


def test_all_code_that_supplies_input_to_the_core_is_listed():
    lines = lines_of(trusted())
    found = sorted(suppliers())
    assert len(found) > 40
    assert not [f"{file}:{line}" for file, line in found if line not in lines.get(file, ())]


def test_every_file_that_the_listed_code_uses_is_listed():
    files = {place.file for place in listed()}
    assert not sorted(place for place in trusted() if place.file not in files)


def test_size_is_within_its_limit_and_as_documented():
    documented = int(re.search(r"about ([\d,]+) lines", trusted_base.section())[1].replace(",", ""))
    assert trusted_base.size() <= MAX_LINES
    assert documented == pytest.approx(trusted_base.size(), abs=100)


@pytest.mark.parametrize(
    ("statement", "is_found"),
    [
        ("key.guard.verifier.apply(event)", True),
        ("anything().raise_to(hrs, None)", True),
        ("client.call(OpenHeight(height=7))", True),
        ("initial = NEVER_SIGNED", True),
        ("key.activation.begin(NEVER_SIGNED, founders)", True),
        ("GuardFile.create(disk, path, record)", True),
        ("is_new = initial == NEVER_SIGNED", False),
        ("sock.bind(address)", False),
    ],
)
def test_search_tells_input_from_other_code(statement, is_found):
    assert any(map(supplies_input, ast.walk(ast.parse(statement)))) is is_found
