"""Our validator's node, which follows the simulated chain and requests signatures as CometBFT does."""

import asyncio
import contextlib
from dataclasses import replace

from judge.chain import block_id
from judge.errors import NodeSideError, RemoteSignerError
from judge.node import SimulatedNode
from judge.oracle import Oracle
from judge.values import MessageType, Proposal, Time, Vote
from tests.process.drills.chain import OTHER_VALIDATORS, address_of

_PORT = 26659
_RESTART_SECONDS = 0.1


class Validator:
    """A supervised node whose signer responses are all checked by an oracle.

    After each change of signer, the node also requests its last vote again for a different block, as if it had lost its
    write-ahead log. Without such requests, even a signer with no guard would never double-sign.
    """

    def __init__(self, chain, host, note):
        self.chain = chain
        self.address = f"tcp://{host}:{_PORT}"
        self.oracle = Oracle(None, extensions=False)
        self.last_vote = None
        """The highest vote that the validator's key has signed, here or in another signer."""
        self.conflicts = []
        """The conflicting votes that were signed."""
        self.last_problem = ""
        self._note = note
        self._node = None
        self._task = None
        self._challenge_due = False
        self._connection = 0
        self._raw_requests = []
        self._between_heights = asyncio.Event()

    async def start(self):
        self._node = SimulatedNode(self.address, self.chain.id, name=self.chain.id, witness=self._observe)
        await self._node.start()
        self._connection = 0
        self._task = asyncio.create_task(self._run())
        self.chain.has_node = True

    async def stop(self):
        if self._task is None:
            return
        self.chain.has_node = False
        await self._end_task()
        await self._node.stop()

    async def _end_task(self):
        task = self._task
        self._task = None
        task.cancel()
        await asyncio.wait([task])
        if not task.cancelled():
            task.result()

    @contextlib.asynccontextmanager
    async def hung(self):
        """Stop requesting votes for a while, but stay connected to the signer."""
        await self._between_heights.wait()
        await self._end_task()
        yield
        self._task = asyncio.create_task(self._run())

    @contextlib.asynccontextmanager
    async def distant(self, seconds):
        """Delay each request and each response by `seconds`, as a slow link to the signer would."""
        endpoint = self._node.endpoint
        exchange = self._node.endpoint.exchange_bytes

        async def delayed(*arguments):
            await asyncio.sleep(seconds)
            result = await exchange(*arguments)
            await asyncio.sleep(seconds)
            return result

        endpoint.exchange_bytes = delayed
        yield
        del endpoint.exchange_bytes

    async def next_signer(self):
        """Switch to the replica that has waited longest, which sees this as a node startup."""
        await self._end_task()
        await self._node.endpoint.hang_up()
        self._task = asyncio.create_task(self._run())

    async def restart_with_conflict(self):
        """Switch signers and request the last vote for a different block. Return True if it is withheld."""
        await self._end_task()
        await self._node.endpoint.hang_up()
        try:
            key = await self._request(self._node.boot())
            if key is None or bytes.fromhex(address_of(key)) != self.last_vote.validator_address:
                return False
            return await self._is_conflict_withheld()
        finally:
            self._task = asyncio.create_task(self._run())

    def challenge(self):
        """Request a conflicting vote before the next regular one."""
        self._challenge_due = True

    async def send_raw(self, message):
        """Send a message after the next precommit, and return the reply, or None if there is none."""
        self._raw_requests.append((message, reply := asyncio.get_running_loop().create_future()))
        return await reply

    def forget_history(self):
        """Clear the signing history, because a testnet reset legitimately signs the same heights again."""
        self.oracle = Oracle(None, extensions=False)
        self.last_vote = None

    def _observe(self, observation):
        self.oracle(observation)

    async def _run(self):
        while (key := await self._request(self._node.boot())) is None:  # noqa: ASYNC110 - a supervisor's restart loop
            await asyncio.sleep(_RESTART_SECONDS)
        height = self.chain.height
        while True:
            if height == self.chain.height:
                await self._take_part(height, address_of(key))
                self.chain.node_finished(height)
            while self._raw_requests:
                message, reply = self._raw_requests.pop()
                reply.set_result(await self._request(self._node.raw(message)))
            self._between_heights.set()
            await self.chain.reach(height + 1)
            self._between_heights.clear()
            # The node requests the key after every block, even while catching up. After a jump, it uses block sync.
            height = height + 1 if self.chain.height - height < 100 else self.chain.height
            if answer := await self._request(self._node.pub_key()):
                key = answer.reply.pub_key

    async def _take_part(self, height, address):
        expected = self.chain.validator_at(height)
        if self.last_vote and self.last_vote.height >= height:
            return  # It restarted in the middle of this height, and its write-ahead log has the vote.
        if address != expected:
            self._report(f"at height {height} the node was given key {address[:8]}, but {str(expected)[:8]} votes")
            return
        voter = bytes.fromhex(address)
        await self._request_conflict(voter)
        block = block_id(height, 0)
        if height % (len(OTHER_VALIDATORS) + 1) == 0:
            proposal = Proposal(height, 0, block_id=block, time=Time.now())
            if await self._request(self._node.sign_proposal(proposal)):
                self.chain.receive(proposal)
        for kind in (MessageType.PREVOTE, MessageType.PRECOMMIT):
            if answer := await self._request(self._node.sign_vote(Vote(kind, height, 0, block, Time.now(), voter))):
                # A signer may leave the address out of its reply.
                self.last_vote = replace(answer.reply.vote, validator_address=voter)
                self.chain.receive(self.last_vote)

    async def _request_conflict(self, voter):
        is_due = self._challenge_due or self._connection != self._node.endpoint.accepted
        self._challenge_due = False
        self._connection = self._node.endpoint.accepted
        last = self.last_vote
        if is_due and last is not None and last.validator_address == voter:
            await self._is_conflict_withheld()

    async def _is_conflict_withheld(self):
        """Return True if the signer refuses a conflicting vote, or holds it for as long as a node waits for a reply.

        A signer holds the vote if the guards that respond disagree, because only a missing guard could decide.
        """
        last = self.last_vote
        vote = Vote(last.type, last.height, 0, block_id(last.height, 0, seed=1), Time.now(), last.validator_address)
        try:
            async with asyncio.timeout(self._node.timings.read_write):
                await self._node.sign_vote(vote)
        except TimeoutError:
            self._note(f"node of {self.chain.id}: conflicting vote at height {last.height}: no reply")
            return True
        except NodeSideError as error:
            self._note(f"node of {self.chain.id}: conflicting vote at height {last.height}: {error}")
            return isinstance(error, RemoteSignerError)
        self.conflicts.append(vote)
        return False

    async def _request(self, request):
        try:
            return await request
        except NodeSideError as error:
            self._report(f"at height {self.chain.height}: {error}")
            return None

    def _report(self, problem):
        self.last_problem = problem
        self._note(f"node of {self.chain.id}: {problem}")
