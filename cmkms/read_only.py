"""The commands that change nothing, and how they start quickly.

Such a command spends most of its time importing code that it never calls, so it treats every import as lazy. Daemons
and commands that change something do not, because they must not stop halfway to look for a module.
"""

import gc
import sys

READ_ONLY_COMMANDS = frozenset({
    "chain list", "cluster history", "cluster wait", "config check", "config show", "doctor", "explain", "guard show",
    "guard verify", "history", "identity show", "key check", "key show", "shares show", "state show", "status",
    "version",
    "kms-client decrypt", "kms-client get-pubkey", "kms-client history", "kms-client run", "kms-client watch",
    "kms-server check", "kms-server doctor", "kms-server status", "kms-server wait",
})  # fmt: skip

_LAZY_PACKAGES = sys.stdlib_module_names | {"cmkms", "typer"}
"""The packages whose own imports become lazy. Other libraries may rely on the side effects of theirs."""
_YOUNG_OBJECTS = 250_000
"""A garbage collection threshold that imports do not reach. The collector stays on for commands that wait."""


def only_reads(words: list[str]) -> bool:
    """Return whether a command line, without the program's name, runs a read-only command or asks for the help."""
    command = words[2:4] if words[:1] == ["--home"] else words[:2]
    first = command[0] if command else "--help"
    is_about_program = first in {"-h", "--help", "-V", "--version"}
    return is_about_program or first in READ_ONLY_COMMANDS or " ".join(command) in READ_ONLY_COMMANDS


def start_quickly() -> None:
    """Defer each import from now on until its name is used, and collect garbage rarely."""
    sys.set_lazy_imports_filter(_may_defer)
    sys.set_lazy_imports("all")
    gc.set_threshold(_YOUNG_OBJECTS)


def _may_defer(importer: str | None, _imported: str, _names: tuple[str, ...] | None) -> bool:
    # Generated protobuf modules import each other only to register their messages.
    return importer is not None and importer.partition(".")[0] in _LAZY_PACKAGES and not importer.endswith("_pb2")
