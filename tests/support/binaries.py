"""Build pinned Go programs, such as CometBFT, on demand into a cache, and locate other prebuilt programs there.

The Cosmos SDK and gno.land nodes and tmkms take minutes to build, so tests never do that. Run this module to build the
programs named on the command line, or all of them.

Versions are identified by tag only, because v0.40.0 reports itself as 0.39.0. If Go or its module proxy is unavailable,
`Unavailable` is raised with the reason. Any other build failure is an error.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

# The cache has one directory per program and tag. This variable overrides its location.
_CACHE_VARIABLE = "CMKMS_TEST_CACHE"
_DEFAULT_CACHE = Path(__file__).resolve().parents[2] / ".cache" / "go-bin"

# An uncached build of v0.40.0 takes about two minutes on two cores, and the Cosmos SDK takes five.
_BUILD_SECONDS = 1200
_MINID_SOURCE = Path(__file__).parents[1] / "chain" / "minid"

# Output from `go` that indicates a toolchain or network problem rather than a broken build.
_ENVIRONMENT_AT_FAULT = (
    "connection refused",
    "connection reset",
    "dial tcp",
    "go.mod requires go >=",
    "i/o timeout",
    "module lookup disabled",
    "no such host",
    "requires go >=",
    "tls:",
)


@dataclass(frozen=True, slots=True)
class Program:
    """The main package `cmd/NAME` of a Go module, at a specific tag."""

    name: str
    tag: str
    module: str = "github.com/cometbft/cometbft"

    def __str__(self):
        return f"{self.name}@{self.tag}"

    @property
    def install(self):
        """The install command. It always names a tag, because CometBFT's retracted v1.0.1 sorts above every v0."""
        return f"go install {self.module}/cmd/{self}"

    def build(self, target):
        """Build the executable into the directory `target`."""
        _go(self, *self.install.split()[1:], target=target)


@dataclass(frozen=True, slots=True)
class Chain(Program):
    """A full chain's node, which the tests never build."""

    install = "make chains"


@dataclass(frozen=True, slots=True)
class Minid(Chain):
    """Our minimal Cosmos SDK chain. Its tag is a hash of its source."""

    def build(self, target):
        _go(self, "install", "-C", _MINID_SOURCE, "-ldflags=-s -w", ".", target=target)


@dataclass(frozen=True, slots=True)
class Gnoland(Chain):
    """The gno.land node. It loads its standard library from source, so a copy is kept next to it in `root`."""

    def build(self, target):
        module = "github.com/gnolang/gno"
        _go(self, "install", f"{module}/gno.land/cmd/{self}", target=target)
        source = Path(_go(self, "list", "-m", "-f", "{{.Dir}}", f"{module}@{self.tag}", target=target).strip())
        (target / "root" / "examples").mkdir(parents=True)
        shutil.copytree(source / "gnovm" / "stdlibs", target / "root" / "gnovm" / "stdlibs")
        subprocess.run(["chmod", "-R", "u+w", target], check=True)


@dataclass(frozen=True, slots=True)
class Crate(Program):
    """A program from crates.io, built with the `softsign` feature. The tests never build it."""

    @property
    def install(self):
        """The command that installs it where the tests expect it, which takes about 15 minutes."""
        return f".venv/bin/python -m tests.support.binaries {self.name}"

    def build(self, target):
        options = ("--version", self.tag, "--features", "softsign", "--locked", "--root", target)
        subprocess.run(["cargo", "install", self.name, *options], check=True)


COMETBFT_0_38 = Program("cometbft", "v0.38.27")
COMETBFT_0_40 = Program("cometbft", "v0.40.1")
COMETBFT_1 = Program("cometbft", "v1.0.1")
NODES = (COMETBFT_0_38, COMETBFT_0_40)
REFERENCE_SIGNER = Program("priv_val_server", "v0.38.27")
TMKMS = Crate("tmkms", "0.15.0")
_MINID_FILES = b"".join((_MINID_SOURCE / name).read_bytes() for name in ("go.mod", "go.sum", "main.go"))
MINID = Minid("minid", hashlib.sha256(_MINID_FILES).hexdigest()[:12])
GNOLAND = Gnoland("gnoland", "v1.7.1")
# Later versions of the server embed a web interface that is not in the module, so `go install` cannot build them.
ALERTMANAGER = Program("alertmanager", "v0.31.1", "github.com/prometheus/alertmanager")
AMTOOL = Program("amtool", ALERTMANAGER.tag, ALERTMANAGER.module)
ACTIONLINT = Program("actionlint", "v1.7.12", "github.com/rhysd/actionlint")


class Unavailable(Exception):  # noqa: N818 - a property of the host, not an error
    """This host cannot provide the program. The message gives the reason."""


def binary(program):
    """Return the path of the executable, building it if necessary.

    Raises:
        Unavailable: If it cannot be built on this host, or must be built in advance.
        RuntimeError: If the build fails.
    """
    if built(program):
        return _path(program)
    if isinstance(program, Crate | Chain):
        raise Unavailable(f"{program} is not here: run `{program.install}`")
    return build(program)


def binary_or_skip(program):
    """Return the path of the executable, or skip the test with the reason that it is unavailable."""
    try:
        return binary(program)
    except Unavailable as reason:
        pytest.skip(str(reason))


def build(program):
    """Build the program unless it is in the cache, and return the path of its executable."""
    with _only_one_builder(program):
        if not built(program):  # Another test run may have built it in the meantime.
            _build(program)
    return _path(program)


def built(program):
    """Return whether the executable exists."""
    return os.access(_path(program), os.X_OK)


def _cache():
    named = os.environ.get(_CACHE_VARIABLE)
    return Path(named) if named else _DEFAULT_CACHE


def _path(program):
    return _cache() / str(program) / ("bin" if isinstance(program, Crate) else "") / program.name


@contextmanager
def _only_one_builder(program):
    """Lock the build, so that a concurrent test run in this checkout waits for it."""
    cache = _cache()
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / f"{program}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _build(program):
    with tempfile.TemporaryDirectory(dir=_cache(), prefix=f"{program}.") as scratch:
        (target := Path(scratch) / "built").mkdir()
        program.build(target)
        # The rename is atomic, so a partially built executable is never visible.
        target.replace(_cache() / str(program))


def _go(program, *arguments, target):
    if (go := shutil.which("go")) is None:
        raise Unavailable(f"{program} cannot be built: no `go` on PATH")
    # GOFLAGS, GOPROXY and GOTOOLCHAIN come from the environment.
    environment = {**os.environ, "CGO_ENABLED": "0", "GOBIN": str(target)}
    try:
        done = subprocess.run(
            [go, *arguments], env=environment, capture_output=True, text=True, timeout=_BUILD_SECONDS, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise Unavailable(f"{program} was not built within {_BUILD_SECONDS} s") from error
    if done.returncode != 0:
        raise _failure(program, done.stderr)
    return done.stdout


def _failure(program, stderr):
    said = stderr.strip()
    last_line = said.splitlines()[-1] if said else "nothing"
    if any(phrase in said for phrase in _ENVIRONMENT_AT_FAULT):
        return Unavailable(f"{program} cannot be built here: {last_line}")
    return RuntimeError(f"{program} could not be built:\n{said}")


if __name__ == "__main__":
    for pinned in [value for value in globals().values() if isinstance(value, Program)]:
        if (pinned.name in sys.argv[1:] or not sys.argv[1:]) and not built(pinned):
            print(f"Building {pinned} ...", flush=True)  # noqa: T201
            build(pinned)
