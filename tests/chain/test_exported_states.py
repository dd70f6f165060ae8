"""The real next signer refuses the last step that an exported state blocks, and signs the step that follows it.

A simulated node makes the requests, because a real one cannot be made to request a conflicting vote.
"""

from types import SimpleNamespace

import pytest

from cmkms.cli.migration.export import ExportFormat, render_for
from cmkms.core.votes.hrs import HRS, Step, end_of
from cmkms.keys.file import write_key_file
from cmkms.keys.state_file import SignState
from judge.chain import block_id
from judge.endpoint import NodeTimings
from judge.errors import NodeSideError, RemoteSignerError, SignerClosedError
from judge.node import SimulatedNode
from judge.signbytes import vote_sign_bytes
from judge.values import NIL_BLOCK, MessageType, Proposal, Time, Vote
from tests.chain.other_signers import CHAIN, PrivValServer, Tmkms
from tests.support.binaries import REFERENCE_SIGNER, TMKMS, Unavailable
from tests.support.ports import free_port
from tests.support.timeouts import within
from tests.support.votes import KEY

pytestmark = pytest.mark.realnode

PROGRAMS = (REFERENCE_SIGNER, TMKMS)

_TIME = Time(1_700_000_000)
_BLOCK = block_id(7, 0)
_TIMINGS = NodeTimings(accept=within(5.0), retries=2)
"""The first attempt may still use the connection that tmkms closed after the previous request."""


def vote(kind, block, round_=0):
    return Vote(kind, 7, round_, block, _TIME, bytes(20))


def signed(last):
    sign_bytes = vote_sign_bytes(CHAIN, last)
    return SignState(HRS(7, 0, Step.PREVOTE), sign_bytes, KEY.sign(sign_bytes))


CASES = {
    "prevote": (
        signed(vote(MessageType.PREVOTE, _BLOCK)),
        vote(MessageType.PREVOTE, NIL_BLOCK),
        vote(MessageType.PRECOMMIT, _BLOCK),
    ),
    "round": (
        SignState(HRS(7, 0, Step.PRECOMMIT)),
        vote(MessageType.PRECOMMIT, NIL_BLOCK),
        Proposal(7, 1, block_id=_BLOCK, time=_TIME),
    ),
    "height": (
        SignState(end_of(7)),
        vote(MessageType.PRECOMMIT, NIL_BLOCK, round_=5),
        Proposal(8, 0, block_id=_BLOCK, time=_TIME),
    ),
}
"""For each kind of state, a request that it must block and the first one that it must leave open."""


async def is_signed(node, request):
    await node.endpoint.wait_served(within(10.0))
    try:
        await (node.sign_proposal(request) if isinstance(request, Proposal) else node.sign_vote(request))
    except NodeSideError as error:
        # tmkms refuses a regression by closing the connection.
        if not isinstance(error, RemoteSignerError) and not isinstance(error.__cause__, SignerClosedError):
            raise
        return False
    return True


@pytest.mark.parametrize(("state", "blocked", "following"), CASES.values(), ids=CASES)
@pytest.mark.parametrize(("program", "form"), [(Tmkms, ExportFormat.TMKMS), (PrivValServer, ExportFormat.COMETBFT)])
async def test_next_signer_continues_exactly_above_the_state(tmp_path, ended, program, form, state, blocked, following):
    write_key_file(key_file := tmp_path / "key.json", KEY)
    address = f"tcp://127.0.0.1:{free_port()}"
    settings = SimpleNamespace(
        key_file=key_file, chain_id=CHAIN, laddr=address, wait_until_it_listens_for_a_signer=lambda: None
    )
    try:
        signer = program(tmp_path, settings)
    except Unavailable as reason:
        pytest.skip(str(reason))
    signer.state.write_bytes(render_for(form, state))
    async with SimulatedNode(address, CHAIN, timings=_TIMINGS) as node:
        signer.start()
        ended.callback(signer.stop)
        assert [await is_signed(node, request) for request in (blocked, following)] == [False, True]
