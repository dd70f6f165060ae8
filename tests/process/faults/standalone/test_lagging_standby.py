"""A replica whose secret ID has reached the active server of a real OpenBao cluster, but not its standby."""

import json
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from cmkms.keys.file import encode_key
from tests.support.key_stores import OpenBao
from tests.support.ports import free_port
from tests.support.standalone_replica import CHAIN, KEY, SECRET, signs, vote
from tests.support.timeouts import wait_until, within

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def start_server(folder, port, cluster_port, *, is_cut_off=False):
    """Start a server. One that is cut off does not listen for replication at the port that it advertises."""
    (storage := folder / f"bao-{port}").mkdir(exist_ok=True)
    replication = f"127.0.0.1:{free_port() if is_cut_off else cluster_port}"
    config = {
        "storage": {"raft": {"path": str(storage), "node_id": storage.name, "performance_multiplier": 1}},
        "listener": {"tcp": {"address": f"127.0.0.1:{port}", "cluster_address": replication, "tls_disable": True}},
        "api_addr": f"http://127.0.0.1:{port}",
        "cluster_addr": f"https://127.0.0.1:{cluster_port}",
    }
    (file := storage.with_suffix(".json")).write_text(json.dumps(config))
    return closing(OpenBao(file, port))


@pytest.fixture
def bao(tmp_path):
    with ExitStack() as stack:
        active = stack.enter_context(start_server(tmp_path, free_port(), free_port()))
        created = active.do("POST", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
        active.token = created["root_token"]
        [unseal_key] = created["keys"]
        active.unseal(unseal_key)
        active.health(200)
        active.do("POST", "sys/mounts/secret", {"type": "kv", "options": {"version": "2"}})
        active.allow({"secret/data/validator": ["read"]})
        active.add_role("cmkms", "former")
        wait_until(lambda: active.ask("POST", "secret/data/validator", {"data": json.loads(encode_key(KEY))})[0] == 200)
        ports = free_port(), free_port()
        standby = stack.enter_context(start_server(tmp_path, *ports))

        def unseal_standby():
            standby.unseal(unseal_key)
            standby.token = active.token
            wait_until(lambda: standby.ask("GET", "secret/data/validator")[0] == 200, within(60))

        def restart_standby(*, is_cut_off):
            nonlocal standby
            standby.close()
            standby = stack.enter_context(start_server(tmp_path, *ports, is_cut_off=is_cut_off))
            unseal_standby()

        standby.do("POST", "sys/storage/raft/join", {"leader_api_addr": active.url, "non_voter": True})
        unseal_standby()
        restart_standby(is_cut_off=True)
        active.do("POST", "auth/approle/role/cmkms/custom-secret-id", {"secret_id": SECRET})
        login = {"role_id": "cmkms", "secret_id": SECRET}
        wait_until(lambda: standby.ask("POST", "auth/approle/login", login)[0] == 400, within(60))
        yield SimpleNamespace(active=active.url, standby=standby.url, restart_standby=restart_standby)


async def start(replica, *addresses):
    config = replica.home / "config.toml"
    text = config.read_text().replace(f"priv/{CHAIN}/priv_validator_key.json", "vault:secret/validator")
    config.chmod(0o600)
    config.write_text(f'{text}[vault]\naddr = {json.dumps(addresses)}\nrole_id = "cmkms"\nsecret_id = "{SECRET}"\n')
    await replica.start(never_signed=True)


async def test_replica_logs_in_at_the_active_server(bao, replica, node):
    await start(replica, bao.standby, bao.active)
    assert await signs(node, vote(1))


async def test_replica_that_knows_only_the_standby_signs_once_it_has_caught_up(bao, replica, node):
    await start(replica, bao.standby)
    assert "lagging standby" in (await replica.chain_status())["waiting_for"]
    bao.restart_standby(is_cut_off=False)
    await replica.logged("loaded the consensus key", within(90))
    assert await signs(node, vote(1))
