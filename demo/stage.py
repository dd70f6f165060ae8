"""Set up and tear down the demo's cluster: cmkms replicas in a temporary directory."""

import asyncio
import shutil
import tempfile
import time
from pathlib import Path
from types import TracebackType
from typing import Final, Self

from demo.story import Outage, ReplicaLine, ReplicaState, Story, Tone
from judge.replica_status import ReplicaStatus
from judge.signer_cluster import CmkmsCluster
from judge.signer_process import CmkmsProcess, SignerProcessError

__all__ = ["Stage"]

_READY_SECONDS: Final = 60.0
"""Startup timeout. About 3 s is enough on an idle machine."""

_POLL_SECONDS: Final = 0.02

_LOOK_SECONDS: Final = 0.2
"""Status polling interval, short enough to look live without slowing the replicas."""


class Stage:
    """A temporary directory and the replicas in it. As a context manager, it cleans up all processes and files."""

    def __init__(self, chain_id: str, replicas: int) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="cmkms-demo-"))
        self.chain_id = chain_id
        self.replicas = replicas
        self._cluster: CmkmsCluster | None = None
        self._address = ""
        self._gone: dict[str, ReplicaState] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._cluster is not None:
            self._cluster.close()
        shutil.rmtree(self.directory, ignore_errors=True)

    @property
    def cluster(self) -> CmkmsCluster:
        """The replicas. Raises RuntimeError if `prepare` has not been called."""
        if self._cluster is None:
            raise RuntimeError("the stage has not been prepared")
        return self._cluster

    @property
    def log_files(self) -> list[Path]:
        """The replicas' log files."""
        return [self.cluster.replica(member).log_file for member in self.cluster.members]

    async def prepare(self, address: str, story: Story, key_file: Path | None = None) -> bytes:
        """Create the homes and the key, start the replicas, and return the public key once the cluster can sign."""
        cluster = CmkmsCluster(self.directory, self.chain_id, [address], replicas=self.replicas)
        self._cluster = cluster
        self._address = address
        await asyncio.to_thread(cluster.create_homes)
        each = (
            f"--peer ID=HOST:PORT ..., for each of {', '.join(cluster.members)}"
            if self.replicas > 1
            else "--standalone"
        )
        story.tell(f"cmkms init {each}")
        pub_key = await asyncio.to_thread(cluster.install_key, key_file)
        if key_file is None:
            story.tell("cmkms key generate" + ("; every replica gets a copy" if self.replicas > 1 else ""))
        else:
            story.tell("moved the validator's key from the node's home to the signer")
        begun = time.monotonic()
        cluster.start_all()
        peers = " --peer ID=HOST:PORT ..." if self.replicas > 1 else ""
        story.tell(f"cmkms start --never-signed {self.chain_id} --allow-unsafe-disk{peers}")
        story.tell("  --never-signed: the operator declares that the key is new")
        story.tell("  --allow-unsafe-disk: this demo keeps the guards in a temporary directory")
        await self.wait_ready()
        await self.look(story)
        activated = "guards activated together" if self.replicas > 1 else "guard activated"
        story.tell(f"ready after {time.monotonic() - begun:.1f} s: {self.replicas} {activated}", Tone.GOOD)
        story.tell(f"status page: http://{cluster.replica(cluster.members[-1]).http_addr}/")
        return pub_key

    async def wait_ready(self) -> None:
        """Wait until every running replica is connected to the others and can sign, or raise SignerProcessError."""
        living = self.cluster.alive
        deadline = time.monotonic() + _READY_SECONDS
        # Poll from here rather than waiting in a thread, which would outlive an interrupt.
        while not await asyncio.to_thread(self.cluster.ready):
            if self.cluster.alive != living or time.monotonic() > deadline:
                raise SignerProcessError(f"the replicas did not start:\n{self.cluster.logs()}")
            await asyncio.sleep(_POLL_SECONDS)

    async def watch(self, story: Story) -> None:
        """Poll the replicas and update their status in the story until canceled."""
        while True:
            await self.look(story)
            await asyncio.sleep(_LOOK_SECONDS)

    async def look(self, story: Story) -> None:
        """Query every replica's status, and report a change of leader."""
        before = story.leader
        cluster = self.cluster
        statuses = await asyncio.to_thread(cluster.statuses)
        leader = max((one for one in statuses.values() if one.is_leader), key=lambda one: one.term, default=None)
        story.replicas = tuple(
            self._line(cluster.replica(member), statuses.get(member), leader) for member in cluster.members
        )
        if self.replicas > 1 and leader is not None and leader.id != before:
            story.tell(f"{leader.id} is the leader (term {leader.term})")

    def crash(self, story: Story, member: str, where: str, *, resumes_at: int = 0) -> None:
        """Kill a replica with SIGKILL. A response at height `resumes_at` or above proves that signing has resumed."""
        replica = self.cluster.replica(member)
        pid = replica.pid
        title = self._title(story, member)
        replica.kill()
        self._gone[member] = ReplicaState.KILLED
        story.tell(f"kill -9 {pid}: {title}, {where}", Tone.CRASH)
        story.outages.append(Outage(f"kill -9 of {title}", resumes_at, over=True))

    async def stop(self, story: Story, member: str) -> None:
        """Stop a replica with SIGTERM and wait for it to exit."""
        replica = self.cluster.replica(member)
        title = self._title(story, member)
        story.tell(f"SIGTERM {replica.pid}: {title}", Tone.CRASH)
        outage = Outage(f"SIGTERM to {title}")
        story.outages.append(outage)
        self._gone[member] = ReplicaState.STOPPED
        took = await asyncio.to_thread(replica.terminate)
        outage.over = True
        if replica.exit_code:
            story.broken.append(f"{member} exited with code {replica.exit_code} after SIGTERM")
        story.tell(f"{member} shut down in {took * 1e3:.0f} ms, exit code {replica.exit_code}")

    async def restart(self, story: Story, member: str) -> None:
        """Restart a replica if it is not running, as a supervisor would, and wait until it is ready."""
        self._gone.pop(member, None)
        begun = time.monotonic()
        if not self.cluster.replica(member).alive:
            self.cluster.start(member)
        await self.wait_ready()
        story.tell(f"{member} restarted and was ready after {time.monotonic() - begun:.1f} s")

    async def served_by(self) -> str | None:
        """Return the replica that the node is connected to."""
        return await asyncio.to_thread(self.cluster.connected_to, self._address)

    async def leader(self) -> str:
        """Return the leader, waiting until there is one."""
        while (leader := await asyncio.to_thread(self.cluster.leader)) is None:  # noqa: ASYNC110 - polls other processes
            await asyncio.sleep(_POLL_SECONDS)
        return leader

    def _line(self, replica: CmkmsProcess, status: ReplicaStatus | None, leader: ReplicaStatus | None) -> ReplicaLine:
        if not replica.alive or status is None:
            state = self._gone.get(replica.id, ReplicaState.STARTING)
            return ReplicaLine(replica.id, state)
        return ReplicaLine(
            replica.id,
            ReplicaState.UP,
            replica.pid,
            leads=leader is not None and leader.id == replica.id,
            serves=status.serves(self._address),
            watermark=str(status.chains[0].watermark) if status.chains else "",
        )

    def _title(self, story: Story, member: str) -> str:
        """Return a replica's name and its last known roles."""
        if self.replicas == 1:
            return "the signer"
        line = next((line for line in story.replicas if line.id == member), None)
        roles = ["leader"] if line and line.leads else []
        roles += ["node"] if line and line.serves else []
        return f"{member} ({', '.join(roles)})" if roles else member
