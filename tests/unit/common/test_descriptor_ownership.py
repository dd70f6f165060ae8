"""Every descriptor has one owner, so that closing it never closes another file."""

import ast
import asyncio
import os
import socket
import ssl
import subprocess
import sys
from contextlib import suppress

import pytest
import uvloop

from cmkms.common.tcp import dial, given_to_loop
from tests.support.sources import sources
from tests.support.tcp_reset import reset_on_close


class Greets(asyncio.Protocol):
    def connection_made(self, transport):
        transport.write(b"hello")


async def number_left_after_a_reset(**tls):
    """Make a transport of a connection that has been reset, and return the number that its socket object keeps."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        sock = await dial(*server.getsockname(), 5)
        with server.accept()[0] as accepted:
            reset_on_close(accepted)
    with suppress(OSError), given_to_loop(sock):
        transport, _ = await asyncio.get_running_loop().create_connection(Greets, sock=sock, **tls)
        transport.abort()
    await asyncio.sleep(0)
    return sock.fileno()


@pytest.mark.parametrize("new_loop", [uvloop.new_event_loop, asyncio.SelectorEventLoop], ids=["uvloop", "asyncio"])
@pytest.mark.parametrize("uses_tls", [False, True], ids=["plain", "TLS"])
def test_reset_connection_is_closed_and_its_socket_object_keeps_no_number(new_loop, uses_tls):
    tls = {"ssl": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), "server_hostname": "peer"} if uses_tls else {}
    loop = new_loop()
    try:
        assert loop.run_until_complete(number_left_after_a_reset(**tls)) == -1
    finally:
        loop.close()


def makes_a_transport(node):
    """Return True for a call that gives a connected socket to the event loop."""
    if not isinstance(node, ast.Call):
        return False
    name = ast.unparse(node.func)
    takes_socket = any(keyword.arg == "sock" for keyword in node.keywords)
    return name.endswith("connect_accepted_socket") or (takes_socket and not name.endswith("_server"))


def test_every_connected_socket_reaches_the_loop_through_given_to_loop():
    nodes = [node for _, found in sources(mentioning="socket") for node in found]
    blocks = [node for node in nodes if isinstance(node, ast.With) and "given_to_loop" in ast.unparse(node.items[0])]
    enclosed = {node for block in blocks for node in ast.walk(block)}
    calls = [*filter(makes_a_transport, nodes)]
    assert calls
    assert [ast.unparse(call) for call in calls if call not in enclosed] == []


def run_python(code, redirection="", given=b""):
    prelude = "import os, pathlib; from cmkms.config.secret_sources import read_source; home = pathlib.Path()\n"
    words = ["sh", "-c", f'exec "$@" {redirection}', "sh", sys.executable, "-c", prelude + code]
    return subprocess.run(words, input=given, capture_output=True, check=False)


def test_secret_on_standard_input_serves_every_key_and_its_number_stays_in_use():
    code = "print(read_source('fd:0', home, 'a'), read_source('fd:0', home, 'b'), os.readlink('/proc/self/fd/0'))"
    assert run_python(code, given=b"word\n").stdout.decode() == f"b'word' b'word' {os.devnull}\n"


def test_secret_is_not_read_from_a_descriptor_that_cmkms_opened_itself():
    code = "number = os.open(os.__file__, os.O_RDONLY); read_source(f'fd:{number}', home, 'passphrase')"
    assert b"passphrase: cannot read file descriptor" in run_python(code).stderr


@pytest.mark.parametrize("redirection", ["<&-", "2>&-"])
def test_no_file_takes_the_number_of_a_closed_standard_stream(redirection):
    code = (
        "import atexit, sys; from cmkms.__main__ import main; sys.argv[1:] = ['--version']\n"
        "atexit.register(lambda: print(os.open(os.devnull, os.O_RDONLY))); main()"
    )
    assert int(run_python(code, redirection).stdout.split()[-1]) > 2
