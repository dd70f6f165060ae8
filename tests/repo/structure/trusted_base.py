"""Find the code outside the core that the guarantee depends on, starting from the tables in ARCHITECTURE.

Running this module lists that code with its size. It follows every function, constant and method of `self` that a
trusted function uses. It cannot follow a call to another object, so such a method has to be listed.
"""

import ast
import re
from collections import defaultdict
from functools import cache
from typing import NamedTuple

from tests.support.markdown import repository

PACKAGE = repository() / "cmkms"
_FUNCTION = ast.FunctionDef | ast.AsyncFunctionDef
_CODE = re.compile(r"`([^`]+)`")


class Place(NamedTuple):
    """A function, method, class or constant. `file` is relative to `cmkms/`."""

    file: str
    name: str


@cache
def section():
    page = (repository() / "docs/design/ARCHITECTURE.md").read_text()
    return page.split("### The trusted base\n")[1].split("\n### ")[0]


def _rows(header):
    """Return the names in backticks in each cell of the table whose first column has this header."""
    table = section().split(f"\n| {header} |")[1].split("\n\n")[0]
    return [[_CODE.findall(cell) for cell in row.split("|")[1:-1]] for row in table.splitlines()[2:]]


def listed():
    """Return where an auditor starts to read. A row that names no function stands for its whole file."""
    rows = _rows("File")
    return {Place(file, name) for (file,), names, *_ in rows for name in names or definitions(file)}


def skipped():
    """Return the functions that a listed one uses, but that cannot affect the guarantee."""
    return {Place(file, name) for (file,), _, names, *_ in _rows("File") for name in names}


def uncounted_paths():
    return tuple(path for paths, *_ in _rows("Path") for path in paths)


@cache
def parse(file):
    return ast.parse((PACKAGE / file).read_text())


@cache
def definitions(file):
    """Return the statements that define each name in a module, including the names of methods."""
    found = defaultdict(list)
    for statement in parse(file).body:
        if isinstance(statement, ast.AnnAssign):
            found[statement.target.id].append(statement)
        elif isinstance(statement, _FUNCTION | ast.ClassDef):
            found[statement.name].append(statement)
        if isinstance(statement, ast.ClassDef):
            for method in (member for member in statement.body if isinstance(member, _FUNCTION)):
                found[f"{statement.name}.{method.name}"].append(method)
    return dict(found)


def _imported(path, name):
    """Return the place of a name that is imported from `path`. A module's place has no name."""
    if (PACKAGE / path / f"{name}.py").exists():
        return Place(f"{path}/{name}.py", "")
    return Place(f"{path}/__init__.py" if (PACKAGE / path).is_dir() else f"{path}.py", name)


@cache
def _imports(file):
    """Return the place that each name comes from, if the module imports it from cmkms."""
    found = {}
    for statement in ast.walk(parse(file)):
        if isinstance(statement, ast.ImportFrom) and statement.module.startswith("cmkms."):
            path = statement.module.removeprefix("cmkms.").replace(".", "/")
            for alias in statement.names:
                found[alias.asname or alias.name] = _imported(path, alias.name)
    return found


def _expressions(node):
    """Yield the nodes below this one, except for those in type annotations."""
    yield node
    for field, value in ast.iter_fields(node):
        if field not in {"annotation", "returns"}:
            for child in value if isinstance(value, list) else [value]:
                if isinstance(child, ast.AST):
                    yield from _expressions(child)


def _used_by(place):
    known = definitions(place.file)
    imports = _imports(place.file)
    owner = place.name.partition(".")[0]
    for node in (node for statement in known.get(place.name, ()) for node in _expressions(statement)):
        match node:
            case ast.Attribute(value=ast.Name(id="self"), attr=name) if f"{owner}.{name}" in known:
                yield Place(place.file, f"{owner}.{name}")
            case ast.Name(id=name) if name in known:
                yield Place(place.file, name)
            case ast.Attribute(value=ast.Name(id=module), attr=name) if module in imports and not imports[module].name:
                yield Place(imports[module].file, name)
            case ast.Name(id=name) if name in imports and imports[name].name:
                yield imports[name]


def _is_class(place):
    return any(isinstance(statement, ast.ClassDef) for statement in definitions(place.file).get(place.name, ()))


@cache
def trusted():
    """Return the listed places, and everything that they use outside the core and the uncounted paths."""
    found = set()
    pending = list(listed())
    ignored = skipped()
    uncounted = ("core/", *uncounted_paths())
    while pending:
        place = pending.pop()
        if place not in found:
            found.add(place)
            used = (other for other in _used_by(place) if other not in ignored and not _is_class(other))
            pending += [other for other in used if other.file == place.file or not other.file.startswith(uncounted)]
    return found


def lines_of(places):
    """Return the numbers of the lines that define these places, by file. Blank lines are left out."""
    found = defaultdict(set)
    for file, name in places:
        text = (PACKAGE / file).read_text().splitlines()
        for statement in definitions(file).get(name, ()):
            span = range(statement.lineno, statement.end_lineno + 1)
            found[file].update(number for number in span if text[number - 1].strip())
    return dict(found)


def size():
    return sum(map(len, lines_of(trusted()).values()))


if __name__ == "__main__":
    for path, numbers in sorted(lines_of(trusted()).items()):
        used_names = sorted(place.name for place in trusted() if place.file == path)
        print(f"{len(numbers):5} {path}: {', '.join(used_names)}")  # noqa: T201 - command-line output
    print(f"{size():5} in total")  # noqa: T201 - command-line output
