"""Byzantine key servers: one of three signs false responses, and clients still get the correct secrets."""

import pytest

from cmkms.core.errors import UnavailableError
from cmkms.secrets import KMSClient
from cmkms.secrets.curve import G2, key_part
from tests.support.secrets.key_servers import MASTER, holders, served
from tests.support.secrets.proxies import lying
from tests.support.web_server import web

DIGEST = "sha256:" + "ab" * 32
LIAR = 2
NOBODY = G2.base(b"\1" * 32).hex()


LIES = [
    {"master_public_key": NOBODY},
    {"threshold": 1},
    {"holders": lambda reported: reported["holders"] | {"1": {"index": 1, "public_share": NOBODY}}},
    {"threshold": 1, "holders": lambda reported: {"2": {"index": 2, "public_share": reported["master_public_key"]}}},
    {"version": 7},
    {"encrypted_partial_sig": "AAAA"},
    {"encrypted_env": KMSClient(["https://a.example"], pubkey=G2.base(MASTER).hex()).encrypt("shop", b"DB=evil")},
    {"encrypted_env": ""},
    {"public_env": {"REGION": "evil"}},
    {"image_digest": "sha256:" + "cd" * 32},
]
"""The false values that a server substitutes, by response field."""


@pytest.fixture(scope="module")
def operators(tmp_path_factory):
    folder = tmp_path_factory.mktemp("operators")
    env = KMSClient(["https://a.example"], pubkey=G2.base(MASTER).hex()).encrypt("shop", b"DATABASE=ours")
    config = folder / "kms.toml"
    config.write_text("".join(f'[[operator]]\nid = {number}\nurl = "http://127.0.0.1"\n' for number in (1, 2, 3)))
    release = f'[[release]]\napp_id = "shop"\nimage_digest = "{DIGEST}"\nencrypted_env = "{env}"\n'
    with served(holders(folder, config, releases=release + 'public_env = { REGION = "north" }')) as urls:
        yield urls, config


@pytest.mark.parametrize("lies", LIES, ids="-".join)
def test_one_dishonest_server_has_no_effect(operators, lies):
    urls, config = operators
    with web(lying(urls[LIAR - 1], LIAR, lies)) as liar:
        secrets = KMSClient([liar, urls[0], urls[2]], config=config).retrieve_secrets("shop", DIGEST)
        assert secrets.app_private_key == key_part(MASTER, "shop")
        assert (secrets.env, secrets.public_env) == (b"DATABASE=ours", {"REGION": "north"})
        assert KMSClient([liar, urls[0], urls[2]], config=config).get_pubkey() == G2.base(MASTER)


def test_two_disagreeing_servers_are_not_enough(operators):
    urls, config = operators
    with web(lying(urls[LIAR - 1], LIAR, {"public_env": {"REGION": "evil"}})) as liar:
        client = KMSClient([liar, urls[0]], config=config)
        client.patience = 1
        with pytest.raises(UnavailableError):
            client.retrieve_secrets("shop", DIGEST)
