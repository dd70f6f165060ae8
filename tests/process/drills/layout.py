"""What a deployment should look like according to the manual.

Each step declares how it changes the layout. The runner uses that to skip impossible sequences without starting a
process, and the checks compare the running cluster with it.
"""

from dataclasses import dataclass
from enum import Enum


class Custody(Enum):
    """Where the replicas keep a consensus key."""

    FILE = "file"
    ENCRYPTED = "encrypted-file"
    VAULT = "vault"
    TRANSIT = "vault-transit"
    AWS_KMS = "aws-kms"
    SHARES = "shares"

    @property
    def is_signing_store(self):
        return self in {Custody.TRANSIT, Custody.AWS_KMS}


@dataclass(frozen=True)
class Layout:
    replicas: int = 3
    custody: Custody = Custody.FILE
    threshold: int = 0
    """The threshold that an operator chose; 0 for the default."""
    pending: Custody | None = None
    """Where the key that is waiting for its rotation transaction is stored."""
    discarded: Custody | None = None
    """Where the latest discarded key is stored, while its transaction can still reach the chain."""
    relay: bool = False
    second_chain: bool = False
    combined: bool = False
    """Whether the key was reconstructed from shares, in which case its seed is unknown."""
    faulty_sentry: bool = False
    steps_taken: int = 0

    @property
    def in_shares(self):
        return self.custody is Custody.SHARES

    @property
    def has_shares(self):
        """Whether any key that a membership change covers is in shares."""
        return Custody.SHARES in {self.custody, self.pending, self.discarded}

    @property
    def in_aws_kms(self):
        return self.custody is Custody.AWS_KMS

    @property
    def in_signing_store(self):
        return self.custody.is_signing_store

    @property
    def majority(self):
        return self.replicas // 2 + 1

    @property
    def quorum(self):
        """The number of replicas needed to sign for the first chain. For shares, the default is two thirds."""
        return (self.threshold or -(-2 * self.replicas // 3)) if self.in_shares else self.majority

    @property
    def fault_tolerance(self):
        return self.replicas - self.quorum


STARTS = {
    "whole": Layout(),
    "shares": Layout(custody=Custody.SHARES),
    "openbao": Layout(custody=Custody.VAULT),
    "transit": Layout(custody=Custody.TRANSIT),
    "aws-kms": Layout(custody=Custody.AWS_KMS),
    "relay": Layout(relay=True),
    "standalone": Layout(replicas=1),
}
