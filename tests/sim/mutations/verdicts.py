"""Identify the check that detected a seeded bug, and recognize experiments that are themselves broken."""

import re

from judge.oracle import Rule

_BROKEN = re.compile(
    r"^(GuardBugError: )?(Attribute|Type|Name|Key|Index|Import|NotImplemented|Refused\w*|GuardRefused)Error\b"
)
"""Errors that suggest a bug's target code has changed, and therefore prove nothing."""

_CHECKS = (
    ("uses a nonce twice", "a nonce is used for two messages"),
    ("over what is not on its disk", "a signature share is released before the guard's sync"),
    ("invalid signature share", "a signature share is invalid"),
    ("resharing failed", "resharing fails among healthy replicas"),
    ("it has the key", "one host can reconstruct the key"),
    ("nobody can sign any more", "the honest replicas have lost the key"),
    ("the key is lost after", "one more failed disk would lose the key"),
    ("the recovery key gives nothing back", "the recovery key cannot restore the key"),
    ("do not sign without it", "the honest replicas cannot sign without the attacker"),
    ("where no chain comes", "a guard is blocked at an unreachable height"),
    ("two messages are signed", "a double-sign"),
    ("two values are signed", "a double-sign"),
    ("double-sign by ", "a double-sign"),
    ("disks behind it", "a signature is not backed by a majority of disks"),
    ("accepted two messages", "a guard stores two messages at one HRS"),
    (" back to ", "a guard's watermark moves backwards"),
    ("was rolled back", "a guard rollback goes undetected"),
    (" starts as ", "a damaged guard is active after a restart"),
    ("answers after a restart", "a disabled guard is active after a restart"),
    ("answers for generation", "a guard in a new roster is open at or below the last signature"),
    ("another signer had signed", "a signature is below another signer's last one"),
    ("answers one request twice", "a request gets two responses"),
    ("connection that is gone", "a response is sent on a closed connection"),
    ("what no node has asked for", "a message is signed that no node requested"),
    ("where no precommit for a block", "an extension is signed without a non-nil precommit"),
    ("which could still be signed", "a vote that could still be signed is refused"),
    (" is told ", "a node receives an error for a transient outage"),
    ("hold the lease", "two replicas hold the lease at the same time"),
    ("nobody waits for", "abandoned work is still pending"),
    (" still waits", "a vote is not signed although a majority is up"),
    (" is not signed", "a vote is not signed although a majority is up"),
    ("up and connected for", "a vote is not signed although a majority is up"),
    ("says that it can", "a replica reports an incorrect status"),
    ("InvariantError", "an internal invariant check stops the process"),
)


class BrokenExperimentError(Exception):
    """A seeded bug no longer matches the code that it patches."""


def caught_by(violation):
    """Describe the check that reported a violation, or raise `BrokenExperimentError`."""
    if _BROKEN.match(violation):
        raise BrokenExperimentError(violation)
    rules = [rule for rule in Rule if re.search(rf"\b{rule.name}\b", violation)]
    if rules:
        return f"oracle: {rules[0].value}"
    return next((words for sign, words in _CHECKS if sign in violation), violation.splitlines()[0])
