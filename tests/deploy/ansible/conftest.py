"""Fixtures for the playbook tests: release archives, servers and a chain."""

import os
import platform
import re
import shutil
import sys
import tarfile
from pathlib import Path

import pytest

from tests.deploy.ansible.chain import HOME, Chain
from tests.deploy.ansible.sdk_chain import SdkChain
from tests.deploy.ansible.servers import why_unavailable
from tests.deploy.ansible.site import Site
from tests.deploy.ansible.terminal import Terminal
from tests.support.binaries import COMETBFT_0_38, Unavailable, binary
from tests.support.guard_records import SIGNERS
from tests.support.packaging.installation import REPOSITORY, run
from tests.support.releases import PREVIOUS


def require_python(version):
    """Skip the test unless the installer would find this Python on the servers."""
    if not any(Path(prefix, f"bin/python{version}").exists() for prefix in ("/usr", "/usr/local")):
        pytest.skip(f"the servers need Python {version} in /usr or /usr/local")


@pytest.fixture(scope="session")
def build_archive(tmp_path_factory):
    """Return a function that builds a commit for the servers' platform, or with `newer`, an empty commit after it."""
    if reason := why_unavailable():
        pytest.skip(f"no servers to deploy to: {reason}")
    cache = os.environ.get("CMKMS_TEST_CACHE", REPOSITORY / ".cache")
    variables = (f"PROCESSORS={platform.machine()}", f"CMKMS_TEST_CACHE={cache}")
    git = ("git", "-c", "user.name=tester", "-c", "user.email=tester@localhost", "-c", "commit.gpgsign=false")

    def build(commit="HEAD", *, newer=False):
        clone = tmp_path_factory.mktemp("clone")
        run("git", "clone", "--quiet", REPOSITORY, clone)
        run("git", "checkout", "--quiet", commit, cwd=clone)
        require_python((clone / ".python-version").read_text().strip())
        if newer:
            run(*git, "commit", "--quiet", "--allow-empty", "--message", "Next", cwd=clone)
        run("env", *variables, "release/build.sh", sys.executable, clone / "dist", cwd=clone)
        return next(clone.glob("dist/cmkms-*.tar.gz"))

    return build


@pytest.fixture(scope="session")
def archive(build_archive):
    return build_archive()


@pytest.fixture(scope="session")
def newer_archive(build_archive):
    return build_archive(newer=True)


@pytest.fixture(scope="session")
def released_archive(build_archive):
    return build_archive(PREVIOUS)


@pytest.fixture
def site(archive, tmp_path):
    with Site(tmp_path, archive) as site:
        yield site


@pytest.fixture
def chain(site):
    """A chain that has not started yet. The controller has a copy of our validator's key."""
    try:
        chain = Chain(site, binary(COMETBFT_0_38))
    except Unavailable as reason:
        pytest.skip(str(reason))
    (site.controller / site.variables["cmkms_key_file"]).write_text(chain.key)
    return chain


@pytest.fixture
def sdk_chain(request, site, tmp_path):
    """Like `chain`, but on the Cosmos SDK."""
    try:
        chain = SdkChain(site, tmp_path, **getattr(request, "param", {}))
    except Unavailable as reason:
        pytest.skip(str(reason))
    (site.controller / site.variables["cmkms_key_file"]).write_text(chain.key)
    return chain


@pytest.fixture(scope="session")
def build_tools(tmp_path_factory):
    """The packages that `make install` would download, other than the cached wheels. The servers are offline."""
    directory = tmp_path_factory.mktemp("downloads") / "packages"
    download = (sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--dest", directory)
    [pysyncobj] = re.findall(r"(?m)^pysyncobj==\S+", (REPOSITORY / "requirements/runtime.txt").read_text())
    run(*download, "--requirement", REPOSITORY / "requirements/build.txt")
    run(*download, "--no-binary", "pysyncobj", "--no-build-isolation", pysyncobj)
    return directory


@pytest.fixture
def operator(site, chain, build_tools, tmp_path):
    """The terminal of the node's user, who has a checkout in ~/cmkms."""
    terminal = Terminal(site["validator"], "cometbft")
    checkout = tmp_path / "checkout"
    run("git", "clone", "--quiet", REPOSITORY, checkout)
    for wheels in Path(os.environ.get("CMKMS_TEST_CACHE", REPOSITORY / ".cache")).glob("wheels-*"):
        shutil.copytree(wheels, checkout / ".cache" / wheels.name)
    shutil.copytree(checkout, terminal.path("cmkms"), symlinks=True)
    shutil.copytree(build_tools, terminal.path("packages"))
    terminal.path("/etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /home/cometbft/packages\n")
    terminal.run(f"sudo chown -R cometbft: . && ln -s {HOME} .gaia")
    terminal.profile = "PATH=~/.local/bin:$PATH"
    chain.start()
    chain.wait_for_vote()
    return terminal


@pytest.fixture
def offline(tmp_path):
    """A controller with a key file, no sentry, and an archive that has a version but nothing to install."""
    with tarfile.open(archive := tmp_path / "cmkms-1.tar.gz", "w:gz") as packed:
        packed.add(tmp_path, "cmkms-1", recursive=False)
    site = Site(tmp_path, archive)
    del site.variables["cmkms_rpc"]
    shutil.copy(SIGNERS / "priv_validator_key.json", site.controller)
    return site


@pytest.fixture
def bare_site(offline):
    """That controller with running servers, for the checks that precede the installation."""
    if reason := why_unavailable():
        pytest.skip(f"no servers to deploy to: {reason}")
    with offline:
        yield offline
