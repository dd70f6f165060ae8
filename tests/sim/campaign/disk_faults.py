"""Disk and guard file faults: slow syncs, ENOSPC, EIO, bit rot, lost files and rollbacks.

Permanent losses are limited, because `World.some_to_break` always leaves a majority intact.
"""

import errno
import os
from functools import partial

from cmkms.core.guard.status import GuardPhase
from judge.guard_files import read_watermark
from tests.sim.cluster.operators import empty_home
from tests.support.votes import CHAIN

_BLOCK = 4096
_SLOT = 8192
_RECORD = 512
QUICK_SYNC = (0.00005, 0.0005)
"""Minimum and maximum sync time of a healthy disk, in seconds."""
IMAGE_SECONDS = 2.0
"""How long a guard runs between a snapshot and its rollback, if no earlier snapshot exists."""
FOUND_SECONDS = 3.0
"""Deadline for detecting a rollback: the replica starts, connects and is shown its own signed statement."""
FOUND = frozenset({GuardPhase.DISABLED, GuardPhase.REFUSED})
"""The final phases of a rolled-back guard.

It is either disabled after its peers report it, or refused at startup if the snapshot is from an earlier roster.
"""


def slow_a_disk(world, random):
    """Slow down one disk's syncs. The replica blocks during each sync, which also delays its messages."""
    host = world.cluster.hosts[random.choice(world.names)]
    most = random.choice((0.005, 0.05, 0.3, 1.5))
    host.sync_seconds = (most / 4, most)
    world.tell(host.name, f"its disk takes up to {most} s")

    def restore():
        world.tell(host.name, "its disk is quick again")
        host.sync_seconds = QUICK_SYNC

    world.call_soon(random, restore, 4.0)


def write_back(world, random):
    """Flush random dirty sectors, as the kernel may do at any time."""
    for name in world.names:
        world.cluster.hosts[name].disk.write_back(lambda: random.random() < 0.5, pages=random.random() < 0.5)


def fill_a_disk(world, random):
    """Inject ENOSPC in the middle of a write, sometimes leaving no room for the guard's disabled marker either."""
    before = random.randint(0, _SLOT)
    full = random.random() < 0.5
    if name := world.some_to_break(random):
        disk = world.cluster.hosts[name].disk
        disk.write_error = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        disk.written_before_error = before
        disk.full = full
        world.clocks_lie |= full  # its election votes are not persisted either
        world.tell(name, f"its disk is full after {before} bytes" + (", for the fuse's marker too" if full else ""))


def break_a_disk(world, random):
    """Inject EIO on fsync, which marks the cache clean and leaves the disk in an arbitrary state."""
    if name := world.some_to_break(random):
        disk = world.cluster.hosts[name].disk
        disk.sync_error = OSError(errno.EIO, os.strerror(errno.EIO))
        disk.flushed_before_error = lambda: random.random() < 0.5
        world.tell(name, "the next sync of its disk fails")


def rot_a_copy(world, random):
    """Corrupt one copy of a slot while the replica is down. It must be repaired from the other copy."""
    name = world.some(random)
    block = random.randrange(4)
    offset = random.randrange(_RECORD)
    if name and world.armed(name):
        world.kill(name)
        _rot(world, name, block * _BLOCK + offset)
        world.tell(name, f"is killed, and byte {offset} of block {block} of its guard rots")
        world.call_soon(random, partial(_start_with, world, name, GuardPhase.ARMED))


def rot_a_slot(world, random):
    """Corrupt both copies of a slot. The guard must not fall back to the other slot."""
    slot = random.randrange(2)
    offsets = (random.randrange(_RECORD), random.randrange(_RECORD))
    name = world.some_to_break(random)
    if name:
        world.kill(name)
        for copy, offset in enumerate(offsets):
            _rot(world, name, slot * _SLOT + copy * _BLOCK + offset)
        world.tell(name, f"is killed, and both copies of slot {slot} of its guard rot")
        world.call_soon(random, partial(_start_with, world, name, GuardPhase.DISABLED))


def lose_a_guard(world, random):
    """Delete a guard file. The activation marker must reveal the loss at the next start."""
    if name := world.some_to_break(random):
        host = world.cluster.hosts[name]
        world.kill(name)
        if host.disk.exists(host.files.path):
            host.disk.mark_lost(host.files.path)
        world.tell(name, "is killed, and its guard is deleted")
        world.call_soon(random, partial(_start_with, world, name, GuardPhase.REFUSED, GuardPhase.DISABLED))


def lose_a_home(world, random):
    """Wipe a member's entire home."""
    if name := world.some_to_break(random):
        world.kill(name)
        empty_home(world.cluster.hosts[name])
        world.tell(name, "is killed, and its home is made anew")
        world.call_soon(random, partial(_start_with, world, name, GuardPhase.UNBOUND))


def keep_an_image(world, random):
    """Take a snapshot of one guard."""
    name = random.choice(world.names)
    if world.armed(name) and name not in world.broken:
        image = world.cluster.image(name)
        found = read_watermark(image)
        if found is not None:
            world.images[name] = (found.sequence, image)
            world.tell(name, f"an image of its guard is kept, at {found.hrs}")


def roll_back(world, random, *, again=True):
    """Restore a guard from its snapshot.

    This happens only if every peer is connected and has seen later writes, so the rollback must always be detected.
    """
    if again and not world.images:
        keep_an_image(world, random)
        world.later(IMAGE_SECONDS, partial(roll_back, world, random, again=False))
        return
    images = sorted(name for name in world.images if name not in world.broken)
    name = random.choice(images) if images else ""
    if not name or len(world.broken) >= world.most_broken or not _others_know_better(world, name):
        return
    sequence, image = world.images[name]
    world.broken.add(name)
    world.quiet_until = world.now + FOUND_SECONDS + 0.5
    world.kill(name)
    world.cluster.roll_back(name, image)
    world.tell(name, f"is killed, and its guard is put back to an image, record {sequence}")
    world.later(0.5, partial(world.start_again, name))
    world.later(0.5 + FOUND_SECONDS, partial(must_be_found, world, name))


def _others_know_better(world, name):
    links = world.cluster.links
    (sequence, _) = world.images[name]
    if links.cut or links.slow or not world.armed(name):
        return False
    for other in world.cluster.others_than(name):
        process = world.cluster.hosts[other].process
        if process is None or process.stopped or process.host.sync_seconds != QUICK_SYNC or process.host.disk.kill_at:
            return False
        reported = process.replica.others.get(name)
        if reported is None or reported.guards[CHAIN].sequence < sequence + 3:
            return False
    return True


def must_be_found(world, name):
    """Report a violation if a rolled-back guard has still not been detected."""
    process = world.process_of(name)
    if process is not None and process.open_key.guard.phase not in FOUND:
        world.cluster.judge.condemn(f"nobody has noticed that the guard of {name} was rolled back")


def _start_with(world, name, *phases):
    """Start a replica and check that its guard is in one of `phases`, unless the guard has since been replaced."""
    if world.process_of(name) is not None or name in world.replaced:
        return
    world.start_again(name)
    process = world.process_of(name)
    if process is not None and process.open_key.guard.phase not in phases and name not in _fused(world):
        wanted = " or ".join(phase.name for phase in phases)
        world.cluster.judge.condemn(f"{name} starts as {process.open_key.guard.phase.name}, not as {wanted}")


def _fused(world):
    return {name for name in world.names if world.cluster.hosts[name].home.disabled_file(CHAIN).exists()}


def _rot(world, name, offset):
    host = world.cluster.hosts[name]
    if host.disk.exists(host.files.path):
        host.disk.rot(host.files.path, offset)
