"""Test vectors from a recorded Noise handshake with a node."""

import json
from pathlib import Path

from cmkms.privval.noise import NoiseConnection

DATA = Path(__file__).parents[1] / "data" / "key-types"

RECORDED = json.loads((DATA / "noise.json").read_text())

MESSAGE_2 = bytes.fromhex(RECORDED["message2"])

FROM_NODE = b"".join(bytes.fromhex(frame["frame"]) for frame in RECORDED["frames"] if frame["from"] == "node")

NODE = RECORDED["node_id"]


def signer(node_id=NODE):
    names = ("signer_identity_seed", "signer_static", "signer_ephemeral")
    identity, static, ephemeral = (bytes.fromhex(RECORDED[name]) for name in names)
    return NoiseConnection(identity, node_id, static_seed=static, ephemeral_seed=ephemeral)


def started(node_id=NODE):
    connection = signer(node_id)
    connection.start()
    return connection
