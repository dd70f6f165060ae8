"""Advice for an installation that lacks a library of the `secrets` extra.

Every command names the running interpreter. The `pip` on the PATH may belong to another environment, where it would
look for cmkms itself on the package index.
"""

import platform
import shlex
import sys
from importlib.util import find_spec
from typing import Final

from cmkms.core.errors import OperatorError

_PAIRING_MODULE: Final = "py_arkworks_bls12381"
_PAIRING_SOURCE: Final = (
    "py-arkworks-bls12381==0.5.0 --hash=sha256:dbb69715cd86cbf9c76f484610453d2b0f2b6593ece686a3851bb813343fd3d6"
)
"""The source distribution in requirements/runtime.txt. There is no arm64 wheel, so the extra omits it there."""
_MODULES: Final = ("certifi", "dotenv", "httpx", "jwt", _PAIRING_MODULE)


def require_secrets_extra() -> None:
    """Raise `OperatorError` if a library is missing. A command that imports lazily might notice too late, or never."""
    for name in _MODULES:
        if find_spec(name) is None:
            raise missing_dependency(name)


def missing_dependency(name: str) -> OperatorError:
    """Return the error for a module that `kms-server` or `kms-client` cannot import, with the command to install it."""
    python = shlex.quote(sys.executable)
    # Neither the container image nor an environment that uv created has pip.
    bootstrap = "" if find_spec("pip") else f"{python} -m ensurepip && "
    install = f"{python} -m pip install"
    if name == _PAIRING_MODULE and platform.machine() == "aarch64":
        # pip accepts a hash only in a requirements file.
        build = f"echo '{_PAIRING_SOURCE}' | {install} -r /dev/stdin"
        return OperatorError(
            f"{name} is not installed, because it has no arm64 wheel. Signing does not need it. To build it, install "
            f"Rust and a C compiler, and run this as the owner of the installation: {bootstrap}{build}"
        )
    return OperatorError(f"{name} is not installed; run {bootstrap}{install} 'cmkms[secrets]'")
