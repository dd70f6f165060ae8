"""A new service generates its master key by itself, but servers that are all new never replace an existing one."""

import shutil
import time

import pytest

from cmkms.secrets.config import DEV_CHAIN, read_service
from cmkms.secrets.server.existing_key import ExistingKey
from cmkms.secrets.server.key_server import Options, entry
from tests.process.secrets.hosts import Hosts
from tests.support.key_servers import Operators
from tests.support.secrets.operated import public
from tests.support.timeouts import wait_until, within

pytestmark = pytest.mark.heavy

DEVELOPERS = f'[developers]\nshop = "{public("ann")}"\n'


def enlist(hosts, *numbers, more=""):
    """Give every host a file that lists only these servers."""
    homes = {number: Options(number, 1, hosts.folder / f"home-{number}") for number in numbers}
    text = "".join(f"{entry(homes[number], f'http://127.0.0.1:{hosts.ports[number]}')}\n" for number in numbers) + more
    hosts.config.write_text(text)
    hosts.install(text, *hosts.ports)


@pytest.fixture
def hosts(tmp_path):
    """A service of one key server, which has generated its key without being told to."""
    with Hosts(tmp_path) as hosts:
        enlist(hosts, 1)
        hosts.start(1)
        assert hosts.wait().returncode == 0
        yield hosts


def expect_no_key(hosts, number, sign):
    wait_until(lambda: sign in hosts.log(number), within(20), sign, lambda: hosts.log(number))
    waited = hosts.wait(2)
    assert (waited.returncode, "Keep the old disks" in waited.stderr) == (1, True), waited.stderr


def test_server_with_an_empty_home_generates_no_key_and_the_old_disk_still_works(hosts):
    hosts.stop(1)
    home = hosts.folder / "home-1"
    disk = home.rename(hosts.folder / "disk")
    enlist(hosts, 1, more=DEVELOPERS)
    hosts.start(1)
    expect_no_key(hosts, 1, "[developers] lists applications")

    hosts.stop(1)
    hosts.start(1, "--dkg-at", 0)  # This overrides that sign, but `wait` knows the old key.
    waited = hosts.wait()
    assert (waited.returncode, "another master key" in waited.stderr) == (2, True)

    hosts.stop(1)
    shutil.rmtree(home)
    disk.rename(home)
    enlist(hosts, 1, more=DEVELOPERS)
    hosts.start(1)
    assert hosts.wait().returncode == 0


def test_server_that_replaces_all_others_generates_no_key_while_one_of_them_calls(hosts):
    enlist(hosts, 2)
    hosts.start(2, "--dkg-at", int(time.time() + within(3)))  # Allow for the old server's first call.
    expect_no_key(hosts, 2, "an unlisted key server at 127.0.0.1 has one")


def test_recorded_key_and_stored_publications_outweigh_an_order(tmp_path):
    signs = ExistingKey(tmp_path / "kms.toml", is_ordered=True)
    service = read_service(None, DEV_CHAIN)
    assert signs.find(service, has_publications=False) is None
    assert "has publications" in str(signs.find(service, has_publications=True))
    (tmp_path / "kms.toml.pubkey").touch()
    assert "kms.toml.pubkey records one" in str(signs.find(service, has_publications=False))


@pytest.mark.parametrize("doubter", ["1", "3"], ids=["planner", "participant"])
def test_one_server_with_a_sign_keeps_all_from_generating_a_key(tmp_path, doubter):
    cluster = Operators(tmp_path, ["1", "2", "3"])
    cluster.start("1", "2", "3")
    sign = ExistingKey(None, is_ordered=True).find(read_service(None, DEV_CHAIN), has_publications=True)
    cluster.live[doubter].sign_of_existing_key = sign
    cluster.run(120)
    assert [server.key for server in cluster.live.values()] == [b""] * 3
    cluster.live[doubter].sign_of_existing_key = None
    cluster.run(320)
    assert all(server.key for server in cluster.live.values())
