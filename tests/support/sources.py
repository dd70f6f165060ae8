"""The texts in the source of the product: what its messages, its help and its comments say."""

import ast
import gc
import re
from functools import cache
from pathlib import Path

from tests.support.markdown import repository

ANY = "\N{HORIZONTAL ELLIPSIS}"
"""Stands for what a message is filled with."""
FORMER_EVENTS = Path("cmkms/monitoring/compat.py")


def text_of(node):
    """Return a text of the source with `…` for what is filled in; None for anything else."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts):
            return "".join(text_of(part) or ANY for part in parts)
    return None


@cache
def sources():
    """Return each file of the product with all nodes of its syntax tree."""
    paths = sorted((repository() / "cmkms").rglob("*.py"))
    gc.disable()  # The collector would otherwise traverse these long-lived nodes again and again.
    try:
        return [(path.relative_to(repository()), [*ast.walk(ast.parse(path.read_text()))]) for path in paths]
    finally:
        gc.freeze()
        gc.enable()


@cache
def texts():
    """Return every text of the product."""
    return [text for _, nodes in sources() for node in nodes if (text := text_of(node))]


@cache
def messages():
    """Return the texts of several words that are no comments, nor former names of events."""
    nodes = [node for path, found in sources() if path != FORMER_EVENTS for node in found]
    others = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    others |= {id(part) for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    found = [text for node in nodes if id(node) not in others and " " in (text := text_of(node) or "").strip()]
    return [re.sub(r"\{[^{}]*\}", ANY, text) for text in found]  # The parameters of a problem are not shown by name.
