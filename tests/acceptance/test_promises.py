"""What the real `cmkms start` signs, repeats and refuses, alone and as three replicas, over tcp and unix.

One signer each for the whole file; each test goes higher.
"""

from dataclasses import replace

import pytest
import pytest_asyncio

from judge.chain import block_id
from judge.errors import RemoteSignerError
from judge.oracle import verify_signature
from judge.signbytes import extension_sign_bytes
from judge.values import NIL_BLOCK, Proposal
from judge.wire import SignVoteRequest, encode_request
from tests.support.attachment import CHAIN, SIGNERS, SOME_TIME, TRANSPORTS, attached, precommit, prevote, proposal

pytestmark = pytest.mark.asyncio(loop_scope="module")

# The longest reply a signer of this kind may give; a node up to v0.39 loses its place in the stream beyond 10 KiB.
MAX_REPLY_BYTES = 300


@pytest_asyncio.fixture(loop_scope="module", scope="module", params=SIGNERS)
async def attachment(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("promises")
    transport, replicas = SIGNERS[request.param]
    async with attached(directory, TRANSPORTS[transport].format(directory), replicas=replicas) as attachment:
        yield attachment


@pytest_asyncio.fixture(loop_scope="module")
async def height(attachment):
    return await attachment.next_height()


# ----------------------------------------------------------------------------------------------------- what it repeats


@pytest.mark.parametrize("nanos", [1, -1, 60 * 10**9])
async def test_a_vote_with_another_time_gets_the_first_signature_and_the_first_time(attachment, height, nanos):
    first = await attachment.node.sign_vote(prevote(height))
    again = await attachment.node.sign_vote(prevote(height, time=SOME_TIME.later(nanos)))

    assert again.reply.vote.signature == first.reply.vote.signature
    assert again.reply.vote.time == SOME_TIME


async def test_a_precommit_asked_again_with_another_extension_gets_that_extension_signed(attachment, height):
    first = await attachment.node.sign_vote(precommit(height, extension=b"one"))
    again = await attachment.node.sign_vote(precommit(height, extension=b"two"))

    assert again.reply.vote.signature == first.reply.vote.signature
    assert verify_signature(
        attachment.pub_key,
        extension_sign_bytes(CHAIN, precommit(height, extension=b"two")),
        again.reply.vote.extension_signature,
    )


# ----------------------------------------------------------------------------------------------------- what it refuses


async def refuses(attachment, asked, chain_id=CHAIN):
    """The vote or proposal is refused, at once, and the connection stays."""
    node = attachment.node
    before = node.endpoint.accepted
    with pytest.raises(RemoteSignerError):
        await (node.sign_proposal if isinstance(asked, Proposal) else node.sign_vote)(asked, chain_id=chain_id)
    assert node.endpoint.accepted == before
    assert node.endpoint.connected


@pytest.mark.parametrize("vote", [prevote, precommit], ids=["prevote", "precommit"])
async def test_a_vote_for_another_block_is_refused(attachment, height, vote):
    await attachment.node.sign_vote(vote(height))

    await refuses(attachment, vote(height, block=block_id(height, 7)))


async def test_nil_instead_of_a_block_is_refused_and_the_other_way_round(attachment, height):
    await attachment.node.sign_vote(prevote(height))
    await refuses(attachment, prevote(height, block=NIL_BLOCK))

    await attachment.node.sign_vote(prevote(height, 1, block=NIL_BLOCK))
    await refuses(attachment, prevote(height, 1))


async def test_another_proposal_is_refused(attachment, height):
    asked = proposal(height)
    await attachment.node.sign_proposal(asked)

    await refuses(attachment, replace(asked, block_id=block_id(height, 7)))
    await refuses(attachment, replace(asked, pol_round=0))


async def test_a_proposal_with_another_time_is_refused_because_the_node_would_keep_its_own(attachment, height):
    asked = proposal(height)
    await attachment.node.sign_proposal(asked)

    await refuses(attachment, replace(asked, time=SOME_TIME.later(1)))


async def test_what_lies_below_is_refused(attachment, height):
    await attachment.node.sign_vote(prevote(height, 2))

    await refuses(attachment, prevote(height - 1, 5))
    await refuses(attachment, precommit(height, 1))
    await refuses(attachment, proposal(height, 2))
    await attachment.node.sign_vote(precommit(height, 2))
    await refuses(attachment, prevote(height, 2))


@pytest.mark.parametrize("chain_id", ["", "acceptance-2", "Acceptance-1", "acceptance-1\0"])
async def test_another_chain_is_refused(attachment, height, chain_id):
    await refuses(attachment, prevote(height), chain_id)
    await refuses(attachment, proposal(height), chain_id)
    with pytest.raises(RemoteSignerError):
        await attachment.node.pub_key(chain_id)

    await attachment.node.sign_vote(prevote(height))


# -------------------------------------------------------------------------------------------- what it signs beside that


@pytest.mark.parametrize(
    ("block", "skips", "is_signed"),
    [
        pytest.param(NIL_BLOCK, False, False, id="not for nil"),
        pytest.param(None, False, True, id="for a block, even if the extension is empty"),
        pytest.param(None, True, False, id="not if a node of v1 skips it"),
    ],
)
async def test_the_extension_of_a_precommit_is_signed(attachment, height, block, skips, is_signed):
    answer = await attachment.node.sign_vote(precommit(height, block=block), skip_extension_signing=skips)

    assert answer.reply.vote.signature
    assert bool(answer.reply.vote.extension_signature) is is_signed


async def test_an_extension_of_a_mebibyte_is_signed_and_not_sent_back(attachment, height):
    vote = precommit(height, extension=bytes(range(256)) * (4 * 1024 + 200))
    reply = await attachment.node.raw(encode_request(SignVoteRequest(CHAIN, vote)))
    again = await attachment.node.sign_vote(vote)

    assert len(vote.extension) > 1.04 * 2**20
    assert len(reply) < MAX_REPLY_BYTES
    assert again.reply.vote.extension_signature
