"""Generate every mechanical mutant of a module: one changed operator, constant, condition, argument or statement."""

import ast
import copy
from typing import NamedTuple

_OPERATORS = {
    ast.Lt: (ast.LtE, ast.GtE),
    ast.LtE: (ast.Lt, ast.Gt),
    ast.Gt: (ast.GtE, ast.LtE),
    ast.GtE: (ast.Gt, ast.Lt),
    ast.Eq: (ast.NotEq,),
    ast.NotEq: (ast.Eq,),
    ast.Is: (ast.IsNot,),
    ast.IsNot: (ast.Is,),
    ast.In: (ast.NotIn,),
    ast.NotIn: (ast.In,),
    ast.Add: (ast.Sub,),
    ast.Sub: (ast.Add,),
    ast.BitAnd: (ast.BitOr,),
}
_OPPOSITES = {"min": "max", "max": "min", "any": "all", "all": "any"}
_FUNCTION = ast.FunctionDef | ast.AsyncFunctionDef
_NOT_BEHAVIOR = {"annotation", "returns", "decorator_list"}


class Mutant(NamedTuple):
    """`scope` is the enclosing function, class or constant, and `change` describes the edit."""

    scope: str
    change: str
    source: str
    statement: str
    """The innermost statement around the edit, with any body. Empty outside a function's body."""


def mutants(source, scopes=()):
    """Yield the mutants within the named `scopes`, or within the whole module."""
    tree = ast.parse(source)
    functions = [node for node in ast.walk(tree) if isinstance(node, _FUNCTION)]
    statements = {}
    for function in functions:
        for statement in ast.walk(function):  # Inner statements come later, and take precedence.
            if isinstance(statement, ast.stmt) and statement is not function:
                statements |= dict.fromkeys(ast.walk(statement), ast.unparse(statement))
    for scope, holder, key in _places(tree, ""):
        node = holder[key]
        for variant in _variants(node) if not scopes or scope in scopes else ():
            holder[key] = variant
            change = f"{_first_line(node)} -> {_first_line(variant)}"
            yield Mutant(scope, change, ast.unparse(tree), statements.get(node, ""))
            holder[key] = node


def _first_line(node):
    return ast.unparse(node).partition("\n")[0]


def _places(node, scope):
    """Yield the scope, the container and the key of every node below this one."""
    if isinstance(node, _FUNCTION | ast.ClassDef):
        scope = node.name
    elif isinstance(node, ast.AnnAssign) and not scope:
        scope = node.target.id
    for field in ["body"] if isinstance(node, ast.ClassDef) else sorted({*node._fields} - _NOT_BEHAVIOR):
        value = getattr(node, field)
        holder, keys = (value, range(len(value))) if isinstance(value, list) else (vars(node), [field])
        for key in (key for key in keys if isinstance(holder[key], ast.AST)):
            yield scope, holder, key
            yield from _places(holder[key], scope)


def _variants(node):  # noqa: C901 - one branch per operator
    match node:
        case ast.Compare(ops=ops):
            for index, op in enumerate(ops):
                yield from (_with(node, ops=[*ops[:index], new(), *ops[index + 1 :]]) for new in _OPERATORS[type(op)])
        case ast.BinOp(op=op):
            yield from (_with(node, op=new()) for new in _OPERATORS.get(type(op), ()))
        case ast.BoolOp(values=values):
            yield from (_with(node, values=rest) for rest in _without_one(values))
        case ast.UnaryOp(op=ast.Not(), operand=operand):
            yield operand
        case ast.If() | ast.IfExp():
            yield from (_with(node, test=ast.Constant(value)) for value in (True, False))
        case ast.Constant(value=int() | float() as value):
            yield ast.Constant(not value if isinstance(value, bool) else value + 1)
        case ast.Call(func=ast.Name(id=name)) if name in _OPPOSITES:
            yield _with(node, func=ast.Name(_OPPOSITES[name]))
        case ast.Call(keywords=keywords):
            yield from (_with(node, keywords=rest) for rest in _without_one(keywords))
        case ast.Expr(value=ast.Call() | ast.Yield() | ast.Await()):
            yield ast.Pass()
        case ast.AugAssign() | ast.Assign(targets=[ast.Attribute(), *_]):
            yield ast.Pass()


def _without_one(items):
    return (items[:index] + items[index + 1 :] for index in range(len(items)))


def _with(node, **fields):
    changed = copy.copy(node)
    vars(changed).update(fields)
    return changed
