"""Guard verification when `rpc` points to an nginx load balancer in front of the validator's node and a sentry."""

import shutil

import pytest

from tests.chain.restores import RestoreHarness, confirm_after_a_reboot, restore_while_the_chain_waits
from tests.support.logged_process import Child
from tests.support.ports import free_port

pytestmark = [pytest.mark.realnode, pytest.mark.timeout(400)]


def nginx(directory, nodes, ended):
    """Start a load balancer for the nodes' RPC endpoints and return its URL."""
    if (program := shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")) is None:
        pytest.skip("nginx is not installed: apt-get install nginx-light")
    address = f"127.0.0.1:{free_port()}"
    servers = "".join(f"server {node.rpc.removeprefix('http://')} max_fails=0;" for node in nodes)
    paths = "".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    proxy = f"listen {address}; location / {{ proxy_pass http://nodes; proxy_max_temp_file_size 0; }}"
    (config := directory / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}"
        f"http {{ access_log off; {paths} upstream nodes {{ {servers} }} server {{ {proxy} }} }}"
    )
    balancer = Child([program, "-e", "stderr", "-p", directory, "-c", config], directory / "nginx.log")
    balancer.start()
    ended.callback(balancer.kill_9)
    return f"http://{address}"


@pytest.fixture
def world(make_node, ended, tmp_path):
    return RestoreHarness(make_node, ended, lambda nodes: nginx(tmp_path, nodes[:2], ended))


def test_halted_chain_resumes_after_a_reboot_and_a_confirmation(world):
    confirm_after_a_reboot(world)


def test_restore_on_a_halted_chain_causes_no_double_sign(world, tmp_path):
    restore_while_the_chain_waits(world, tmp_path)
