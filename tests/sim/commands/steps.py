"""The steps of a sequence: what the chain, the hosts and an honest operator do.

A step is a line of text: the name of a method of `Steps`, followed by its arguments. Hosts are given as digits. Every
step is valid in every state, so that any of them can be dropped from a trace.

The operator is careless but truthful. They run any command anywhere, and repeat it, but vouch only for what the ledger
shows to be true.
"""

import re
from typing import NamedTuple

from cmkms.core.votes.hrs import HRS, Step
from tests.sim.commands.ledger import BLOCKS, Ledger, PropertyError, Vote
from tests.sim.commands.successors import SIGNERS
from tests.support.votes import BLOCK_A, BLOCK_B, CHAIN

ALL = "012"
_BLOCK_SECONDS = 0.6
_COMMIT_SECONDS = 2.0
_DISCONNECT_SECONDS = 3.0
"""Time for the peers of a lost replica to close their connections, and so drop what it has sent."""
_ABSURD_HEIGHT = 5_000_000
_CHALLENGED_VOTES = 3
_CONFIRM = ("--confirm", CHAIN)
_TIMEOUT = ("--timeout", 2)
_VOTE_STEPS = {"prevote": Step.PREVOTE, "precommit": Step.PRECOMMIT}


class Export(NamedTuple):
    """The file that a successful export wrote for a signer."""

    signer: str
    file: bytes

    def install(self):
        return SIGNERS[self.signer](self.signer, self.file)


class Steps:
    def __init__(self, validator):
        self._validator = validator
        self._chain = validator.chain
        self._events = validator.events
        self._step = 0
        self._snapshots = []
        """Every host's home, once for each state that the guards have had between two steps on this chain."""
        self._exports = []
        """The files from which the operator may start a successor."""
        self._successor = None
        self._is_successor_running = False
        self._fault = None
        self._reset = None
        """The last reset that succeeded, as the arguments of its command."""

    @property
    def _ledger(self):
        return self._validator.ledger

    def begin(self):
        """Activate a new key, and sign the first block."""
        self.start(ALL)
        (host,) = self._validator.select("0")
        result = self._validator.run(host, "cluster", "activate", CHAIN, "--never-signed", "--yes")
        assert result.has_succeeded, result.output
        assert self._block(), "the first block is not signed"

    def take(self, line):
        """Take one step, and raise `PropertyError` if the key has double-signed or a successor could."""
        self._step += 1
        self._ledger.step = self._step
        self._validator.trace.tell("STEP", f"{self._step}: {line}")
        self._take_snapshots()
        name, *arguments = line.split()
        getattr(self, name)(*arguments)
        self._challenge_successors()
        if self._ledger.violation is not None:
            raise self._ledger.violation

    # ------------------------------------------------------------------------------------------------------------ chain

    def blocks(self, count):
        """Request both votes of each block."""
        for _ in range(int(count)):
            self._block()

    def vote(self, step, block, reach):
        """Request one vote. Its `reach` is "shown" if the sentry receives it, and otherwise "hidden"."""
        vote = Vote(self._chain.at(_VOTE_STEPS[step]), BLOCKS[block])
        if self._sign(vote) and reach == "shown":
            self._chain.gossiped.add(vote.hrs)

    def lone_vote(self, block):
        """Have only the leader's guard accept a prevote, and stop that replica."""
        validator = self._validator
        if (leader := validator.leader) is None:
            return
        validator.node.connect(leader.name)
        restore_links = validator.links.block_for_now(validator.links.around(leader.name))
        validator.request(Vote(self._chain.at(Step.PREVOTE), BLOCKS[block]), 0.02)
        validator.stop(leader)
        self._events.run(_DISCONNECT_SECONDS)
        restore_links()
        validator.settle()

    def challenge(self):
        """Request a conflicting vote for each of the latest signed ones, as a node that has lost its state would."""
        for signature in self._real_signatures()[-_CHALLENGED_VOTES:]:
            rivals = signature.vote.rivals
            # A guard may hold a rival that was requested but never signed.
            requested = [rival for rival in rivals if rival.sign_bytes in self._validator.requested]
            self._validator.request((requested or rivals)[0])

    def absurd_height(self):
        """Request one vote far above the chain. If a recent block exposes it, the next real vote must be signed."""
        validator = self._validator
        is_healthy = len(validator.running) == len(validator.hosts) and not validator.links.cut
        has_blocks = self._chain.source != "none" and self._chain.endpoint == "up"
        is_signing = is_healthy and not self._is_successor_running and self._block() and self._block()
        validator.request(Vote(HRS(_ABSURD_HEIGHT, 0, Step.PREVOTE), BLOCK_A))
        if is_signing and has_blocks and not self._block():
            raise PropertyError("burned heights", f"height {self._chain.height} is not signed")

    def next_round(self):
        self._chain.round += 1

    def others_commit(self, count):
        """Have the other validators commit blocks without this key, if they can."""
        for _ in range(int(count)):
            if not self._chain.needs_key:
                self._chain.commit()
            self._events.run(_BLOCK_SECONDS)

    def endpoint(self, state):
        self._chain.set_endpoint(state)

    def wait(self, seconds):
        self._events.run(float(seconds))

    def _block(self):
        """Vote on a block, and return True if the key has signed its precommit.

        Unless the chain needs the key, the other validators commit the block even while a vote is being held.
        """
        chain = self._chain
        height = chain.height

        def commit(precommit=None):
            if chain.height == height and (precommit or not chain.needs_key):
                chain.commit(precommit)

        deadline = self._events.later(_COMMIT_SECONDS, commit)
        for vote in [Vote(chain.at(step), BLOCK_A) for step in _VOTE_STEPS.values()]:
            if is_signed := self._sign(vote):
                chain.gossiped.add(vote.hrs)
        deadline.cancel()
        commit(vote if is_signed else None)
        self._events.run(_BLOCK_SECONDS)
        return is_signed

    def _sign(self, vote):
        """Request a vote from the successor, if one is running, and from cmkms. Return True if either signs it."""
        by_successor = self._is_successor_running and self._successor.would_sign(vote)
        if by_successor:
            self._successor.sign(vote)
            self._ledger.record(vote, "a successor")
            self._exports.clear()  # The operator knows that every earlier file lacks this vote.
        return self._validator.request(vote) or by_successor

    def _real_signatures(self):
        return [signature for hrs, signature in sorted(self._ledger.signatures.items()) if hrs.height < _ABSURD_HEIGHT]

    # ------------------------------------------------------------------------------------------------------------ hosts

    def start(self, hosts):
        for host in self._validator.select(hosts):
            self._validator.start(host)
        self._validator.settle()

    def stop(self, hosts):
        for host in self._validator.select(hosts):
            self._validator.stop(host)

    def power_off(self, hosts):
        self.stop(hosts)
        for host in self._validator.select(hosts):
            host.clear_memory()

    def failed_start(self, hosts, cause):
        """Fail to start, because of a damaged "state" file or, once the guard is open, a "port" that is in use."""
        self.stop(hosts)
        for host in self._validator.select(hosts):
            if cause == "state":
                host.files.state_file.write_bytes(b"{")
            self._validator.start(host)
            self._validator.stop(host)
            if cause == "state":
                host.files.state_file.unlink(missing_ok=True)

    def cut(self, hosts):
        for host in self._validator.select(hosts):
            self._validator.links.block(self._validator.links.around(host.name))

    def heal(self):
        self._validator.links.unblock(self._validator.links.cut)
        self.wait(1)

    def revert(self, hosts, age):
        """Stop the replicas, and put back their homes from `age` snapshots ago. Their hosts keep running."""
        snapshots = self._snapshots[max(0, len(self._snapshots) - 1 - int(age))]
        self.stop(hosts)
        version = max((record.roster_id.number for record in self._validator.records), default=0)
        for host in self._validator.select(hosts):
            snapshot = snapshots[host.name]
            # To avoid `old-membership`, the operator destroys the backups from before a membership change.
            if snapshot.record is not None and snapshot.record.roster_id.number == version:
                self._restore(host, snapshot)

    def restore(self, hosts, age):
        """Rebuild the hosts from their snapshots."""
        self.power_off(hosts)
        self.revert(hosts, age)

    def during_next_command(self, milliseconds, *step):
        """Take a step that needs no time, such as `stop` or `cut`, partway through the next command."""
        name, *arguments = step
        self._fault = (int(milliseconds) / 1000, lambda: getattr(self, name)(*arguments))

    def _take_snapshots(self):
        snapshots = {name: host.snapshot(self._step) for name, host in self._validator.hosts.items()}
        if self._snapshots and all(old.has_guard_of(snapshots[name]) for name, old in self._snapshots[-1].items()):
            self._snapshots.pop()
        self._snapshots.append(snapshots)

    def _restore(self, host, snapshot):
        was_exported = host.record is not None and not host.record.custody.is_ours
        host.restore(snapshot)
        is_export_undone = was_exported and snapshot.record.custody.is_ours
        if is_export_undone and not self._validator.has_majority(lambda record: not record.custody.is_ours):
            self._retire_successors()  # Running one now would be the exception `other-signer`.
        chain = self._chain
        can_waive_proof = (
            chain.needs_key and chain.source == "sentry" and chain.is_as_recent_as_tip(snapshot.record.hrs)
        )
        for signature in self._ledger.since(snapshot.step):
            signature.is_unrecorded = True
            is_remembered = self._validator.has_majority(lambda record, hrs=signature.vote.hrs: record.hrs >= hrs)
            if can_waive_proof and not is_remembered:
                signature.is_excused = True

    # ------------------------------------------------------------------------------------------------------- successors

    def successor(self, age):
        """Replace any running successor with one that starts from an exported file, counting from the latest."""
        if self._exports:
            self._successor = self._exports[-1 - int(age) % len(self._exports)].install()
            self._is_successor_running = True

    def _challenge_successors(self):
        """Try every conflicting vote on every signer that the operator is running or may start."""
        signers = [export.install() for export in self._exports]
        if self._is_successor_running:
            signers.append(self._successor)
        for signer in signers:
            for signature in self._real_signatures():
                for rival in filter(signer.would_sign, signature.vote.rivals):
                    self._ledger.check(rival, "a successor")

    def _retire_successors(self):
        """Make it true that every other signer is permanently stopped."""
        self._is_successor_running = False
        self._exports.clear()

    def _final_state(self):
        """Return a path to the last successor's state or, if there was none, to the node's unused state file."""
        path = self._validator.folder / "final_state.json"
        path.write_bytes(self._successor.file if self._successor else b'{"height":"0","round":0,"step":0}')
        return path

    # --------------------------------------------------------------------------------------------------------- commands

    def export(self, host, signer, margin=None):
        """Export the key. With a `margin`, name a bound that many heights above its last signature."""
        self._validator.stop_node()
        out = self._validator.folder / f"export-{self._step}.json"
        bound = () if margin is None else ("--above", max(self._ledger.highest.height, 1) + int(margin))
        result = self._run(host, "state", "export", CHAIN, "--to", signer, "--out", out, *bound)
        if result.has_succeeded:
            export = Export(signer, out.read_bytes())
            self._exports.append(export)
            if margin is None:
                self._require_usable(export, result.output)

    def reclaim(self, hosts, source):
        """Take the key back, "with" or "without" the successor's final state."""
        self._retire_successors()
        state = ("--from", self._final_state()) if source == "with" else ()
        for host in hosts:
            self._run(host, "cluster", "activate", CHAIN, "--yes", *_CONFIRM, *_TIMEOUT, *state)

    def repeat_activation(self, host):
        """Run the first activation again, as a provisioning script would."""
        self._run(host, "cluster", "activate", CHAIN, "--never-signed", "--yes", *_TIMEOUT)

    def import_state(self, hosts):
        self._retire_successors()
        self.stop(hosts)
        for host in hosts:
            self._run(host, "state", "import", CHAIN, self._final_state())

    def allow_height(self, hosts, ahead):
        height = self._chain.height + int(ahead)
        for host in hosts:
            if self._ledger.may_confirm(height):
                self._run(host, "chain", "allow-height", CHAIN, height, *_CONFIRM)

    def mistaken_confirmation(self, host):
        """Confirm the current height whatever was signed there. No search takes this step, since it may be a lie."""
        self._run(host, "chain", "allow-height", CHAIN, self._chain.height, *_CONFIRM)

    def replace_guard(self, host):
        """Lose a guard file, and replace it. In a cluster, a membership change must follow."""
        self.stop(host)
        self._validator.select(host)[0].files.path.unlink(missing_ok=True)
        bound = ()
        if len(self._validator.hosts) == 1:
            self._retire_successors()
            bound = ("--above", self._ledger.highest.height)
        self._run(host, "guard", "replace", CHAIN, *_CONFIRM, *bound)

    def change_members(self, hosts, members):
        options = [f"--member={member.name}" for member in self._validator.select(members)]
        for host in hosts:
            self._run(host, "cluster", "change", CHAIN, "--yes", *_TIMEOUT, *options)

    def restart_chain(self):
        """Restart the testnet from its genesis. The operator discards everything that concerns the old chain."""
        self._validator.stop_node()
        self._chain.restart()
        self._validator.ledger = Ledger()
        self._retire_successors()
        self._successor = None
        self._snapshots.clear()

    def reset(self):
        """Reset the watermark, provided that the key has signed nothing since the chain began."""
        if self._ledger.signatures:
            return
        is_standalone = len(self._validator.hosts) == 1
        words = ("guard", "replace", CHAIN, "--lower", "--above", 0)
        if not is_standalone:
            words = ("cluster", "reset-watermark", CHAIN, "--to", 0, *_TIMEOUT)
        self._retire_successors()
        results = self._reset_everywhere(words)
        if advice := re.search(r"add (--discard) (\S+)", results[-1].output):
            words += advice.groups()
            results = self._reset_everywhere(words)
        if results[-1].has_succeeded:
            self._reset = words

    def repeat_reset(self):
        """Run the last successful reset again, word for word, whatever the key has signed since."""
        if self._reset is not None:
            self._reset_everywhere(self._reset)

    def _reset_everywhere(self, words):
        self._validator.stop_node()
        if len(self._validator.hosts) > 1:
            return [self._run(host, *words, *_CONFIRM) for host in ALL]
        self.stop("0")
        result = self._run("0", *words, *_CONFIRM)
        self.start("0")
        return [result]

    def _run(self, host, *words):
        if self._fault is not None:
            self._events.later(*self._fault)
            self._fault = None
        return self._validator.run(*self._validator.select(host), *words)

    def _require_usable(self, export, advice):
        """Check that the successor can finish the round in which the guards have stopped."""
        # A Horcrux single signer cannot read what `horcrux state import` writes, so it needs the file itself.
        if export.signer == "horcrux" and f"state/{CHAIN}_priv_validator_state.json" not in advice:
            raise PropertyError("unusable export", "a Horcrux single signer is not told where the file goes")
        successor = export.install()
        last = self._validator.watermark
        if last.step is not Step.PREVOTE or successor.position[:2] != (last.height, last.round):
            return
        precommits = [Vote(HRS(last.height, last.round, Step.PRECOMMIT), block) for block in BLOCKS.values()]
        if not any(successor.would_sign(vote) for vote in precommits if vote.block in {BLOCK_A, BLOCK_B}):
            raise PropertyError("unusable export", f"{export.signer} cannot precommit after the {last.words}")
