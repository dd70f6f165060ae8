"""The system's real resolver, in namespaces with their own configuration and DNS server."""

import subprocess
import sys

import pytest

SERVFAIL = 2
NXDOMAIN = 3
NO_ADDRESS = 0
SETUP = (
    "ip link set lo up && mount --bind nsswitch.conf /etc/nsswitch.conf && mount --bind resolv.conf /etc/resolv.conf"
)
PROGRAM = """
import socket, sys, threading
from cmkms.common.nss import is_missing

server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))

def respond():
    while True:
        query, sender = server.recvfrom(512)
        server.sendto(query[:2] + bytes([0x81, 0x80 | code]) + query[4:], sender)

threading.Thread(target=respond, daemon=True).start()
for code in map(int, sys.argv[1:]):
    try:
        socket.getaddrinfo("node.test", None)
    except OSError as error:
        print(is_missing("node.test", error))
"""


@pytest.mark.parametrize("sources", ["files dns", "dns files"])
def test_only_a_negative_response_means_that_a_name_is_missing(tmp_path, sources):
    (tmp_path / "nsswitch.conf").write_text(f"hosts: {sources}\n")
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    isolated = ["unshare", "--map-root-user", "--net", "--mount", "sh", "-c", f'{SETUP} && exec "$@"', "sh"]
    if subprocess.run([*isolated, "true"], cwd=tmp_path, check=False).returncode:
        pytest.skip("requires network and mount namespaces")
    codes = map(str, (SERVFAIL, NXDOMAIN, NO_ADDRESS))
    printed = subprocess.check_output([*isolated, sys.executable, "-c", PROGRAM, *codes], cwd=tmp_path, text=True)
    assert printed.split() == ["False", "True", "True"]
