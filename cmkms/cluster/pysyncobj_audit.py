"""Check that the installed pysyncobj is the audited version, because `raft.py` depends on its private names."""

import hashlib
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from cmkms.core.errors import OperatorError

AUDITED_VERSION: Final = "0.3.17"
AUDITED_SHA256: Final = "db2a77da4e2ac7e51143a5b97c230f46014ebf314fcbeabe6012723962438a5a"
"""The `source_digest` of the audited version. Review the diff before changing it, and update docs/design/adr/0009."""


_INSTALL: Final = f"install exactly pysyncobj=={AUDITED_VERSION} (pip install --force-reinstall from the lock file)"


def source_digest(package: Path) -> str:
    """Return the SHA-256 of the name, length and contents of every `.py` file under `package`, sorted by name."""
    digest = hashlib.sha256()
    for path in sorted(package.rglob("*.py")):
        content = path.read_bytes()
        digest.update(f"{path.relative_to(package).as_posix()}\0{len(content)}\0".encode())
        digest.update(content)
    return digest.hexdigest()


def check_audited() -> None:
    """Raise `OperatorError` unless the audited version of pysyncobj is installed."""
    spec = find_spec("pysyncobj")
    if spec is None or spec.origin is None:
        raise OperatorError(f"pysyncobj is not installed; {_INSTALL}")
    package = Path(spec.origin).parent
    if source_digest(package) != AUDITED_SHA256:
        raise OperatorError(
            f"the pysyncobj in {package} is not the version that cmkms was developed and tested with; {_INSTALL}"
        )
