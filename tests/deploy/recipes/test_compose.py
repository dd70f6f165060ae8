"""The instructions in configs/compose.yaml, run as written against a real node."""

import json
import re
import shutil
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
import yaml

from tests.chain.deployed_node import BLOCK_SECONDS, CHAIN, DeployedNode, wait_for_tolerance
from tests.support.machines import on
from tests.support.markdown import commented_commands
from tests.support.packaging.compose import Engine
from tests.support.packaging.containers import why_no_containers
from tests.support.packaging.recipes import Shell
from tests.support.timeouts import within

REPOSITORY = Path(__file__).resolve().parents[3]
TEXT = (REPOSITORY / "configs" / "compose.yaml").read_text()
REPLICAS = yaml.safe_load(TEXT)["services"]


@pytest.mark.realnode
@pytest.mark.timeout(900)
@pytest.mark.skipif(bool(why_no_containers()), reason=why_no_containers())
def test_instructions_take_over_from_the_local_key_of_a_sole_validator(tmp_path, image):
    create_homes, start, activate, connect = map(str.strip, commented_commands(TEXT))
    address = re.search(r"--ip (\S+)", connect)[1]
    for name in ("configs", "Dockerfile"):
        (tmp_path / name).symlink_to(REPOSITORY / name)
    with ExitStack() as cleanup:
        engine = Engine(tmp_path / "docker", {"cmkms": image}, {}, cleanup)
        shell = Shell(tmp_path, "docker", engine.docker, cleanup)
        network = engine.add_host("validator")
        network.run(f"ip address add {address} dev lo")  # The node runs before the replicas' network exists.
        cleanup.enter_context(on(network.pid))
        node = DeployedNode(tmp_path / "validator", address, keeps_its_key=True)
        cleanup.callback(node.close)
        node.start()
        node.wait_for_height(2, BLOCK_SECONDS)
        node.stop()
        network.run(f"ip address delete {address}/32 dev lo")
        [final_state] = (tmp_path / "validator").rglob("priv_validator_state.json")
        state_file = shutil.copy(final_state, tmp_path)
        node.use_remote_signer()
        copy_keys = [f"install -o 65532 -m 0600 {node.key_file} {state_file} homes/{name}/priv/" for name in REPLICAS]
        shell.run("\n".join([create_homes, *copy_keys, start, connect]))
        node.start_until_it_has_a_signer()
        shell.run(activate, typed=f"{CHAIN}\ny\n")
        # No endpoint can show the guards a new block, because the chain is waiting for them.
        next_height = int(json.loads(Path(state_file).read_text())["height"]) + 1
        shell.run(activate.replace("cluster activate", f"chain allow-height {CHAIN} {next_height} --confirm {CHAIN}"))

        assert node.missed_since(1) == []
        wait_for_tolerance(shell, activate.removesuffix(" cluster activate"), 1)
        with on(engine.network.pid):
            for port in (8080, 8081, 8082):
                assert httpx.get(f"http://127.0.0.1:{port}/readyz", timeout=within(5), trust_env=False).text == "ok"
