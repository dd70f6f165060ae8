"""Run a cluster from a given cmkms executable instead of the checkout, and check that it works."""

import asyncio
import subprocess
from pathlib import Path

import httpx

from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.signer_cluster import CmkmsCluster
from judge.signer_process import CmkmsProcess, environment
from tests.support.attachment import CHAIN, CLUSTER_UP_SECONDS, precommit, prevote, proposal
from tests.support.timeouts import within

REPOSITORY = Path(__file__).resolve().parents[3]
COMMAND_SECONDS = 400
"""Generous, because an installation may download every package."""


def run(*command, cwd="/"):
    """Run a command, by default outside the checkout, and return its output. The test fails if the command does."""
    done = subprocess.run(
        command, cwd=cwd, env=environment(), capture_output=True, text=True, check=False, timeout=COMMAND_SECONDS
    )
    assert done.returncode == 0, f"{command} failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def installed_cmkms(venv):
    """Return the command line of the cmkms in `venv`, after checking that it loads the installed package."""
    # Isolated mode keeps the working directory and PYTHONPATH, and therefore the checkout, off the import path.
    python = (str(venv / "bin" / "python"), "-I")
    location = run(*python, "-c", "import cmkms; print(cmkms.__file__)")
    assert Path(location.strip()).is_relative_to(venv)
    return (*python, str(venv / "bin" / "cmkms"))


class _Replica(CmkmsProcess):
    def command(self, *arguments):
        return run(*self.program, *arguments)


class CustomCluster(CmkmsCluster):
    """A cluster that is both set up and run by the command line `cmkms`."""

    replica_type = _Replica

    def __init__(self, *arguments, cmkms):
        super().__init__(*arguments)
        for member in self.members:
            self.replica(member).program = cmkms


def check_http(cluster):
    """Check that every replica serves its health check, status, status page and metrics."""
    expected = {"/healthz": "ok", "/status": cluster.chain_id, "/": cluster.chain_id, "/metrics": "cmkms_"}
    with httpx.Client(timeout=within(5), trust_env=False) as client:
        for member in cluster.members:
            for path, text in expected.items():
                response = client.get(f"http://{cluster.replica(member).http_addr}{path}")
                assert response.status_code == 200, f"{member} {path}\n{cluster.logs()}"
                assert text in response.text


async def check_cluster(cmkms, directory):
    """Check that three replicas sign a block for a simulated node, serve HTTP and shut down cleanly."""
    oracle = Oracle([CHAIN])
    async with SimulatedNode("tcp://127.0.0.1:0", CHAIN, witness=oracle) as node:
        with CustomCluster(directory, CHAIN, [node.address], cmkms=cmkms) as cluster:
            public_key = await asyncio.to_thread(cluster.initialize)
            cluster.start_all()
            await asyncio.to_thread(cluster.wait_ready, CLUSTER_UP_SECONDS)
            await node.endpoint.wait_served(CLUSTER_UP_SECONDS)
            assert await node.boot() == public_key
            await node.sign_proposal(proposal(1))
            await node.sign_vote(prevote(1))
            await node.sign_vote(precommit(1))
            await asyncio.to_thread(check_http, cluster)
            for member in cluster.members:
                await asyncio.to_thread(cluster.terminate, member)
                assert cluster.replica(member).exit_code == 0, cluster.logs()
                assert "Traceback" not in cluster.replica(member).log_file.read_text()
    assert oracle.violations == []
