"""Settings that are valid in themselves, but probably mistaken or at odds with the files in the home."""

from __future__ import annotations

from pathlib import PurePath

from cmkms.problems.problem import Problem


class _ConfigWarning(Problem, frozen=True):
    code = "config-warning"


class WildcardValidatorAddress(_ConfigWarning, frozen=True):
    message = (
        "validator_addr {address} means this machine. If the node runs on another machine, write the address of "
        "that machine"
    )

    address: str


class WrongValidatorPort(_ConfigWarning, frozen=True):
    message = (
        "validator_addr {address}: {port} is a node's default port for {service}. Write the port of its "
        "priv_validator_laddr"
    )

    address: str
    port: int
    service: str


class CelestiaWithoutRawBytes(_ConfigWarning, frozen=True):
    message = '{chain}: this validator votes, and proposes no block, without raw_bytes = "celestia"'

    chain: str


class TwoReplicas(_ConfigWarning, frozen=True):
    message = (
        "2 replicas are less available than one, because both must run to sign. Use one, or three. (A new machine "
        "for `cmkms cluster add LINE` needs no other lines)"
    )


class EvenReplicaCount(_ConfigWarning, frozen=True):
    message = (
        "{count} replicas tolerate {tolerated} failures, as {fewer} do. Use {fewer}, or {more}, which tolerate "
        "{tolerated_by_more}"
    )

    count: int

    @property
    def fewer(self) -> int:
        return self.count - 1

    @property
    def more(self) -> int:
        return self.count + 1

    @property
    def tolerated(self) -> int:
        return (self.count - 1) // 2

    @property
    def tolerated_by_more(self) -> int:
        return self.tolerated + 1


class ListenAddressDiffers(_ConfigWarning, frozen=True):
    message = (
        "this replica listens at {listening} (raft_addr), but the others connect to {listed} (peer). That works only "
        "with a redirection, such as NAT"
    )

    listening: str
    listed: str


class IdentityOfOtherReplica(_ConfigWarning, frozen=True):
    message = (
        "this is the identity of {owner}, but this replica is {replica}. Use the home of {owner} for {owner} only, "
        "because each replica needs its own identity"
    )

    replica: str
    owner: str


class WrongOwnFingerprint(_ConfigWarning, frozen=True):
    message = (
        "peer has the fingerprint {listed} for {replica}, but the identity in this home has {actual}. Write "
        "{replica}={address}#{actual} into the list of every replica, or restore the identity"
    )

    replica: str
    address: str
    listed: str
    actual: str


class StateFileMissing(_ConfigWarning, frozen=True):
    message = (
        "{path}: no such file, but the setting `state` names it, so this key does not begin. Put the file there, or "
        "correct the setting and restart this replica"
    )

    path: PurePath
