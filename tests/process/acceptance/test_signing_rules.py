"""Acceptance tests of the signing rules: which requests `cmkms start` signs, repeats and refuses.

The tests run against a standalone replica and a three-replica cluster, over TCP and Unix sockets. Each signer is shared
by the whole module, so every test signs at a new height.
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

# Upper bound on a reply. Nodes up to v0.39 lose the stream's framing if a reply exceeds 10 KiB.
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


# ---------------------------------------------------------------------------------------------------------- repetitions


@pytest.mark.parametrize("nanos", [1, -1, 60 * 10**9])
async def test_vote_with_new_timestamp_gets_original_signature_and_timestamp(attachment, height, nanos):
    first = await attachment.node.sign_vote(prevote(height))
    again = await attachment.node.sign_vote(prevote(height, time=SOME_TIME.later(nanos)))

    assert again.reply.vote.signature == first.reply.vote.signature
    assert again.reply.vote.time == SOME_TIME


async def test_repeated_precommit_gets_its_new_extension_signed(attachment, height):
    first = await attachment.node.sign_vote(precommit(height, extension=b"one"))
    again = await attachment.node.sign_vote(precommit(height, extension=b"two"))

    assert again.reply.vote.signature == first.reply.vote.signature
    assert verify_signature(
        attachment.pub_key,
        extension_sign_bytes(CHAIN, precommit(height, extension=b"two")),
        again.reply.vote.extension_signature,
    )


# ----------------------------------------------------------------------------------------------------- refused requests


async def refuses(attachment, asked, chain_id=CHAIN):
    """Assert that the vote or proposal is refused immediately and that the connection stays open."""
    node = attachment.node
    before = node.endpoint.accepted
    with pytest.raises(RemoteSignerError):
        await (node.sign_proposal if isinstance(asked, Proposal) else node.sign_vote)(asked, chain_id=chain_id)
    assert node.endpoint.accepted == before
    assert node.endpoint.connected


@pytest.mark.parametrize("vote", [prevote, precommit], ids=["prevote", "precommit"])
async def test_vote_for_conflicting_block_is_refused(attachment, height, vote):
    await attachment.node.sign_vote(vote(height))

    await refuses(attachment, vote(height, block=block_id(height, 7)))


async def test_nil_vote_and_block_vote_conflict_in_either_order(attachment, height):
    await attachment.node.sign_vote(prevote(height))
    await refuses(attachment, prevote(height, block=NIL_BLOCK))

    await attachment.node.sign_vote(prevote(height, 1, block=NIL_BLOCK))
    await refuses(attachment, prevote(height, 1))


async def test_conflicting_proposal_is_refused(attachment, height):
    asked = proposal(height)
    await attachment.node.sign_proposal(asked)

    await refuses(attachment, replace(asked, block_id=block_id(height, 7)))
    await refuses(attachment, replace(asked, pol_round=0))


async def test_proposal_with_new_timestamp_is_refused_because_node_would_keep_its_own(attachment, height):
    asked = proposal(height)
    await attachment.node.sign_proposal(asked)

    await refuses(attachment, replace(asked, time=SOME_TIME.later(1)))


async def test_request_below_watermark_is_refused(attachment, height):
    await attachment.node.sign_vote(prevote(height, 2))

    await refuses(attachment, prevote(height - 1, 5))
    await refuses(attachment, precommit(height, 1))
    await refuses(attachment, proposal(height, 2))
    await attachment.node.sign_vote(precommit(height, 2))
    await refuses(attachment, prevote(height, 2))


@pytest.mark.parametrize("chain_id", ["", "acceptance-2", "Acceptance-1", "acceptance-1\0"])
async def test_wrong_chain_id_is_refused(attachment, height, chain_id):
    await refuses(attachment, prevote(height), chain_id)
    await refuses(attachment, proposal(height), chain_id)
    with pytest.raises(RemoteSignerError):
        await attachment.node.pub_key(chain_id)

    await attachment.node.sign_vote(prevote(height))


# ------------------------------------------------------------------------------------------------------ vote extensions


@pytest.mark.parametrize(
    ("block", "skips", "is_signed"),
    [
        pytest.param(NIL_BLOCK, False, False, id="not for nil"),
        pytest.param(None, False, True, id="for a block, even if the extension is empty"),
        pytest.param(None, True, False, id="not if a node of v1 skips it"),
    ],
)
async def test_extension_is_signed_only_when_required(attachment, height, block, skips, is_signed):
    answer = await attachment.node.sign_vote(precommit(height, block=block), skip_extension_signing=skips)

    assert answer.reply.vote.signature
    assert bool(answer.reply.vote.extension_signature) is is_signed


async def test_one_mebibyte_extension_is_signed_but_not_echoed(attachment, height):
    vote = precommit(height, extension=bytes(range(256)) * (4 * 1024 + 200))
    reply = await attachment.node.raw(encode_request(SignVoteRequest(CHAIN, vote)))
    again = await attachment.node.sign_vote(vote)

    assert len(vote.extension) > 1.04 * 2**20
    assert len(reply) < MAX_REPLY_BYTES
    assert again.reply.vote.extension_signature
