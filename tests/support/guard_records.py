"""Shared test data for guards: one chain, one key, blocks and their sign-bytes."""

import hashlib
from pathlib import Path

from cmkms.config.home import Home
from cmkms.core.guard.decide import AcceptRequest
from cmkms.core.guard.record_format import GuardRecord
from cmkms.core.guard.roster_id import RosterId, key_hash
from cmkms.core.guard.verifier import GuardClocks
from cmkms.core.votes.hrs import HRS, Step
from cmkms.core.votes.signbytes import proposal_sign_bytes, vote_sign_bytes
from cmkms.core.votes.values import NIL_BLOCK, BlockID, PartSetHeader, Proposal, SignedMsgType, Timestamp, Vote
from cmkms.keys.ed25519 import Ed25519Key
from cmkms.keys.guard_files import GuardFiles
from cmkms.keys.state_file import SignState, render_state

CHAIN = "guarded-1"
KEY = Ed25519Key(hashlib.sha256(b"guard tests").digest())
OTHER_KEY = Ed25519Key(hashlib.sha256(b"another key").digest())
KEY_HASH = key_hash("ed25519", KEY.pub_key)
IDENTITY = hashlib.sha256(b"identity of node-0").digest()
ROSTER = RosterId(1, hashlib.sha256(b"a generation").digest())
FILE_ID = bytes(range(16))
NOW = 1_800_000_000
"""The fixed Unix time of the test clock."""

SIGNERS = Path(__file__).resolve().parents[1] / "data" / "signers"
GOLDEN_CHAIN = "golden-1"
GOLDEN_PUB_KEY = bytes.fromhex("feaa5f6283593397e90ae15328a7bddfb1e4216ffae6a31b5af638fc58e52d27")

_GOLDEN = {
    "priv_val_server": "priv_val_server/priv_validator_state.json",
    "cosmos-kms": "cosmos-kms/state/golden-1.json",
    "cometkms-signer": "cometkms/node-1/priv/priv_validator_state.json",
    "cometkms-follower": "cometkms/node-2/priv/priv_validator_state.json",
    "tmkms": "tmkms/tmkms-state.json",
    "horcrux-single": "horcrux-single/state/golden-1_priv_validator_state.json",
    "horcrux-cluster": "horcrux-2of3/cosigner_1/state/golden-1_priv_validator_state.json",
    "horcrux-share": "horcrux-2of3/cosigner_1/state/golden-1_share_sign_state.json",
}


def block(number):
    """Return the block ID for `number`, where 0 is nil."""
    if number == 0:
        return NIL_BLOCK
    digest = hashlib.sha256(f"block {number}".encode()).digest()
    return BlockID(digest, PartSetHeader(1, digest[::-1]))


def prevote(height, round_=0, number=1, at=NOW, chain=CHAIN):
    return vote_sign_bytes(chain, Vote(SignedMsgType.PREVOTE, height, round_, block(number), Timestamp(at, 0)))


def precommit(height, round_=0, number=1, at=NOW, chain=CHAIN):
    return vote_sign_bytes(chain, Vote(SignedMsgType.PRECOMMIT, height, round_, block(number), Timestamp(at, 0)))


def proposal(height, round_=0, number=1, at=NOW, pol_round=-1, chain=CHAIN):
    return proposal_sign_bytes(chain, Proposal(height, round_, pol_round, block(number), Timestamp(at, 0)))


def request(sign_bytes, roster_id=ROSTER):
    return AcceptRequest(KEY_HASH, roster_id, sign_bytes)


def hrs(height, round_=0, step=0):
    return HRS(height, round_, Step(step))


def record(at, sign_bytes=None, sequence=4):
    return GuardRecord(
        CHAIN, "node-0", KEY_HASH, FILE_ID, ROSTER, sequence, armed=True, hrs=at, sign_bytes=sign_bytes, accepted_at=NOW
    )


CLOCKS = GuardClocks(wall=lambda: NOW, monotonic=lambda: 0.0)


def make_guard_files(path, **more):
    """Create an empty home as `cmkms init` does and return its `GuardFiles`. Options go to `guard_files_at`."""
    home = Home(path)
    for directory in (home.path, home.data_dir, home.priv_dir):
        directory.mkdir(mode=0o700, exist_ok=True)
    return guard_files_at(path, **more)


def guard_files_at(path, *, member="node-0", identity=IDENTITY, key=KEY, members=(), typed=frozenset()):
    """Return the `GuardFiles` for a home, which need not exist. The replica is standalone by default."""
    home = Home(path)
    return GuardFiles(
        home=home,
        key_id=CHAIN,
        member_id=member,
        identity=identity,
        key_type=key.type_name,
        pub_key=key.pub_key,
        state_file=home.default_state_file,
        members=members or (member,),
        typed=typed,
    )


def signed(sign_bytes, key=KEY, *, roster_number=0):
    """Return the state of a signer whose last message was `sign_bytes`. Only cmkms records `roster_number`."""
    return SignState(request(sign_bytes).hrs, sign_bytes, key.sign(sign_bytes), roster_number)


def put_state(files, given):
    """Write a state file where activation looks for it."""
    files.state_file.write_bytes(render_state(given))
    return files.state_file


def golden(name):
    """Return the contents of a state file written by another signer."""
    return (SIGNERS / _GOLDEN[name]).read_bytes()
