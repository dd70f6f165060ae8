"""Build pinned versions of CometBFT's programs with Go on demand, and cache them.

Nothing is installed outside the cache directory.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

__all__ = ["COMETBFT", "PRIV_VAL_SERVER", "NotBuiltError", "build", "cached"]

COMETBFT: Final = "cometbft@v0.38.27"
PRIV_VAL_SERVER: Final = "priv_val_server@v0.38.27"

_PACKAGES: Final = "github.com/cometbft/cometbft/cmd/"
_CACHE: Final = Path(os.environ.get("CMKMS_TEST_CACHE") or Path(__file__).resolve().parents[1] / ".cache" / "go-bin")
"""The cache, with one directory per program and version. The real-node tests share it."""

_BUILD_SECONDS: Final = 900
"""Build timeout. A cold build takes a minute or two on a small machine."""


class NotBuiltError(RuntimeError):
    """The program is not cached and cannot be built. The message explains why and what to do."""


def cached(program: str) -> Path | None:
    """Return the cached executable for `name@version`, if there is one."""
    path = _CACHE / program / program.partition("@")[0]
    return path if os.access(path, os.X_OK) else None


def build(program: str) -> Path:
    """Return the executable for `name@version`, building it with `go install` if it is not cached.

    Raises:
        NotBuiltError: If Go is not installed or the build fails.
    """
    ready = cached(program)
    if ready is not None:
        return ready
    go = shutil.which("go")
    if go is None:
        raise NotBuiltError(
            f"building {program} requires Go, but there is no `go` on PATH; see https://go.dev/doc/install"
        )
    _CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=_CACHE, prefix=f"{program}.") as scratch:
        command = [go, "install", _PACKAGES + program]
        environment = {**os.environ, "CGO_ENABLED": "0", "GOBIN": scratch}
        try:
            done = subprocess.run(
                command, env=environment, capture_output=True, text=True, timeout=_BUILD_SECONDS, check=False
            )
        except subprocess.TimeoutExpired as error:
            raise NotBuiltError(f"`{' '.join(command)}` timed out after {_BUILD_SECONDS} s") from error
        if done.returncode:
            raise NotBuiltError(f"`{' '.join(command)}` failed:\n{done.stderr.strip()}")
        target = _CACHE / program / program.partition("@")[0]
        target.parent.mkdir(exist_ok=True)
        (Path(scratch) / target.name).replace(target)
    return target
