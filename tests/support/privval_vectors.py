"""CometBFT's own bytes (tests/data/privval/vectors.toml), and their values."""

import tomllib
from pathlib import Path

from cmkms.core.votes.values import BlockID, PartSetHeader, Timestamp


def _from_hex(table):
    return {name: bytes.fromhex(value) for name, value in table.items()}


_all = tomllib.loads((Path(__file__).parents[1] / "data" / "privval" / "vectors.toml").read_text())
_common = _from_hex(_all["common"])

MESSAGES = _from_hex(_all["messages"])
SIGN_BYTES = _from_hex(_all["sign_bytes"])
SIGNATURE = _from_hex(_all["signature"])
HANDSHAKE = _from_hex(_all["handshake"])
HKDF = _all["hkdf"]
PUBLIC_KEY = _common["public_key"]

CHAIN_ID = "test_chain_id"
BLOCK = BlockID(_common["block_hash"], PartSetHeader(1_000_000, _common["parts_hash"]))
TIME = Timestamp(1_570_983_284, 0)  # 2019-10-13T16:14:44Z
NODE_SEED, SIGNER_SEED = b"\x0e" * 32, b"\x51" * 32
