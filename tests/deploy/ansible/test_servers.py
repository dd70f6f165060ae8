"""The network that the playbook is drilled on."""

import socket

import pytest

from tests.deploy.ansible.servers import Network, why_unavailable
from tests.support.machines import on

pytestmark = pytest.mark.slow

ADDRESS = "10.0.0.10", 9430


def test_replaced_server_no_longer_answers_at_its_address(tmp_path):
    if reason := why_unavailable():
        pytest.skip(f"no servers: {reason}")
    with Network(tmp_path) as network:
        caller = network.add("kms-1", "10.0.0.11")
        with on(network.add("kms-0", ADDRESS[0]).pid):
            leftover = network.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        with on(network.add("kms-0", ADDRESS[0]).pid):
            network.enter_context(socket.create_server(ADDRESS))

        with on(caller.pid):
            socket.create_connection(ADDRESS, 5).close()
        # Any frame from the old server would make the switch send the replacement's traffic there.
        with pytest.raises(OSError, match="unreachable"):
            leftover.sendto(b"still here", (caller.address, 9))
