"""Models of a node and of tmkms. They work with real files, and share no code with the commands that migrate them.

Both read their key and state once, when they start, and then sign from memory. A start and a stop take several steps,
between which a command can act.
"""

import json
import os
import re
from base64 import b64encode

from cmkms.core.votes.hrs import HRS, Step
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.file import encode_key
from tests.sim.commands.cutover import proc
from tests.sim.commands.ledger import Vote
from tests.sim.commands.successors import FileSigner, Tmkms
from tests.support.old_signers import write
from tests.support.votes import CHAIN, KEY, NIL

SIGNER_PORT = 26659
SIGNER_ADDRESS = f"tcp://127.0.0.1:{SIGNER_PORT}"
OLD_SIGNER = "the old signer"

_STEP_SECONDS = 0.003
_LISTEN_SECONDS = 0.15
_SYNC_SECONDS = 1.2
_EXIT_SECONDS = 0.25
_SUPERVISOR_SECONDS = 0.4
_UNUSED_STATE = '{"height":"0","round":0,"step":0}'
_SEED = b64encode(KEY.expose_secret()[:32]).decode()


class _Program:
    """A service. `signer` holds its key and state in memory, and is None unless it signs with the validator's key."""

    def __init__(self, machine, name):
        self.name = name
        self.process = None
        self.signer = None
        self.is_enabled = True
        self._machine = machine
        self._timers = []

    @property
    def is_running(self):
        return self.process is not None

    def start(self):
        self.is_enabled = True
        if not self.is_running:
            self._machine.trace.tell(self.name, "starts")
            self._launch()

    def stop(self):
        """Disable the service, and wait until it has exited."""
        self.is_enabled = False
        self._shut_down()

    def crash(self):
        """Exit at once, and be restarted by the supervisor."""
        if self.is_running:
            self.end()
            self._later(_SUPERVISOR_SECONDS, self.start)

    def end(self):
        while self._timers:
            self._timers.pop().cancel()
        if self.is_running:
            self._machine.trace.tell(self.name, "has exited")
            proc.reap(self.process)
        self.process = self.signer = None

    def _shut_down(self):
        self.end()

    def _later(self, seconds, job):
        self._timers.append(self._machine.events.later(seconds, job))

    def sign(self, vote):
        """Return True if the program signs the vote with its own key."""
        if self.signer is None or not self.signer.would_sign(vote):
            return False
        self.signer.sign(vote)
        self._write_state(self.signer.file)
        self._machine.note_old_signature(vote)
        return True

    def _write_state(self, content):
        self.state_file.write_bytes(content)
        os.utime(self.state_file, (self._machine.wall(), self._machine.wall()))


class TmkmsProgram(_Program):
    """Unless its configuration `names_state`, its state is in its working directory."""

    def __init__(self, machine, folder, *, names_state):
        super().__init__(machine, "tmkms")
        self.path = folder / "etc/tmkms.toml"
        self.key_file = folder / "etc/consensus.key"
        self.state_file = folder / f"run/{CHAIN}_priv_validator_state.json"
        state_line = f'state_file = "{self.state_file}"\n' if names_state else ""
        write(
            self.path,
            f'[[chain]]\nid = "{CHAIN}"\n{state_line}[[validator]]\nchain_id = "{CHAIN}"\naddr = "{SIGNER_ADDRESS}"\n'
            f'[[providers.softsign]]\nchain_ids = ["{CHAIN}"]\npath = "{self.key_file}"\n',
        )
        write(self.key_file, _SEED)
        write(self.state_file, '{"height":"0","round":"0","step":0,"block_id":null}')
        if not names_state:  # An earlier installation has left a file of the same name beside the configuration.
            write(self.path.with_name(self.state_file.name), self.state_file.read_text())

    @property
    def has_key(self):
        return self.key_file.exists()

    def stored_signer(self):
        return Tmkms(OLD_SIGNER, self.state_file.read_bytes())

    def _launch(self):
        self.process = self._machine.proc.spawn(["tmkms", "start", "-c", self.path], self.state_file.parent)
        signer = self.stored_signer()

        def load_key():
            if self.has_key:
                self.signer = signer
            else:
                self.crash()

        self._later(_STEP_SECONDS, load_key)


class Node(_Program):
    """A node that asks for one vote at a time, and stands still until it has the response."""

    def __init__(self, machine, name, home, *, has_own_key):
        super().__init__(machine, name)
        self.path = home
        self.config_file = home / "config/config.toml"
        self.key_file = home / "config/priv_validator_key.json"
        self.state_file = home / "data/priv_validator_state.json"
        self._lock_file = home / "data/blockstore.db/LOCK"
        write(self.config_file, f'priv_validator_laddr = "{"" if has_own_key else SIGNER_ADDRESS}"\n')
        write(self.key_file, encode_key(KEY if has_own_key else Ed25519Key(b"d" * 32)).decode())
        write(self.state_file, _UNUSED_STATE)
        write(self._lock_file, "")
        self.height = 0
        """Its latest block."""
        self.is_restored = False
        """Whether it will ask for a nil vote at its old height before it catches up."""
        self.is_remote = False
        """Whether it listens for a signer."""
        self.connection = None
        """The signer that it has accepted, if any."""
        self.is_syncing = self._is_up = False
        self._pending = None
        self._refused = set()

    @property
    def has_key(self):
        return self.key_file.exists() and json.loads(self.key_file.read_text())["address"] == KEY.address

    def stored_signer(self):
        return FileSigner(OLD_SIGNER, self.state_file.read_bytes())

    @property
    def signer_address(self):
        return re.search(r'"(.*)"', self.config_file.read_text())[1]

    def set_signer_address(self, address):
        self.config_file.write_text(f'priv_validator_laddr = "{address}"\n')

    # -------------------------------------------------------------------------------------------------------- lifecycle

    def _launch(self):
        self.process = self._machine.proc.spawn(["simd", "start"], self.path)
        if not self.key_file.exists():
            self.key_file.write_bytes(encode_key(Ed25519Key(b"g" * 32)))
            self._write_state(_UNUSED_STATE.encode())
        is_remote = bool(self.signer_address)
        self.signer = self.stored_signer() if self.has_key and not is_remote else None
        self._later(_STEP_SECONDS, lambda: proc.open_file(self.process, self._lock_file))
        self._later(_LISTEN_SECONDS, lambda: self._come_up(is_remote=is_remote))

    def _come_up(self, *, is_remote):
        self.is_remote = is_remote
        if is_remote:
            proc.listen(self.process, SIGNER_PORT)
        self._set_up(is_up=True)
        # A node without which the chain cannot advance does not wait for its peers' blocks.
        self.is_syncing = not self._machine.chain.needs_key
        self._later(_SYNC_SECONDS, lambda: setattr(self, "is_syncing", False))

    def _set_up(self, *, is_up):
        self._is_up = is_up
        if self is self._machine.chain.node:
            self._machine.chain.note_node(is_up=is_up)

    def _shut_down(self):
        """Close the databases and the sockets first, and exit only later."""
        if self.is_running:
            while self._timers:
                self._timers.pop().cancel()
            self._go_down()
            proc.close_files(self.process)
            self._later(_EXIT_SECONDS, self.end)
        else:
            self.end()

    def restart(self):
        self.stop()
        self._machine.events.later(_EXIT_SECONDS + _STEP_SECONDS, self.start)

    def end(self):
        self._go_down()
        super().end()

    def _go_down(self):
        self.disconnect()
        self._set_up(is_up=False)
        self.is_remote = False
        self._refused.clear()

    # ----------------------------------------------------------------------------------------------------------- voting

    def disconnect(self):
        connection = self.connection
        self.connection = None
        if connection is not None and connection is not self._machine.tmkms:
            connection.detach(self._pending)
        self._pending = None

    def tick(self):
        if self.is_remote and not self._machine.is_dialing(self.connection, self):
            self.disconnect()
            self.connection = self._machine.accept_signer(self)
        is_blocked = self._pending is not None or (self.is_remote and self.connection is None)
        if not self._is_up or is_blocked:
            return
        chain = self._machine.chain
        if self.is_restored:
            self._ask(Vote(HRS(self.height + 1, 0, Step.PREVOTE), NIL))
            return
        self.height = chain.height - 1
        due = chain.due_votes()
        if not chain.needs_key:
            due = [vote for vote in due if vote not in self._refused]  # The others' votes take it to the next step.
        if due and due[0] not in self._refused and not self.is_syncing:
            self._ask(due[0])

    def _ask(self, vote):
        def respond(is_signed):
            self._pending = None
            if self.is_restored:
                self.is_restored = False
            elif is_signed:
                self._machine.chain.gossiped.add(vote.hrs)
            else:
                self._refused.add(vote)  # A node never repeats a refused request.

        if self.connection is None or self.connection is self._machine.tmkms:
            respond((self.connection or self).sign(vote))
        else:
            self._pending = self.connection.request(vote, respond)
