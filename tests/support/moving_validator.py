"""A validator that moves from a node's key or from tmkms to one replica, with a simulated node and chain.

The replica is a real process. Commands run in the test's own process, while the node votes in a background thread.
"""

import asyncio
import signal
from contextlib import ExitStack, contextmanager, nullcontext, suppress

from judge.errors import NodeSideError, RemoteSignerError
from judge.node import SimulatedNode
from tests.support.fake_rpc import serve
from tests.support.old_signers import Chain, NodeHome, TmkmsHome
from tests.support.operator import Operator
from tests.support.ports import free_port
from tests.support.service import PATIENCE, Service
from tests.support.standalone_replica import UP, precommit, vote
from tests.support.timeouts import wait_until
from tests.support.web_server import loop_in_a_thread

_BLOCK_SECONDS = 0.1


class VotingNode:
    """A node with a remote signer. It adds a block after each precommit, whether that is signed or refused."""

    def __init__(self, chain, run):
        self.address = f"tcp://127.0.0.1:{free_port()}"
        self.signed = []
        """The heights at which the signer has signed a precommit."""
        self._chain = chain
        self._run = run
        self._node = None
        self._voting = None

    @property
    def connections(self):
        """The number of times that a signer has connected since the node started."""
        return self._node.endpoint.accepted

    def start(self):
        self._run(self._start())

    def stop(self):
        if self._node is not None:
            self._run(self._stop())

    def wait_for_signature(self):
        count = len(self.signed)
        wait_until(lambda: len(self.signed) > count, what="the signer signs another precommit")

    async def _start(self):
        self._node = SimulatedNode(self.address, self._chain.id)
        await self._node.start()
        self._voting = asyncio.create_task(self._vote())

    async def _stop(self):
        self._voting.cancel()
        await asyncio.wait([self._voting])
        await self._node.stop()
        self._node = None

    async def _vote(self):
        while True:
            with suppress(NodeSideError):  # Without a signer, a node keeps trying, and makes no block.
                await self._node.pub_key()
                await self._decide(self._chain.height + 1)
            await asyncio.sleep(_BLOCK_SECONDS)

    async def _decide(self, height):
        await self._sign(vote(height))
        signed = await self._sign(precommit(height))
        has_vote = signed is not None
        if has_vote:
            self.signed.append(height)
        if has_vote or not self._chain.needs_validator:
            self._chain.add_block(has_vote=has_vote, signed=signed)

    async def _sign(self, asked):
        try:
            return (await self._node.sign_vote(asked)).reply.vote
        except RemoteSignerError:
            return None


class MovingValidator:
    """The old signer's files, the node, and the operator of the new home. `stack` ends whatever is started."""

    def __init__(self, directory, stack, *, with_tmkms, mounted_at=None):
        self.chain = Chain()
        self.node = VotingNode(self.chain, stack.enter_context(loop_in_a_thread()))
        stack.callback(self.node.stop)
        self.rpc = stack.enter_context(serve(self.chain.node_state))
        if with_tmkms:
            self.old = TmkmsHome(directory / "my tmkms", self.rpc, self.node.address, mounted_at)
        else:
            self.old = NodeHome(directory / "my node", self.rpc)
        self.operator = Operator(directory / "home")
        self.replica = Service(self.operator.home, directory / "replica.log")
        stack.callback(self.replica.close)
        self.peer_address = f"127.0.0.1:{free_port()}"
        self._with_tmkms = with_tmkms

    def set_up(self, *, is_visible=True):
        """Create the home and start the replica. With tmkms, the node is already listening for a signer.

        A visible old signer is running while the home is created, and exits afterward.
        """
        flags = ["--id", "validator", "--peer", f"validator={self.peer_address}"]
        flags += ["--http-addr", f"127.0.0.1:{free_port()}"]
        if self._with_tmkms:
            self.node.start()
        else:
            flags += ["--validator-addr", self.node.address]
        with self.old.running() if is_visible else nullcontext():
            self.succeed("init", "--from", str(self.old.path), *self.old.init_flags, *flags)
        self.start_replica()

    def start_replica(self):
        self.replica.log_file.unlink(missing_ok=True)
        self.replica.launch("start", "--home", self.replica.home, "--allow-unsafe-disk")
        log = self.replica.log_file.read_text
        wait_until(lambda: UP in log(), what="the replica is up", logs=log)

    def stop_replica(self):
        self.replica.process.send_signal(signal.SIGTERM)
        assert self.replica.process.wait() == 0

    def succeed(self, *words):
        """Run a command, assert that it succeeds, and return its output."""
        result = self.operator.at_home(*words)
        assert result.code == 0, result
        return result.out

    def wait_for_status(self, text):
        def status():
            return " ".join(self.operator.at_home("status").out.split())

        wait_until(lambda: text in status(), what=f"the status has {text!r}", logs=status)

    def activate(self, *flags, typed=None):
        return self.operator.at_home("cluster", "activate", "--timeout", str(PATIENCE), *flags, typed=typed)

    def next_step(self, seconds=0):
        """Return what the cutover asks for, by letting it time out."""
        return self.operator.at_home("cluster", "activate", "--yes", "--timeout", str(seconds)).failed

    def switch_node(self):
        """Restart a node that has signed with its own key, with the replica as its signer."""
        self.old.use_signer_at(self.node.address)
        self.node.start()

    def cut_over(self, *flags):
        """Do what the cutover needs, run it, and return its output."""
        if not self._with_tmkms:
            self.switch_node()
        return self.succeed("cluster", "activate", "--yes", "--timeout", str(PATIENCE), *flags)

    def export(self, *flags, to=None):
        return self.operator.at_home("state", "export", "--to", str(to or self.old.path), *flags)

    def hand_back(self):
        """Do what the way back needs, run it, and return its output."""
        if not self._with_tmkms:
            self.node.stop()
        return self.succeed("state", "export", "--to", str(self.old.path))


@contextmanager
def moving_validator(directory, *, is_visible=True, **options):
    """Yield a validator whose replica is running, and whose cutover is pending."""
    with ExitStack() as stack:
        validator = MovingValidator(directory, stack, **options)
        validator.set_up(is_visible=is_visible)
        yield validator
