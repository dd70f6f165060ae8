"""Migration from KIRA's tmkms, by running the commands in configs/kira-sekin/README.md exactly as they are written.

tmkms, the node and WireGuard are real; only Docker and SSH are emulated.
"""

import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.chain.deployed_node import BLOCK_SECONDS, CHAIN, DeployedNode, wait_for_tolerance
from tests.support.binaries import COMETBFT_0_38, TMKMS, binary_or_skip
from tests.support.machines import on
from tests.support.packaging.compose import COMPOSE, Engine
from tests.support.packaging.containers import Namespace, why_no_containers
from tests.support.packaging.dockerfile_steps import Stage, build
from tests.support.packaging.recipes import Shell, code_blocks
from tests.support.timeouts import wait_until

REPOSITORY = Path(__file__).resolve().parents[2]
FILES = REPOSITORY / "configs" / "kira-sekin"
PROGRAMS = (COMETBFT_0_38, COMPOSE, TMKMS)
"""Binaries to build before the first test. The first build of tmkms takes about 15 minutes."""

pytestmark = [
    pytest.mark.realnode,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(why_no_containers()), reason=why_no_containers()),
]

# These are read during collection, so that even a run that deselects the tests fails if a step is added or removed.
PREPARE, CUT_OVER, ACTIVATE_NEW_KEY, CHECK = code_blocks(FILES / "README.md", "Migrating from tmkms")
_DIAGRAM, CREATE_TUNNELS, MOVE_REPLICA = code_blocks(FILES / "README.md", "Moving replicas to separate hosts")
(MIGRATE_BACK,) = code_blocks(FILES / "README.md", "Migrating back to tmkms")

VALIDATOR = "validator.example.com"
SIGNERS = {"tmkms-2": "signer-2.example.com", "tmkms-3": "signer-3.example.com", "tmkms": "signer-1.example.com"}
HOSTS = {name: f"192.0.2.{number}" for number, name in enumerate((VALIDATOR, *SIGNERS.values()), 1)}
START_NODE = "docker exec sekin-sekai-1 /scaller start"

# Stand-ins for the node and tmkms services of KIRA's stack, with their names, addresses and paths.
DEV_COMPOSE = """
services:
  sekai:
    image: debian
    init: true
    command: [sleep, infinity]
    volumes: ["./sekai:/sekai", "./scaller:/scaller:ro", "{cometbft}:/sekaid:ro"]
    networks: {{kiranet: {{ipv4_address: 10.1.0.3}}}}
    hostname: sekai.local
  tmkms:
    image: debian
    init: true
    command: [/opt/tmkms, start, -c, /tmkms/tmkms.toml]
    restart: always
    volumes:
      - ./tmkms/tmkms.toml:/tmkms/tmkms.toml:ro
      - ./tmkms/secrets:/tmkms/secrets:ro
      - ./tmkms/state:/tmkms/state
      - {tmkms}:/opt/tmkms:ro
    networks: {{kiranet: {{ipv4_address: 10.1.0.20}}}}
    hostname: tmkms.local
networks:
  kiranet: {{name: kiranet, ipam: {{config: [{{subnet: 10.1.0.0/16, gateway: 10.1.0.1}}]}}}}
"""
# The node exits if no signer connects within three seconds.
SCALLER = """#!/bin/sh
until /sekaid node --home /sekai/node --proxy_app=persistent_kvstore; do sleep 1; done >>/sekai/node.log 2>&1 &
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


@dataclass
class Sekin:
    """A shell in `sekin/` on the host of a chain's only validator."""

    shell: Shell
    node: DeployedNode


@pytest.fixture(scope="module")
def images(image) -> dict[str, Stage]:
    return {"cmkms": image, "debian": Stage("debian", image.root)}


@pytest.fixture
def sekin(tmp_path, images, ended) -> Sekin:
    """KIRA's stack with tmkms, in which the node has not been started yet."""
    tmkms = binary_or_skip(TMKMS)
    directory = tmp_path / VALIDATOR / "sekin"
    node = DeployedNode(directory / "sekai", "10.1.0.3")
    ended.callback(node.close)
    (directory.parent / "cmkms").symlink_to(REPOSITORY)
    for name in ("secrets", "state"):
        (directory / "tmkms" / name).mkdir(parents=True)
    (directory / "dev-compose.yml").write_text(DEV_COMPOSE.format(tmkms=tmkms, cometbft=node.program))
    (directory / "tmkms" / "tmkms.toml").write_text(TMKMS_TOML)
    (directory / "scaller").write_text(SCALLER)
    (directory / "scaller").chmod(0o755)
    for words in (
        ["import", node.key_file, "priv_validator_key.json"],
        ["keygen", "-t", "consensus", "kms-identity.key"],
    ):
        subprocess.run(
            [tmkms, "softsign", *words], cwd=directory / "tmkms" / "secrets", check=True, capture_output=True
        )

    internet = Namespace(ended)
    internet.add_bridge("internet", "192.0.2.254/24")
    engines = {host: Engine(tmp_path / host / "docker", images, HOSTS, ended) for host in HOSTS}
    for host, engine in engines.items():
        engine.network.attach(internet, "internet", f"{HOSTS[host]}/24")
    ended.enter_context(on(engines[VALIDATOR].network.pid))
    shell = Shell(directory, "docker", lambda call: engines[call.host].docker(call), ended)
    shell.run("docker compose -f dev-compose.yml up -d")
    return Sekin(shell, node)


@pytest.fixture
def migrated(sekin) -> Sekin:
    """The stack after tmkms has signed some blocks, and three replicas have replaced it."""
    shell = sekin.shell
    node = sekin.node
    shell.run(START_NODE)
    node.wait_for_height(2, BLOCK_SECONDS)
    assert node.validator_address() in shell.run(PREPARE)
    last = node.next_block()
    assert f"after precommit at {last}/" in shell.run(CUT_OVER, typed="y\n")
    assert node.missed_since(1) == []
    wait_for_tolerance(shell, "docker compose exec tmkms cmkms", 1)
    assert shell.run(CHECK).startswith("tmkms cmkms\ntmkms-2 cmkms\ntmkms-3 cmkms\nCAN SIGN")
    return sekin


def test_key_that_tmkms_never_used_signs_the_first_block(sekin):
    *replace_tmkms, _begin = CUT_OVER.splitlines()
    sekin.shell.run("\n".join([PREPARE, *replace_tmkms, ACTIVATE_NEW_KEY, START_NODE]), typed="y\n")
    assert sekin.node.missed_since(1) == []


def test_migration_back_to_tmkms_resumes_signing(migrated):
    migrated.node.next_block()
    migrated.shell.run(MIGRATE_BACK)
    assert migrated.node.missed_since(1) == []


@pytest.mark.skipif(
    not all(map(shutil.which, ("wg-quick", "rsync"))), reason="needs Debian's wireguard-tools, wireguard-go and rsync"
)
def test_replicas_on_separate_hosts_sign_through_wireguard(migrated, images, tmp_path):
    shell = migrated.shell
    node = migrated.node
    images["cmkms-wireguard"] = build(FILES / "wireguard.Dockerfile", tmp_path / "image")
    shell.run(CREATE_TUNNELS)
    for replica, host in SIGNERS.items():
        assert "can sign" in shell.run(MOVE_REPLICA.replace("tmkms-2", replica).replace(SIGNERS["tmkms-2"], host))
        moved_at = node.height()
        cmkms = f"ssh {host} 'cd cmkms &&' docker compose exec -T tmkms cmkms"
        assert node.missed_since(1) == []
        wait_for_guards(shell, cmkms, above=moved_at)
    wait_for_tolerance(shell, cmkms, 1)
    shell.run(f"ssh {SIGNERS['tmkms-2']} 'cd cmkms && docker compose stop tmkms'")
    wait_for_tolerance(shell, cmkms, 0)
    assert node.missed_since(1) == []


def wait_for_guards(shell: Shell, cmkms: str, above: int) -> None:
    """Wait until the status shows that all three guards have accepted a vote above a height."""

    def status() -> str:
        return shell.run(f"{cmkms} status")

    def have_voted() -> bool:
        return sum(int(height) > above for height in re.findall(r"ready at (\d+)(?:\n|  )", status())) == len(SIGNERS)

    wait_until(have_voted, BLOCK_SECONDS, f"all guards are above height {above}", status)
