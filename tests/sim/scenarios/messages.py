"""Describe a peer message in a few words, leaving out the hashes and signatures that differ between runs."""

import msgspec

from cmkms.cluster import codec
from cmkms.cluster.peers.messages import KeyTable, NewKey, RaftMessage, RosterMessage
from cmkms.core.guard.messages import Accept, Answered, Peek, Peeked
from cmkms.core.membership.signed_statements import Body
from cmkms.core.votes.hrs import chain_and_hrs_of
from cmkms.replica.membership.messages import MESSAGE, AskToAgree, BallotResponse, Install, Prepare
from cmkms.signing.messages import Forward, Forwarded


def describe(message):
    match message:
        case RaftMessage(data=data):
            return describe(codec.decode(data))
        case RosterMessage(data=data):
            return describe(MESSAGE.decode(data))
    return f"{type(message).__name__} {_details_of(message)}".rstrip()


def _details_of(message):  # noqa: C901, PLR0912 - one case for each message
    match message:
        case Accept(sign_bytes=sign_bytes, term=term):
            return f"{chain_and_hrs_of(sign_bytes)[1].words}, term {term}"
        case Answered(decision=decision):
            return type(decision).__name__
        case Forward(target=target):
            return f"for {target}"
        case Forwarded(answer=answer):
            return type(answer).__name__
        case codec.AnswerPreVote(granted=granted):
            return "granted" if granted else "denied"
        case Peek(term=term) | codec.TermMessage(term=term):
            return f"term {term}"
        case Peeked(hrs=hrs):
            return hrs.words
        case Prepare(ballot=ballot):
            return f"ballot {ballot}"
        case AskToAgree(choice=choice):
            return _members_of(choice.roster)
        case BallotResponse(signed=signed):
            return type(msgspec.msgpack.decode(signed.body, type=Body)).__name__
        case Install(rosters=proofs):
            return _members_of(proofs[-1].roster)
        case NewKey(key_id=key_id):
            return key_id
        case KeyTable(keys=keys):
            return ", ".join(f"{key.key_id} {key.state}" for key in keys)
    return ""


def _members_of(roster):
    return f"roster {roster.number}: {', '.join(member.id for member in roster.members)}"
