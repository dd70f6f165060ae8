"""The version that a build gets from release/version.py, in its metadata and in `cmkms version`."""

import shutil
import sys
import zipfile

import pytest

from tests.support.packaging.installation import REPOSITORY, run
from tests.support.packaging.small_repository import SmallRepository

UV = (sys.executable, "-m", "uv")


@pytest.fixture
def development(tmp_path):
    return SmallRepository(tmp_path / "repository", "1.2.3.dev1")


@pytest.fixture
def release(tmp_path):
    return SmallRepository(tmp_path / "repository", "1.2.3")


def version_of(tree, *variables):
    return run("env", *variables, sys.executable, "-S", tree / "release" / "version.py").strip()


def test_development_build_counts_commits_and_names_the_last(development):
    development.commit()
    assert version_of(development.path) == f"1.2.3.dev2+g{development.head()}"


def test_shallow_clone_names_the_commit_without_a_count(development, tmp_path):
    development.commit()
    development.git("clone", "--quiet", "--depth=1", development.path.as_uri(), tmp_path / "shallow")
    assert version_of(tmp_path / "shallow") == f"1.2.3.dev0+g{development.head()}"


def test_only_changes_to_the_package_make_a_build_dirty(release):
    release.write("notes.txt", "")
    assert version_of(release.path) == "1.2.3"
    release.write("cmkms/new.py", "")
    assert version_of(release.path) == f"1.2.3+g{release.head()}.dirty"


def test_commit_after_the_tag_does_not_pass_for_the_release(release):
    release.git("tag", "--annotate", "--message=Release", "v1.2.3")
    assert version_of(release.path) == "1.2.3"
    release.commit()
    assert version_of(release.path) == f"1.2.3+g{release.head()}"


def test_tree_without_history_ignores_the_enclosing_repository(development):
    inner = development.path / "vendor"
    shutil.copytree(development.path, inner, ignore=shutil.ignore_patterns(".git"))
    assert version_of(inner) == "1.2.3.dev1"


def test_declared_version_is_used_if_git_is_not_installed(development):
    assert version_of(development.path, "PATH=/nowhere") == "1.2.3.dev1"


def test_wheel_built_from_an_sdist_keeps_the_commit(development, tmp_path):
    expected = f"1.2.3.dev1+g{development.head()}"
    build = (sys.executable, "-m", "hatchling", "build", "--directory", tmp_path, "--target")
    run(*build, "sdist", cwd=development.path)
    assert development.git("status", "--porcelain") == ""
    run("tar", "-xf", f"cmkms-{expected}.tar.gz", cwd=tmp_path)
    run(*build, "wheel", cwd=tmp_path / f"cmkms-{expected}")
    with zipfile.ZipFile(tmp_path / f"cmkms-{expected}-py3-none-any.whl") as wheel:
        assert wheel.read("cmkms/__init__.py").decode() == f'__version__ = "{expected}"\n'


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("installer", "source"),
    [((*UV, "tool"), "git+file://{}"), ((*UV, "tool", "run", "pipx==1.21.8"), "{}")],
    ids=["uv from a URL", "pipx from a path"],
)
def test_one_line_install_names_the_commit(installer, source, tmp_path):
    """This test needs the package index."""
    clone = tmp_path / "clone"
    commands = tmp_path / "bin"
    run("git", "clone", "--quiet", REPOSITORY, clone)
    places = {"UV_TOOL_BIN_DIR": commands, "UV_TOOL_DIR": tmp_path / "tools", "UV_CACHE_DIR": tmp_path / "cache"}
    places |= {"PIPX_BIN_DIR": commands, "PIPX_HOME": tmp_path / "pipx", "PIPX_MAN_DIR": tmp_path / "man"}
    variables = [f"{name}={value}" for name, value in places.items()]
    run("env", *variables, f"UV_PYTHON={sys.executable}", *installer, "install", source.format(clone))
    assert run(commands / "cmkms", "version").startswith(f"cmkms {version_of(clone)} (")
