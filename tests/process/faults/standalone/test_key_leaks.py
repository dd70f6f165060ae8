"""Check that private keys never appear in the log, at any level or in any encoding."""

import base64
import json
from pathlib import Path

from judge.chain import ChainPlan, run_chain
from tests.support.standalone_replica import CHAIN, KEY, SEED


def spellings(secret):
    """Return the encodings of a secret, without base64 padding, which depends on the bytes that follow."""
    return {
        secret.hex(),
        secret.hex().upper(),
        base64.b64encode(secret).decode().rstrip("="),
        base64.urlsafe_b64encode(secret).decode().rstrip("="),
        repr(secret)[2:-1],
    }


def identity_seed(replica):
    document = json.loads((replica.home / "priv" / "identity_key.json").read_text(encoding="utf-8"))
    return base64.b64decode(document["priv_key"]["value"])[:32]


def first_chars(secret):
    """Return prefixes that are too long to match by chance but omit the variable last base64 character."""
    return {spelling[:40] for spelling in spellings(secret)}


async def test_debug_log_contains_no_key(replica, node):
    replica.spawn("--log-format", "json", "--log-level", "debug", never_signed=True)
    async for _ in run_chain(node, ChainPlan(heights=3)):
        pass
    await replica.logged("signed")
    await replica.stop()
    for secret in (SEED, KEY.expose_secret(), identity_seed(replica)):
        assert not [part for part in first_chars(secret) if part in replica.log]
    assert CHAIN in replica.log


async def test_key_file_error_does_not_leak_the_key(replica):
    broken = replica.key_file(CHAIN)
    text = broken.read_text(encoding="utf-8")
    broken.write_text(text.replace(base64.b64encode(KEY.pub_key).decode(), base64.b64encode(bytes(32)).decode()))
    replica.spawn(never_signed=True)
    assert await replica.ended() == 2
    assert not [part for part in first_chars(SEED) if part in replica.log]
    assert str(Path("priv") / CHAIN) in replica.log
