"""An Ansible module that stands in for services that do not listen yet, so that the replicas can test their ports.

A relay does not listen until the cutover, and a refused connection could just as well come from a firewall. A temporary
process therefore listens instead, and tells each caller its name, which rules out a connection to the wrong host. The
module writes nothing to the host, and runs on its default Python, which may be as old as 3.6.

Args:
    name: The name of this host's stand-in. One that is still running is stopped first.
    ports: The ports to test, from filter_plugins/network.py. Those that the replicas do not dial are only bound.

Returns:
    listening: The `ports` on which the stand-in now listens.
    problems: A description of each port that is unavailable.
"""

# ruff: noqa: INP001 - Ansible loads this file by path

import errno
import os
import select
import signal
import socket
from contextlib import suppress

from ansible.module_utils.basic import AnsibleModule

_LIFETIME_SECONDS = 120
"""How long a stand-in lives if the playbook is interrupted before it can stop it."""
_STOP_SECONDS = 5


def _bind(host: str, port: int) -> socket.socket:
    family, kind, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    with socket.socket(family, kind) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.bind(address)
        return sock.dup()


def _bind_like_cmkms(address: str) -> socket.socket:
    host, _, port = address.rpartition(":")
    if not host:
        with suppress(OSError):  # The host may have no IPv6.
            return _bind("::", int(port))
    return _bind(host.strip("[]") or "0.0.0.0", int(port))  # noqa: S104 - the operator asked for all interfaces


def start(name: str, ports: "list[dict]") -> dict:
    """Check that the services could listen on their ports, start the stand-in, and return the module's result."""
    listeners = {}
    problems = []
    for port in ports:
        try:
            with _bind_like_cmkms(port["listen"]) as sock:
                if port["dialed"]:
                    sock.listen()
                    listeners[sock.dup()] = port
        except (OSError, UnicodeError) as error:
            if not (port["is_running"] and getattr(error, "errno", None) == errno.EADDRINUSE):
                problems.append(
                    f"the {port['service']} cannot listen on {port['listen']}: {error}. Change {port['setting']}."
                )
    if listeners:
        _fork(name, list(listeners))
    return {"listening": list(listeners.values()), "problems": problems}


def _fork(name: str, listeners: "list[socket.socket]") -> None:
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
                _serve(name, control, listeners)
            finally:
                os._exit(0)
    for listener in listeners:
        listener.close()


def _serve(name: str, control: socket.socket, listeners: "list[socket.socket]") -> None:
    """Send `name` to every caller, until someone connects to `control`."""
    while True:
        ready, _, _ = select.select([control, *listeners], [], [])
        if control in ready:
            return
        for listener in ready:
            with suppress(OSError), listener.accept()[0] as caller:
                caller.sendall(name.encode())


def stop(name: str) -> None:
    """Stop a stand-in if it is running, and wait until it has exited."""
    with suppress(OSError), socket.socket(socket.AF_UNIX) as control:
        control.settimeout(_STOP_SECONDS)
        control.connect("\0" + name)
        control.recv(1)


def main() -> None:
    arguments = {"name": {"required": True}, "ports": {"type": "list", "elements": "dict", "default": []}}
    module = AnsibleModule(argument_spec=arguments, supports_check_mode=True)
    stop(module.params["name"])
    module.exit_json(**start(**module.params))


if __name__ == "__main__":
    main()
