"""In-process key servers that already hold shares of a master key and are served over HTTP."""

import contextlib
import os
import time

import tomlkit
from msgspec.structs import replace
from nacl.signing import SigningKey

from cmkms.common.tcp import listen
from cmkms.config.home import Home
from cmkms.config.model import HostPort
from cmkms.monitoring.http.server import HttpServer
from cmkms.monitoring.logs import Log
from cmkms.secrets.backup import Backup
from cmkms.secrets.config import DEV_CHAIN, read_service, trial_seed
from cmkms.secrets.curve import G2
from cmkms.secrets.developers import Developers
from cmkms.secrets.http_client import new_http
from cmkms.secrets.publications import publish
from cmkms.secrets.server.app import create_app
from cmkms.secrets.server.catch_up import CatchUp
from cmkms.secrets.server.existing_key import ExistingKey
from cmkms.secrets.server.master_key import KEY_NAME, MasterKey
from cmkms.secrets.server.published import PublishedReleases
from cmkms.secrets.server.token_keys import TokenKeys
from cmkms.signing.shares.epoch import split_key
from cmkms.signing.shares.sharing import SharingPorts
from cmkms.signing.shares.store import KeyMarker, ShareStore
from tests.support.web_server import loop_in_a_thread

MASTER = (123456789).to_bytes(32, "big")


def make_home(path):
    home = Home(path)
    for folder in (home.path, home.data_dir, home.priv_dir):
        folder.mkdir(mode=0o700)
    return home


class FakeKeyServer:
    """A stand-in for `cmkms.secrets.server.key_server.Server` that holds a share of `MASTER`."""

    def __init__(self, folder, epoch, node_id, config=None, chain_id=DEV_CHAIN):
        home = make_home(folder / f"node-{node_id}")
        store = ShareStore(home, KEY_NAME, KeyMarker(), group=G2)
        store.stage(epoch)
        store.use(epoch.id)
        self.id = str(node_id)
        self.chain_id = chain_id
        self.key = SigningKey(trial_seed(node_id))
        self.service = read_service(config, chain_id)
        self.known_operators = self.service.operators
        ports = SharingPorts(
            lambda _to, _data: None, time.monotonic, time.time, os.urandom, Log(), *[lambda _: None] * 3
        )
        self.master = MasterKey(self.id, self.service.operators, store, ports, 60)
        self.trouble = None
        self.backup = Backup.WAIVED
        self.existing_key = ExistingKey(config, is_ordered=False)
        self.http = new_http()
        self.token_keys = TokenKeys(self.http)
        self.published = PublishedReleases(home.releases_file)
        self.developers = Developers(home.developers_file)
        self.catch_up = CatchUp(
            self.id, self.key, self.published, self.developers, self.master.can_vouch, self.http, Log()
        )
        self.catch_up.ready.set()

    def service_with_peers(self):
        return self.service


def holders(folder, config=None, chain_id=DEV_CHAIN, master=MASTER, releases=""):
    """Return three key servers, on which the `[[release]]` tables in `releases` have been published."""
    epochs = split_key(G2, master, 2, ["1", "2", "3"])
    servers = [FakeKeyServer(folder, epochs[str(number)], number, config, chain_id) for number in (1, 2, 3)]
    tables = tomlkit.parse(releases).unwrap().get("release", [])
    developers = {table["app_id"]: bytes(SigningKey(bytes(32)).verify_key) for table in tables}
    for app in developers:
        text = tomlkit.dumps({"release": [table for table in tables if table["app_id"] == app]})
        for server in servers:
            server.service = replace(server.service, developers=developers, has_developers_table=True)
            server.published.accept(publish(text, 1, bytes(32)), server.service)
    return servers


@contextlib.contextmanager
def served(operators, host="127.0.0.1", **limits):
    """Serve the key servers on free local ports and yield their URLs."""
    servers = [HttpServer(create_app(operator, **limits)) for operator in operators]
    with loop_in_a_thread() as run:
        try:
            yield [f"http://127.0.0.1:{run(server.start(run(listen(HostPort(host, 0))))).port}" for server in servers]
        finally:
            for server in servers:
                run(server.stop())
