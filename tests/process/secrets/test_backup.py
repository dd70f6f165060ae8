"""Key servers accept publications only while a survivor could rebuild the service, and keep serving regardless."""

import shutil
import time

import pytest

from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.secrets import KMSClient
from cmkms.secrets.publications import publish
from tests.process.secrets.hosts import Hosts
from tests.support.secrets.operated import APP, CURRENT, public, seed, tables
from tests.support.timeouts import wait_until, within

pytestmark = pytest.mark.heavy

SERVERS = (1, 2, 3)
RELEASES = tables([CURRENT])


@pytest.fixture
def hosts(tmp_path):
    with Hosts(tmp_path) as hosts:
        yield hosts


def configure(hosts, entries, settings="", servers=SERVERS):
    text = f'{settings}\n{"".join(entries)}[developers]\n{APP} = "{public("ann")}"\n'
    hosts.config.write_text(text)
    hosts.install(text, *servers)


def start(hosts):
    for number in SERVERS:
        hosts.start(number, "--dkg-at", 0)


def client(hosts, patience=30):
    client = KMSClient(config=hosts.config, key=seed("current"))
    client.patience = within(patience)
    return client


def release(hosts, password, patience=30):
    client(hosts, patience).publish(RELEASES, seed("ann"), env=f"PASSWORD={password}".encode())


def password(hosts):
    return client(hosts).retrieve_secrets(APP).env.decode().removeprefix("PASSWORD=")


def expect_backups(hosts, *states):
    def reported():
        return tuple(getattr(status, "backup", None) for status in client(hosts).get_status().values())

    wait_until(lambda: reported() == states, within(30), f"the states {states}")


@pytest.mark.timeout(400)
def test_service_accepts_publications_only_while_it_has_a_backup(hosts):
    entries = [hosts.enter(number) for number in SERVERS]
    for path in hosts.folder.glob("home-*/priv/recovery.pub"):  # The homes predate recovery keys.
        path.unlink()
    configure(hosts, entries, 'recovery = "none"')
    start(hosts)
    release(hosts, "first")

    configure(hosts, entries)
    expect_backups(hosts, "no recovery key", "no recovery key", "no recovery key")
    with pytest.raises(OperatorError, match="no recovery key; its operator must run `cmkms kms-server entry`"):
        release(hosts, "refused")
    doctor = hosts.run("kms-server", "doctor", "--config", hosts.config)
    assert (doctor.returncode, "backup (key server 1, 2, 3)" in doctor.stdout) == (1, True)
    waited = hosts.wait()
    assert (waited.returncode, "it has no recovery key" in waited.stderr) == (0, True)

    # One operator's opt-out must not let a publication in, which the others would then fetch.
    configure(hosts, entries, 'recovery = "none"', servers=[1])
    expect_backups(hosts, "waived", "no recovery key", "no recovery key")
    with pytest.raises(CmkmsError, match="nothing was published"):
        release(hosts, "refused", patience=1)

    # One key is no backup, and the servers also refuse a client that does not ask first.
    configure(hosts, entries)
    hosts.enter(1)
    expect_backups(hosts, "too few copies", "no recovery key", "no recovery key")
    answers = client(hosts).offer(publish(RELEASES, int(time.time()) + 1, seed("ann")))
    assert ["without a backup" in str(answer) for answer in answers.values()] == [True] * 3
    assert (password(hosts), len(client(hosts).get_history(APP))) == ("first", 1)

    hosts.enter(2)
    release(hosts, "second")
    hosts.stop(1)
    assert password(hosts) == "second"  # Server 3 has no key, but has fetched the publication.


@pytest.mark.timeout(400)
def test_new_service_survives_the_loss_of_two_disks_with_the_keys_from_entry(hosts):
    configure(hosts, [hosts.enter(number) for number in SERVERS])
    start(hosts)
    release(hosts, "first")
    assert hosts.wait().stderr == ""
    hosts.stop(*SERVERS)
    for number in (1, 2):
        shutil.rmtree(hosts.folder / f"home-{number}")

    command = "kms-server", "recover", "home-3", "--node-id", 3, "--out", "rebuilt"
    assert "contains no share for the recovery key" in hosts.run(*command, "--recovery", "recovery-3.key").stderr
    done = hosts.run(*command, "--recovery", "recovery-1.key", "--recovery", "recovery-2.key")
    assert (done.returncode, done.stderr) == (0, "")
    for number in (1, 2):
        (hosts.folder / "rebuilt" / f"node-{number}").rename(hosts.folder / f"home-{number}")
        (hosts.folder / f"recovery-{number}.key").unlink()
    configure(hosts, [hosts.enter(number) for number in SERVERS])
    start(hosts)
    assert password(hosts) == "first"
    expect_backups(hosts, "ready", "ready", "ready")
    assert [path.name for path in hosts.folder.glob("recovery-*.key")] == ["recovery-3.key"]
