"""The states that a home directory can be in when a command is run.

Each public function creates one state in an empty directory and returns the home. A generator yields the home instead,
and keeps its replicas running until it is closed.
"""

import os
import shutil
from contextlib import chdir

from cmkms.config.settings import STORE_TABLES
from judge.signer_cluster import HomeSetup
from judge.signer_process import CMKMS, run_cmkms
from tests.support.fork_server import FaultyCluster, launch
from tests.support.guard_records import SIGNERS
from tests.support.ports import free_port
from tests.support.timeouts import wait_until, within

CHAIN = "matrix-1"
RELAY_KEY = "11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo="
SECRET = "correct horse battery"


def missing(at):
    return at / "home"


def unmounted(at):
    (at / "home").symlink_to(at / "disk" / "home")
    return at / "home"


def empty(at):
    (at / "home").mkdir()
    return at / "home"


def only_made(at):
    run_cmkms("init", "--home", str(at / "home"))
    return at / "home"


def one_folder_too_deep(at):
    return only_made(at) / "priv"


def without_key(at):
    words = ("--chain-id", CHAIN, "--validator-addr", f"tcp://127.0.0.1:{free_port()}")
    run_cmkms("init", "--standalone", "--home", str(at / "home"), *words, "--http-addr", f"127.0.0.1:{free_port()}")
    return at / "home"


def never_started(at):
    home = without_key(at)
    run_cmkms("key", "generate", "--home", str(home))
    return home


def relay(at):
    words = ("--node", f"unix://{at}/node.sock", "--listen", f"127.0.0.1:{free_port()}", "--pub-key", RELAY_KEY)
    run_cmkms("relay", "--home", str(at / "home"), *words, "--replica", "5f" * 32, "--save")
    return at / "home"


def signed(at):
    """A stopped standalone replica that has been activated."""
    return _stopped(signing_alone(at))


def guard_lost(at):
    home = signed(at)
    (home / "data" / CHAIN / "guard").unlink()
    return home


def secrets_misplaced(at):
    """A configuration with literal secrets where references to secrets are expected."""
    home = never_started(at)
    config = home / "config.toml"
    tables = "".join(
        f"\n[{store}]\n" + "".join(f'{setting.key} = "{SECRET}"\n' for setting in known if setting.secret)
        for store, known in STORE_TABLES.items()
    )
    config.write_text(f'rpc = "http://ops:{SECRET}@127.0.0.1:{free_port()}"\n{config.read_text()}{tables}')
    config.chmod(0o600)
    return home


def key_server(at):
    with chdir(at):  # The recovery key goes to the working directory.
        run_cmkms("kms-server", "entry", "--url", "http://127.0.0.1:1", "--home", str(at / "home"))
    return at / "home"


def of_horcrux(at):
    shutil.copytree(SIGNERS / "horcrux-single", at / "home")
    return at / "home"


def of_the_go_cometkms(at):
    shutil.copytree(SIGNERS / "cometkms" / "node-1", at / "home")
    return at / "home"


def several_homes(at):
    shutil.copytree(SIGNERS / "cometkms", at / "home")
    return at / "home"


def in_shares(at):
    nodes = [f"--replica=node-{number}=127.0.0.1:{free_port()}" for number in range(3)]
    more = ("--validator-addr", f"tcp://127.0.0.1:{free_port()}", "--http-addr", f"127.0.0.1:{free_port()}")
    run_cmkms("import", str(SIGNERS / "horcrux-2of3"), "--shares", *nodes, *more, "--out", str(at / "homes"))
    return at / "homes" / "node-0"


def of_another_user(at):
    home = signed(at)
    for path in (home, *home.rglob("*")):
        os.chown(path, 65534 if os.geteuid() == 0 else -1, -1)
    return home


def _cluster(at, replicas, **more):
    return FaultyCluster(at, CHAIN, [f"tcp://127.0.0.1:{free_port()}"], replicas=replicas, **more)


def waiting(at):
    """Three running replicas that have not been activated."""
    with _cluster(at, 3) as cluster:
        cluster.initialize()
        cluster.start_all(never_signed=())
        cluster.wait_leader(within(20))
        yield cluster.homes["node-0"]


def signing(at):
    """Three running replicas that can sign but have no node."""
    yield from _signing(at)


def signing_alone(at):
    yield from _signing(at, 1)


def signing_with_shares(at):
    yield from _signing(at, home_setup=HomeSetup.SHARES)


def started_by_flags(at):
    """A running replica that is configured through flags instead of `config.toml`, like the Go CometKMS."""
    home = only_made(at)
    run_cmkms("key", "generate", "--home", str(home))
    own = f"127.0.0.1:{free_port()}"
    page = f"127.0.0.1:{free_port()}"
    flags = ["--id=kms-0", f"--peer=kms-0={own}", f"--raft-addr={own}", f"--http-addr={page}", f"--chain-id={CHAIN}"]
    flags += [f"--validator-addr=tcp://127.0.0.1:{free_port()}", "--never-signed", CHAIN]
    with (at / "log").open("wb") as log:
        process = launch(CMKMS, ("start", "--home", str(home), *flags), log, log, {})
        try:
            wait_until(lambda: b"cmkms is up" in (at / "log").read_bytes())
            yield home
        finally:
            process.kill()
            process.wait()


def removed(at):
    """A stopped replica that was removed from its cluster and never saw the change complete."""
    with _cluster(at, 3) as cluster:
        cluster.initialize()
        cluster.start_all()
        cluster.wait_ready(within(20))
        for other in ("node-1", "node-2"):
            run_cmkms("cluster", "remove", "node-0", "--yes", "--home", str(cluster.homes[other]))
        return cluster.homes["node-0"]


def _signing(at, replicas=3, **more):
    with _cluster(at, replicas, **more) as cluster:
        cluster.initialize()
        cluster.start_all()
        cluster.wait_ready(within(20))
        yield cluster.homes["node-0"]


def _stopped(running):
    home = next(running)
    running.close()
    return home
