"""Lint rules that keep module boundaries typed: no errors as strings, untyped dicts or optional callbacks."""

import ast
import re
from typing import get_args, get_origin, get_type_hints

import pytest
from msgspec import StructMeta
from msgspec.inspect import multi_type_info

from cmkms.common.steps import Steps
from cmkms.replica.commands.dispatch import ROUTES
from tests.support.sources import sources

FORMATTERS = {
    "cmkms/monitoring/logs.py: render",
    "cmkms/monitoring/on_chain.py: describe_age",
    "cmkms/monitoring/on_chain.py: describe_missed",
    "cmkms/diagnosis/views/tables.py: _age",
    "cmkms/problems/actions.py: user_prefix",
    "cmkms/problems/problem.py: instruction",
    "cmkms/problems/problem.py: text_of",
    "cmkms/replica/peers/leader_placement.py: handover",
}
"""Functions that build part of a message and return an empty string if they have nothing to add."""
EMPTY_VALUES = {
    "cmkms/cluster/elections.py: gone",
    "cmkms/config/settings.py: flag",
    "cmkms/config/syntax.py: _parse_host",
    "cmkms/config/syntax.py: parse_rpc",
    "cmkms/core/votes/header.py: _read_chain_id",
    "cmkms/keys/stores/store.py: get",
    "cmkms/monitoring/history.py: maintained_until",
    "cmkms/secrets/server/app.py: _address",
}
"""Functions for which the empty string is a valid value, such as a host that means all interfaces."""
FOREIGN_TEXT = {
    "cmkms/keys/stores/aws_client.py",
    "cmkms/keys/stores/infisical.py",
    "cmkms/nodes/rpc/node_rpc.py",
    "cmkms/secrets/toml_tables.py",
}
"""Modules that must recognize the messages of a library."""
FIXED_SYNTAX = {"cmkms/keys/encrypted_file.py"}
"""Modules that match multi-word text that is not a message, such as a file header."""
DISPLAY = {"cmkms/cli/terminal.py"}
"""Modules that complete the commands in a message for where it is shown, by adding the user and `--home`."""
OPTIONAL_STRATEGIES = {
    "cmkms/cli/commands/secrets/key_servers.py: attest",
    "cmkms/common/binary.py: check",
    "cmkms/common/binary.py: decode",
    "cmkms/common/binary.py: encode",
    "cmkms/common/binary.py: to_wire",
    "cmkms/common/binary.py: from_wire",
    "cmkms/config/settings.py: size_limit",
    "cmkms/core/json_text.py: object_pairs_hook",
    "cmkms/secrets/client.py: attest",
}
"""Callable parameters whose absence selects a different behavior rather than dropping an event."""

_DIAGNOSIS = re.compile(r"(^|_)(why|troubles?|objections?|problem|refusal|mismatch|unusable|unfit|fault)(_|$)")
_SENTENCE = re.compile(r"[A-Za-z] [a-z]")
_TEXT_TESTS = {"startswith", "endswith", "find", "index", "count", "partition", "removeprefix", "removesuffix"}
_CORE_OBJECTS = {"guard", "local", "verifier", "_verifier", "record", "disabled_state"}


def find(check, under="cmkms/"):
    return {f"{path}: {name}" for path, nodes in sources() if str(path).startswith(under) for name in check(nodes)}


def found_in(check, code):
    return [*check([*ast.walk(ast.parse(code))])]


def failure_strings(nodes):
    """Yield the functions that return an empty string as a sentinel, or report a problem as a string."""
    for function in (node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)):
        kinds = {*ast.unparse(function.returns).split(" | ")} if function.returns else set()
        if "str" not in kinds:
            continue
        returns = [node.value for node in ast.walk(function) if isinstance(node, ast.Return) and node.value]
        is_optional = "None" in kinds or any(map(_may_be_empty, returns))
        is_diagnosis = _DIAGNOSIS.search(function.name) and is_optional
        is_mixed = len(kinds - {"None"}) > 1 and any(isinstance(value, ast.JoinedStr) for value in returns)
        if is_diagnosis or is_mixed or any(map(_may_be_empty, returns)):
            yield function.name


def _may_be_empty(value):
    match value:
        case ast.IfExp(body=first, orelse=second):
            return _may_be_empty(first) or _may_be_empty(second)
        case ast.BoolOp(op=ast.And(), values=[_, ast.JoinedStr()]):
            return True
        case ast.BoolOp(values=[*_, last]) | ast.Call(func=ast.Name(id="next"), args=[_, last]):
            return _may_be_empty(last)
    return isinstance(value, ast.Constant) and value.value == ""


def text_inspections(nodes):
    """Yield the multi-word strings that code compares against or searches for."""
    constants = {
        ast.unparse(node.target): node.value for node in nodes if isinstance(node, ast.AnnAssign) and node.value
    }
    for node in nodes:
        match node:
            case ast.Compare(left=left, comparators=others):
                operands = [left, *others]
            case ast.Call(func=ast.Attribute(attr=method), args=operands) if method in _TEXT_TESTS:
                pass
            case ast.Call(func=ast.Attribute(value=ast.Name(id="re")), args=[pattern, *_]):
                operands = [pattern]
            case _:
                continue
        values = (constants.get(one.id, one) if isinstance(one, ast.Name) else one for one in operands)
        texts = (value.value for value in values if isinstance(value, ast.Constant) and isinstance(value.value, str))
        yield from filter(_SENTENCE.search, texts)


def optional_callbacks(nodes):
    """Yield the callable parameters, fields and attributes that default to None or a no-op."""
    for node in nodes:
        if isinstance(node, ast.arguments):
            positional = zip(reversed([*node.posonlyargs, *node.args]), reversed(node.defaults), strict=False)
            pairs = [*positional, *zip(node.kwonlyargs, node.kw_defaults, strict=True)]
            declared = [(one.arg, one.annotation, default) for one, default in pairs]
        elif isinstance(node, ast.AnnAssign):
            declared = [(ast.unparse(node.target), node.annotation, node.value)]
        else:
            continue
        for name, annotation, default in declared:
            body = default.body if isinstance(default, ast.Lambda) else default
            is_callable = annotation is not None and ast.unparse(annotation).startswith("Callable")
            does_nothing = isinstance(body, ast.Constant) or (body is not default and isinstance(body, ast.Name))
            if is_callable and does_nothing:
                yield name


def core_assignments(nodes):
    """Yield the assignments to an attribute or item of a guard."""
    for node in nodes:
        if isinstance(node, ast.Attribute | ast.Subscript) and isinstance(node.ctx, ast.Store | ast.Del):
            owners = re.findall(r"\w+", ast.unparse(node.value))
            if _CORE_OBJECTS & {*owners[-2:]}:
                yield ast.unparse(node)


def untyped(nodes):
    return (node.id for node in nodes if isinstance(node, ast.Name) and node.id == "Any")


def test_no_function_signals_failure_with_a_string():
    assert find(failure_strings) == FORMATTERS | EMPTY_VALUES


def test_no_logic_inspects_the_text_of_a_message():
    assert {found.split(":")[0] for found in find(text_inspections)} == FOREIGN_TEXT | FIXED_SYNTAX | DISPLAY


def test_no_untyped_value_crosses_the_control_socket():
    # The handler table erases the request type after `_route` has checked it.
    assert find(untyped, ("cmkms/replica/", "cmkms/daemon/", "cmkms/cli/replica_client.py")) == {
        "cmkms/replica/commands/dispatch.py: Any"
    }
    for route in ROUTES:
        reply = get_type_hints(route.handler)["return"]
        if get_origin(reply) is Steps:
            (reply,) = get_args(reply)
        assert isinstance(reply, StructMeta), route
        assert "AnyType" not in repr(multi_type_info([route.request_type, reply])), route


def test_no_callback_defaults_to_a_no_op():
    assert find(optional_callbacks) == OPTIONAL_STRATEGIES


def test_only_the_core_assigns_to_the_state_of_a_guard():
    assert [found for found in find(core_assignments) if not found.startswith("cmkms/core/")] == []


@pytest.mark.parametrize(
    ("check", "code"),
    [
        (failure_strings, 'def hand_over() -> str:\n return "" if done else "no"'),
        (failure_strings, 'def missing() -> str:\n return names and f"{names} is offline"'),
        (failure_strings, "def why_not() -> str | None:\n return reason"),
        (failure_strings, 'def plan() -> Plan | str:\n return f"{name} is offline"'),
        (text_inspections, 'if "restart this replica" in trouble: pass'),
        (text_inspections, 'OLD: Final = "is not known"\nwhy.endswith(OLD)'),
        (text_inspections, 're.search("is the leader", text)'),
        (text_inspections, 'states.count("has a share")'),
        (optional_callbacks, "self.on_roster: Callable[[], None] = lambda: None"),
        (optional_callbacks, "def f(*, tell: Callable[[str], None] | None = None): pass"),
        (core_assignments, "chain.guard.verifier.nodes[name] = shown"),
        (core_assignments, "guard.joins = True"),
        (untyped, "request: dict[str, Any]"),
    ],
)
def test_each_check_detects_its_violation(check, code):
    assert len(found_in(check, code)) == 1
