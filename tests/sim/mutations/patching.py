"""Change the code that this process runs, without touching the working tree. This module must not import cmkms."""

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import CodeType, FunctionType

import pytest

type Patch = Callable[[pytest.MonkeyPatch], None]


class CannotPatchError(Exception):
    """The change takes effect only if the module is imported again."""


@contextmanager
def patched(patch: Patch) -> Iterator[None]:
    """Apply a patch for the duration of the context."""
    with pytest.MonkeyPatch.context() as product:
        patch(product)
        yield


def replacing(owner: object, name: str, value: object) -> Patch:
    """Return a patch that replaces one attribute."""
    return lambda product: product.setattr(owner, name, value)


def rewrite(product: pytest.MonkeyPatch, function: FunctionType, old: str, new: str) -> None:
    """Replace a piece of a function's source code."""
    function = inspect.unwrap(function)
    source = inspect.getsource(function)
    assert source.count(old) == 1, f"{function.__qualname__} no longer contains {old!r}"
    module = Path(function.__code__.co_filename).read_text()
    recompile(product, function, module.replace(source, source.replace(old, new)))


def recompile(product: pytest.MonkeyPatch, function: FunctionType, module: str) -> None:
    """Give a function the code that it has in `module`, which is a changed version of its module's source."""
    old = function.__code__
    codes = _nested_code(compile(module, old.co_filename, "exec"))
    matches = [code for code in codes if code.co_qualname == old.co_qualname]
    if [code.co_freevars for code in matches] != [old.co_freevars]:
        raise CannotPatchError(old.co_qualname)
    product.setattr(function, "__code__", matches[0])


def _nested_code(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested_code(constant)
