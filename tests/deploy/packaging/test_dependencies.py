"""Every package that cmkms imports is declared, and has an upper bound unless we use only its documented API."""

import ast
import inspect
import pkgutil
import sys
import tomllib
from importlib import import_module
from importlib.metadata import packages_distributions

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import cmkms
from tests.support.packaging.installation import REPOSITORY

DOCUMENTED_SUBMODULES = (
    "botocore.config",
    "botocore.loaders",
    "botocore.session",
    "cryptography.exceptions",
    "cryptography.hazmat.primitives",
    "cryptography.x509",
    "fastapi.responses",
    "msgspec.json",
    "msgspec.msgpack",
    "msgspec.structs",
    "prometheus_client.registry",
    "starlette.applications",
    "starlette.exceptions",
    "starlette.requests",
    "starlette.responses",
    "starlette.routing",
    "starlette.types",
    "urllib3.connection",
    "urllib3.exceptions",
)
"""Add a module only if the package's own documentation covers what we import from it."""


def is_third_party(module):
    return module.partition(".")[0] not in {"cmkms", *sys.stdlib_module_names}


def is_private(name):
    return name.startswith("_") and not name.endswith("__")


def is_documented(module, name):
    if any(map(is_private, [*module.split("."), name])):
        return False
    return "." not in module or any(f"{module}.".startswith(f"{known}.") for known in DOCUMENTED_SUBMODULES)


def has_upper_bound(requirement):
    return any(specifier.operator in {"<", "=="} for specifier in requirement.specifier)


@pytest.fixture(scope="module")
def declared():
    """The runtime requirements, including extras, keyed by each top-level module that they provide."""
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    requirements = {canonicalize_name(item.name): item for group in groups for item in map(Requirement, group)}
    return {
        module: requirements[name]
        for module, distributions in packages_distributions().items()
        for name in map(canonicalize_name, distributions)
        if name in requirements
    }


@pytest.fixture(scope="module")
def unbounded(declared):
    return {module for module, requirement in declared.items() if not has_upper_bound(requirement)}


@pytest.fixture(scope="module")
def imports():
    """Every third-party import in cmkms as `(module, name)`. The name is empty for `import module`."""
    found = set()
    for path in (REPOSITORY / "cmkms").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                found |= {(alias.name, "") for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and not node.level:
                found |= {(node.module, alias.name) for alias in node.names}
    return {(module, name) for module, name in found if is_third_party(module)}


def test_every_imported_package_is_declared(imports, declared):
    assert {module.partition(".")[0] for module, _ in imports} - declared.keys() == set()


def test_undocumented_imports_have_an_upper_bound(imports, unbounded):
    undocumented = [(module, name) for module, name in imports if not is_documented(module, name)]
    assert [(module, name) for module, name in undocumented if module.partition(".")[0] in unbounded] == []


def test_overrides_of_private_methods_have_an_upper_bound(unbounded):
    modules = [import_module(module.name) for module in pkgutil.walk_packages(cmkms.__path__, "cmkms.")]
    classes = {cls for module in modules for _, cls in inspect.getmembers(module, inspect.isclass)}
    overrides = [
        f"{cls.__qualname__}.{name}"
        for cls in classes
        if cls.__module__.startswith("cmkms.")
        for name, value in vars(cls).items()
        if inspect.isfunction(value) and is_private(name)
        for base in cls.__mro__
        if name in vars(base) and base.__module__.partition(".")[0] in unbounded
    ]
    assert overrides == []
