"""Migration from KIRA's tmkms, using the files in configs/kira-sekin and the steps in their README.

tmkms, the node and WireGuard are real; only the container engine is emulated. Compose's own library parses the files,
and each service runs with the command, file system, network and volumes that they specify.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.realnode.node import Node, Transport
from tests.support.binaries import COMETBFT_0_38, TMKMS, Program, Unavailable, binary
from tests.support.machines import inside, machines, on, why_none
from tests.support.packaging.dockerfile_steps import Stage, build, parse, start, why_not_here

REPOSITORY = Path(__file__).resolve().parents[2]
FILES = REPOSITORY / "configs" / "kira-sekin"


class ComposeLibrary(Program):
    """The compose-go command, which resolves Compose files and prints the result as JSON."""

    @property
    def install(self):
        return f"go install github.com/compose-spec/compose-go/v2/{self}"


COMPOSE = ComposeLibrary("cmd", "v2.9.0")
PROGRAMS = (COMETBFT_0_38, COMPOSE, TMKMS)
"""Binaries to build before the first test. The first build of tmkms takes about 15 minutes."""

pytestmark = [
    pytest.mark.realnode,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(why_none() or why_not_here()), reason=why_none() or why_not_here()),
]

# The Compose files in use before the migration, with all replicas next to sekaid, and after a replica has moved.
OLD = ("dev-compose.yml",)
BESIDE = ("dev-compose.yml", "tmkms/cmkms.yaml")
MOVED = ("dev-compose.yml", "tmkms/validator.yaml")

CHAIN = "testnet-1"
SEKAI = "10.1.0.3"
REPLICAS = ("10.1.0.20", "10.1.0.22", "10.1.0.23")
TUNNELS = ("10.1.0.32", "10.1.0.33")

# Time limit for starting a container or producing new blocks.
_SECONDS = 90.0

# The tmkms service and its configuration, from KIRA's guide. The binary is mounted separately.
DEV_COMPOSE = """
services:
  tmkms:
    build: {{context: ./, dockerfile: tmkms.Dockerfile}}
    user: "0:0"
    entrypoint: [/opt/tmkms/tmkms]
    command: [start, -c, /tmkms/tmkms.toml]
    restart: always
    volumes:
      - ./tmkms/tmkms.toml:/tmkms/tmkms.toml:ro
      - ./tmkms/secrets:/tmkms/secrets:ro
      - ./tmkms/state:/tmkms/state
      - {program}:/opt/tmkms:ro
    networks: {{kiranet: {{ipv4_address: 10.1.0.20}}}}
    hostname: tmkms.local
networks:
  kiranet: {{name: kiranet, ipam: {{config: [{{subnet: 10.1.0.0/16, gateway: 10.1.0.1}}]}}}}
"""
TMKMS_TOML = f"""
[[chain]]
id = "{CHAIN}"
key_format = {{ type = "bech32", account_key_prefix = "kirapub", consensus_key_prefix = "kiravalconspub" }}
state_file = "/tmkms/state/{CHAIN}-consensus.json"

[[providers.softsign]]
chain_ids = ["{CHAIN}"]
key_type = "consensus"
path = "/tmkms/secrets/priv_validator_key.json"

[[validator]]
chain_id = "{CHAIN}"
addr = "tcp://sekai.local:26659"
secret_key = "/tmkms/secrets/kms-identity.key"
protocol_version = "v0.38"
reconnect = true
"""

Container = subprocess.Popen[str]


class Sekaid(Node):
    """A sole validator that listens for its signer on the same address as sekaid."""

    laddr = "tcp://0.0.0.0:26659"

    def __init__(self, *how, **more):
        super().__init__(*how, **more)
        self._set("rpc", "laddr", "tcp://0.0.0.0:26657")
        self._rpc.base_url = "http://127.0.0.1:26657"


class Sekin:
    """The `sekin/` directory, with an emulation of `docker compose`."""

    def __init__(self, folder, image, ended):
        self.folder, self.tmkms = folder, folder / "tmkms"
        self._image, self._ended = image, ended
        for name in ("secrets", "state"):
            (self.tmkms / name).mkdir(parents=True)
        (folder / "dev-compose.yml").write_text(DEV_COMPOSE.format(program=binary(TMKMS).parent))
        (folder / "hosts").write_text(f"127.0.0.1 localhost\n{SEKAI} sekai.local\n")
        (self.tmkms / "tmkms.toml").write_text(TMKMS_TOML)
        for path in FILES.iterdir():
            shutil.copy(path, self.tmkms)

    def up(self, files, name, machine):
        """Emulate `docker compose up -d NAME` on `machine`."""
        service = self._service(files, name)
        for key, value in service.get("sysctls", {}).items():
            subprocess.run(inside(machine, "sysctl", "-qw", f"{key}={value}"), check=True)
        with (self.folder / f"{name}.log").open("a") as log:
            return self._start(service, log, inside(machine))

    def run(self, name, *arguments):
        """Emulate `docker compose run --rm NAME` and return its output."""
        service = self._service(BESIDE, name)
        return self._finish(service | {"command": list(arguments)})

    def execute(self, name, *command):
        """Emulate `docker compose exec NAME COMMAND` for a replica on sekaid's host."""
        return self._finish(self._service(BESIDE, name) | {"entrypoint": list(command)})

    def _finish(self, service):
        container = self._start(service, subprocess.PIPE)
        said, _ = container.communicate(timeout=_SECONDS)
        logs = "\n".join(path.read_text()[-2000:] for path in self.folder.glob("*.log"))
        assert container.returncode == 0, said + logs
        return said

    def _service(self, files, name):
        """Return a service's configuration as resolved by Compose."""
        paths = [self.folder / file for file in files]
        argv = [str(binary(COMPOSE)), "-format", "json", *map(str, paths)]
        done = subprocess.run(argv, cwd=paths[0].parent, check=True, capture_output=True, text=True)
        return json.loads(done.stdout)["services"][name]

    def _start(self, service, output, where=()):
        volumes = {volume["target"]: Path(volume["source"]) for volume in service["volumes"]}
        image, seconds = self._image, 10.0
        if service.get("image") == "cmkms-wireguard":
            image = tunnel_image(image)
            volumes = self._with_files_copied(volumes) | {"/var/run": Path(tempfile.mkdtemp(dir=self.folder))}
            # Without kernel WireGuard, a userspace daemon is started. The PID namespace kills it on exit.
            where, seconds = [*where, "unshare", "--pid", "--fork", "--kill-child"], 0.0
        volumes["/etc/hosts"] = self.folder / "hosts"
        for target, source in volumes.items():
            if source.is_dir():
                (image.root / target.lstrip("/")).mkdir(parents=True, exist_ok=True)
            else:
                (image.root / target.lstrip("/")).parent.mkdir(parents=True, exist_ok=True)
                (image.root / target.lstrip("/")).touch()
        command = service.get("command") or ([] if "entrypoint" in service else image.command)
        container = start(
            replace(image, user=service.get("user", image.user)),
            [*service.get("entrypoint", image.entrypoint), *command],
            volumes,
            where=where,
            output=output,
        )
        self._ended.callback(stop, container, seconds)
        return container

    def _with_files_copied(self, volumes):
        """Copy the files into directories and mount those, since the host's /etc has no matching mount points."""
        folders = {str(Path(target).parent): Path(tempfile.mkdtemp(dir=self.folder)) for target in volumes}
        for target, source in volumes.items():
            shutil.copy(source, folders[str(Path(target).parent)] / Path(target).name)
        return folders


def tunnel_image(image):
    """Emulate the image of wireguard.Dockerfile with this machine's Debian packages."""
    steps = parse((FILES / "wireguard.Dockerfile").read_text())
    command = next(step.argument for step in steps if step.keyword == "CMD")
    return Stage("", image.root, {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}, command=json.loads(command))


def stop(container, seconds=10.0):
    """Stop a container, killing it after a grace period of `seconds`."""
    container.terminate()
    try:
        container.wait(seconds)
    except subprocess.TimeoutExpired:
        container.kill()
        container.wait()


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    """The emulated result of `docker build -t cmkms .`."""
    return build(REPOSITORY / "Dockerfile", tmp_path_factory.mktemp("image"))


@dataclass
class MigratedValidator:
    """The state after the migration: three replicas on sekaid's host have replaced tmkms."""

    sekin: Sekin
    node: Node
    hosts: list[int]
    """The replicas' network namespaces, followed by those for the tunnels."""
    replicas: list[Container]


@pytest.fixture
def taken_over(tmp_path, image, ended):
    """Sign with tmkms, then migrate to three replicas as the README describes."""
    try:
        sekin = Sekin(tmp_path / "sekin", image, ended)
        sekai, *hosts = ended.enter_context(machines((SEKAI, *REPLICAS, *TUNNELS)))
        ended.enter_context(on(sekai))
        node = Sekaid(tmp_path, COMETBFT_0_38, Transport.TCP, CHAIN, consensus={"timeout_commit": "2s"})
    except Unavailable as reason:
        pytest.skip(str(reason))
    ended.callback(node.close)
    for what in (
        ["import", str(node.key_file), str(sekin.tmkms / "secrets" / "priv_validator_key.json")],
        ["keygen", "-t", "consensus", str(sekin.tmkms / "secrets" / "kms-identity.key")],
    ):
        subprocess.run([str(binary(TMKMS)), "softsign", *what], check=True, capture_output=True)
    old = sekin.up(OLD, "tmkms", hosts[0])
    node.start()
    node.wait_for_height(2, _SECONDS)

    assert node.validator_address() in sekin.run("import")
    # Stop tmkms right after a block. A vote that it had signed but not delivered would be lost, which would halt this
    # single-validator chain.
    node.wait_for_height(node.height() + 1, _SECONDS)
    stop(old)
    last = node.height()
    names = ("tmkms", "tmkms-2", "tmkms-3")
    replicas = [sekin.up(BESIDE, name, host) for name, host in zip(names, hosts, strict=False)]
    (sekin.tmkms / "secrets").rename(tmp_path / "tmkms-secrets")
    assert f"begins     after precommit at {last}/0" in sekin.run("begin", "--yes", "--confirm", CHAIN)
    node.wait_for_height(last + 3, _SECONDS)
    return MigratedValidator(sekin, node, hosts, replicas)


def test_migration_back_to_tmkms_resumes_signing(taken_over, tmp_path):
    sekin, node = taken_over.sekin, taken_over.node
    node.wait_for_height(node.height() + 1, _SECONDS)
    node.stop()
    said = sekin.execute("tmkms", "cmkms", "state", "export", "--to", "tmkms")
    state, _ = json.JSONDecoder().raw_decode(said)
    (sekin.tmkms / "state" / f"{CHAIN}-consensus.json").write_text(json.dumps(state))
    for replica in taken_over.replicas:
        stop(replica)
    (tmp_path / "tmkms-secrets").rename(sekin.tmkms / "secrets")
    sekin.up(OLD, "tmkms", taken_over.hosts[0])
    node.start()
    last = int(state["height"])
    node.wait_for_height(last + 3, _SECONDS)
    node.check_commits(1, last + 2)


@pytest.mark.skipif(shutil.which("wg-quick") is None, reason="needs Debian's wireguard-tools and wireguard-go")
def test_replicas_on_separate_hosts_sign_through_wireguard(taken_over, ended):
    sekin, node = taken_over.sekin, taken_over.node
    subprocess.run(["sh", sekin.tmkms / "tunnel.sh", "192.0.2.1"], check=True)
    for number, name in ((1, "tmkms-2"), (2, "tmkms-3")):
        stop(taken_over.replicas[number])
        subprocess.run(inside(taken_over.hosts[number], "ip", "link", "delete", "eth0"), check=True)
        home = sekin.folder / f"signer-{number}"
        (sekin.tmkms / "state" / name).rename(home)
        # No ports are published without an engine, so connect to the container's port directly.
        config = home / "tunnel.conf"
        config.write_text(config.read_text().replace(f":5182{number + 1}", ":51820"))
        tunnel = taken_over.hosts[number + 2]
        (signer,) = ended.enter_context(machines(("192.0.2.2",)))
        connect(signer, tunnel, "192.0.2.1/24")
        sekin.up(MOVED, name, tunnel)
        for service in ("wireguard", "tmkms"):
            sekin.up((f"{home.name}/compose.yaml",), service, signer)
        assert "can sign" in sekin.execute("tmkms", "cmkms", "cluster", "wait", "--all")
    stop(taken_over.replicas[0])
    last = node.height()
    node.wait_for_height(last + 5, _SECONDS)
    node.check_commits(1, last + 4)


def connect(machine, other, address):
    """Attach `other` to the network of `machine` with the given address."""
    for where, *words in (
        (machine, "link", "add", "cable", "type", "veth", "peer", "internet", "netns", str(other)),
        (machine, "link", "set", "cable", "master", "switch", "up"),
        (other, "address", "add", address, "dev", "internet"),
        (other, "link", "set", "internet", "up"),
    ):
        subprocess.run(inside(where, "ip", *words), check=True)
