"""The lock files: every package is pinned by version and hash, consistently with pyproject.toml."""

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

REPOSITORY = Path(__file__).resolve().parents[3]
LOCKS = sorted((REPOSITORY / "requirements").glob("*.txt"))
PYPROJECT = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
BUILD_TOOLS = PYPROJECT["dependency-groups"]["build"] + PYPROJECT["build-system"]["requires"]


def entries(lock):
    """Return one line per package, with its requirement and hashes joined."""
    without_comments = re.sub(r"(?m)^\s*#.*\n", "", lock.read_text())
    return without_comments.replace("\\\n", "").splitlines()


def pins(name):
    lines = entries(REPOSITORY / "requirements" / f"{name}.txt")
    requirements = [Requirement(line.partition("--hash")[0].strip()) for line in lines]
    return {requirement.name: requirement for requirement in requirements}


def version(requirement):
    [specifier] = requirement.specifier
    assert specifier.operator == "=="
    return specifier.version


@pytest.mark.parametrize("lock", LOCKS, ids=lambda lock: lock.name)
def test_every_package_is_pinned_by_version_and_hash(lock):
    assert len(entries(lock)) > 0
    for entry in entries(lock):
        assert re.match(r"[a-z0-9-]+==[^ ]+ ", entry), entry
        assert re.search(r" --hash=sha256:[0-9a-f]{64}(\s|$)", entry), entry


@pytest.mark.parametrize(
    ("lock", "declared"),
    [
        ("runtime", PYPROJECT["project"]["dependencies"]),
        ("build", BUILD_TOOLS),
        ("dev", PYPROJECT["project"]["dependencies"] + BUILD_TOOLS),
        ("dev", [entry for entry in PYPROJECT["dependency-groups"]["dev"] if isinstance(entry, str)]),
    ],
)
def test_lock_satisfies_pyproject(lock, declared):
    for wanted in map(Requirement, declared):
        assert wanted.name in pins(lock), f"{wanted} is not in requirements/{lock}.txt: run make lock"
        assert wanted.specifier.contains(version(pins(lock)[wanted.name])), f"{wanted}: run make lock"


@pytest.mark.parametrize("base", ["runtime", "build"])
def test_dev_lock_pins_the_same_versions_as_other_locks(base):
    developers = pins("dev")
    for name, pin in pins(base).items():
        assert version(developers[name]) == version(pin), name


def test_pysyncobj_is_pinned_to_the_audited_source():
    # This is the hash of pysyncobj-0.3.17.tar.gz, the only file that the lock allows.
    [entry] = [line for line in entries(REPOSITORY / "requirements" / "runtime.txt") if line.startswith("pysyncobj==")]
    audited = "8aaef68141714d556173778a51bcc4e221b6fd4c971dc1240f3ab4c0d2dfe765"
    assert entry.split() == ["pysyncobj==0.3.17", f"--hash=sha256:{audited}"]
    assert "pysyncobj==0.3.17" in PYPROJECT["project"]["dependencies"]
