"""Key server responses, and how a client verifies them and combines them into an application's key.

No single server is trusted, so a response counts only if a threshold of servers agree. In addition, each partial key
must verify against its server's public share, and the combined key against the master public key.
"""

import base64
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from typing import Annotated, Final, Protocol

import msgspec
from msgspec import Meta, Struct

from cmkms.core.errors import OperatorError
from cmkms.secrets.curve import combine, fits
from cmkms.secrets.encoding import decoded, from_base64, from_hex
from cmkms.secrets.encryption import decrypt
from cmkms.signing.shares.shamir import usual_threshold

_MIN_AGREEING: Final = 2


class Holder(Struct, frozen=True):
    """A shareholder's index and hex-encoded public share."""

    index: Annotated[int, Meta(ge=1, lt=1 << 31)]
    public_share: str


_Holders = Annotated[dict[str, Holder], Meta(max_length=64)]


class ServerAddress(Struct, frozen=True):
    """A key server's URL, and the base64-encoded Ed25519 public key that verifies its responses."""

    url: str
    public_key: str


class KeyAnswer(Struct, frozen=True):
    """The response to `GET /pubkey`."""

    operator: str
    master_public_key: str
    version: int
    """The epoch of the share set. The master key is the same in every epoch."""
    threshold: int
    holders: _Holders
    """The shareholders, by key server ID."""
    servers: Annotated[dict[str, ServerAddress], Meta(max_length=64)]
    """The shareholders' addresses."""

    @property
    def common(self) -> object:
        """The master key fields on which all servers should agree."""
        return self.master_public_key, self.version, self.threshold, self.holders


class Part(Struct, frozen=True):
    """The response to `POST /secrets`, or to `POST /app/sign`, which omits the environment.

    `image_digest` is the image that the environment is intended for.
    """

    operator: str
    version: int
    encrypted_partial_sig: str
    master_public_key: str
    threshold: int
    holders: _Holders
    encrypted_env: str = ""
    public_env: dict[str, str] = {}
    image_digest: str = ""

    @property
    def about_key(self) -> object:
        return self.master_public_key, self.version, self.threshold, self.holders

    @property
    def common(self) -> object:
        """The fields on which all servers should agree."""
        return self.about_key, self.encrypted_env, self.public_env, self.image_digest


class ShareState(StrEnum):
    """The values of `holders` in `GET /status`. Programs compare them, so they must not change."""

    PRESENT = "has a share"
    MISSING = "has no share"
    OFFLINE = "away"


class ServerStatus(Struct, frozen=True):
    """The response to `GET /status`."""

    operator: str
    release: str
    epoch: int
    """The epoch of the server's share, or 0 if it has none."""
    since: int
    """When that share was created, or 0 if it has none."""
    threshold: int
    holders: dict[str, str]
    why: str
    """The condition that the server is waiting for."""
    loss: str
    """Set if too few shares of the master key remain."""
    file: str = ""
    """A digest of the configuration file."""
    trouble: str = ""
    """Any problem other than a missing share."""
    time: int = 0
    """The server's clock, as a Unix time."""
    clock_skew: int = msgspec.field(default=0, name="apart")
    """The difference between that clock and the client's, in seconds. The client fills this in."""
    published: str = ""
    """A digest of the published releases that the server gives to applications."""
    catching_up: bool = False
    """Whether the server has just started, and is still comparing its publications with the others'."""
    refuses_tokens: bool = False
    """Whether the server lacks the keys of the configured token issuer."""
    is_suspended: bool = False
    """Whether the server withholds every publication, because its file has no `[developers]` table."""
    chain: int = 0
    """The server's chain ID, which determines the defaults in its configuration file."""
    backup: str = ""
    """A value of `Backup`, or empty if the server runs the previous release."""


@dataclass(frozen=True, slots=True)
class RecoveredKey:
    """An application's key and environment, and the image that the environment is intended for."""

    key: bytes = field(repr=False)
    encrypted_env: str
    public_env: Mapping[str, str]
    image_digest: str


class ServerAnswer(Protocol):
    """Any response from a key server."""

    @property
    def operator(self) -> str:
        """The key server's ID."""


def most_common_answer[T: ServerAnswer](answers: Mapping[str, T], common: Callable[[T], object]) -> dict[str, T]:
    """Return the responses of the largest group of servers that agree, by URL.

    `common` extracts the part of a response on which they must agree.
    """
    values = [common(answer) for answer in answers.values()]
    groups = dict[int, dict[str, T]]()
    for url, value in zip(answers, values, strict=True):
        group_id = values.index(value)  # A value may be unhashable, so use the position where it first occurs.
        groups.setdefault(group_id, {})[url] = answers[url]
    return max(groups.values(), key=count_servers, default={})


def count_servers(answers: Mapping[str, ServerAnswer]) -> int:
    """Count the distinct servers behind these responses. One server may have several URLs."""
    return len({answer.operator for answer in answers.values()})


def needed_answers(listed: int, without_share: int) -> int:
    """Return the number of key servers that must agree.

    This is two thirds of the servers that have a share. If several servers are listed it is at least two, because after
    a loss a single server may be the only remaining shareholder.
    """
    two_thirds = usual_threshold(listed - without_share)
    minimum = min(listed, _MIN_AGREEING)
    return max(two_thirds, minimum)


class KeyAssembler:
    """Assembles an application's key from the responses as they arrive."""

    def __init__(self, app_id: str, master_key: bytes, unseal: Callable[[bytes], bytes]) -> None:
        """Initialize the assembly.

        `master_key` is the master public key, if known. `unseal` decrypts a partial key, or raises `ValueError`.
        """
        self._app_id = app_id
        self._needed_servers = 0
        self._master_key = master_key
        self._unseal = cache(unseal)
        self._is_valid_key = cache(fits)
        self._decrypt = cache(decrypt)
        self.faults: dict[str, str] = {}
        """An error message for each server whose response contradicts the others, by URL."""
        self.failure_reason = "no key server returned a partial key"
        """Why `join` last returned None."""
        self.holders: Mapping[str, Holder] = {}
        """The shareholders, once enough servers agree on them."""

    def recover(self, answers: Mapping[str, Part], needed: int) -> RecoveredKey | None:
        """Return the key and environment if `needed` servers agree and their partial keys verify, otherwise None."""
        self.faults = {}
        self._needed_servers = needed
        answers = self._without_other_master_keys(answers)

        agreeing = most_common_answer(answers, lambda part: part.about_key)
        if not self._check_agreement(agreeing, "on the master key"):
            return None
        agreed = next(iter(agreeing.values()))
        self.holders = agreed.holders
        # Servers in another epoch are not at fault, because a resharing may be in progress.
        dissenting = {
            url: part for url, part in answers.items() if url not in agreeing and part.version == agreed.version
        }
        self._record_wrong(dissenting, "reports a different master key from the others")

        key = self._combine(agreeing, agreed)
        if key is None:
            return None
        release = self._agreed_release(agreeing, key)
        if release is None:
            return None
        return RecoveredKey(key, release.encrypted_env, release.public_env, release.image_digest)

    def _without_other_master_keys(self, answers: Mapping[str, Part]) -> Mapping[str, Part]:
        """If the master public key is known in advance, record and drop the responses that name another."""
        if not self._master_key:
            return answers
        expected = self._master_key.hex()
        others = {url: part for url, part in answers.items() if part.master_public_key.lower() != expected}
        self._record_wrong(others, "returned a partial key for a different master key")
        return {url: part for url, part in answers.items() if url not in others}

    def _agreed_release(self, answers: Mapping[str, Part], key: bytes) -> Part | None:
        """Return a response with the image and environment that enough servers agree on, or None."""
        same_release = most_common_answer(
            answers, lambda part: (part.image_digest, part.public_env, self._comparable_env(key, part.encrypted_env))
        )
        subject = f"on the release of {self._app_id} (their publications may differ)"
        if not self._check_agreement(same_release, subject):
            return None
        dissenting = {url: part for url, part in answers.items() if url not in same_release}
        self._record_wrong(dissenting, "has a different release")
        return next(iter(same_release.values()))

    def _combine(self, answers: Mapping[str, Part], agreed: Part) -> bytes | None:
        """Combine the valid partial keys, or return None if they yield no key under the master key in `agreed`."""
        partial_keys = dict[int, bytes]()
        for url, part in answers.items():
            if partial_key := self._verified_partial_key(part):
                holder_index = agreed.holders[part.operator].index
                partial_keys[holder_index] = partial_key
            else:
                self._record_wrong({url: part}, "returned an invalid partial key")
        count = len(partial_keys)
        if count < max(1, agreed.threshold):
            self.failure_reason = (
                f"only {count} key servers returned a valid partial key; {agreed.threshold} are needed"
            )
            return None
        key = combine(partial_keys)
        if not self._is_valid_key(key, self._app_id, decoded(from_hex, agreed.master_public_key)):
            self.failure_reason = "the key servers' partial keys do not combine into a valid key"
            return None
        return key

    def _check_agreement(self, agreeing: Mapping[str, Part], about: str) -> bool:
        """Return True if enough servers agree, and otherwise record the reason."""
        count = count_servers(agreeing)
        if count < self._needed_servers:
            self.failure_reason = f"only {count} of the key servers agree {about}; {self._needed_servers} are needed"
        return count >= self._needed_servers

    def _record_wrong(self, answers: Mapping[str, Part], reason: str) -> None:
        self.faults |= {url: f"key server {answer.operator} at {url} {reason}" for url, answer in answers.items()}

    def _verified_partial_key(self, answer: Part) -> bytes:
        """Return a server's partial key if it verifies against the server's public share, otherwise `b""`."""
        try:
            partial_key = self._unseal(base64.b64decode(answer.encrypted_partial_sig))
        except ValueError:
            return b""
        holder = answer.holders.get(answer.operator)
        if holder is None:
            return b""
        public_share = decoded(from_hex, holder.public_share)
        return partial_key if self._is_valid_key(partial_key, self._app_id, public_share) else b""

    def _comparable_env(self, key: bytes, encrypted: str) -> bytes | str:
        """Decrypt an environment for comparison, since encrypting the same plaintext twice gives different bytes.

        One that cannot be decrypted is compared as it is.
        """
        try:
            return self._decrypt(self._app_id, key, from_base64(encrypted))
        except ValueError, OperatorError:
            return encrypted
