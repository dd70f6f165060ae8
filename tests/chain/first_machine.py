"""A validator on one machine that signs with its node's key or with tmkms, and an operator who moves it to cmkms.

The operator types the commands of the README, and from then on does only what those commands print.
"""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.chain.commits import Flag
from tests.chain.networks import AT_THE_USUAL_PACE, validators
from tests.chain.node import set_value
from tests.support.binaries import COMETBFT_0_38, TMKMS, Unavailable, binary
from tests.support.logged_process import Child
from tests.support.markdown import fences, repository
from tests.support.old_signers import tmkms_config
from tests.support.timeouts import wait_until, within

CHAIN = f"testnet-{os.getpid()}"
"""Each test process has its own chain, because cmkms looks for that chain's tmkms among all processes on the host."""
SECONDS = within(20.0)
SOLE = (10,)
TENTH = (10, 90)
HALF = (10, 10)

_README = [line for fence in fences((repository() / "README.md").read_text()) for line in fence.text.splitlines()]


def in_readme(prefix):
    """Return the README's command that starts with `prefix`, with its comment."""
    [line] = (line.removeprefix("$ ") for line in _README if line.startswith(f"$ {prefix}"))
    return line


class Command:
    """A running shell command, whose output the operator reads as it appears."""

    def __init__(self, line, directory, log, answer=""):
        self.log = log
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = {"PATH": path, "HOME": str(directory), "CMKMS_ALLOW_UNSAFE_DISK": "true"}
        with log.open("wb") as output:
            self._process = subprocess.Popen(
                ["sh", "-c", f"exec {line}"],
                cwd=directory, env=environment, stdin=subprocess.PIPE, stdout=output, stderr=subprocess.STDOUT,
            )  # fmt: skip
        with self._process.stdin as keyboard:
            keyboard.write(answer.encode())

    @property
    def output(self):
        return self.log.read_text()

    def expect(self, pattern):
        wait_until(lambda: re.search(pattern, self.output), SECONDS, f"the output has {pattern}", lambda: self.output)
        return re.search(pattern, self.output)

    def finish(self, code=0):
        """Wait for the command to exit with `code`, and return its output."""
        wait_until(lambda: self._process.poll() is not None, SECONDS, "the command exits", lambda: self.output)
        assert self._process.returncode == code, self.output
        return self.output

    def end(self, number=signal.SIGKILL):
        self._process.send_signal(number)
        self._process.wait(SECONDS)


class Machine:
    """The validator's machine, on a chain with these voting powers. The first is the validator's."""

    def __init__(self, directory, make_node, ended, powers, *, with_tmkms, program=COMETBFT_0_38):
        self.directory = directory
        self._ended = ended
        self._commands = 0
        self._stopped_at = 0
        self.cost_of_restart = 0
        self.node, *others = validators(
            make_node, CHAIN, powers, AT_THE_USUAL_PACE, program, keeps_its_key=not with_tmkms
        )
        self.witness = others[0] if others else self.node
        self.is_needed = 3 * powers[0] >= sum(powers)
        self.address = self.node.validator_address()
        self.home = directory / ".cmkms"
        (directory / ".gaia").symlink_to(self.node.home)
        self.tmkms = self._install_tmkms() if with_tmkms else None
        self.key_file = directory / "tmkms.key" if with_tmkms else self.node.home / "config" / "priv_validator_key.json"
        self.state_file = self.node.home / "data/priv_validator_state.json"
        self._key = self.key_file.read_bytes()
        if self.tmkms:
            self.tmkms.start()
        for node in (self.node, *others):
            node.start()
        self.wait_for_vote()

    def _install_tmkms(self):
        try:
            tmkms = str(binary(TMKMS))
        except Unavailable as reason:
            pytest.skip(str(reason))
        key, identity, config = (self.directory / name for name in ("tmkms.key", "identity.key", "tmkms.toml"))
        for arguments in (("import", self.node.key_file, key), ("keygen", "-t", "consensus", identity)):
            subprocess.run([tmkms, "softsign", *arguments], check=True, capture_output=True)
        # As in tmkms's own example, the state's path is relative, and so depends on the working directory.
        config.write_text(tmkms_config(CHAIN, self.node.laddr, state="state.json", identity=identity, key=key))
        (working_directory := self.directory / "run").mkdir()
        words = ["env", "-C", str(working_directory), tmkms, "start", "-c", str(config)]
        process = Child(words, self.directory / "tmkms.log")
        self._ended.callback(process.stop)
        return process

    @property
    def has_key(self):
        """Whether the old signer would load the validator's key if it started."""
        return self.key_file.exists() and self.key_file.read_bytes() == self._key

    def type(self, line, answer=""):
        """Start a command. With tmkms, its configuration takes the place of the node's home."""
        if self.tmkms:
            # The node's RPC is not on the default port, which is all that cmkms can guess from a tmkms.toml.
            line = line.replace("--from ~/.gaia", f"--from tmkms.toml --rpc {self.node.rpc}")
            line = line.replace("~/.gaia", "tmkms.toml")
        self._commands += 1
        command = Command(line, self.directory, self.directory / f"command-{self._commands}.log", answer)
        self._ended.callback(command.end)
        return command

    def set_up(self):
        """Type the first two commands, and return the running replica."""
        self.type(in_readme("cmkms init")).finish()
        return self.start_replica()

    def start_replica(self):
        replica = self.type(in_readme("cmkms start"))
        wait_until(lambda: "no replica is running" not in self.status(), SECONDS, "it starts", lambda: replica.output)
        return replica

    def activate(self, answer="y\n"):
        return self.type(in_readme("cmkms cluster activate"), answer)

    def follow(self, activation, *, until_caught_up=True):
        """Do what the cutover asks for."""
        if self.tmkms:
            activation.expect("stop tmkms")
            self.tmkms.stop()
            return
        self.point_node_at(activation.expect(r'priv_validator_laddr = "(.+)"')[1])
        activation.expect("restart the node")
        self.stop_node()
        (self.start_node if until_caught_up else self.node.start)()

    def point_node_at(self, laddr):
        set_value(self.node.home / "config" / "config.toml", "", "priv_validator_laddr", laddr)

    def stop_node(self):
        self.node.stop()
        self._stopped_at = self.witness.height()

    def start_node(self):
        """Start the node, and note how many blocks the chain made before the node could have voted again."""
        self.node.start()

        def is_back():
            return self.node.height() >= self.witness.height() > 0 and not self._is_catching_up()

        wait_until(is_back, SECONDS, "the node has caught up", self.node.logs)
        self.cost_of_restart = 0 if self.is_needed else self.node.height() - self._stopped_at

    def _is_catching_up(self):
        return self.node.ask("status")["sync_info"]["catching_up"]

    def go_back(self):
        export = self.type(in_readme("cmkms state export"))
        if self.tmkms:
            assert "start tmkms" in export.finish()
            self.tmkms.start()
        else:
            export.expect("stop the node")
            self.stop_node()
            assert "Start the node" in export.finish()
            self.start_node()

    def status(self):
        command = self.type("cmkms status")
        command.expect(r"\n")
        wait_until(lambda: command._process.poll() is not None, SECONDS)
        return command.output

    def wait_for_vote(self):
        """Wait for a final commit that has the validator's precommit, and for which it has yet to vote."""
        first = self.witness.height() + 2

        def has_voted():
            latest = self.witness.height() - 1
            return latest >= first and not self.missed(latest, latest)

        wait_until(has_voted, SECONDS, "a block has the validator's vote", self.node.logs)
        return self.witness.height() - 1

    def missed(self, first, last):
        """Return the heights whose commits lack the validator's precommit. No block may have evidence."""
        heights = range(first, last + 1)
        assert not any(self.witness.ask("block", height=at)["block"]["evidence"]["evidence"] for at in heights)
        return [height for height in heights if not self._has_precommit(height)]

    def _has_precommit(self, height):
        votes = self.witness.ask("commit", height=height)["signed_header"]["commit"]["signatures"]
        return any(vote["validator_address"] == self.address and vote["block_id_flag"] != Flag.ABSENT for vote in votes)
