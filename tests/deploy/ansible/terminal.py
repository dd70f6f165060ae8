"""An operator's login on a server: an ordinary user with sudo and a private home, who pastes the manual's blocks."""

import logging
import shlex
import shutil

from tests.chain.first_machine import Command

_log = logging.getLogger(__name__)

_LOGIN = """
id "$0" || useradd "$0"
mkdir -p /var/lib/home "/home/$0"
mount --bind /var/lib/home "/home/$0"  # A guard refuses to run on the overlay.
chown "$0:" "/home/$0"
chmod 700 "/home/$0"
echo "$0 ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/operator
echo "127.0.0.1 localhost $(cat /etc/hostname)" >/etc/hosts
"""


class Terminal:
    """The shell of `user` on `server`. Every command starts in the user's home, after the lines in `profile`."""

    def __init__(self, server, user):
        self.server = server
        self.profile = ""
        self._user = user
        self._started = 0
        server.run("sh", "-ec", _LOGIN, user)

    def _shell(self, script):
        _log.info("%s@%s$ %s", self._user, self.server.name, script)
        return ("runuser", "-u", self._user, "--", "bash", "-ec", f"cd\n{self.profile}\n{script}")

    def run(self, script, *, answer="", check=True):
        """Run a script to its end, and return its output."""
        output = self.server.run(*self._shell(script), stdin=answer, check=check)
        _log.info("%s", output)
        return output

    def start(self, script, *, answer=""):
        """Start a script that waits for the operator. It ends with the server at the latest."""
        self._started += 1
        directory = self.server.disk.parent
        line = shlex.join([*self.server.login, *self._shell(script)])
        return Command(line, directory, directory / f"command-{self._started}.log", answer)

    def path(self, name):
        """Return the path at which the test can access a file, which is named relative to the user's home."""
        return self.server.path(name if name.startswith("/") else f"/home/{self._user}/{name}")

    def receive(self, file):
        """Copy a file into the user's home, as scp would."""
        shutil.copy(file, self.path(file.name))
        self.server.run("chown", f"{self._user}:", f"/home/{self._user}/{file.name}")
