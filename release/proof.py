#!/usr/bin/env python3
"""Check that every published result was obtained on the code in this tree, and list those that need a new run.

Each result records a digest of the code that it covers. A release runs this check. CI does not, because the campaigns
take hours and almost every change would fail it.
"""

import hashlib
import re
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]

# Glob patterns. One that starts with "!" excludes the files that the earlier ones matched.
_PACKAGE: Final = ("cmkms/**/*.py", "requirements/runtime.txt")
_SIGNER: Final = (*_PACKAGE, "!cmkms/**/secrets/**/*.py")
_CORE: Final = ("cmkms/core/**/*.py",)
_MODEL: Final = ("docs/design/spec/*.pml", "tests/sim/spec/cases.py")

COVERAGE: Final = {
    "docs/design/proof/core.json": _CORE,
    "docs/design/proof/failover.json": _SIGNER,
    "docs/design/proof/fuzzing.json": _PACKAGE,
    "docs/design/proof/kills.json": _SIGNER,
    "docs/design/proof/latency.json": _SIGNER,
    "docs/design/proof/liveness.json": _SIGNER,
    "docs/design/proof/mutations.json": _SIGNER,
    "docs/design/proof/outages.json": _SIGNER,
    "docs/design/proof/power.json": _SIGNER,
    "docs/design/proof/power_comparison.json": _SIGNER,
    "docs/design/proof/precommits.json": _SIGNER,
    "docs/design/proof/relay.json": _SIGNER,
    "docs/design/proof/roster.json": _SIGNER,
    "docs/design/proof/siege.json": _SIGNER,
    "docs/design/proof/simulation.json": _SIGNER,
    "docs/design/proof/soak.json": _SIGNER,
    "docs/design/proof/verification.json": _SIGNER,
    "docs/design/spec/results.json": _MODEL,
}
"""Each published result, and the files that it makes a claim about."""

_VERSION: Final = re.compile(rb"(?m)^__version__ = .*$")
"""Left out of the digest, because the commit that prepares a release changes it."""


def digest(patterns: tuple[str, ...], root: Path = ROOT) -> str:
    """Return a digest of the names and contents of the files that match the patterns."""
    files: set[Path] = set()
    for pattern in patterns:
        matches = set(root.glob(pattern.removeprefix("!")))
        files = files - matches if pattern.startswith("!") else files | matches
    whole = hashlib.sha256()
    for name in sorted(file.relative_to(root).as_posix() for file in files):
        content = _VERSION.sub(b"", (root / name).read_bytes())
        whole.update(f"{hashlib.sha256(content).hexdigest()}  {name}\n".encode())
    return f"sha256:{whole.hexdigest()}"


def is_current(result: str, root: Path = ROOT) -> bool:
    """Return True if the result exists and names the digest that the code it covers has now."""
    file = root / result
    return file.is_file() and digest(COVERAGE[result], root) in file.read_text(encoding="utf-8")


if __name__ == "__main__":
    stale = [result for result in COVERAGE if not is_current(result)]
    for result in stale:
        print(f"{result} is missing, or older than the code that it covers", file=sys.stderr)
    sys.exit(1 if stale else 0)
