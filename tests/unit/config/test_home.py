"""The home directory: its layout, permission checks on secret files, and atomic, durable writes."""

import errno
import grp
import os
import resource
import signal
import struct
import subprocess
import sys
import time
from itertools import chain
from pathlib import Path
from shlex import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cmkms.config.home import Home, check_private_dir, read_secret
from cmkms.core.errors import DiskError, SecretFileError
from cmkms.core.files import make_private_dir, write_durably
from tests.support.strategies import characters

MAX_BYTES = 100
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")

chain_ids = st.text(characters, min_size=1, max_size=50).filter(lambda text: len(text.encode()) <= 50)


@pytest.fixture
def directory(tmp_path):
    private = tmp_path / "priv"
    private.mkdir(mode=0o700)
    return private


@pytest.fixture
def secret(directory):
    path = directory / "secret"
    path.write_bytes(b"hush")
    path.chmod(0o600)
    return path


def refused(path, why):
    with pytest.raises(SecretFileError, match=why):
        read_secret(path, MAX_BYTES)


class TestLayout:
    @pytest.mark.parametrize(
        ("chain_id", "name"),
        [(".", "%."), ("..", "%.."), ("../../etc", "..%2F..%2Fetc"), ("%..", "%25.."), ("ü", "%C3%BC")],
    )
    def test_chain_id_cannot_escape_the_data_directory(self, chain_id, name):
        assert Home(Path("/h")).guard_file(chain_id) == Path("/h/data") / name / "guard"

    @given(chain_ids)
    def test_any_chain_id_maps_to_one_valid_path_component(self, chain_id):
        name = Home(Path("/h")).chain_dir(chain_id).name
        assert Home(Path("/h")).chain_dir(chain_id).parent == Path("/h/data")
        assert "/" not in name
        assert name not in {"", ".", ".."}
        assert len(name.encode()) < 255

    @given(chain_ids, chain_ids)
    def test_two_chains_never_share_a_directory(self, one, other):
        same = Home(Path("/h")).chain_dir(one) == Home(Path("/h")).chain_dir(other)
        assert same == (one == other)


class TestReadSecret:
    @pytest.mark.parametrize("mode", [0o640, 0o604, 0o620, 0o602, 0o610, 0o601, 0o644, 0o666])
    def test_file_accessible_to_others_is_refused_with_chmod_command(self, secret, mode):
        secret.chmod(mode)
        refused(secret, f"mode 0{mode:o}.*run: chmod 600 {quote(str(secret))}")

    @pytest.mark.parametrize("mode", [0o770, 0o707, 0o720])
    def test_directory_writable_by_others_is_refused(self, secret, mode):
        secret.parent.chmod(mode)
        refused(secret, f"run: chmod go-w {secret.parent}$")

    def test_sticky_directory_is_allowed_for_a_secret_but_not_a_home(self, secret):
        secret.parent.chmod(0o1777)
        assert read_secret(secret, MAX_BYTES) == b"hush"
        with pytest.raises(SecretFileError, match="a home needs a private directory"):
            check_private_dir(secret.parent)

    def test_symlink_is_refused(self, secret):
        link = secret.with_name("link")
        link.symlink_to(secret)
        refused(link, "is a symbolic link")

    def test_fifo_is_refused_without_blocking(self, directory):
        os.mkfifo(directory / "fifo", 0o600)
        refused(directory / "fifo", "not a regular file")

    @as_root
    def test_file_of_another_user_is_refused(self, secret):
        os.chown(secret, 12345, -1)
        refused(secret, r"is owned by user 12345.*#12345")


@as_root
class TestKubernetesVolumes:
    """Volumes as the kubelet prepares them (pkg/volume/volume_linux.go, and `AtomicWriter` for a Secret)."""

    GROUP = 65532

    @pytest.fixture(autouse=True)
    def pod(self, monkeypatch):
        monkeypatch.setattr(os, "getgroups", lambda: [self.GROUP])

    def fs_group(self, path, group=GROUP):
        for file in (path, *path.rglob("*")):
            os.chown(file, -1, group, follow_symlinks=False)
            if not file.is_symlink():
                file.chmod(file.stat().st_mode | (0o2770 if file.is_dir() else 0o660))

    def secret_volume(self, path):
        version = path / "..2026_12_20_11_00_00.1"
        version.mkdir(parents=True)
        (version / "key").write_bytes(b"hush")
        (version / "key").chmod(0o400)
        (path / "..data").symlink_to(version.name)
        (path / "key").symlink_to("..data/key")
        self.fs_group(path)
        path.chmod(0o3777)
        return path / "key"

    def test_volume_with_fs_group_counts_as_private(self, secret):
        self.fs_group(secret.parent)
        assert secret.stat().st_mode & 0o777 == 0o660
        assert read_secret(secret, MAX_BYTES) == b"hush"
        check_private_dir(secret.parent)

    def test_group_access_without_setgid_is_refused(self, secret):
        os.chown(secret, -1, self.GROUP)
        os.chown(secret.parent, -1, self.GROUP)
        secret.chmod(0o660)
        refused(secret, "mode 0660")

    def test_access_for_others_is_refused(self, secret):
        self.fs_group(secret.parent)
        secret.chmod(0o664)
        refused(secret, "mode 0664")

    @pytest.mark.parametrize("group", ["games", "nogroup"])
    def test_group_with_other_users_is_refused(self, secret, group, monkeypatch):
        gid = grp.getgrnam(group).gr_gid
        monkeypatch.setattr(os, "getgroups", lambda: [gid])
        self.fs_group(secret.parent, gid)
        refused(secret, "could replace the secrets in it")

    def test_acl_entry_for_another_user_is_refused(self, secret):
        self.fs_group(secret.parent)
        let_in(secret, user=5)
        refused(secret, "accessible to group or others")

    def test_symlinks_of_a_secret_volume_are_followed(self, tmp_path):
        assert read_secret(self.secret_volume(tmp_path / "volume"), MAX_BYTES) == b"hush"

    def test_other_symlinks_are_not_followed(self, tmp_path, secret):
        key = self.secret_volume(tmp_path / "volume")
        key.unlink()
        key.symlink_to(secret)
        refused(key, "is a symbolic link")

    def test_symlinks_of_another_user_are_not_followed(self, tmp_path):
        key = self.secret_volume(tmp_path / "volume")
        os.chown(key.parent / "..data", 12345, -1, follow_symlinks=False)
        refused(key, "is a symbolic link")


def let_in(path, user, group=0):
    """Set an ACL that lets `user` read and gives the file's group the permissions `group`."""
    # acl(5) entries for owner, user, group, mask and others, each as (tag, permissions, ID).
    none = 2**32 - 1
    acl = [(0x01, 6, none), (0x02, 4, user), (0x04, group, none), (0x10, 4, none), (0x20, 0, none)]
    os.setxattr(path, "system.posix_acl_access", struct.pack("<I" + "HHI" * 5, 2, *chain.from_iterable(acl)))


@as_root
class TestExternallyManagedSecrets:
    """Secrets whose mode is set by another program: systemd credentials and files mounted into a container."""

    def test_systemd_credential_is_readable_by_the_service_user(self, secret, monkeypatch):
        monkeypatch.setattr(os, "geteuid", lambda: 12345)
        let_in(secret, user=12345)
        assert secret.stat().st_mode & 0o777 == 0o640
        assert read_secret(secret, MAX_BYTES) == b"hush"

    def test_group_readable_credential_is_refused(self, secret, monkeypatch):
        monkeypatch.setattr(os, "geteuid", lambda: 12345)
        let_in(secret, user=12345, group=4)
        refused(secret, "accessible to group or others")


class TestWriteDurably:
    def test_replaced_file_gets_private_mode(self, secret):
        secret.chmod(0o644)
        write_durably(secret, b"new")
        assert secret.read_bytes() == b"new"
        assert secret.stat().st_mode & 0o777 == 0o600

    def test_failed_write_keeps_the_old_file(self, secret):
        soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (1000, hard))  # simulates a full disk
        try:
            with pytest.raises(DiskError, match=os.strerror(errno.EFBIG)):
                write_durably(secret, b"x" * 5000)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        assert secret.read_bytes() == b"hush"
        assert list(secret.parent.iterdir()) == [secret]

    def test_file_is_synced_before_rename_and_directory_after(self, directory, monkeypatch):
        seen = []
        real_fsync = os.fsync

        def fsync(descriptor):
            target = Path(f"/proc/self/fd/{descriptor}").readlink()
            state = "named" if (directory / "file").exists() else "unnamed"
            seen.append(f"{'directory' if target == directory else 'content'} {state}")
            real_fsync(descriptor)

        monkeypatch.setattr(os, "fsync", fsync)
        write_durably(directory / "file", b"content")
        assert seen == ["content unnamed", "directory named"]

    def test_killed_writer_leaves_a_complete_file(self, directory):
        path = directory / "file"
        versions = {bytes([byte]) * 50_000 for byte in b"ab"}
        script = (
            "import itertools, pathlib, sys; from cmkms.core.files import write_durably\n"
            "for byte in itertools.cycle(b'ab'): write_durably(pathlib.Path(sys.argv[1]), bytes([byte]) * 50_000)"
        )
        for attempt in range(5):
            path.unlink(missing_ok=True)
            writer = subprocess.Popen([sys.executable, "-c", script, path])
            deadline = time.monotonic() + 20
            while not path.exists() and time.monotonic() < deadline:
                time.sleep(0.001)
            time.sleep(0.003 * attempt)
            writer.send_signal(signal.SIGKILL)
            writer.wait()
            assert path.read_bytes() in versions


class TestMakePrivateDir:
    def test_existing_directory_is_not_changed(self, directory):
        directory.chmod(0o750)
        assert not make_private_dir(directory)
        assert directory.stat().st_mode & 0o777 == 0o750
