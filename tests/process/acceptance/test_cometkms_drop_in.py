"""Drop-in replacement of the Go CometKMS on three hosts.

The replicas use its home directories and the commands from its README, with no pinned identities and no loopback
addresses.
"""

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.machines import inside, machines, why_none
from tests.support.timeouts import within

pytestmark = [pytest.mark.skipif(bool(why_none()), reason=why_none()), pytest.mark.timeout(300)]

CMKMS = (sys.executable, "-m", "cmkms")
NODE = "10.0.0.20"
REPLICAS = ("10.0.0.10", "10.0.0.11", "10.0.0.12")

CHAIN = "golden-1"
GOLDEN = Path(__file__).parents[2] / "data" / "signers" / "cometkms"
"""Home directories of three replicas whose key last signed the precommit at height 31."""

SIGN = f"""
import asyncio
from contextlib import suppress
from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.values import MessageType, Time, Vote

async def sign() -> None:
    async with SimulatedNode("tcp://{NODE}:26659", "{CHAIN}") as node:
        for height in range(32, 42):
            vote = Vote(MessageType.PREVOTE, height, 0, block_id(height, 0), Time(height), bytes(20))
            # The signer before may have signed the first height.
            with suppress(*[RemoteSignerError] * (height == 32)):
                await node.sign_vote(vote)
    print("signed")

asyncio.run(sign())
"""


def taken_over(home, number):
    """Create a Go CometKMS home directory and run `cmkms init` on it."""
    (home / "priv").mkdir(parents=True, mode=0o700)
    for name in ("config.toml", "priv/priv_validator_key.json", "priv/priv_validator_state.json"):
        (home / name).write_bytes((GOLDEN / f"node-{number + 1}" / name).read_bytes())
        (home / name).chmod(0o600)
    subprocess.run([*CMKMS, "init", "--home", str(home)], check=True, timeout=within(30), stdout=subprocess.DEVNULL)
    return home


@contextlib.contextmanager
def started(machine, number, home):
    """Run one replica with the command line from the Go CometKMS README."""
    command = [
        *(*CMKMS, "--home", str(home), "start", "--id", f"node-{number}", "--allow-unsafe=true"),
        *("--raft-addr", f"{REPLICAS[number]}:9430", "--http-addr", ":8080"),
        *("--validator-addr", f"tcp://{NODE}:26659", "--chain-id", CHAIN),
        *(f"--peer=node-{number}={address}:9430" for number, address in enumerate(REPLICAS)),
    ]
    with (home / "log").open("wb") as log, subprocess.Popen(inside(machine, *command), stderr=log, stdout=log) as run:
        try:
            yield
        finally:
            run.kill()


@pytest.mark.slow
def test_go_cometkms_commands_and_homes_work_on_three_hosts(tmp_path):
    homes = [taken_over(tmp_path / f"home-{number}", number) for number in range(3)]
    with machines((NODE, *REPLICAS)) as (node, *hosts), contextlib.ExitStack() as running:
        for number, (host, home) in enumerate(zip(hosts, homes, strict=True)):
            running.enter_context(started(host, number, home))
        asking = running.enter_context(
            subprocess.Popen(inside(node, sys.executable, "-c", SIGN), stdout=subprocess.PIPE, text=True)
        )
        running.callback(asking.kill)
        begun = subprocess.run(
            [*CMKMS, "cluster", "activate", "--home", str(homes[2]), "--yes"],
            check=False, timeout=within(60), capture_output=True, text=True,
        )  # fmt: skip
        logs = "\n".join((home / "log").read_text() for home in homes)
        assert begun.returncode == 0, begun.stdout + begun.stderr + logs
        assert asking.communicate(timeout=within(30))[0] == "signed\n"
    assert sorted(path.name for path in (homes[0] / "priv/peers").iterdir()) == ["node-1.pin", "node-2.pin"]
