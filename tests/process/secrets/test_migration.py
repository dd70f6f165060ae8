"""`kms-client migrate` publishes the releases in a file, and revives nothing.

`key-servers.json` holds the files and homes of three key servers, from when a file could have releases:

- `shop` has two unsigned releases in `kms.toml`, and `bank` has one in `signed.toml`.
- `blog` has a publication, and `till` a revoked one. Each also has an older signed release, whose key has leaked.
- `kiosk` was handed over from Ann to Bob, whose signed release has replaced her publication.
"""

import json
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
import tomlkit

from cmkms.cli.commands.secrets.client import kms_client
from cmkms.core.errors import OperatorError
from cmkms.secrets import KMSClient
from tests.process.secrets.hosts import Hosts
from tests.support.secrets.operated import public, run, seed
from tests.support.timeouts import wait_until, within

pytestmark = pytest.mark.heavy

RECORDED = json.loads((Path(__file__).parents[2] / "data" / "key-servers.json").read_text())
SERVED = ("shop", "bank", "blog", "kiosk")
SERVERS = (1, 2, 3)


@pytest.fixture
def hosts(tmp_path):
    with Hosts(tmp_path) as hosts:
        for name, recorded in RECORDED.items():
            text = recorded
            for number in SERVERS:
                text = text.replace(f"127.0.0.1:1800{number}", f"127.0.0.1:{hosts.ports[number]}")
            for parent in reversed(Path(name).parents):
                (tmp_path / parent).mkdir(0o700, exist_ok=True)
            (tmp_path / name).touch(0o600)
            (tmp_path / name).write_text(text)
        hosts.install(hosts.config.read_text(), *SERVERS)
        yield hosts


def fetch(hosts, app, image="", key="current"):
    return KMSClient(config=hosts.config, key=seed(key)).retrieve_secrets(app, image)


def expect_same_access(hosts):
    assert [fetch(hosts, app).env.strip() for app in SERVED] == [f"PASSWORD={app}".encode() for app in SERVED]
    assert (fetch(hosts, "shop", "one").env, fetch(hosts, "shop").public_env) == (
        b"PASSWORD=outdated",
        {"REGION": "north"},
    )
    for app in (*SERVED, "till"):
        with pytest.raises(OperatorError, match=r"does not list this public_key|has been revoked"):
            fetch(hosts, app, key="leaked")


def migrate(hosts, developer, *options):
    return "kms-client", "migrate", "old.toml", "--key-file", hosts.key_file(developer), *options


@contextmanager
def migrating(hosts):
    """Run Ann's migration, yield the file that it writes, and wait for it to end."""
    command = hosts.command(*migrate(hosts, "ann", "--output", "new.toml"))
    with (hosts.folder / "migration.log").open("w") as log, subprocess.Popen(**command, stdout=log) as process:
        try:
            wait_until((hosts.folder / "new.toml").exists, within(30))
            yield (hosts.folder / "new.toml").read_text()
            process.wait(within(30))
        finally:
            process.kill()


@pytest.mark.timeout(400)
def test_migration_cuts_off_no_application_and_can_be_repeated(hosts):
    (hosts.folder / "old.toml").write_text(f'recovery = "none"\n{hosts.config.read_text()}')
    without_releases = tomlkit.parse((hosts.folder / "old.toml").read_text())
    del without_releases["release"], without_releases["releases"]
    hosts.install(without_releases.as_string(), *SERVERS)
    for number in SERVERS:
        hosts.start(number)
    assert hosts.run("kms-server", "wait", "--config", "kms-1.toml").returncode == 0

    early = hosts.run(*migrate(hosts, "ann", "--output", "new.toml"))
    assert (early.returncode, "it would cut off kiosk" in early.stderr) == (2, True)
    assert not (hosts.folder / "new.toml").exists()
    assert hosts.run(*migrate(hosts, "bob")).returncode == 0
    with migrating(hosts) as new:
        for number, prompt in zip(SERVERS, ("go on to the next", "shop: published", ""), strict=True):
            hosts.install(new, number)
            wait_until(lambda prompt=prompt: prompt in hosts.log("migration"), within(30), prompt)
    hosts.config.write_text(new)
    assert hosts.wait().returncode == 0
    expect_same_access(hosts)
    assert "# The key servers of the shop." in new

    histories = [KMSClient(config=hosts.config).get_history(app) for app in SERVED]
    assert hosts.run(*migrate(hosts, "ann", "--output", "new.toml")).returncode == 0
    assert (hosts.folder / "new.toml").read_text() == new
    assert [KMSClient(config=hosts.config).get_history(app) for app in SERVED] == histories


@pytest.mark.timeout(400)
def test_migration_works_once_the_upgraded_servers_have_refused_to_start(hosts):
    hosts.start(1)
    assert (hosts.running[1].wait(within(30)), "cmkms kms-client migrate" in hosts.log(1)) == (2, True)
    (hosts.folder / "old.toml").write_text(hosts.config.read_text())
    with migrating(hosts) as new:
        hosts.install(new, *SERVERS)
        for number in SERVERS:
            hosts.start(number)
        wait_until(lambda: "it has no recovery key" in hosts.log("migration"), within(30), "the warning")
        for number in SERVERS:
            hosts.enter(number)
    (hosts.folder / "signed.toml").unlink()
    (hosts.folder / "new.toml.unpublished").replace(hosts.folder / "old.toml")  # It replaces both files.
    assert hosts.run(*migrate(hosts, "bob")).returncode == 0
    expect_same_access(hosts)
    assert public("ann") in hosts.run("kms-client", "history", "--config", "new.toml", "--app-id", "shop").stdout


def test_developer_does_not_sign_a_release_that_the_maintainer_has_altered(hosts):
    signed = hosts.folder / "signed.toml"
    signed.write_text(signed.read_text().replace(public("current"), public("eve")))
    with pytest.raises(OperatorError, match="bank: the release for one is not signed by its developer"):
        run(kms_client, "migrate", hosts.config, "--key-file", hosts.key_file("ann"))


@pytest.mark.parametrize("name", ["kms.toml", "signed.toml"])
def test_only_copy_of_the_releases_is_never_overwritten(hosts, name):
    output = hosts.folder / name
    with pytest.raises(OperatorError, match="choose another file"):
        run(kms_client, "migrate", hosts.config, "--key-file", hosts.key_file("ann"), "--output", output)


def test_application_that_has_left_the_developers_is_not_listed_again(hosts):
    servers = hosts.config.read_text().partition("[[release]]")[0]
    hosts.config.write_text(f"{servers}[developers]\n")
    new = hosts.folder / "new.toml"
    result = run(kms_client, "migrate", hosts.config, "--key-file", hosts.key_file("ann"), "--output", new)
    assert (result.stdout.count("is left out"), new.read_text().endswith("[developers]\n")) == (4, True)
