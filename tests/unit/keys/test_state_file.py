"""Parsing the state files of all supported signers, and rejecting corrupt or foreign ones."""

import base64
import json
from functools import partial

import pytest

from cmkms.core.votes.hrs import MAX_HEIGHT, MAX_ROUND, NEVER
from cmkms.core.votes.signbytes import extension_sign_bytes
from cmkms.keys.state_file import MAX_STATE_FILE_BYTES, SignState, StateFileError, parse_state, render_state
from cmkms.keys.types import signed_by
from tests.support.guard_records import (
    CHAIN,
    GOLDEN_CHAIN,
    GOLDEN_PUB_KEY,
    KEY,
    NOW,
    OTHER_KEY,
    golden,
    hrs,
    precommit,
    prevote,
    proposal,
    signed,
)

STATE = signed(precommit(31, 2))
FILE = render_state(STATE)


def parse(data):
    return parse_state(data, "state.json", CHAIN, partial(signed_by, KEY.pub_key))


def parse_golden(name, *, chain=GOLDEN_CHAIN, pub_key=GOLDEN_PUB_KEY):
    return parse_state(golden(name), name, chain, partial(signed_by, pub_key))


def changed(**fields):
    """Return a state file with some fields changed. A value of None removes the field."""
    merged = json.loads(FILE) | fields
    return json.dumps({name: value for name, value in merged.items() if value is not None}).encode()


TMKMS = {"height": "31", "round": "2"}
BLOCK = {"hash": "AB", "parts": {"total": 1, "hash": "CD"}}
READ = {
    "a replica that never led": (golden("cometkms-follower"), SignState(NEVER)),
    "tmkms that never signed": (b'{"height":"0","round":"0","step":0,"block_id":null}', SignState(NEVER)),
    **{
        f"step {step} of tmkms": (TMKMS | {"step": step, "block_id": block}, SignState(hrs(31, 2, counts_as)))
        for step, block, counts_as in ((0, BLOCK, 1), (1, {"hash": ""}, 2), (2, None, 3), (3, BLOCK, 3), (6, None, 3))
    },
    **{
        f"saved on Windows as {encoding}": (FILE.decode().replace("\n", "\r\n").encode(encoding), STATE)
        for encoding in ("utf-8-sig", "utf-16", "utf-16-le")
    },
    **{
        f"what was written of {state.hrs}": (render_state(state), state)
        for state in map(signed, (proposal(7), prevote(7, 1, 0), precommit(MAX_HEIGHT, MAX_ROUND)))
    },
    **{
        f"no sign-bytes at step {step}": (render_state(SignState(hrs(7, 1, step))), SignState(hrs(7, 1, 3)))
        for step in range(4)
    },
    "empty sign-bytes": (changed(signature="", signbytes=""), SignState(hrs(31, 2, 3))),
    "no sign-bytes": (changed(signature=None, signbytes=None), SignState(hrs(31, 2, 3))),
    "sign-bytes in small letters": (changed(signbytes=precommit(31, 2).hex()), STATE),
}


@pytest.mark.parametrize(("data", "state"), READ.values(), ids=READ)
def test_valid_state_is_parsed(data, state):
    assert parse(data if isinstance(data, bytes) else json.dumps(data).encode()) == state


@pytest.mark.parametrize(
    "name", ["priv_val_server", "cosmos-kms", "cometkms-signer", "horcrux-single", "horcrux-cluster"]
)
def test_files_of_other_signers_are_parsed(name):
    state = parse_golden(name)
    assert (state.hrs, None in (state.sign_bytes, state.signature)) == (hrs(31, 0, 3), False)


def test_rendered_state_matches_cometbft():
    assert render_state(parse_golden("priv_val_server")).strip() == golden("priv_val_server").strip()
    assert render_state(SignState(NEVER)) == b'{\n  "height": "0",\n  "round": 0,\n  "step": 0\n}\n'


def test_timestamp_comes_from_the_vote():
    assert STATE.timestamp_seconds == NOW
    assert SignState(hrs(1)).timestamp_seconds is None


def bare(**fields):
    return changed(**fields, signature="", signbytes="")


FOREIGN = "another validator"
HEIGHTS = [31.0, "-1", "+1", "0x1f", "1e3", " 31", "31 ", "", "1_000", "\uff13\uff11", str(2**63), "9" * 5000, True]
SIGN_BYTES = [(precommit(31, 2)[:-1]).hex(), (precommit(31, 2) + b"\0").hex(), "00", "0", "xyz"]
REFUSED = [
    *((data, "empty, truncated") for data in (b"", b"\n", bytes(100), b"\xff\xfe\xfd", b"[" * 60_000, FILE + FILE)),
    *((data, "expected a JSON object") for data in (b"[]", b"null", b'"31"')),
    (b" " * (MAX_STATE_FILE_BYTES + 1), "too large for a state file"),
    (b"{}", "missing height, round, step"),
    (b'{"height": "5"}', "missing round, step"),
    (b'{"Height": "5", "round": 0, "step": 0}', "missing height"),
    *(
        (FILE.rstrip()[:-1] + b"," + field.encode() + b"}", "truncated")
        for field in FILE.decode().strip("{}\n").split(",")
    ),
    *((bare(height=height), "") for height in HEIGHTS),
    *((bare(round=round_), "") for round_ in (2.0, -1, 2**31, True, [2])),
    *((bare(step=step), "") for step in (3.0, -1, 4, 6, True, {})),
    (changed(signature=""), "only one of"),
    (changed(signbytes=""), "only one of"),
    # A claimed HRS below that of the sign-bytes is the dangerous case.
    (changed(height="30"), "claims to be at 30/2/3.*31/2/3"),
    (changed(round=1), "claims to be at 31/1/3.*31/2/3"),
    (changed(step=2), "claims to be at 31/2/2.*31/2/3"),
    (render_state(signed(precommit(31, 2, chain="other-1"))), "chain 'other-1', not 'guarded-1'"),
    (render_state(signed(precommit(31, 2), OTHER_KEY)), FOREIGN),
    *((changed(signature=base64.b64encode(bytes(length)).decode()), FOREIGN) for length in (1, 63, 65, 3309)),
    *((changed(signature=signature), "signature") for signature in ("AA", "!!!!", "AAAA AAAA", 5, ["AA=="])),
    *((changed(signbytes=text), "signbytes") for text in (*SIGN_BYTES, extension_sign_bytes(CHAIN, 31, 2, b"x").hex())),
]


@pytest.mark.parametrize(("data", "why"), REFUSED, ids=[why or "bad number" for _, why in REFUSED])
def test_invalid_content_is_rejected(data, why):
    with pytest.raises(StateFileError, match=rf"^state\.json: .*{why}"):
        parse(data)


def test_file_truncated_at_any_byte_is_rejected():
    for length in range(len(FILE.rstrip())):
        with pytest.raises(StateFileError):
            parse(FILE[:length])


@pytest.mark.parametrize("name", ["priv_val_server", "cosmos-kms", "cometkms-signer"])
def test_file_of_another_chain_or_key_is_rejected(name):
    with pytest.raises(StateFileError, match="chain"):
        parse_golden(name, chain="golden-2")
    with pytest.raises(StateFileError, match=FOREIGN):
        parse_golden(name, pub_key=OTHER_KEY.pub_key)
    with pytest.raises(StateFileError, match="Horcrux cosigner's share"):
        parse_golden("horcrux-share")
