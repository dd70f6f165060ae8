"""Run every command in the operator guide and the developer guide as written, in new accounts on three hosts."""

import os
import re
import shutil
import subprocess
import sys
import textwrap
import tomllib
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.machines import machines, why_none
from tests.support.packaging.machine import Machine, why_not_here
from tests.support.timeouts import wait_until

REPOSITORY = Path(__file__).resolve().parents[3]
GUIDES = REPOSITORY / "docs" / "secrets"
OBSTACLE = why_none() or why_not_here() or ("" if shutil.which("sudo") else "needs sudo")
ACCOUNT = {"user": "4242:4242", "HOME": "/home/reader", "CMKMS_ALLOW_UNSAFE_DISK": "true"}
"""The hosts' disks are overlays, on which no recovery key would otherwise be created."""
SUDOERS = "Defaults env_keep += CMKMS_ALLOW_UNSAFE_DISK\nreader ALL=(ALL) NOPASSWD: ALL\n"
RUN = "cmkms kms-client run --config kms.toml --app-id shop --key-file app.pem -- printenv PASSWORD"

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200), pytest.mark.skipif(bool(OBSTACLE), reason=OBSTACLE)]


class Guide:
    """A page's code blocks. `unused` has the console blocks that have not been asked for yet."""

    def __init__(self, name):
        text = (GUIDES / name).read_text()
        self._blocks = [textwrap.dedent(block) for block in re.findall(r"(?s)```\w+\n(.*?) *```", text)]
        self.unused = {block for block in self._blocks if block.startswith("$ ")}

    def __getitem__(self, phrase):
        [block] = [block for block in self._blocks if phrase in block]
        self.unused.discard(block)
        return "\n".join(re.findall(r"(?m)^\$ (.*)", block)) or block


class Account:
    """A new user who may use sudo, and whose home contains only the release archive."""

    def __init__(self, host, archive):
        self.host = host
        host.run("useradd", "--uid", "4242", "--user-group", "--create-home", "--skel", "/dev/null", "reader")
        host.write("/etc/sudoers.d/reader", SUDOERS)
        host.write("/etc/hosts", f"127.0.0.1 localhost {os.uname().nodename}\n")  # sudo resolves the host's name
        host.run("install", "-o", "reader", archive, ACCOUNT["HOME"])

    def words(self, script):
        return self.host.words("bash", "-eo", "pipefail", "-c", f"cd\n{script}", **ACCOUNT)

    def run(self, script, given=b""):
        done = subprocess.run(self.words(script), input=given, capture_output=True, check=False)
        assert done.returncode == 0, f"{script}\n{(done.stdout + done.stderr).decode()}"
        return done.stdout.decode()

    def write(self, name, text):
        self.run(f"cat >{name}", text.encode())


@pytest.fixture
def archive(tmp_path):
    clone = tmp_path / "clone"
    dist = tmp_path / "dist"
    subprocess.run(["git", "clone", "--quiet", REPOSITORY, clone], check=True)
    cache = {"CMKMS_TEST_CACHE": str(REPOSITORY / ".cache")} | os.environ
    subprocess.run(["release/build.sh", sys.executable, dist], cwd=clone, env=cache, check=True)
    return next(dist.glob("*.tar.gz"))


@pytest.fixture
def accounts(archive, tmp_path):
    with ExitStack() as stack:
        networks = stack.enter_context(machines(["10.0.0.1", "10.0.0.2", "10.0.0.3"]))
        hosts = [stack.enter_context(Machine(tmp_path / str(pid), {"/mnt": archive.parent}, pid)) for pid in networks]
        for host in hosts:
            stack.callback(host.run, "systemctl", "stop", "kms-server")
        yield [Account(host, f"/mnt/{archive.name}") for host in hosts]


def distribute(accounts, text, name="kms.toml"):
    for account in accounts:
        account.write(name, text)
        account.run(f"sudo install -m 0644 {name} /etc/kms-server/{name}")


def expect_password(account, password):
    wait_until(lambda: account.run(f"{RUN} || true") == f"{password}\n", what=password)


def develop_locally(account, guide):
    install = guide["install.sh ~/"]
    account.run(install)
    path = install.splitlines()[-1]
    serve = guide["kms-server dev"].replace("\ncmkms", "\nexec cmkms")
    with subprocess.Popen(account.words(f"{path}\n{serve}"), stderr=subprocess.PIPE, text=True) as server:
        try:
            assert any("serving the secrets" in line for line in server.stderr)
            assert account.run(f"{path}\n{guide['printenv PASSWORD']}") == "swordfish\n"
        finally:
            server.terminate()


def start_service(accounts, guide):
    """Follow the quick start, and return the key servers' entries."""
    entries = ""
    first = accounts[0]
    for number, account in enumerate(accounts, 1):
        printed = account.run(guide["--kms-server"].replace("1 http://10.0.0.1", f"{number} http://10.0.0.{number}"))
        entries += re.search(r"(?s)\[\[operator\]\].*?public_key.*?\n", printed)[0]
    for account in accounts:
        account.write("kms.toml", entries)
        account.run(guide["enable --now"])
    assert first.run(guide["kms-server wait"]) == "All key servers have a share.\n"
    first.run(guide[">app.pem"])
    config = first.run("cat kms.toml")
    for account in accounts:
        account.write("kms.toml", config)
        account.run(guide["enable --now"])
    first.run(guide["kms-client release"])
    assert first.run(guide["printenv PASSWORD"]) == "swordfish\n"
    return entries


def recover(accounts, guide, config):
    *lost, survivor = accounts
    for number, account in enumerate(lost, 1):
        name = f"recovery-{number}.key"
        survivor.write(name, account.run(f"sudo cat /var/lib/kms-server-recovery/{name}"))
        account.run("sudo systemctl stop kms-server; sudo find /var/lib/kms-server -mindepth 1 -delete")
    keys = dict(re.findall(r'(?s)node-(\d).*?public_key = "(.*?)"', survivor.run(guide["kms-server recover"])))
    for number, account in enumerate(lost, 1):
        home = survivor.run(f"sudo tar -C /run/recovery/node-{number} -c . | base64")
        account.run("base64 -d | sudo -u kms-server tar -C /var/lib/kms-server -x", home.encode())
        config = config.replace(tomllib.loads(config)["operator"][number - 1]["public_key"], keys[str(number)])
    distribute(accounts, config)
    for account in lost:
        account.run("sudo systemctl start kms-server")


def test_both_guides_work_as_written(accounts, archive):
    operators = Guide("README.md")
    developers = Guide("DEVELOPERS.md")
    me = accounts[0]
    develop_locally(me, developers)
    me.run("rm .env")
    entries = start_service(accounts, operators)
    assert me.run("/opt/cmkms/bin/python", developers["load_pem_private_key"].encode()) == "b'PASSWORD=swordfish\\n'\n"

    def new_key():
        return me.run(developers[">developer.pem"]).strip()

    def publish(password, options=""):
        me.run(operators["kms-server wait"])
        me.write(".env", f"PASSWORD={password}\n")
        me.run(developers["kms-client release"] + options)
        expect_password(me, password)

    keys = me.run("grep keys releases.toml")
    unsigned = f'[[release]]\napp_id = "blog"\nimage_digest = "one"\n{keys}'
    me.write("kms.toml", me.run("cat kms.toml") + unsigned)
    with subprocess.Popen(me.words(operators["kms-client migrate"]), stdout=subprocess.PIPE, text=True) as migration:
        assert "Wrote new.toml" in migration.stdout.readline()
        distribute(accounts, me.run("cat new.toml"))
        assert "blog: published" in migration.stdout.read()
    me.write("releases.toml", developers["public_env"] + keys)
    publish("published")

    me.run("mkdir old; mv developer.pem old")
    hand_over = operators["hand-over"].replace("NEW_PUBLIC_KEY", new_key())
    distribute(accounts, entries + me.run(f"cd old; {hand_over}"))
    expect_password(me, "published")
    publish("handed-over", " --remove '*'")

    me.run("rm developer.pem")
    config = f'{entries}[developers]\nshop = "{new_key()}"\n'
    distribute(accounts, config)
    for account in accounts:
        account.run(operators["accept-developer"])
    publish("approved", " --remove '*'")

    me.run(operators["kms-server wait"])
    recover(accounts, operators, config)
    expect_password(me, "approved")
    assert operators.unused | developers.unused == set()
