"""The signers that take over from an exported file. Each applies its own rules, and uses no cmkms code to read it."""

import json
from base64 import b64encode

from nacl.signing import SigningKey

from cmkms.core.votes.hrs import Step
from tests.support.votes import KEY

_SIGNING_KEY = SigningKey(KEY.expose_secret()[:32])


def signature_of(vote):
    return _SIGNING_KEY.sign(vote.sign_bytes).signature


class FileSigner:
    """CometBFT's `FilePV`, whose rules Horcrux and cosmos/kms share: sign above the state, or repeat its vote."""

    def __init__(self, name, file):
        self.name = name
        self.file = file

    @property
    def position(self):
        state = json.loads(self.file)
        return int(state["height"]), int(state["round"]), state["step"]

    def would_sign(self, vote):
        asked = (vote.hrs.height, vote.hrs.round, int(vote.hrs.step))
        if asked == self.position:
            return json.loads(self.file).get("signbytes") == vote.sign_bytes.hex().upper()
        return asked > self.position

    def sign(self, vote):
        state = {"height": str(vote.hrs.height), "round": vote.hrs.round, "step": int(vote.hrs.step)}
        proof = {"signature": b64encode(signature_of(vote)).decode(), "signbytes": vote.sign_bytes.hex().upper()}
        self.file = json.dumps(state | proof).encode()


class Tmkms(FileSigner):
    """tmkms, which numbers the steps from 0, and compares block IDs instead of sign-bytes."""

    def would_sign(self, vote):
        asked = (vote.hrs.height, vote.hrs.round, vote.hrs.step - Step.PROPOSE)
        if asked < self.position:
            return False
        stored_hash = (json.loads(self.file)["block_id"] or {}).get("hash", "")
        asked_hash = vote.block.hash.hex().upper()
        if asked[:2] != self.position[:2] or asked_hash == stored_hash:
            return True
        return asked > self.position and not (asked_hash and stored_hash)

    def sign(self, vote):
        header = vote.block.part_set_header
        parts = {"total": header.total, "hash": header.hash.hex().upper()}
        block_id = {"hash": vote.block.hash.hex().upper(), "parts": parts} if vote.block.hash else None
        state = {"height": str(vote.hrs.height), "round": str(vote.hrs.round), "step": vote.hrs.step - Step.PROPOSE}
        self.file = json.dumps(state | {"block_id": block_id}).encode()


SIGNERS = {"cometbft": FileSigner, "cosmos-kms": FileSigner, "horcrux": FileSigner, "tmkms": Tmkms}
"""The signer for each value of `cmkms state export --to`."""
