"""Extract the commands that a message tells the operator to run, and the replicas to run them on."""

import re
import shlex
from typing import NamedTuple

from tests.support.read_only_commands import is_read_only

_COMMAND = re.compile(r"`(?:sudo -u \S+ )?cmkms ([^`]+)`")
_REPLICA = r"kms-\d+"
_ON_REPLICAS = rf"\b(?:[Oo]n|[Aa]t) ((?:{_REPLICA}(?:, and |, | and )?)+)"
_PLACEHOLDER = re.compile(r"[A-Z]+(?:\.\.\.)?|\.\.\.")


class Remedy(NamedTuple):
    replica: str
    words: tuple


def remedies_in(message, here, everywhere):
    """Return the complete, state-changing commands in a message that replica `here` printed."""
    found = []
    for line in message.splitlines():
        for match in _COMMAND.finditer(line):
            words = tuple(shlex.split(re.sub(r" --home \S+", "", match[1])))
            if not is_read_only(words) and not any(map(_PLACEHOLDER.fullmatch, words)):
                replicas = _replicas(line[: match.start()], line[match.end() :], here, everywhere)
                found += [Remedy(replica, words) for replica in replicas]
    return list(dict.fromkeys(found))


def _replicas(before, after, here, everywhere):
    sentence = re.split(r"[.;] |`", before)[-1]
    if named := re.match(f" {_ON_REPLICAS}", after) or re.search(_ON_REPLICAS, sentence):
        return re.findall(_REPLICA, named[1])
    if re.match(r" on (every|each|all) ", after):
        return everywhere
    if re.match(r",? (there|on that)\b", after) or re.search(r"\b[Tt]here\b", sentence):
        subjects = re.findall(rf"(?:^|[.;:] )({_REPLICA})\b", before)
        return subjects[-1:] or re.findall(_REPLICA, before)[-1:] or [here]
    return [here]
