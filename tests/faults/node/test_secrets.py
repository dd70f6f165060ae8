"""No log line at any level contains a private key in any encoding."""

import base64
import json
from pathlib import Path

from judge.chain import ChainPlan, run_chain
from tests.support.standalone_replica import CHAIN, KEY, SEED


def spellings(secret):
    """The encodings of a secret, without the padding of base64, which depends on the following bytes."""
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
    """Long enough to be no accident. The last character of a base64 text depends on the following bytes."""
    return {spelling[:40] for spelling in spellings(secret)}


async def test_a_log_at_debug_level_contains_no_key(replica, node):
    replica.spawn("--log-format", "json", "--log-level", "debug", never_signed=True)
    async for _ in run_chain(node, ChainPlan(heights=3)):
        pass
    await replica.logged("signed")
    await replica.stop()
    for secret in (SEED, KEY.expose_secret(), identity_seed(replica)):
        assert not [part for part in first_chars(secret) if part in replica.log]
    assert CHAIN in replica.log


async def test_an_error_about_a_key_file_contains_nothing_of_it(replica):
    broken = replica.key_file(CHAIN)
    text = broken.read_text(encoding="utf-8")
    broken.write_text(text.replace(base64.b64encode(KEY.pub_key).decode(), base64.b64encode(bytes(32)).decode()))
    replica.spawn(never_signed=True)
    assert await replica.ended() == 2
    assert not [part for part in first_chars(SEED) if part in replica.log]
    assert str(Path("priv") / CHAIN) in replica.log
