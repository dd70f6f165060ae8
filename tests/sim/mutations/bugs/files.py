"""Seeded bugs in guard persistence: durability, recovery at startup and handling of disk failures."""

from msgspec.structs import replace

from cmkms.core.errors import DiskError
from cmkms.core.guard import disabled, record_file
from cmkms.core.guard.decide import Accepted, Refused, RefusedBecause, decide
from cmkms.core.guard.guard import Guard
from cmkms.core.guard.record_file import GuardFile
from cmkms.core.votes.hrs import NEVER
from cmkms.replica.home import guard_opening
from cmkms.replica.key.catch_up import CatchUp
from cmkms.replica.membership.activation import Activation
from tests.sim.mutations.bug import seeds
from tests.sim.mutations.bugs.guard_decisions import lax_file
from tests.sim.mutations.simulations import ROTATION, faults

DURABLE = "a vote is durable (fdatasync) before the guard replies ACCEPTED"


class _Unsynced:
    """An open file whose `sync` does nothing."""

    def __init__(self, real):
        self._real = real

    def __getattr__(self, name):
        return getattr(self._real, name)

    def sync(self):
        pass


@seeds(DURABLE)
def drop_the_fsync(product):
    """A guard replies before its record is durable."""
    begin = GuardFile.__init__

    def unsynced(guard_file, path, opened, *args):
        begin(guard_file, path, _Unsynced(opened), *args)

    product.setattr(GuardFile, "__init__", unsynced)


@seeds("the watermark is durable and only moves forward")
def forget_on_restart(product):
    """A guard starts from an empty record after every restart."""

    def judged(path, opened):
        found = strict(path, opened)
        found.record = replace(found.record, hrs=NEVER, sign_bytes=None)
        return found

    strict = GuardFile._recover
    lax_file(product)
    product.setattr(GuardFile, "_recover", staticmethod(judged))


@seeds("at startup, the latest record is rewritten and synced before the first reply")
def trust_the_page_cache(product):
    """At startup, a guard uses the record that it reads without rewriting and syncing it first."""

    def judged(path, opened):
        found = record_file.survey(opened.read(0, record_file.FILE_BYTES + 1))
        if found.corruption or found.highest is None:
            raise record_file.GuardCorruptError(f"the guard file {path} cannot be trusted: {found.corruption}")
        return GuardFile(path, opened, found.highest, found.damage)

    product.setattr(GuardFile, "_recover", staticmethod(judged))


@seeds(
    "if both copies of a slot are unreadable, the guard is disabled",
    faults("rot-slot", "kill"),
)
def fall_back_to_the_older_slot(product):
    """A corrupt slot is ignored and the older slot is used instead."""
    strict = record_file.survey

    def lenient(data):
        found = strict(data)
        is_unreadable = found.corruption is not None and found.corruption.kind is record_file.Corruption.UNREADABLE_SLOT
        return replace(found, corruption=None) if is_unreadable and found.highest is not None else found

    product.setattr(record_file, "survey", lenient)


@seeds(
    "a failed write or fsync disables the guard, which then accepts nothing",
    faults("eio", "enospc", "power-all", "isolate"),
)
def accept_while_disabled(product):
    """A guard whose disk has failed keeps replying from memory."""
    # A failed write leaves memory ahead of the disk, and the disabled state is ignored.
    accept = Guard.accept
    write = GuardFile.write

    def regardless(guard, request):
        disabled = guard.disabled_state.disabled
        guard.disabled_state.disabled = None
        try:
            return accept(guard, request)
        finally:
            guard.disabled_state.disabled = disabled or guard.disabled_state.disabled

    def ahead(guard_file, record):
        try:
            write(guard_file, record)
        except DiskError:
            guard_file.record = record
            guard_file._usable = True
            raise

    product.setattr(Guard, "accept", regardless)
    product.setattr(GuardFile, "write", ahead)


@seeds("a failed write or fsync disables the guard", faults("eio", "isolate", "conflicts"))
def retry_a_failed_sync(product):
    """A failed fsync is retried, and the retry reports success."""
    begin = GuardFile.__init__

    class Retrying(_Unsynced):
        def sync(self):
            try:
                self._real.sync()
            except OSError:
                self._real.sync()

    def retrying(guard_file, path, opened, *args):
        begin(guard_file, path, Retrying(opened), *args)

    product.setattr(GuardFile, "__init__", retrying)


@seeds("a disabled guard stays disabled after a restart", faults("roll-back", "kill"))
def reenable_on_restart(product):
    """A guard's disabled marker is not read at startup."""

    product.setattr(disabled, "read_disabled", lambda _path: None)


@seeds("a reply waits for any write in progress")
def answer_a_repeat_from_a_write_still_pending(product):
    """A repeated request is ACCEPTED while the first write is still in progress."""
    # Each write is synced only by the next one, so a repeat in between is accepted without being durable.
    accept = Guard.accept

    def pending(guard, request):
        guard_file = guard._file
        record = guard.record
        if guard_file is None or record is None or guard.disabled:
            return accept(guard, request)
        if decide(record, request) != Accepted(advances=True):
            return accept(guard, request)
        guard_file._file.sync()
        after = record.advanced(request.hrs, request.sign_bytes, record.accepted_at)
        guard_file._file.write(after.sequence % record_file.SLOTS * record_file.SLOT_BYTES, record_file._slot(after))
        guard_file.record = after
        return Refused(RefusedBecause.NOT_READY, "a write is under way")

    product.setattr(Guard, "accept", pending)


@seeds("a guard starts above everything that its key has signed elsewhere", faults("activation-late"))
def read_the_state_file_once(product):
    """A state file that appears after startup is ignored."""
    # Disable both checks: neither the activation nor the newly active guard reads the file.
    product.setattr(Activation, "refresh_announcement", lambda _activation, _guard: False)
    product.setattr(CatchUp, "raise_guard", lambda *_: None)


@seeds("a replica has only one guard per key and chain", ROTATION)
def reactivate_a_key_under_another_id(product):
    """A validator's old key is treated as a new key and gets a second set of guards."""
    product.setattr(guard_opening, "_under_another_name", lambda _files, _index: "")
