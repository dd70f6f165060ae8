"""Extract the strings from the cmkms source: messages, help texts and docstrings."""

import ast
import gc
import re
from functools import cache

from tests.support.markdown import repository

ANY = "\N{HORIZONTAL ELLIPSIS}"
"""The placeholder for an interpolated value in a message."""


def text_of(node):
    """Return the text of a string literal with `…` for interpolated values, or None for any other node."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts):
            return "".join(text_of(part) or ANY for part in parts)
    return None


@cache
def sources(mentioning=""):
    """Return each source file's path and all the nodes of its syntax tree.

    Parsing every file takes seconds, so pass a regular expression in `mentioning` if only some can be relevant.
    """
    root = repository()
    files = {path.relative_to(root): path.read_text() for path in sorted((root / "cmkms").rglob("*.py"))}
    gc.disable()  # otherwise the collector repeatedly traverses these long-lived nodes
    try:
        return [(path, [*ast.walk(ast.parse(text))]) for path, text in files.items() if re.search(mentioning, text)]
    finally:
        gc.freeze()
        gc.enable()


@cache
def texts():
    """Return every string in the source."""
    return [text for _, nodes in sources() for node in nodes if (text := text_of(node))]


@cache
def messages(*skipped):
    """Return all multiword strings, except docstrings and those in the `skipped` files."""
    nodes = [node for path, found in sources() if path not in skipped for node in found]
    others = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    others |= {id(part) for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    found = [text for node in nodes if id(node) not in others and " " in (text := text_of(node) or "").strip()]
    return [re.sub(r"\{[^{}]*\}", ANY, text) for text in found]  # a problem's parameter names are never displayed
