"""A git repository with the real release tooling and an almost empty package, which is quick to commit and build."""

import shutil

from release.proof import COVERAGE, digest
from tests.support.packaging.installation import REPOSITORY, run


def certify(root):
    """Replace the published results under `root` with files that pass for current ones."""
    for result, patterns in COVERAGE.items():
        (root / result).parent.mkdir(parents=True, exist_ok=True)
        (root / result).write_text(digest(patterns, root))


class SmallRepository:
    """A repository at `path` whose only commit declares `version` and has a changelog section for it."""

    def __init__(self, path, version):
        self.path = path
        shutil.copytree(REPOSITORY / "release", path / "release", ignore=shutil.ignore_patterns("__pycache__"))
        for name in (".gitignore", "LICENSE", "README.md", "pyproject.toml"):
            shutil.copy(REPOSITORY / name, path)
        (path / "cmkms").mkdir()
        self.write("cmkms/__init__.py", f'__version__ = "{version}"\n')
        self.write("CHANGELOG.md", f"## [Unreleased]\n\n## [{version}] - 2026-12-24\n\nNew.\n\n## [0.0.1]\n\nOld.\n")
        certify(path)
        self.git("init", "--quiet")
        self.commit()

    def write(self, name, text):
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)

    def git(self, *arguments):
        settings = ("user.name=tester", "user.email=tester@localhost", "commit.gpgsign=false", "tag.gpgsign=false")
        return run(
            "git", *(word for setting in settings for word in ("-c", setting)), *arguments, cwd=self.path
        ).strip()

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "--quiet", "--allow-empty", "--message", "Change")

    def head(self):
        """Return the current commit as a version abbreviates it."""
        return self.git("rev-parse", "HEAD")[:8]
