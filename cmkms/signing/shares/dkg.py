"""Distributed key generation (DKG) and resharing: generate a key that no replica ever holds, or refresh its shares.

1. Each member of the new epoch sends a fresh encryption key to each dealer.
2. Each dealer picks a random polynomial, whose constant term is random for a new key and the dealer's old share for a
   resharing. It sends each member the commitments, a proof that it knows its secret and, encrypted, the polynomial's
   value for that member.
3. Each member checks the values against the commitments and combines them into its new share. It sends all parties the
   digests of the received commitments and a proof that it knows its new share.
4. A replica has the new epoch once it has received matching digests from all members. If it was only a dealer, it may
   delete its old share after the members have stored theirs.

An error aborts the session and blames a replica. Messages may be delayed or duplicated, and the connection
authenticates their sender. A failed session changes nothing, because the old epoch remains valid. This module performs
no I/O, and the caller enforces the timeout.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from functools import reduce
from typing import Annotated, Final, TypeVar

from msgspec import Struct
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, PublicKey, SealedBox

from cmkms.common.binary import U8, U32, U64, Many, OneOf, PeerProtocolError, Record, Sized, exactly, plain, sentence
from cmkms.signing.shares.epoch import Epoch
from cmkms.signing.shares.group import Element, Group, Scalar
from cmkms.signing.shares.shamir import commitment_at, interpolate_public, polynomial, value_at, weight

MAX_PARTIES: Final = 64
MAX_ELEMENT_BYTES: Final = 96
"""Upper bound on a group element, set by the element size of the larger BLS12-381 group."""
_DIGEST_BYTES: Final = 32
_BOX_KEY_BYTES: Final = 32

_T = TypeVar("_T")
_Replica = Annotated[str, plain(64)]
_Index = Annotated[int, U32]
_ENCODED: Final = Sized[bytes]("B", MAX_ELEMENT_BYTES)
_Encoded = Annotated[bytes, _ENCODED]
"""A scalar or an element as it was sent. Only the session knows the group, and decodes the value when it needs it."""
_DIGEST: Final = exactly(_DIGEST_BYTES)
_Digest = Annotated[bytes, _DIGEST]


class Receiver(Struct, frozen=True):
    """A member of the new epoch and its index."""

    id: _Replica
    index: _Index


class Dealer(Struct, frozen=True):
    """A dealer and its index in the old epoch, which is 0 for a new key."""

    id: _Replica
    index: _Index
    public_share: _Encoded
    """Its public share in the old epoch, or empty if unknown."""


class DealingPlan(Struct, frozen=True):
    """The parameters of a session, which all replicas must agree on. Their digest is the session ID."""

    context: _Digest
    """32 random bytes that make the session unique."""
    source: _Digest
    """The ID of the old epoch, or zeros for a new key."""
    number: Annotated[int, U64]
    """The number of the new epoch."""
    since: Annotated[int, U64]
    """When the session started (Unix time)."""
    threshold: Annotated[int, U8]
    members: Annotated[tuple[Receiver, ...], Many("B", MAX_PARTIES, Record(Receiver))]
    dealers: Annotated[tuple[Dealer, ...], Many("B", MAX_PARTIES, Record(Dealer))]
    group_key: _Encoded
    """The public key, or empty when generating a new key."""
    last_index: _Index

    @property
    def parties(self) -> tuple[str, ...]:
        return tuple(sorted({*(member.id for member in self.members), *(dealer.id for dealer in self.dealers)}))

    @property
    def session(self) -> bytes:
        """The 32-byte session ID."""
        return hashlib.sha256(b"cmkms session v1" + PLAN.write(self)).digest()


def _check_plan(plan: DealingPlan) -> None:
    """Require distinct IDs and distinct nonzero indices. The dealers of a new key have no indices."""
    members = {member.id for member in plan.members}
    dealers = {dealer.id for dealer in plan.dealers}
    member_indices = {member.index for member in plan.members} - {0}
    dealer_indices = {dealer.index for dealer in plan.dealers} - {0}
    are_members_distinct = len(members) == len(member_indices) == len(plan.members)
    if not are_members_distinct or not 0 < plan.threshold <= len(members):
        raise ValueError("the plan has invalid members or an invalid threshold")
    are_indices_valid = not plan.group_key or len(dealer_indices) == len(plan.dealers)
    if len(dealers) != len(plan.dealers) or not are_indices_valid:
        raise ValueError("the plan has invalid dealers")


PLAN: Final = Record(DealingPlan, _check_plan)


def plan_first(context: bytes, since: int, members: Sequence[str], threshold: int) -> DealingPlan:
    ids = sorted(members)
    return DealingPlan(
        context=context,
        source=bytes(_DIGEST_BYTES),
        number=1,
        since=since,
        threshold=threshold,
        members=tuple(Receiver(member, index) for index, member in enumerate(ids, 1)),
        dealers=tuple(Dealer(member, index=0, public_share=b"") for member in ids),
        group_key=b"",
        last_index=len(ids),
    )


def plan_next(
    context: bytes, since: int, old: Epoch, number: int, dealers: Sequence[str], members: Sequence[str], threshold: int
) -> DealingPlan:
    """Return the plan for resharing a key into epoch `number`. The `dealers` must hold shares of the old epoch.

    Raises `ValueError` if there are too few dealers. A replica that receives a plan checks it by recomputing it.
    """
    if len({*dealers}) < old.threshold or any(dealer not in old.holders for dealer in dealers):
        raise ValueError(f"resharing requires {old.threshold} of the holders {', '.join(sorted(old.holders))}")
    last_index = old.last_index
    receivers = []
    for member in sorted(members):
        if member not in old.holders:
            last_index += 1
        receivers.append(Receiver(member, old.holders.get(member, last_index)))
    old_holders = tuple(
        Dealer(name, old.holders[name], old.public_shares.get(old.holders[name], b"")) for name in sorted(dealers)
    )
    return DealingPlan(
        context=context,
        source=old.id,
        number=number,
        since=since,
        threshold=threshold,
        members=tuple(receivers),
        dealers=old_holders,
        group_key=old.group_key,
        last_index=last_index,
    )


# ------------------------------------------------------------------------------------------------------------- messages


_BoxKey = Annotated[bytes, exactly(_BOX_KEY_BYTES)]


class _Box(Struct, frozen=True):
    """Step 1: a member's encryption key."""

    key: _BoxKey


class _Proof(Struct, frozen=True):
    """A Schnorr proof of knowledge of an element's discrete logarithm."""

    commitment: _Encoded
    response: _Encoded


class _Deal(Struct, frozen=True):
    """Step 2: a dealer's message to one member."""

    commitments: Annotated[tuple[bytes, ...], Many("B", MAX_PARTIES, _ENCODED)]
    proof: Annotated[_Proof, Record(_Proof)]
    box: _BoxKey
    """The member's encryption key that the dealer used."""
    sealed: Annotated[bytes, Sized[bytes]("B", 255)]


class _Dealt(Struct, frozen=True):
    """Step 3: a digest of each dealer's commitments, and a proof that the member knows its share."""

    digests: Annotated[tuple[bytes, ...], Many("B", MAX_PARTIES, _DIGEST)]
    proof: Annotated[_Proof, Record(_Proof)]


class _Blame(Struct, frozen=True):
    """Aborts the session and names the replica at fault."""

    who: _Replica
    why: Annotated[str, sentence(200)]


_Message = _Box | _Deal | _Dealt | _Blame
_MESSAGES: Final = OneOf[_Message]({1: Record(_Box), 2: Record(_Deal), 3: Record(_Dealt), 4: Record(_Blame)})


# -------------------------------------------------------------------------------------------------------------- session


class Made(Struct, frozen=True):
    """The session succeeded, but no share has been stored yet. `epoch` is None for a replica that only dealt."""

    epoch: Epoch | None


class Failed(Struct, frozen=True):
    """The session failed. The replica `by` blames `who`, which is empty if the culprit is unknown."""

    who: _Replica
    why: Annotated[str, sentence(200)]
    by: str


class DealingSession:
    """One replica's part in a session whose plan the caller has already checked.

    A dealer for an existing key must pass its share as `old`. The caller sends each replica the new messages in
    `outbox`, and resends all of them after a reconnect.
    """

    def __init__(self, group: Group, plan: DealingPlan, me: str, old: Epoch | None = None) -> None:
        self.plan = plan
        self.id = plan.session
        self.result: Made | Failed | None = None
        self.outbox: dict[str, list[bytes]] = {}
        """All messages for each of the other parties, in order."""
        self.has_dealt = False
        """Whether this replica has dealt shares."""
        self._group = group
        self._me = me
        self._member_indices = {member.id: member.index for member in plan.members}
        self._dealers = [dealer.id for dealer in plan.dealers]
        self._parties = plan.parties
        self._boxes: dict[str, _Box] = {}
        self._deals: dict[str, _Deal] = {}
        self._confirmations: dict[str, _Dealt] = {}
        self._decryption_key: PrivateKey | None = PrivateKey.generate()
        self._encryption_key = bytes(self._decryption_key.public_key)
        self._coefficients: list[Scalar] = []
        if me in self._dealers:
            secret = group.random_scalar() if old is None else old.secret_share
            self._coefficients = polynomial(group, secret, plan.threshold)
        self._epoch: Epoch | None = None
        """The new epoch, from step 3 until the session ends."""
        if me in self._member_indices:
            self._send(self._dealers, _Box(self._encryption_key))

    @property
    def awaited_parties(self) -> list[str]:
        """The parties whose messages have not arrived, in the first step that is incomplete."""
        boxes = {*self._member_indices} - {*self._boxes} if self._coefficients else set[str]()
        deals = {*self._dealers} - {*self._deals} if self._me in self._member_indices else set[str]()
        return sorted(boxes or deals or {*self._member_indices} - {*self._confirmations})

    def receive(self, sender: str, data: bytes) -> None:
        if sender not in self._parties or self.result is not None:
            return
        try:
            message = _MESSAGES.unpack(data)
        except PeerProtocolError as error:
            self._blame(sender, str(error))
            return
        allowed_senders = self._dealers if isinstance(message, _Deal) else self._member_indices
        if sender in allowed_senders or isinstance(message, _Blame):
            self._handle(sender, message)
        else:
            self._blame(sender, "it sent a message that its role does not allow")

    def _handle(self, sender: str, message: _Message) -> None:
        if self.result is not None:
            return
        match message:
            case _Box():
                if self._record(self._boxes, sender, message) and {*self._boxes} >= {*self._member_indices}:
                    self._deal()
            case _Deal(box=box) if box != self._encryption_key:
                self._blame(self._me, f"it was restarted: {sender} used a different encryption key for it")
            case _Deal() if self._me in self._member_indices:
                if self._record(self._deals, sender, message) and {*self._deals} >= {*self._dealers}:
                    self._combine_deals()
            case _Dealt():
                if self._record(self._confirmations, sender, message) and {*self._confirmations} >= {
                    *self._member_indices
                }:
                    self._compare_digests()
            case _Blame(who=culprit, why=reason):
                self._end(Failed(culprit, reason, sender))

    def _record(self, received: dict[str, _T], sender: str, message: _T) -> bool:
        """Store a sender's message for one step, and return True if it is the first."""
        if sender in received and received[sender] != message:
            self._blame(sender, "it sent two different messages, possibly because it restarted")
        return received.setdefault(sender, message) is message

    # -------------------------------------------------------------------------------------------------- the three steps

    def _deal(self) -> None:
        """Step 2: send each member its encrypted share. Only a dealer has coefficients, so the others do nothing."""
        group = self._group
        coefficients = self._coefficients
        if not coefficients:
            return
        self.has_dealt = True
        commitments = tuple(group.base(coefficient) for coefficient in coefficients)
        proof = self._prove(coefficients[0], commitments[0], b"dealer")
        for member, index in self._member_indices.items():
            share = value_at(group, coefficients, index)
            box = self._boxes[member].key
            try:
                sealed = SealedBox(PublicKey(box)).encrypt(share)
            except CryptoError:
                self._blame(member, "its encryption key is invalid")
                return
            self._send([member], _Deal(commitments, proof, box, sealed))

    def _combine_deals(self) -> None:
        """Verify each dealer's message, then compute the local share and all public shares."""
        group = self._group
        plan = self.plan
        local_index = self._member_indices[self._me]
        dealer_indices = [dealer.index for dealer in plan.dealers]
        shares = []
        publics = []
        for dealer in plan.dealers:
            deal = self._deals[dealer.id]
            try:
                share, commitments = self._open_deal(dealer, deal)
                public = {index: commitment_at(group, commitments, index) for index in self._member_indices.values()}
                if group.base(share) != public[local_index]:
                    raise ValueError("the share that it sent does not match its commitments")  # noqa: TRY301
            except ValueError as error:
                self._blame(dealer.id, str(error))
                return
            if plan.group_key:
                # In a resharing, the dealers' secrets are shares of the key, so their sum must be weighted.
                factor = weight(group, dealer.index, dealer_indices)
                share = group.multiply(factor, share)
                public = {index: group.scale(factor, element) for index, element in public.items()}
            shares.append(share)
            publics.append(public)
        try:
            public = {index: reduce(group.combine, [part[index] for part in publics]) for index in publics[0]}
            key = interpolate_public(group, public)
            if plan.group_key and key != plan.group_key:
                raise ValueError  # noqa: TRY301 - handled like a sum that is the identity
        except ValueError:
            # Each part is valid on its own, so the last dealer must have chosen its part based on the others.
            self._blame("", "the new shares do not belong to this key")
            return
        self._epoch = epoch = Epoch(
            id=self.id,
            number=plan.number,
            since=plan.since,
            threshold=plan.threshold,
            group_key=key,
            holders=self._member_indices,
            public_shares=public,
            last_index=plan.last_index,
            index=local_index,
            secret_share=reduce(group.add, shares),
        )
        digests = tuple(hashlib.sha256(b"".join(self._deals[dealer].commitments)).digest() for dealer in self._dealers)
        self._send(self._parties, _Dealt(digests, self._prove(epoch.secret_share, public[local_index], b"member")))

    def _open_deal(self, dealer: Dealer, deal: _Deal) -> tuple[Scalar, list[Element]]:
        """Return a dealer's decrypted share and its commitments. Raises `ValueError` if its message is invalid."""
        group = self._group
        threshold = self.plan.threshold
        if len(deal.commitments) != threshold:
            raise ValueError(f"it sent {len(deal.commitments)} commitments for a threshold of {threshold}")
        commitments = [group.decode_element(commitment) for commitment in deal.commitments]
        if dealer.public_share and commitments[0] != dealer.public_share:
            raise ValueError("it did not use its current share")
        self._check_proof(deal.proof, commitments[0], dealer.id, b"dealer")
        try:
            share = SealedBox(self._decryption_key).decrypt(deal.sealed) if self._decryption_key is not None else b""
        except CryptoError:
            raise ValueError("the share that it sent cannot be decrypted") from None
        return group.decode_scalar(share), commitments

    def _compare_digests(self) -> None:
        """Compare the members' digests, and complete the session if they all match."""
        first = min(self._member_indices)
        if others := [
            member for member, dealt in self._confirmations.items() if len(dealt.digests) != len(self._dealers)
        ]:
            self._blame(others[0], "it reported a different set of dealers")
            return
        for member, dealt in self._confirmations.items():
            for dealer, digest, expected in zip(
                self._dealers, dealt.digests, self._confirmations[first].digests, strict=True
            ):
                if digest != expected:
                    self._blame(dealer, f"{member} and {first} received different messages from it")
                    return
        epoch = self._epoch
        if epoch is None:  # This replica only dealt.
            self._end(Made(None))
            return
        for member, dealt in self._confirmations.items():
            try:
                self._check_proof(dealt.proof, epoch.public_shares[self._member_indices[member]], member, b"member")
            except ValueError as error:
                self._blame(member, str(error))
                return
        self._end(Made(epoch))

    # -------------------------------------------------------------------------------------------------------- internals

    def _send(self, receivers: Iterable[str], message: _Message) -> None:
        data = _MESSAGES.write(message)
        for member in receivers:
            if member != self._me:
                self.outbox.setdefault(member, []).append(data)
        if self._me in receivers:
            self._handle(self._me, message)

    def _blame(self, culprit: str, reason: str) -> None:
        self._send(self._parties, _Blame(culprit, reason))

    def _end(self, result: Made | Failed) -> None:
        self.result = result
        self._coefficients = []
        self._epoch = None
        self._decryption_key = None

    def _prove(self, secret: Scalar, public: Element, role: bytes) -> _Proof:
        group = self._group
        nonce = group.random_scalar()
        commitment = group.base(nonce)
        challenge = self._challenge(public, commitment, self._me, role)
        return _Proof(commitment, group.add(nonce, group.multiply(challenge, secret)))

    def _check_proof(self, proof: _Proof, public: Element, prover: str, role: bytes) -> None:
        group = self._group
        commitment = group.decode_element(proof.commitment)
        response = group.decode_scalar(proof.response)
        challenge = self._challenge(public, commitment, prover, role)
        if group.base(response) != group.combine(commitment, group.scale(challenge, public)):
            raise ValueError("it failed to prove that it knows its share")

    def _challenge(self, public: Element, commitment: Element, prover: str, role: bytes) -> Scalar:
        parts = [b"cmkms knows v1", role, self.id, prover.encode(), public, commitment]
        return self._group.hash_to_scalar(b"".join(len(part).to_bytes(2, "big") + part for part in parts))
