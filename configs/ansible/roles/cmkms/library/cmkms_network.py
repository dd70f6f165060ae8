"""An Ansible module that tests the network before cmkms is installed, without writing to the host.

A relay does not listen until the cutover, and a refused connection could just as well come from a firewall or from the
wrong host. A temporary process therefore stands in for the services on their ports, and identifies itself with a token.
The module runs on the host's default Python, which may be as old as 3.6.

Args:
    ports: The ports to test on this host, whose `address` is given too. See filter_plugins/network_plan.py.
    node_rpc: With `ports`, the RPC endpoint of this host's node, whose `height` or `node_problem` is returned if it
        responds.
    targets: The ports on other hosts to connect to.
    sentries: The RPC endpoints to query, which must serve `chain_id` and keep up with `node_heights`.
    stand_in: The name of the stand-in to start for `ports` or, on its own, to stop.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

import base64
import errno
import ipaddress
import json
import os
import select
import signal
import socket
import ssl
import threading
import time
import uuid
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from urllib.parse import unquote, urlsplit

from ansible.module_utils.basic import AnsibleModule

_GREETING = b"cmkms network test\n"
_TIMEOUT_SECONDS = 5
_DEADLINE_SECONDS = 15
"""The limit for all of one host's tests, since a socket timeout covers neither DNS nor a response that trickles in."""
_LIFETIME_SECONDS = 120
"""How long a stand-in lives if the playbook is interrupted before it can stop it."""
_MAX_LAG_BLOCKS = 10
_MAX_CALLERS = 64
_MAX_STATUS_BYTES = 1024 * 1024
_RPC_ADVICE = (
    "Check that the node is running, that laddr under [rpc] is not on 127.0.0.1, and that no firewall blocks it"
)


def _split(address: str) -> "tuple[str, int]":
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def _bind(host: str, port: int) -> socket.socket:
    family, kind, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    with socket.socket(family, kind) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.bind(address)
        return sock.dup()


def _bind_like_cmkms(address: str, dialed: str) -> socket.socket:
    """Bind to a listen address. A wildcard is narrowed to `dialed`, if that is one of this host's IP addresses."""
    host, port = _split(address)
    if not host:
        with suppress(ValueError, OSError):
            return _bind(str(ipaddress.ip_address(dialed)), port)
        with suppress(OSError):
            return _bind("::", port)
    return _bind(host or "0.0.0.0", port)  # noqa: S104 - the operator asked for all interfaces


def open_ports(ports: dict, own_address: str, stand_in: str) -> dict:
    """Check that the services could listen on their ports, and start a stand-in for those that ask for one.

    Returns:
        tokens: By service, what callers can expect on its port. A service that is listening has an empty token.
        problems: The ports that are unavailable.
    """
    listeners = {}
    tokens = {}
    problems = []
    for service, port in ports.items():
        try:
            with _bind_like_cmkms(port["address"], own_address if port["stand_in"] else "") as sock:
                if port["stand_in"]:
                    sock.listen()
                    listeners[sock.dup()] = tokens[service] = uuid.uuid4().hex
        except (OSError, UnicodeError) as error:
            if port["is_running"] and getattr(error, "errno", None) == errno.EADDRINUSE:
                tokens[service] = ""
            else:
                problems.append(
                    f"the {service} cannot listen on {port['address']}: {_cause(error)}. Change {port['setting']}."
                )
    if listeners:
        _start_stand_in(stand_in, listeners)
    return {"tokens": tokens, "problems": problems}


def _start_stand_in(name: str, listeners: "dict[socket.socket, str]") -> None:
    with socket.socket(socket.AF_UNIX) as control:
        control.bind("\0" + name)
        control.listen()
        if os.fork() == 0:
            try:
                os.setsid()
                signal.alarm(_LIFETIME_SECONDS)
                null = os.open(os.devnull, os.O_RDWR)
                for stream in range(3):  # Ansible waits until these are closed.
                    os.dup2(null, stream)
                _serve(control, listeners)
            finally:
                os._exit(0)
    for sock in listeners:
        sock.close()


def _serve(control: socket.socket, listeners: "dict[socket.socket, str]") -> None:
    """Answer greetings until someone connects to `control`. A replica that calls is kept waiting, as a relay would."""
    callers = {}
    while True:
        ready = select.select([control, *listeners, *callers], [], [])[0]
        if control in ready:
            return
        for sock in ready:
            with suppress(OSError):
                if sock in listeners:
                    callers[sock.accept()[0]] = listeners[sock]
                    continue
                # A socket is closed as soon as it is no longer referenced.
                token = callers.pop(sock)
                received = sock.recv(4096)
                if received == _GREETING:
                    sock.sendall(token.encode())
                elif received:
                    callers[sock] = token
        callers = dict(list(callers.items())[-_MAX_CALLERS:])


def stop(name: str) -> None:
    """Stop a stand-in if it is running, and wait until it has exited."""
    with suppress(OSError), socket.socket(socket.AF_UNIX) as control:
        control.settimeout(_TIMEOUT_SECONDS)
        control.connect("\0" + name)
        control.recv(1)


class _TestFailedError(Exception):
    """A test has failed. The message gives the cause and the remedy."""


class _NotInSyncError(_TestFailedError):
    """A node has responded, but is not at the tip of the chain."""


def _cause(error: Exception) -> str:
    if isinstance(error, (socket.gaierror, UnicodeError)):
        return "the name does not resolve"
    if isinstance(error, socket.timeout):
        return f"no response within {_TIMEOUT_SECONDS} s"
    return getattr(error, "strerror", None) or "the connection was closed"


def _dial(target: dict) -> None:
    host, port = _split(target["address"])
    remedy = f"{target['setting']} to an address that every replica can reach"
    try:
        sock = socket.create_connection((host, port), _TIMEOUT_SECONDS)
    except (socket.gaierror, UnicodeError) as error:
        raise _TestFailedError(f"{_cause(error)}. Set {remedy}") from None
    except OSError as error:
        raise _TestFailedError(f"{_cause(error)}. Open port {port} in the firewall, or set {remedy}") from None
    with sock, suppress(OSError):
        if not target["token"]:
            return
        sock.sendall(_GREETING)
        if sock.recv(4096) == target["token"].encode():
            return
    raise _TestFailedError(f"another host or program accepted the connection. Set {remedy}")


def _get_status(url: str) -> bytes:
    """Request /status the way that cmkms does, without proxies or redirects."""
    parts = urlsplit(url)
    headers = {"User-Agent": "cmkms", "Accept": "application/json"}
    if parts.scheme not in {"http", "https", "tcp"} or not parts.hostname:
        raise ValueError
    if parts.username is not None:
        login = unquote(f"{parts.username}:{parts.password or ''}")
        headers["Authorization"] = "Basic " + base64.b64encode(login.encode()).decode()
    connect = HTTPSConnection if parts.scheme == "https" else HTTPConnection
    with closing(connect(parts.hostname, parts.port or connect.default_port, timeout=_TIMEOUT_SECONDS)) as connection:
        connection.request("GET", f"{parts.path.rstrip('/')}/status?{parts.query}".rstrip("?"), headers=headers)
        response = connection.getresponse()
        if response.status != HTTPStatus.OK:
            raise _TestFailedError(f"/status failed with HTTP {response.status}. Check the URL and its credentials")
        return response.read(_MAX_STATUS_BYTES)


def _query(url: str, chain_id: str, node_heights: "list[int]") -> int:
    """Check that an RPC endpoint is in sync with the chain, and return its height."""
    try:
        reply = json.loads(_get_status(url if "://" in url else f"http://{url}"))
        status = reply.get("result", reply)  # Sei sends no JSON-RPC envelope.
        network = status["node_info"]["network"]
        is_catching_up = status["sync_info"].get("catching_up")
        height = int(status["sync_info"]["latest_block_height"])
    except (ssl.SSLError, socket.gaierror) as error:
        raise _TestFailedError(f"{_cause(error)}. Check the URL") from None
    except OSError as error:
        raise _TestFailedError(f"{_cause(error)}. {_RPC_ADVICE}") from None
    except (HTTPException, ValueError, LookupError, TypeError, AttributeError):
        raise _TestFailedError("this is not a node's RPC endpoint, which is usually http://HOST:26657") from None
    if network != chain_id:
        raise _NotInSyncError(f"it is on chain {str(network)[:50]!a}, but cmkms_chain_id is {chain_id}")
    if is_catching_up:
        raise _NotInSyncError("it is still catching up. Wait until it is in sync")
    # A node that has lost its peers still claims to be in sync.
    if any(other > height + _MAX_LAG_BLOCKS for other in node_heights):
        raise _TestFailedError(
            f"it is at height {height}, but the validator is at {max(node_heights)}. Check its peers"
        )
    return height


def _query_node(url: str, chain_id: str) -> dict:
    try:
        return {"height": _query(url, chain_id, [])}
    except _NotInSyncError as error:
        return {"node_problem": str(error)}
    except _TestFailedError:
        return {}  # The node need not be running.


def _origin(url: str) -> str:
    """Return a URL's host and port. Its other parts may hold a password or an API key."""
    return url.split("://", 1)[-1].rpartition("@")[2].partition("/")[0].partition("?")[0]


def probe(targets: "list[dict]", sentries: "list[str]", chain_id: str, node_heights: "list[int]") -> dict:
    """Test all targets and sentries at once, and return the `problems` and the `sentry_problems`."""
    tests = [("problems", f"reach {one['name']} at {one['address']}", partial(_dial, one)) for one in targets]
    tests += [
        ("sentry_problems", f"use the sentry at {_origin(url)}", partial(_query, url, chain_id, node_heights))
        for url in sentries
    ]
    failures = dict.fromkeys(range(len(tests)), f"no result within {_DEADLINE_SECONDS} s")

    def run(number: int) -> None:
        try:
            tests[number][-1]()
            del failures[number]
        except _TestFailedError as error:
            failures[number] = str(error)

    threads = [threading.Thread(target=run, args=(number,), daemon=True) for number in range(len(tests))]
    deadline = time.monotonic() + _DEADLINE_SECONDS
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0, deadline - time.monotonic()))
    found = {"problems": [], "sentry_problems": []}
    for number, cause in failures.copy().items():
        kind, action, _ = tests[number]
        found[kind].append(f"cannot {action}: {cause}.")
    return found


def main() -> None:
    arguments = {
        "ports": {"type": "dict"},
        "address": {},
        "targets": {"type": "list", "elements": "dict"},
        "sentries": {"type": "list", "elements": "str", "default": []},
        "node_rpc": {},
        "node_heights": {"type": "list", "elements": "int"},
        "chain_id": {},
        "stand_in": {},
    }
    module = AnsibleModule(argument_spec=arguments, supports_check_mode=True)
    given = module.params
    if given["targets"] is not None:
        module.exit_json(**probe(given["targets"], given["sentries"], given["chain_id"], given["node_heights"]))
    elif given["ports"] is not None:
        found = open_ports(given["ports"], given["address"], given["stand_in"])
        if given["node_rpc"] != "none":
            found.update(_query_node(given["node_rpc"], given["chain_id"]))
        module.exit_json(**found)
    else:
        stop(given["stand_in"])
        module.exit_json()


if __name__ == "__main__":
    main()
