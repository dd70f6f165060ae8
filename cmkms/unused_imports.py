"""Keep libraries from loading the large parts of themselves that cmkms does not use.

A module can make some of its imports lazy by naming them in `__lazy_modules__`. We do that on the libraries' behalf.
Nothing is removed, so a wrong entry costs only a late import.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

_UNUSED = frozendict(
    # SSH key formats.
    cryptography={"cryptography.hazmat.primitives.serialization.ssh"},
    # OpenAPI, authentication and the validation of parameters.
    fastapi={
        "fastapi.encoders",
        "fastapi.openapi.docs",
        "fastapi.openapi.models",
        "fastapi.openapi.utils",
        "fastapi.param_functions",
        "fastapi.security.base",
        "fastapi.security.oauth2",
        "fastapi.sse",
    },
    # The output of its own command line.
    httpx={
        "pygments.lexers",
        "pygments.util",
        "rich.console",
        "rich.markup",
        "rich.progress",
        "rich.syntax",
        "rich.table",
    },
    # Worker threads, streaming and forms.
    starlette={"anyio", "anyio.abc", "anyio.to_thread", "starlette.formparsers"},
    # The command line and the process supervisors.
    uvicorn={"uvicorn.main"},
)
"""For each library, the modules that it should import only on first use."""


def defer_unused_imports() -> None:
    """Apply the table to the libraries that are imported from now on."""
    sys.meta_path.insert(0, _Finder)


class _Finder:
    """Finds a listed library's modules as Python would, but has `_Loader` run them."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if _library_of(name) not in _UNUSED:
            return None
        spec = PathFinder.find_spec(name, path, target)
        if spec and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__lazy_modules__"] = _UNUSED[_library_of(self.name)]
        super().exec_module(module)


def _library_of(module: str) -> str:
    return module.partition(".")[0]
