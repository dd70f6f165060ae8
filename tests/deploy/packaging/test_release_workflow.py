"""The GitHub workflows, and the scripts that the release workflow runs before and after the build.

`gh` and `buildah` are replaced by programs that record their arguments, so nothing is published.
"""

import hashlib
import os
import re
import shutil
import subprocess

import pytest
import yaml

from release.proof import COVERAGE
from tests.support.binaries import ACTIONLINT, binary_or_skip
from tests.support.packaging.installation import REPOSITORY, run
from tests.support.packaging.small_repository import SmallRepository
from tests.support.timeouts import within

WORKFLOWS = REPOSITORY / ".github" / "workflows"
DIGEST = f"sha256:{'1' * 64}"


def script(path, *arguments, programs=None):
    """Run a script, with the directory `programs` prepended to PATH, and return the result."""
    environment = os.environ | ({"PATH": f"{programs}:{os.environ['PATH']}"} if programs else {})
    how = {"env": environment, "stdin": subprocess.DEVNULL, "timeout": within(10)}
    return subprocess.run([path, *arguments], capture_output=True, text=True, check=False, **how)


def recorder(path, then):
    """Create a program that logs its arguments and then runs the shell command `then`. Return the log's path."""
    path.write_text(f'#!/bin/sh\necho "$*" >>"$0.log"\n{then}\n')
    path.chmod(0o755)
    return path.with_suffix(".log")


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.skipif(shutil.which("shellcheck") is None, reason="actionlint ignores `run` steps without `shellcheck`")
def test_actionlint_accepts_the_workflows():
    assert run(binary_or_skip(ACTIONLINT), *WORKFLOWS.iterdir(), cwd=REPOSITORY) == ""


def test_files_that_workflows_name_exist():
    text = "".join(path.read_text() for path in WORKFLOWS.iterdir())
    named = set(re.findall(r"(?:release|tests|\.ci)/[\w/.]+\w", text))
    assert {".ci/run", ".ci/extended", "release/check.sh", "tests/support/binaries.py"} <= named
    assert [name for name in named if not (REPOSITORY / name).exists()] == []


def test_nothing_gets_write_access_before_the_tag_tests_and_build_have_passed():
    workflow = yaml.safe_load((WORKFLOWS / "release.yml").read_text())
    jobs = workflow["jobs"]
    assert workflow["permissions"] == {}
    assert list(jobs) == ["check", "test", "extended", "test-all", "build", "image", "publish"]
    assert [job.get("needs") for job in jobs.values()] == [None, *list(jobs)[:-1]]
    assert [name for name, job in jobs.items() if "write" in job["permissions"].values()] == ["image", "publish"]


def test_extended_checks_run_on_a_schedule_and_before_a_release():
    workflow = yaml.safe_load((WORKFLOWS / "extended.yml").read_text())
    assert {"schedule", "workflow_call"} <= workflow[True].keys()  # YAML 1.1 reads the key `on` as a Boolean.
    assert workflow["jobs"]["slice"]["steps"][-1] == {"run": '.ci/extended "$GITHUB_RUN_NUMBER"'}
    job = yaml.safe_load((WORKFLOWS / "release.yml").read_text())["jobs"]["extended"]
    assert job["uses"] == "./.github/workflows/extended.yml"
    assert "if" not in job


def test_release_runs_every_test_as_root_with_the_full_history():
    job = yaml.safe_load((WORKFLOWS / "release.yml").read_text())["jobs"]["test-all"]
    checkout, *_, tests = job["steps"]
    assert checkout["with"]["fetch-depth"] == 0
    assert tests == {"run": 'sudo -E env "PATH=$PATH" make test-all'}
    assert not {"if", "continue-on-error"} & job.keys()


@pytest.mark.parametrize("version", ["1.2.3", "1.2.3rc1"])
def test_matching_tag_is_accepted_in_a_shallow_checkout(version, tmp_path):
    repository = SmallRepository(tmp_path / "repository", version)
    repository.git("tag", "--annotate", "--message=Release", f"v{version}")
    repository.git("clone", "--quiet", "--depth=1", f"--branch=v{version}", repository.path.as_uri(), tmp_path / "ci")
    checked = script(tmp_path / "ci/release/check.sh", f"v{version}")
    assert (checked.returncode, checked.stderr) == (0, "")


@pytest.mark.parametrize(
    ("declared", "tag", "reason"),
    [
        ("1.2.3", "v1.2.4", "says 1.2.3, not 1.2.4"),
        ("1.2.3.dev1", "v1.2.3", "says 1.2.3.dev1+g"),
        ("1.2.3-rc1", "v1.2.3-rc1", "is not a release tag"),
    ],
)
def test_tag_that_does_not_match_the_version_is_refused(declared, tag, reason, tmp_path):
    SmallRepository(tmp_path, declared)
    refused = script(tmp_path / "release/check.sh", tag)
    assert (refused.returncode, reason in refused.stderr) == (1, True), refused.stderr


@pytest.mark.parametrize("changelog", ["## [1.2.3rc1]\n\nAlmost.\n", "## [1.2.3]\n\n## [1.2.2]\n\nOld.\n"])
def test_tag_is_refused_if_its_changelog_section_is_missing_or_empty(changelog, tmp_path):
    repository = SmallRepository(tmp_path, "1.2.3")
    repository.write("CHANGELOG.md", changelog)
    repository.commit()
    refused = script(tmp_path / "release/check.sh", "v1.2.3")
    assert (refused.returncode, "has no section [1.2.3]" in refused.stderr) == (1, True), refused.stderr


MODEL = "docs/design/spec/results.json"
CORE = "docs/design/proof/core.json"
FUZZING = "docs/design/proof/fuzzing.json"


@pytest.mark.parametrize(
    ("changed", "stale"),
    [
        ("cmkms/core/guard/decide.py", COVERAGE.keys() - {MODEL}),
        ("cmkms/signing/signer.py", COVERAGE.keys() - {MODEL, CORE}),
        ("requirements/runtime.txt", COVERAGE.keys() - {MODEL, CORE}),
        ("cmkms/secrets/client.py", {FUZZING}),
        ("docs/design/spec/quorum.pml", {MODEL}),
        ("docs/design/proof/soak.json", {"docs/design/proof/soak.json"}),
        ("docs/SAFETY.md", set()),
    ],
)
def test_tag_is_refused_if_a_result_is_older_than_the_code_that_it_covers(changed, stale, tmp_path):
    repository = SmallRepository(tmp_path, "1.2.3")
    repository.write(changed, "changed")
    repository.commit()
    checked = script(tmp_path / "release/check.sh", "v1.2.3")
    assert {result for result in COVERAGE if result in checked.stderr} == stale
    assert checked.returncode == bool(stale)


def test_tag_is_refused_if_a_result_is_missing(tmp_path):
    repository = SmallRepository(tmp_path, "1.2.3")
    (tmp_path / FUZZING).unlink()
    repository.commit()
    refused = script(tmp_path / "release/check.sh", "v1.2.3")
    assert (refused.returncode, FUZZING in refused.stderr) == (1, True), refused.stderr


def test_setting_the_version_keeps_the_results_current(tmp_path):
    repository = SmallRepository(tmp_path, "1.2.3.dev1")
    repository.write("cmkms/__init__.py", '__version__ = "0.0.1"\n')
    repository.commit()
    checked = script(tmp_path / "release/check.sh", "v0.0.1")
    assert (checked.returncode, checked.stderr) == (0, "")


def test_tag_on_another_commit_is_refused(tmp_path):
    repository = SmallRepository(tmp_path, "1.2.3")
    repository.git("tag", "v1.2.3")
    repository.commit()
    refused = script(tmp_path / "release/check.sh", "v1.2.3")
    assert (refused.returncode, "already exists on another commit" in refused.stderr) == (1, True), refused.stderr


def test_image_is_pushed_under_a_lowercase_name_and_its_digest_is_reported(tmp_path):
    repository = SmallRepository(tmp_path / "repository", "1.2.3")
    log = recorder(tmp_path / "buildah", f'echo progress; [ "$1" != push ] || printf {DIGEST} >"$3"')
    pushed = script(repository.path / "release/image.sh", "localhost/Owner/CMKMS", programs=tmp_path)
    assert (pushed.returncode, pushed.stdout) == (0, f"name=localhost/owner/cmkms\ndigest={DIGEST}\n")
    build, push = log.read_text().splitlines()
    assert "--build-arg VERSION=1.2.3 --tag localhost/owner/cmkms:1.2.3 " in build
    assert push.endswith(" localhost/owner/cmkms:1.2.3")


@pytest.fixture
def dist(tmp_path):
    files = {"NOTES.md": b"New.\n", "cmkms.tar.gz": b"archive"}
    sums = "".join(f"{hashlib.sha256(data).hexdigest()}  {name}\n" for name, data in files.items())
    (tmp_path / "dist").mkdir()
    for name, data in (files | {"SHA256SUMS": sums.encode()}).items():
        (tmp_path / "dist" / name).write_bytes(data)
    return tmp_path / "dist"


@pytest.mark.parametrize(("tag", "is_prerelease"), [("v1.2.3", False), ("v1.2.3rc1", True), ("v1.2.3a10", True)])
def test_release_is_created_with_every_file_and_marked_if_it_is_a_prerelease(tag, is_prerelease, dist, tmp_path):
    log = recorder(tmp_path / "gh", "cat")
    published = script(REPOSITORY / "release/publish.sh", tag, dist, f"cmkms@{DIGEST}", programs=tmp_path)
    assert (published.returncode, published.stdout) == (0, f"New.\n\nContainer image: `cmkms@{DIGEST}`\n")
    arguments = log.read_text().split()
    assert arguments[:3] == ["release", "create", tag]
    assert set(map(str, dist.iterdir())) <= set(arguments)
    assert ("--prerelease" in arguments) == is_prerelease


def test_file_that_does_not_match_its_checksum_is_not_published(dist, tmp_path):
    log = recorder(tmp_path / "gh", "cat")
    (dist / "cmkms.tar.gz").write_bytes(b"truncated")
    refused = script(REPOSITORY / "release/publish.sh", "v1.2.3", dist, "cmkms", programs=tmp_path)
    assert (refused.returncode, log.exists()) == (1, False)
