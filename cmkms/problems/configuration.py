"""Configuration warnings: settings that are valid but probably wrong, or inconsistent with the home's files."""

from pathlib import PurePath

from cmkms.problems.actions import Action
from cmkms.problems.problem import Problem


class _ConfigWarning(Problem, frozen=True):
    code = "config-warning"


class WildcardValidatorAddress(_ConfigWarning, frozen=True):
    message = "validator_addr {address} refers to this host; if the node runs on another host, use that host's address"

    address: str


class WrongValidatorPort(_ConfigWarning, frozen=True):
    message = (
        "validator_addr {address}: {port} is a node's default {service} port; use the port from its "
        "priv_validator_laddr"
    )

    address: str
    port: int
    service: str


class OwnValidatorAddress(_ConfigWarning, frozen=True):
    message = (
        "validator_addr {address} is this replica's own {setting}, so only the other addresses are used; remove it"
    )

    address: str
    setting: str


class CelestiaWithoutRawBytes(_ConfigWarning, frozen=True):
    message = '{chain}: without raw_bytes = "celestia", this validator can vote but cannot propose blocks'

    chain: str


class TwoReplicas(_ConfigWarning, frozen=True):
    message = (
        "2 replicas are less available than one, because both must be running to sign. Use one or three. (A new host "
        "that will join with `cmkms cluster add LINE` does not need more entries.)"
    )


class EvenReplicaCount(_ConfigWarning, frozen=True):
    message = (
        "{count} replicas tolerate no more failures than {fewer} do ({tolerated}). Use {fewer}, or use {more} to "
        "tolerate {tolerated_by_more}"
    )

    count: int
    fewer: int
    more: int
    tolerated: int
    tolerated_by_more: int


class ListenAddressDiffers(_ConfigWarning, frozen=True):
    message = (
        "this replica listens on {listening} (raft_addr), but its peers connect to {listed} (peer). That only works "
        "with port forwarding or NAT"
    )

    listening: str
    listed: str


class IdentityOfOtherReplica(_ConfigWarning, frozen=True):
    message = (
        "this is {owner}'s identity key, but this replica is {replica}. Each replica needs its own identity, so use "
        "{owner}'s home only for {owner}"
    )

    replica: str
    owner: str


class WrongOwnFingerprint(_ConfigWarning, frozen=True):
    message = (
        "peer lists the fingerprint {listed} for {replica}, but this home's identity key has {actual}. Set "
        "{replica}={address}#{actual} in every replica's peer list, or restore the identity key{if_volume_is_new}"
    )

    replica: str
    address: str
    listed: str
    actual: str

    @property
    def if_volume_is_new(self) -> str:
        return Action.IF_VOLUME_IS_NEW.render()


class StateFileMissing(_ConfigWarning, frozen=True):
    message = (
        "{path} does not exist, but the `state` setting refers to it, so this key cannot be activated. Put the file "
        "there, or correct the setting and restart this replica"
    )

    path: PurePath
