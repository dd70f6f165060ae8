"""An emulation of Docker and Compose that fails on any key, value or command that it does not implement.

Compose's own library resolves the files, and the structs below are the supported subset of its output. A field belongs
there only once `Engine` gives it its effect, or its docstring says why a container cannot observe one.
"""

import json
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from ipaddress import IPv4Network
from itertools import count
from pathlib import Path
from typing import Annotated, Any, Literal

from dotenv import dotenv_values
from msgspec import Meta, Struct
from msgspec.structs import replace

from tests.support.binaries import Program, binary_or_skip
from tests.support.packaging.containers import (
    DEFAULT_CAPABILITIES,
    SUCCESS,
    Container,
    Mount,
    Namespace,
    NotEmulatedError,
    Result,
    Spec,
    decode,
    write_hosts,
)
from tests.support.packaging.dockerfile_steps import Stage
from tests.support.packaging.recipes import Call


class ComposeLibrary(Program):
    """The compose-go command, which resolves Compose files and prints the result as JSON."""

    @property
    def install(self) -> str:
        return f"go install github.com/compose-spec/compose-go/v2/{self}"


COMPOSE = ComposeLibrary("cmd", "v2.9.0")
_INIT = ("timeout", "--foreground", "0")
"""Stands in for Docker's init process: it never times out, and forwards signals to the command."""


class _Strict(Struct, frozen=True, forbid_unknown_fields=True):
    pass


class Bind(_Strict):
    create_host_path: bool = False


class Volume(_Strict):
    type: Literal["bind"]
    source: str
    target: str
    read_only: bool = False
    bind: Bind = Bind()


class Port(_Strict):
    mode: Literal["ingress"]
    protocol: Literal["tcp", "udp"]
    published: str
    target: int
    host_ip: str | None = None


class Attachment(_Strict):
    ipv4_address: str | None = None
    mac_address: str | None = None


class Logging(_Strict):
    """Where the engine forwards a container's output, which the container cannot observe. Here it goes to a file."""

    driver: Literal["syslog"]
    options: dict[Literal["syslog-address", "syslog-facility", "tag"], str]


class Service(_Strict):
    image: str
    entrypoint: list[str] | None = None
    command: list[str] | None = None
    user: Annotated[str, Meta(pattern=r"^\d+:\d+$")] | None = None
    environment: Mapping[str, str] = {}
    init: bool = False
    profiles: tuple[str, ...] = ()
    restart: Literal["no", "always"] = "no"
    stop_grace_period: Annotated[str, Meta(pattern=r"^\d+s$")] = "10s"
    volumes: tuple[Volume, ...] = ()
    ipc: Literal["host"] | None = None
    hostname: str | None = None
    network_mode: Literal["none", "host"] | None = None
    networks: Mapping[str, Attachment | None] = {}
    ports: tuple[Port, ...] = ()
    extra_hosts: tuple[str, ...] = ()
    sysctls: Mapping[Annotated[str, Meta(pattern=r"^net\.")], int] = {}
    read_only: bool = False
    cap_add: frozenset[str] = frozenset()
    cap_drop: tuple[Literal["ALL"], ...] = ()
    security_opt: tuple[Literal["no-new-privileges:true"], ...] = ()
    ulimits: Mapping[str, int] = {}
    mem_limit: Annotated[str, Meta(pattern=r"^\d+m$")] | None = None
    memswap_limit: str | None = None
    logging: Logging | None = None

    def __post_init__(self) -> None:
        if self.memswap_limit != self.mem_limit:
            raise ValueError("memswap_limit must equal mem_limit")
        if self.network_mode and (self.ports or self.sysctls or self.networks):
            raise ValueError("network_mode excludes ports, sysctls and networks")


class Subnet(_Strict):
    subnet: str
    gateway: str
    ip_range: str | None = None


class Ipam(_Strict):
    config: tuple[Subnet]


class Network(_Strict):
    name: str
    internal: bool = False
    ipam: Ipam | None = None


class Project(_Strict):
    name: str
    services: dict[str, Service]
    networks: Mapping[str, Network] = {}


def decode_project(document: Mapping[str, Any]) -> Project:
    """Decode a resolved project. Like Compose, this ignores the `x-` keys, which only hold YAML anchors."""
    return decode({key: value for key, value in document.items() if not key.startswith("x-")}, Project)


def _load(directory: Path, files: Sequence[str]) -> Project:
    files = files or dotenv_values(directory / ".env").get("COMPOSE_FILE", "compose.yaml").split(":")
    command = [binary_or_skip(COMPOSE), "-format", "json", *(directory / file for file in files)]
    return decode_project(json.loads(subprocess.check_output(command, cwd=directory)))


@dataclass
class _Instance:
    service: Service
    names: list[str]
    addresses: dict[str, str]
    hosts_file: Path
    container: Container
    cleanup: ExitStack


class Engine:
    """A Docker host with prebuilt `images`.

    `dns` maps the names outside the host to their addresses. Its external interface, if any, must be named `internet`.
    """

    def __init__(
        self, directory: Path, images: Mapping[str, Stage], dns: Mapping[str, str], cleanup: ExitStack
    ) -> None:
        self.network = Namespace(cleanup)
        self.network.run("sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.route_localnet=1")
        self._directory = directory
        self._images = images
        self._dns = dns
        self._bridges: dict[str, Subnet] = {}
        self._instances: dict[str, _Instance] = {}
        self._numbers = count(100)
        self._hosts: dict[str, Namespace] = {}
        self._networks: dict[str, Network] = {}
        self._cleanup = cleanup
        (directory / "shm").mkdir(parents=True)
        (directory / "shm").chmod(0o1777)

    def docker(self, call: Call) -> Result:
        """Run a `docker` command."""
        match call.words:
            case ["compose", *words]:
                files = []
                while words[0] == "-f":
                    files = [*files, words[1]]
                    words = words[2:]
                if words[:2] == ["--project-directory", "."]:
                    words = words[2:]
                elif files and "/" in files[0]:
                    raise NotEmulatedError("a project directory other than the working directory")
                return self._compose(_load(call.directory, files), words, call.typed)
            case ["run", "--rm", "-v", volume, image, *command] if image in self._images:
                source, target = volume.split(":")
                service = Service(image, command=command, volumes=(Volume("bind", source, target),))
                return self._run(Project("docker", {}), service, "")
            case ["exec", name, *command] if name in self._instances:
                return self._instances[name].container.execute(command)
            case ["network", "connect", "--ip", address, network, name] if name in self._hosts:
                self._connect(self._hosts[name], self._networks[network], Attachment(address))
            # The images are built once for all tests, and every host has them.
            case ["build", "-t", image, context] if image in self._images:
                assert context == "-" or (call.directory / context / "Dockerfile").exists()
            case ["save" | "load", *images] if {*images} <= self._images.keys():
                pass
            case _:
                raise NotEmulatedError(f"docker {call.words}")
        return SUCCESS

    def add_host(self, name: str) -> Namespace:
        """Return the namespace of a container that the test runs itself, and that `docker network connect` knows."""
        self._hosts[name] = Namespace(self._cleanup)
        return self._hosts[name]

    def _compose(self, project: Project, words: list[str], typed: str) -> Result:
        ids = {name: f"{project.name}-{name}-1" for name in project.services}
        match words:
            case ["up", "-d", *names] if {*names} <= ids.keys():
                for name in names or [name for name, service in project.services.items() if not service.profiles]:
                    self._up(project, name, ids[name])
            case ["stop", *names] | ["rm", "--stop", "--force", *names] if names and {*names} <= ids.keys():
                for name in names:
                    self._instances[ids[name]].cleanup.close()
            case ["run", "--rm", name, *command] if name in ids:
                service = project.services[name]
                return self._run(project, replace(service, ports=(), command=command or service.command), typed)
            case ["exec", "-T", name, *command] | ["exec", name, *command] if name in ids:
                return self._instances[ids[name]].container.execute(command, typed)
            case ["ps", *names] if names and {*names} <= ids.keys():
                rows = [f"{name} {self._instances[ids[name]].service.image}\n" for name in names]
                return subprocess.CompletedProcess(words, 0, "".join(rows), "")
            case _:
                raise NotEmulatedError(f"docker compose {words}")
        return SUCCESS

    def _up(self, project: Project, name: str, container_id: str) -> None:
        if old := self._instances.get(container_id):
            if old.service == project.services[name]:
                return
            old.cleanup.close()
        self._create(project, project.services[name], name, container_id).container.start()

    def _run(self, project: Project, service: Service, typed: str) -> Result:
        instance = self._create(project, service, "one-off", "one-off")
        with instance.cleanup:
            return instance.container.run(typed)

    def _create(self, project: Project, service: Service, name: str, container_id: str) -> _Instance:
        cleanup = self._cleanup.enter_context(ExitStack())
        network = self.network if service.network_mode == "host" else Namespace(cleanup)
        network.run(*(f"sysctl -qw {key}={value}" for key, value in service.sysctls.items()))
        addresses = {}
        for key, attachment in service.networks.items():
            addresses[key] = self._connect(network, project.networks[key], attachment or Attachment())
        external = [address for key, address in addresses.items() if not project.networks[key].internal]
        for port in service.ports if external else ():
            self._publish(port, external[0], cleanup)
        hosts_file = self._directory / f"{container_id}.hosts"
        image = self._images[service.image]
        command = service.command or ([] if service.entrypoint else image.command)
        spec = Spec(
            image=image,
            command=[*(_INIT if service.init else ()), *(service.entrypoint or image.entrypoint), *command],
            network=network,
            hostname=service.hostname or container_id,
            user=service.user or image.user,
            mounts=[Mount(hosts_file, "/etc/hosts"), *self._mounts(service)],
            capabilities=service.cap_add | (frozenset() if service.cap_drop else DEFAULT_CAPABILITIES),
            read_only=service.read_only,
            no_new_privileges=bool(service.security_opt),
            memory_mib=int(service.mem_limit[:-1]) if service.mem_limit else None,
            restarts=service.restart == "always",
            grace_seconds=int(service.stop_grace_period[:-1]),
            environment=service.environment,
            limits=service.ulimits,
        )
        container = Container(spec, self._directory)
        instance = _Instance(service, [name, spec.hostname], addresses, hosts_file, container, cleanup)
        self._instances[container_id] = instance
        self._update_dns()
        cleanup.callback(self._update_dns)
        cleanup.callback(self._instances.pop, container_id)
        cleanup.callback(container.stop)
        return instance

    def _mounts(self, service: Service) -> list[Mount]:
        mounts = [Mount(self._directory / "shm", "/dev/shm")] if service.ipc else []  # noqa: S108 - in the container
        for volume in service.volumes:
            if not (source := Path(volume.source)).exists():
                assert volume.bind.create_host_path, f"the bind source {source} does not exist"
                source.mkdir(parents=True)
            mounts.append(Mount(source, volume.target, volume.read_only))
        return mounts

    def _connect(self, namespace: Namespace, network: Network, attachment: Attachment) -> str:
        """Attach a container to a network, which is created on first use, and return its address."""
        is_new = network.name not in self._bridges
        prefix = f"172.18.{len(self._bridges)}"
        wanted = network.ipam.config[0] if network.ipam else Subnet(f"{prefix}.0/24", f"{prefix}.1")
        subnet = self._bridges.setdefault(network.name, wanted)
        self._networks[network.name] = network
        # Linux limits the length of an interface name.
        pool = IPv4Network(subnet.subnet)
        bridge = network.name[:15]
        if is_new:
            self.network.add_bridge(bridge, f"{subnet.gateway}/{pool.prefixlen}")
        address = attachment.ipv4_address or str(IPv4Network(subnet.ip_range or pool)[next(self._numbers)])
        namespace.attach(self.network, bridge, f"{address}/{pool.prefixlen}", attachment.mac_address)
        if not network.internal:
            namespace.run(f"ip route replace default via {subnet.gateway}")
        return address

    def _publish(self, port: Port, address: str, cleanup: ExitStack) -> None:
        table = f"ip port_{port.protocol}_{port.published}"
        destination = f"ip daddr {port.host_ip}" if port.host_ip else "iifname internet"
        forward = f"{destination} {port.protocol} dport {port.published} dnat to {address}:{port.target}"
        rules = {"prerouting": forward, "output": forward, "postrouting": "ip saddr 127.0.0.1 oif != lo masquerade"}
        chains = "".join(
            f"chain {hook} {{ type nat hook {hook} priority 0; {rule}; }}; " for hook, rule in rules.items()
        )
        self.network.run(f"nft 'create table {table}; table {table} {{ {chains} }}'")
        cleanup.callback(self.network.run, f"nft delete table {table}")

    def _update_dns(self) -> None:
        """Let each container resolve the containers with which it shares a network."""
        for instance in self._instances.values():
            neighbors = {
                name: address
                for other in self._instances.values()
                for network, address in other.addresses.items()
                if network in instance.addresses
                for name in other.names
            }
            extra = dict(entry.split(":") for entry in instance.service.extra_hosts)
            write_hosts(instance.hosts_file, {**self._dns, **neighbors, **extra})
