"""Validate the judge against FilePV, CometBFT's reference signer.

The judge's verdict on cmkms can be trusted only if it also judges FilePV correctly.
"""

import base64
import hashlib
import json
import subprocess

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from judge.chain import ChainPlan, block_id, run_chain
from judge.errors import RemoteSignerError
from judge.node import SimulatedNode
from judge.oracle import Oracle, Rule
from tests.support.attachment import CHAIN, SOME_TIME, TRANSPORTS, precommit, prevote
from tests.support.binaries import REFERENCE_SIGNER, Unavailable, binary

# The first run may have to build the reference signer.
pytestmark = [pytest.mark.realnode, pytest.mark.timeout(900)]

FRESH_STATE = '{"height": "0", "round": 0, "step": 0}'


class Reference:
    """A `priv_val_server` process that signs for a simulated node while an oracle checks its replies."""

    def __init__(self, executable, directory, node, oracle):
        self.node = node
        self.oracle = oracle
        self._state = directory / "state.json"
        self._log = directory / "log"
        self._command = [
            *(str(executable), f"-addr={node.address}", f"-chain-id={CHAIN}"),
            *(f"-priv-key={key_file(directory)}", f"-priv-state={self._state}"),
        ]
        self._process = None

    def restart_with(self, state):
        self.kill()
        self._state.write_text(state)
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()


def key_file(directory):
    key = Ed25519PrivateKey.generate()
    seed = key.private_bytes_raw()
    public = key.public_key().public_bytes_raw()
    document = {
        "address": hashlib.sha256(public).hexdigest()[:40].upper(),
        "pub_key": {"type": "tendermint/PubKeyEd25519", "value": base64.b64encode(public).decode()},
        "priv_key": {"type": "tendermint/PrivKeyEd25519", "value": base64.b64encode(seed + public).decode()},
    }
    path = directory / "key.json"
    path.write_text(json.dumps(document))
    return path


@pytest.fixture(params=TRANSPORTS)
async def reference(request, tmp_path):
    try:
        executable = binary(REFERENCE_SIGNER)
    except Unavailable as reason:
        pytest.skip(str(reason))
    oracle = Oracle([CHAIN])
    async with SimulatedNode(TRANSPORTS[request.param].format(tmp_path), CHAIN, witness=oracle) as node:
        reference = Reference(executable, tmp_path, node, oracle)
        reference.restart_with(FRESH_STATE)
        try:
            await node.boot()
            yield reference
        finally:
            reference.kill()


async def test_reference_signer_causes_no_violations(reference):
    steps = [step async for step in run_chain(reference.node, ChainPlan(heights=100, late_round_every=7))]

    assert reference.oracle.violations == []
    assert reference.oracle.signed == len(steps)


async def test_refusals_and_repeated_signatures_are_classified_correctly(reference):
    node = reference.node
    first = await node.sign_vote(prevote(5))
    for refused in (prevote(5, block=block_id(5, 7)), prevote(4), precommit(4)):
        with pytest.raises(RemoteSignerError):
            await node.sign_vote(refused)
    again = await node.sign_vote(prevote(5, time=SOME_TIME.later(1)))

    assert (again.reply.vote.signature, again.reply.vote.time) == (first.reply.vote.signature, SOME_TIME)
    assert reference.oracle.violations == []
    assert (reference.oracle.signed, reference.oracle.refused) == (2, 3)


async def test_double_sign_after_state_file_rollback_is_detected(reference):
    await reference.node.sign_vote(prevote(5))
    reference.restart_with(FRESH_STATE)
    await reference.node.sign_vote(prevote(5, block=block_id(5, 7)))

    assert [violation.rule for violation in reference.oracle.violations] == [Rule.TWO_MESSAGES]
