"""Test data for membership ballots: members, their guard files and statements signed with their identity keys."""

import hashlib
from functools import lru_cache

from nacl.signing import SigningKey

from cmkms.core.guard.roster import Roster
from cmkms.core.guard.roster_id import NO_ROSTER, Member
from cmkms.core.membership.signed_statements import Agreement, JoinStatement, Machine, MembershipVote, Promise, signs
from tests.support.guard_records import CHAIN, KEY_HASH


def _digest(text):
    return hashlib.sha256(text.encode()).digest()


@lru_cache
def sign(name):
    """Return the function that signs statements for the named replica."""
    return signs(_digest(f"identity of {name}"))


@lru_cache
def member(name, file=0):
    """Return a roster member. Each value of `file` gives a different guard file."""
    key = SigningKey(_digest(f"identity of {name}")).verify_key
    return Member(name, hashlib.sha256(bytes(key)).digest(), _digest(f"{name}, file {file}")[:16])


def members(names):
    """Return one member for each letter in `names`."""
    return tuple(map(member, names))


def machines(names):
    """Return the same replicas as an operator's approval names them, without guard files."""
    return tuple(Machine(member.id, member.identity) for member in members(names))


def first(names, needed, epoch=b""):
    """Return the first roster, which activation creates."""
    return Roster(CHAIN, KEY_HASH, 1, NO_ROSTER.hash, members(names), needed, epoch=epoch)


def closes(name, roster, ballot, stand, *, voted=None, file=0):
    return sign(name)(Promise(roster.id.hash, ballot, member(name, file).file_id, stand, voted))


def agrees(names, choice):
    return _signed_by(Agreement, names, choice)


def votes(names, choice):
    return _signed_by(MembershipVote, names, choice)


def joins(roster, *new, epoch=b""):
    return tuple(sign(member.id)(JoinStatement(roster.id.hash, member, epoch)) for member in new)


def _signed_by(kind, names, choice):
    return tuple(sign(name)(kind(choice.roster.previous, choice.ballot, choice.roster.id.hash)) for name in names)
