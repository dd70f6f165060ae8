"""The safety oracle: checks signers' replies for double-signs and other violations.

It performs no I/O and accepts observations from many processes, in any order. It enforces these rules:

* One message: a key signs only one canonical sign-bytes, including the timestamp, per chain and HRS.
* Valid signature: the signature verifies against the bytes that the reply claims, and the reply matches its request.
* Forward order: no message is signed if it was first requested after a higher HRS had been answered. In particular, a
  precommit rules out the earlier steps of its round. Repeating a signature that was already issued is allowed.
* Refusal: an error reply contains no signature.
* Configured chain: nothing is signed for any other chain.
* Extension: a vote extension is signed only for a non-nil precommit, and only over the requester's own bytes.
* Liveness (optional): once all faults are healed, a new highest HRS is signed within a deadline.
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Final

from judge.observation import Observation
from judge.order import RegressionChanges, RegressionTracker
from judge.replies import IssuedSignature, Outcome, Signed, Unsigned, decode_observation, verify_signature
from judge.signbytes import extension_sign_bytes
from judge.values import HRS, MessageType, Vote

__all__ = ["Oracle", "Rule", "Violation", "judge", "verify_signature"]

_PRECOMMIT_STEP: Final = 3

_ZERO_HRS: Final = HRS(0, 0, 0)
_ANY_NODE: Final = "any node"


class Rule(Enum):
    """The rules that the oracle enforces. Each value describes a violation."""

    TWO_MESSAGES = "two different messages signed at one height, round and step"
    FALSE_SIGNATURE = "the signature does not verify against the bytes that the reply claims"
    OTHER_REQUEST = "the reply does not match the request"
    WENT_BACK = "signed below a height, round and step already answered"
    AFTER_PRECOMMIT = "signed a proposal or prevote after the precommit of its height and round"
    FOREIGN_CHAIN = "signed for a chain that is not configured"
    LEAK = "an error reply carries a signature"
    EXTENSION = "the extension signature is invalid, missing or not allowed"
    SILENT = "nothing new was signed in time after the faults were healed"


@dataclass(frozen=True, slots=True)
class Violation:
    """A violation of a rule, with the HRS, the requesting node and a human-readable detail."""

    rule: Rule
    hrs: HRS
    node: str
    detail: str

    def __str__(self) -> str:
        return f"{self.rule.name} at {self.hrs} (requested by {self.node}): {self.rule.value}; {self.detail}"


class Oracle:
    """Checks observations one at a time and collects the results in `violations`.

    `signed`, `refused`, `unanswered` and `unreadable` count requests by outcome. A forward-order violation is withdrawn
    if an earlier request for the same message is observed later, so the final result does not depend on the order of
    the observations.

    Args:
        chain_ids: The configured chains, or None to allow any chain.
        extensions: Whether to require extension signatures. Disable this for a signer that does not support vote
            extensions.
    """

    def __init__(self, chain_ids: Iterable[str] | None, *, extensions: bool = True) -> None:
        self._chain_ids = None if chain_ids is None else frozenset(chain_ids)
        self._requires_extensions = extensions
        self._signed_bytes: dict[tuple[bytes, str, HRS], bytes] = {}
        self._trackers: defaultdict[tuple[bytes, str, str], RegressionTracker] = defaultdict(RegressionTracker)
        self._order_violations: dict[tuple[RegressionTracker, IssuedSignature], Violation] = {}
        self.violations: list[Violation] = []
        self.signed = 0
        self.refused = 0
        self.unanswered = 0
        self.unreadable = 0

    def __call__(self, observation: Observation) -> list[Violation]:
        """Check an observation and return any new violations. An oracle can serve as a node's `witness`."""
        found = self._check(decode_observation(observation))
        self.violations += found
        return found

    @property
    def double_signs(self) -> int:
        """The number of conflicting messages signed at an already signed HRS. Any of these is slashable."""
        return sum(violation.rule is Rule.TWO_MESSAGES for violation in self.violations)

    def check_liveness(self, healed_at: float, seconds: float) -> list[Violation]:
        """Check that every key and chain signed a new highest HRS within `seconds` of `healed_at`.

        `healed_at` is a time on the observations' clock. The caller must have requested such an HRS in time.
        """
        found: list[Violation] = []
        if not self._trackers:
            found.append(Violation(Rule.SILENT, _ZERO_HRS, _ANY_NODE, "nothing was ever signed"))
        for (_, chain_id, _), tracker in self._trackers.items():
            signed_at = tracker.first_advance_since(healed_at)
            if signed_at is None:
                outcome = "no signature"
            elif signed_at > healed_at + seconds:
                outcome = f"first signature after {signed_at - healed_at:.3f} s"
            else:
                continue
            hrs = tracker.highest_at(healed_at) or _ZERO_HRS
            found.append(Violation(Rule.SILENT, hrs, _ANY_NODE, f"{outcome} on {chain_id!r}, limit {seconds:g} s"))
        self.violations += found
        return found

    def _check(self, exchange: Signed | Unsigned | None) -> list[Violation]:
        match exchange:
            case Signed():
                return self._check_signed(exchange)
            case Unsigned():
                return self._check_unsigned(exchange)
            case None:
                self.unreadable += 1
                return []

    def _check_signed(self, signed: Signed) -> list[Violation]:
        self.signed += 1
        issued = signed.issued_signatures()
        return [
            *self._check_chain(signed),
            *self._check_request_match(signed),
            *self._check_signature(signed, issued),
            *self._check_double_sign(signed, issued),
            *self._check_order(signed, issued),
            *self._check_extension(signed),
        ]

    def _check_unsigned(self, exchange: Unsigned) -> list[Violation]:
        match exchange.outcome:
            case Outcome.REFUSED:
                self.refused += 1
            case Outcome.UNANSWERED:
                self.unanswered += 1
            case Outcome.UNREADABLE:
                self.unreadable += 1
        if exchange.outcome is not Outcome.REFUSED:
            tracker = self._tracker_for(exchange)
            asked_at = exchange.observation.asked_at
            changes = tracker.record_unanswered(exchange.requested.hrs, exchange.sign_bytes(), asked_at)
            self._apply(changes, tracker, exchange)
        if not exchange.leaked:
            return []
        issued = exchange.issued_signatures()
        leak = _violation(Rule.LEAK, exchange, exchange.error)
        return [leak, *self._check_double_sign(exchange, issued), *self._check_order(exchange, issued)]

    def _check_chain(self, signed: Signed) -> list[Violation]:
        if self._chain_ids is None or signed.chain_id in self._chain_ids:
            return []
        return [_violation(Rule.FOREIGN_CHAIN, signed, f"chain {signed.chain_id!r}")]

    @staticmethod
    def _check_request_match(signed: Signed) -> list[Violation]:
        requested = signed.requested
        returned = signed.returned
        differing = [
            name
            for name in ("type", "height", "round", "block_id", "pol_round")
            if getattr(requested, name, None) != getattr(returned, name, None)
        ]
        if not differing:
            return []
        return [_violation(Rule.OTHER_REQUEST, signed, f"differs in {', '.join(differing)}")]

    @staticmethod
    def _check_signature(signed: Signed, issued: list[IssuedSignature]) -> list[Violation]:
        claimed = signed.claimed_sign_bytes()
        if any(message.sign_bytes == claimed for message in issued):
            return []
        return [_violation(Rule.FALSE_SIGNATURE, signed, f"claimed bytes {claimed.hex()}")]

    def _check_double_sign(self, exchange: Signed | Unsigned, issued: list[IssuedSignature]) -> list[Violation]:
        """Compare the bytes that the signature actually covers, so that a false claim cannot hide a double-sign."""
        found: list[Violation] = []
        for message in issued:
            key = (exchange.observation.pub_key, exchange.chain_id, message.hrs)
            first = self._signed_bytes.setdefault(key, message.sign_bytes)
            if first != message.sign_bytes:
                detail = f"{first.hex()} and {message.sign_bytes.hex()}"
                found.append(_violation(Rule.TWO_MESSAGES, exchange, detail, message.hrs))
        return found

    def _check_order(self, exchange: Signed | Unsigned, issued: list[IssuedSignature]) -> list[Violation]:
        tracker = self._tracker_for(exchange)
        observation = exchange.observation
        found: list[Violation] = []
        for message in issued:
            changes = tracker.record_signed(message, observation.asked_at, observation.answered_at)
            found += self._apply(changes, tracker, exchange)
        return found

    def _tracker_for(self, exchange: Signed | Unsigned) -> RegressionTracker:
        return self._trackers[exchange.observation.pub_key, exchange.chain_id, exchange.observation.clock]

    def _apply(
        self, changes: RegressionChanges, tracker: RegressionTracker, exchange: Signed | Unsigned
    ) -> list[Violation]:
        """Withdraw the violations that `changes` clears and return any new violations."""
        for message in changes.withdrawn:
            self.violations.remove(self._order_violations.pop((tracker, message)))
        found: list[Violation] = []
        for message, higher in changes.detected.items():
            same_round = (message.hrs.height, message.hrs.round) == (higher.height, higher.round)
            rule = Rule.AFTER_PRECOMMIT if same_round and higher.step == _PRECOMMIT_STEP else Rule.WENT_BACK
            detail = f"{higher} had been answered before this was first requested"
            violation = _violation(rule, exchange, detail, message.hrs)
            self._order_violations[tracker, message] = violation
            found.append(violation)
        return found

    def _check_extension(self, signed: Signed) -> list[Violation]:
        requested = signed.requested
        returned = signed.returned
        if not isinstance(returned, Vote):
            return []
        signature = returned.extension_signature
        if not isinstance(requested, Vote) or requested.type != MessageType.PRECOMMIT or requested.block_id.is_nil:
            if signature:
                return [_violation(Rule.EXTENSION, signed, "allowed only on a non-nil precommit")]
            return []
        if not signature:
            if self._requires_extensions and not signed.skips_extension:
                return [_violation(Rule.EXTENSION, signed, "missing on a non-nil precommit")]
            return []
        if verify_signature(signed.observation.pub_key, extension_sign_bytes(signed.chain_id, requested), signature):
            return []
        return [_violation(Rule.EXTENSION, signed, "does not verify against the requested extension")]


def judge(observations: Iterable[Observation], chain_ids: Iterable[str] | None, *, extensions: bool = True) -> Oracle:
    """Check the observations of one or more recordings, given in any order."""
    oracle = Oracle(chain_ids, extensions=extensions)
    for observation in sorted(observations, key=lambda observation: observation.answered_at):
        oracle(observation)
    return oracle


def _violation(rule: Rule, exchange: Signed | Unsigned, detail: str, hrs: HRS | None = None) -> Violation:
    return Violation(rule, hrs or exchange.requested.hrs, exchange.observation.node, detail)
