"""Release tooling: preconditions, signatures, the installer, the Debian package and offline installation."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.packaging.machine import LIMIT_SECONDS, Machine, why_not_here
from tests.support.packaging.small_repository import certify

REPOSITORY = Path(__file__).resolve().parents[3]
VERSION = "9.8.7"
BUILD_LIMIT_SECONDS = 900
PUB_KEY = "11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo="
PIN = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"
WITHOUT_PAIRING_LIBRARY = """
import platform, sys
platform.machine = lambda: "aarch64"
sys.modules["py_arkworks_bls12381"] = None
"""

slow = [pytest.mark.slow, pytest.mark.timeout(BUILD_LIMIT_SECONDS)]
on_a_machine = pytest.mark.skipif(bool(why_not_here()), reason=f"no machine to install on: {why_not_here()}")


def run(*command, cwd, **how):
    how |= {"cwd": cwd, "stdin": subprocess.DEVNULL}
    return subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False, **how)


def make(checkout, *arguments):
    # Reuse the download cache, which also holds the node binaries.
    cache = {"CMKMS_TEST_CACHE": str(REPOSITORY / ".cache")} | os.environ
    return run("release/make.sh", sys.executable, *arguments, cwd=checkout, timeout=BUILD_LIMIT_SECONDS, env=cache)


class Checkout:
    """A clone of this repository that is ready to release `VERSION` with a throwaway signing key."""

    def __init__(self, folder):
        self.path = folder / "clone"
        self.key = folder / "key"
        self.dist = folder / "dist"
        run("git", "clone", "--quiet", REPOSITORY, self.path, cwd=folder)
        for name, value in (("user.name", "tester"), ("user.email", "tester@localhost"), ("commit.gpgsign", "false")):
            run("git", "config", name, value, cwd=self.path)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key, cwd=folder)
        self.edit("cmkms/__init__.py", r'(__version__ = ").*"', rf'\g<1>{VERSION}"')
        self.edit("CHANGELOG.md", r"(?m)^(?=## )", f"## [{VERSION}] - 2026-12-24\n\nAll of it.\n\n")
        signer = f'release namespaces="cmkms,git" {self.key.with_suffix(".pub").read_text()}'
        self.edit("release/allowed_signers", r"\Z", signer)
        certify(self.path)  # Between releases, the real results are usually stale.
        self.commit()

    def edit(self, name, pattern, new):
        path = self.path / name
        path.write_text(re.sub(pattern, new, path.read_text(), count=1))

    def commit(self):
        run("git", "add", "--all", cwd=self.path)
        run("git", "commit", "--quiet", "--message", "Ready", cwd=self.path)

    def release(self):
        return make(self.path, self.dist, VERSION, self.key)


@pytest.mark.parametrize(
    ("file", "pattern", "new", "committed", "why"),
    [
        ("README.md", r"\Z", "more", False, "has uncommitted changes"),
        ("cmkms/core/key.py", r"\Z", "pass", True, "docs/design/proof/soak.json is missing, or older than the code"),
        ("release/allowed_signers", r"(?m)^release namespaces=.*", "", True, "is not in release/allowed_signers"),
    ],
)
def test_release_is_refused_if_a_precondition_fails(tmp_path, file, pattern, new, committed, why):
    checkout = Checkout(tmp_path)
    checkout.edit(file, pattern, new)
    if committed:
        checkout.commit()
    refused = checkout.release()
    assert (refused.returncode, why in refused.stderr) == (1, True), refused.stderr
    assert not checkout.dist.exists()


@pytest.mark.slow
def test_release_that_is_already_tagged_gets_a_signature_and_keeps_its_tag(tmp_path):
    checkout = Checkout(tmp_path)
    # Stand in for the long build, with an archive that holds only what the SBOM is generated from.
    (tmp_path / f"cmkms-{VERSION}").mkdir()
    (tmp_path / f"cmkms-{VERSION}" / "requirements.txt").write_text(f"cmkms=={VERSION}\n")
    build = f'#!/bin/sh\nmkdir "$2" && tar -C {tmp_path} -czf "$2/cmkms-{VERSION}.tar.gz" cmkms-{VERSION}\n'
    (checkout.path / "release" / "build.sh").write_text(build)
    checkout.commit()
    run("git", "tag", "--no-sign", f"v{VERSION}", cwd=checkout.path)
    done = checkout.release()
    assert done.returncode == 0, done.stderr
    assert verified(checkout, (checkout.dist / "SHA256SUMS").read_bytes())
    assert run("git", "cat-file", "-t", f"v{VERSION}", cwd=checkout.path).stdout == "commit\n"


def test_failed_build_reports_error_and_leaves_no_output(tmp_path):
    ended = run("release/build.sh", "/bin/false", tmp_path / "dist", cwd=REPOSITORY)
    assert (ended.returncode, "and nothing was built; run the same command again" in ended.stderr) == (1, True)
    assert not (tmp_path / "dist").exists()


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    checkout = Checkout(tmp_path_factory.mktemp("release"))
    done = checkout.release()
    assert done.returncode == 0, done.stderr
    return checkout


def verified(checkout, sums):
    signers = ("-f", checkout.path / "release/allowed_signers", "-I", "release", "-n", "cmkms")
    command = ("ssh-keygen", "-Y", "verify", *signers, "-s", "SHA256SUMS.sig")
    return subprocess.run(command, cwd=checkout.dist, input=sums, capture_output=True, check=False).returncode == 0


class TestReleaseArtifacts:
    pytestmark = slow

    def test_signature_covers_every_file(self, released):
        sums = (released.dist / "SHA256SUMS").read_bytes()
        assert verified(released, sums)
        assert not verified(released, sums.replace(b"0", b"1", 1))
        assert run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=released.dist).returncode == 0
        unsigned = {path.name for path in released.dist.iterdir()} - {
            line.split()[1].decode() for line in sums.splitlines()
        }
        assert unsigned == {"SHA256SUMS", "SHA256SUMS.sig"}

    def test_wheel_is_the_one_in_the_archive(self, released, archive):
        name = f"cmkms-{VERSION}-py3-none-any.whl"
        assert (released.dist / name).read_bytes() == (archive / "wheels" / name).read_bytes()

    def test_signature_also_covers_what_the_workflow_builds_from_the_tag(self, released, tmp_path):
        run("git", "clone", "--quiet", "--depth=1", f"--branch=v{VERSION}", released.path.as_uri(), "ci", cwd=tmp_path)
        built = make(tmp_path / "ci", tmp_path / "dist")
        assert built.returncode == 0, built.stderr
        assert verified(released, (tmp_path / "dist" / "SHA256SUMS").read_bytes())

    def test_tag_is_signed(self, released):
        signers = "gpg.ssh.allowedSignersFile=release/allowed_signers"
        assert run("git", "-c", signers, "verify-tag", f"v{VERSION}", cwd=released.path).returncode == 0

    def test_sbom_and_release_notes_are_generated(self, released):
        listed = json.loads((released.dist / f"cmkms-{VERSION}.cdx.json").read_text())["components"]
        assert {"cmkms", "cryptography", "pysyncobj"} <= {component["name"] for component in listed}
        assert (released.dist / "NOTES.md").read_text().startswith("\nAll of it.\n")

    def test_only_arm64_goes_without_the_pairing_library(self, archive):
        [wheel] = archive.glob("wheels/py_arkworks_bls12381-*")
        assert wheel.name.endswith("x86_64.whl")
        conditional = re.findall(r"(?m)^(\S+)==\S+ ; (.*) \\$", (archive / "requirements.txt").read_text())
        assert conditional == [("py_arkworks_bls12381", "platform_machine != 'aarch64'")]

    def test_archive_contains_every_page_that_messages_refer_to(self, archive):
        named = set(
            re.findall(r"docs/[A-Z]+\.md", "".join(file.read_text() for file in (REPOSITORY / "cmkms").rglob("*.py")))
        )
        assert len(named) > 3
        assert [name for name in named if not (archive / name).is_file()] == []


@pytest.fixture
def archive(released, tmp_path):
    """The unpacked release archive."""
    run("tar", "-xf", released.dist / f"cmkms-{VERSION}.tar.gz", cwd=tmp_path)
    return tmp_path / f"cmkms-{VERSION}"


def machine(folder):
    (folder / "disk").mkdir()
    return Machine(folder / "machine", {"/var/lib/cmkms": folder / "disk"})


def lay_home(host):
    """Install a standalone replica's home in /var/lib/cmkms, as root would."""
    node = ("--validator-addr", "tcp://127.0.0.1:26659", "--chain-id", "test-1")
    for words in (("init", "--standalone", *node), ("key", "generate")):
        host.run(sys.executable, "-m", "cmkms", *words, "--home", "/root/home")
    host.run("cp", "-r", "/root/home/.", "/var/lib/cmkms")


def as_service(host, *words):
    return host.run("runuser", "-u", "cmkms", "--", "cmkms", *words, "--home", "/var/lib/cmkms")


def begin(host):
    as_service(host, "cluster", "activate", "--never-signed", "--yes")
    assert "can sign: test-1" in as_service(host, "cluster", "wait")


def test_installer_prints_help():
    shown = run(REPOSITORY / "release" / "install.sh", "--help", cwd=REPOSITORY)
    assert (shown.returncode, shown.stderr) == (0, "")
    assert "install.sh --upgrade" in shown.stdout


@pytest.mark.parametrize("word", ["upgrade", "--upgarde"])
def test_mistyped_upgrade_flag_is_not_treated_as_install_directory(tmp_path, word):
    refused = run(REPOSITORY / "release" / "install.sh", word, cwd=tmp_path)
    assert refused.returncode == 1
    assert "usage: install.sh [" in refused.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.fixture
def script(tmp_path):
    """The installer, in a stub release whose program is assumed to be installed already."""
    shutil.copytree(REPOSITORY / "configs", tmp_path / "configs")
    for name in ("wheels/cmkms-1-py3-none-any.whl", "requirements.txt"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    return shutil.copy(REPOSITORY / "release" / "install.sh", tmp_path)


def test_installer_does_not_install_over_the_unpacked_archive(script, tmp_path):
    (tmp_path / "program-1").symlink_to(tmp_path)
    refused = run(script, "program", cwd=tmp_path)
    assert (refused.returncode, "where the archive is unpacked" in refused.stderr) == (1, True), refused.stderr


def install_this(host):
    """Make this checkout appear to be an installed release on the host."""
    host.share(sys.executable, REPOSITORY / "cmkms")
    host.run("mkdir", "-p", "/opt/cmkms-1/bin")
    host.write("/opt/cmkms-1/bin/cmkms", f'#!/bin/sh\nPYTHONPATH={REPOSITORY} exec {sys.executable} -m cmkms "$@"\n')
    host.run("chmod", "+x", "/opt/cmkms-1/bin/cmkms")
    host.run("touch", "/opt/cmkms-1/requirements.txt")


@on_a_machine
def test_installer_leaves_another_cmkms_binary_in_place(script, tmp_path):
    """The Go CometKMS may still be signing on that host."""
    with machine(tmp_path) as host:
        # Simulate an existing installation.
        host.run("mkdir", "-p", "/opt/cmkms-1/bin")
        host.run("cp", "/bin/true", "/opt/cmkms-1/bin/cmkms")
        host.run("touch", "/opt/cmkms-1/requirements.txt")
        host.write("/usr/local/bin/cmkms", "another")
        assert "/usr/local/bin/cmkms is a different program and was left in place" in host.run(script)
        assert host.run("cat", "/usr/local/bin/cmkms") == "another"
        host.write("/etc/systemd/system/cmkms.service", "ExecStart=/usr/local/bin/cmkms start\n")
        assert "starts a different program" in host.run(script, check=False)


JOINING_COMMAND = """#!/bin/sh
[ "$1" != version ] || exit 0
[ "$1" != start ] || exec sleep 300
[ "$5" != invalid ] || { echo "not an invitation" >&2 && exit 2; }
touch "$3/config.toml"
echo "$(id -un) ran: $*"
"""
JOINED = "cmkms ran: init --home /var/lib/cmkms --join invitation --id kms-1\n"


@pytest.fixture
def joiner(tmp_path):
    """A host whose installed program only reports how it was called."""
    with machine(tmp_path) as host:
        host.run("mkdir", "-p", "/opt/cmkms-1/bin")
        host.write("/opt/cmkms-1/bin/cmkms", JOINING_COMMAND)
        host.run("chmod", "+x", "/opt/cmkms-1/bin/cmkms")
        host.run("touch", "/opt/cmkms-1/requirements.txt")
        yield host


def is_started(host):
    return "cmkms.pid" in host.run("ls", "/run")


@on_a_machine
class TestJoining:
    def test_replica_starts_once_and_init_has_the_last_word(self, script, joiner):
        assert joiner.run(script, "--join", "invitation", "--id", "kms-1") == JOINED
        pid = joiner.run("cat", "/run/cmkms.pid")
        joiner.run("install", "-D", "/dev/null", "/var/lib/cmkms/data/@lock")
        assert joiner.run(script, "--join", "invitation", "--id", "kms-1") == JOINED
        assert joiner.run("cat", "/run/cmkms.pid") == pid
        joiner.run("systemctl", "stop", "cmkms")
        joiner.run(script, "--join", "invitation")
        assert is_started(joiner)

    def test_rejected_invitation_starts_nothing(self, script, joiner):
        assert joiner.run("sh", "-c", '! "$0" --join invalid', script) == "not an invitation\n"
        assert not is_started(joiner)

    def test_member_is_not_started(self, script, joiner):
        joiner.run("install", "-D", "/dev/null", "/var/lib/cmkms/priv/born/test-1")
        said = joiner.run(script, "--join", "invitation", "--id", "kms-1")
        assert ("not started" in said, said.endswith(JOINED), is_started(joiner)) == (True, True, False)

    def test_plain_installation_suggests_joining(self, script, joiner):
        assert "sudo /opt/cmkms/install.sh --join INVITATION" in joiner.run(script)


@on_a_machine
class TestServiceForExistingHome:
    @pytest.fixture(autouse=True)
    def _home(self, joiner):
        joiner.run("install", "-D", "/dev/null", "/srv/first/config.toml")

    def test_activated_replica_is_not_started(self, script, joiner):
        joiner.run("install", "-D", "/dev/null", "/srv/first/priv/born/test-1")
        assert "was not started" in joiner.run(script, "--service", "/srv/first")
        assert not is_started(joiner)

    @pytest.mark.parametrize("arguments", [("--service", "/srv/second"), ("--join", "invitation")])
    def test_service_is_not_taken_from_its_replica(self, script, joiner, arguments):
        joiner.run(script, "--service", "/srv/first")
        joiner.run("install", "-D", "/dev/null", "/srv/second/config.toml")
        assert "belongs to the replica in /srv/first" in joiner.run("sh", "-c", '! "$@"', "-", script, *arguments)

    @pytest.mark.parametrize(("home", "reason"), [("/srv", "no config.toml"), ("/srv/a b", "cannot name this path")])
    def test_unusable_home_is_refused(self, script, joiner, home, reason):
        joiner.run("install", "-D", "/dev/null", "/srv/a b/config.toml")
        assert reason in joiner.run("sh", "-c", '! "$@"', "-", script, "--service", home)


def run_in_a_terminal(host, *command):
    """Run a command on a pseudo-terminal that declines any prompt, and return its exit status and its warnings."""
    keyboard, terminal = os.openpty()
    os.write(keyboard, b"n\n")
    try:
        streams = {"stdin": terminal, "stdout": terminal, "stderr": subprocess.PIPE}
        done = subprocess.run(host.words(*command), text=True, timeout=LIMIT_SECONDS, check=False, **streams)
    finally:
        os.close(keyboard)
        os.close(terminal)
    return done.returncode, done.stderr


@pytest.mark.slow
@on_a_machine
def test_installer_warns_without_a_prompt_about_a_replica_that_dials_a_node_directly(script, tmp_path):
    with machine(tmp_path) as host:
        install_this(host)
        lay_home(host)
        code, said = run_in_a_terminal(host, script)
        assert (code, host.run("ls", "/run").count("cmkms.pid")) == (0, 1)
        assert "while another signer serves the node at tcp://127.0.0.1:26659." in said


@pytest.mark.slow
@on_a_machine
def test_installer_warns_without_a_prompt_about_a_relay_that_could_displace_a_signer(script, tmp_path):
    settings = ("--node", "tcp://127.0.0.1:26659", "--listen", "127.0.0.1:9440", "--pub-key", PUB_KEY, "--replica", PIN)
    with machine(tmp_path) as host:
        install_this(host)
        host.run("useradd", "--system", "validator")
        code, said = run_in_a_terminal(host, script, "--relay", "validator", *settings)
        assert (code, host.run("ls", "/run").count("cmkms-relay.pid")) == (0, 1)
        assert "if another signer still serves the node" in said
        assert "expected 64 hex digits" in host.run(script, "--relay", "validator", "--replica", "x", check=False)


@pytest.mark.slow
@on_a_machine
def test_installer_sets_up_and_restarts_a_relay(script, tmp_path):
    reported = ("--node", "unix:///run/privval.sock", "--listen", "10.0.0.20:9440", "--pub-key", PUB_KEY)
    with machine(tmp_path) as host:
        install_this(host)
        host.run("useradd", "--system", "validator")
        assert "no such user" in host.run(script, "--relay", "nosuch", *reported, check=False)
        said = host.run(script, "--relay", "validator", *reported, "--replica", f"a#{PIN}")
        assert re.search(r'validator_addr = "tcp://[0-9a-f]{40}@10.0.0.20:9440"', said)
        assert host.run("stat", "-c", "%U", "/var/lib/cmkms-relay/identity_key.json") == "validator\n"
        first = host.run("cat", "/run/cmkms-relay.pid")
        assert host.run("ps", "-o", "user=", "-p", first.strip()) == "validator\n"
        # This is how the relay is restarted after an upgrade.
        host.run(script, "--relay")
        assert host.run("cat", "/run/cmkms-relay.pid") != first
        host.run("systemctl", "stop", "cmkms-relay")


@pytest.mark.slow
@on_a_machine
def test_installer_sets_up_and_upgrades_a_key_server(script, tmp_path):
    with machine(tmp_path) as host:
        install_this(host)
        install = script, "--kms-server", "1", "http://127.0.0.1:8000"
        assert "has no recovery key of its own" in host.run(*install)  # This host's disk is an overlay.
        said = host.run(*install, CMKMS_ALLOW_UNSAFE_DISK="true")
        assert "/var/lib/kms-server-recovery/recovery-1.key. Move that file offline" in said
        host.write("/etc/kms-server/kms.toml", re.search(r"(?s)\[\[operator\]\].*?public_key.*?\n", said)[0])
        host.run("systemctl", "enable", "--now", "kms-server")
        wait = ("cmkms", "kms-server", "wait", "--config", "/etc/kms-server/kms.toml", "--timeout", "60")
        assert host.run(*wait) == "All key servers have a share.\n"
        first = host.run("cat", "/run/kms-server.pid")
        config = host.run("cat", "/etc/kms-server/kms.toml")
        host.write("/etc/kms-server/kms.toml", f'{config}[[release]]\napp_id = "shop"\nimage_digest = "one"\n')
        refusal = host.run("sh", "-c", f"! {script} --upgrade 2>&1")
        assert ("cmkms kms-client migrate" in refusal, host.run("cat", "/run/kms-server.pid")) == (True, first)
        host.write("/etc/kms-server/kms.toml", config)
        assert host.run(script, "--upgrade").endswith("All key servers have a share.\n")
        assert host.run("cat", "/run/kms-server.pid") != first
        host.run("systemctl", "stop", "kms-server")


def install_this_without_pairing_library(host):
    """Make this checkout appear to be installed on arm64, beside an older release that is in use."""
    install_this(host)
    program = host.run("cat", "/opt/cmkms-1/bin/cmkms")
    host.write("/opt/cmkms-1/bin/cmkms", program.replace("PYTHONPATH=", "PYTHONPATH=/opt/arm64:"))
    host.run("mkdir", "/opt/arm64", "/opt/cmkms-0")
    host.write("/opt/arm64/sitecustomize.py", WITHOUT_PAIRING_LIBRARY)
    host.run("ln", "-s", "/opt/cmkms-0", "/opt/cmkms")


@on_a_machine
@pytest.mark.parametrize(
    "arguments",
    [(), ("--upgrade",), ("--relay", "root"), ("--kms-server", "1", "http://127.0.0.1:8000"), ("/opt/cmkms",)],
    ids=["plain", "upgrade", "relay", "kms-server", "directory"],
)
def test_installer_keeps_the_link_if_a_key_server_would_not_start(script, tmp_path, arguments):
    with machine(tmp_path) as host:
        install_this_without_pairing_library(host)
        host.run("systemctl", "enable", "kms-server")
        refusal = host.run("sh", "-c", '! "$@"', "-", script, *arguments)
        assert "pip install -r /dev/stdin" in refusal
        assert "a key server would not start" in refusal
        assert host.run("readlink", "/opt/cmkms") == "/opt/cmkms-0\n"


@on_a_machine
def test_installer_needs_no_pairing_library_on_a_host_without_a_key_server(script, tmp_path):
    with machine(tmp_path) as host:
        install_this_without_pairing_library(host)
        host.run(script)
        assert host.run("readlink", "/opt/cmkms") == "/opt/cmkms-1\n"


@on_a_machine
class TestInstallation:
    pytestmark = slow

    def test_offline_install_yields_a_replica_that_can_sign(self, archive, tmp_path):
        with machine(tmp_path) as host:
            assert "copy this replica's home to /var/lib/cmkms" in host.run(archive / "install.sh")
            lay_home(host)
            host.run(archive / "install.sh")
            begin(host)

    def test_guard_survives_upgrade_and_purge_of_debian_package(self, released, tmp_path):
        package = released.dist / f"cmkms_{VERSION}_all.deb"
        with machine(tmp_path) as host:
            lay_home(host)
            install = ("dpkg", "--force-depends", "--install", package)
            host.run(*install)
            begin(host)
            first = host.run("cat", "/run/cmkms.pid")
            host.run(*install)
            assert host.run("cat", "/run/cmkms.pid") != first
            as_service(host, "cluster", "wait")
            host.run("systemctl", "stop", "cmkms")
            guard = (tmp_path / "disk" / "data" / "test-1" / "guard").read_bytes()
            assert "was not started or restarted" in host.run(*install)
            assert "Keeping /var/lib/cmkms" in host.run("dpkg", "--purge", "cmkms")
            assert host.run("sh", "-c", "ls -d /opt/cmkms* || true").startswith("ls: cannot access")
            assert (tmp_path / "disk" / "data" / "test-1" / "guard").read_bytes() == guard

    def test_tampered_wheel_is_rejected_and_old_install_is_kept(self, archive, tmp_path):
        folder = tmp_path / "program"
        folder.symlink_to("before")
        [wheel] = archive.glob("wheels/cmkms-*.whl")
        wheel.write_bytes(wheel.read_bytes() + b"\0")
        refused = run(archive / "install.sh", folder, cwd=tmp_path)
        assert refused.returncode != 0
        assert "DO NOT MATCH THE HASHES" in refused.stderr
        assert folder.readlink() == Path("before")
