"""The secrets client: unresponsive or invalid servers, rate limiting, TLS, input validation and discovery."""

import ssl
import threading
import time

import httpx
import pytest

from cmkms.core.errors import CmkmsError, OperatorError
from cmkms.secrets import KMSClient
from cmkms.secrets.answers import needed_answers
from cmkms.secrets.config import DEV_CHAIN, Operator, read_service
from cmkms.secrets.curve import G2, key_part
from cmkms.signing.shares.epoch import split_key
from tests.support.certificates import certify
from tests.support.secrets.key_servers import MASTER, FakeKeyServer, holders, served
from tests.support.secrets.proxies import forward
from tests.support.web_server import web

pytestmark = pytest.mark.heavy

KEY = key_part(MASTER, "test-app")


def test_hanging_or_invalid_servers_are_tolerated(tmp_path):
    over = threading.Event()
    waiting = []

    def hang(*_):
        waiting.append(1)
        while not over.is_set():
            time.sleep(0.1)
        return 500, b""

    def nonsense(*_):
        return 200, b'{"operator": ["1"], "version": null}'

    with served(holders(tmp_path)) as urls, web(hang) as silent, web(nonsense) as strange:
        try:
            client = KMSClient([silent, strange, *urls[:2]])
            assert client.get_pubkey() == G2.base(MASTER)
            assert client.retrieve_secrets("test-app").app_private_key == KEY
            assert len(waiting) <= 2  # more would mean that the client timed out and retried
        finally:
            over.set()
        with pytest.raises(CmkmsError, match="not a valid key server response"):
            KMSClient([strange, urls[0]]).retrieve_secrets("test-app")


def test_too_few_servers_is_an_error(tmp_path):
    with served(holders(tmp_path)) as urls, pytest.raises(CmkmsError, match="only 1 of the key servers") as raised:
        KMSClient(urls[:1]).retrieve_secrets("test-app")
    assert raised.value.__context__ is None


def test_rate_limited_request_is_retried(tmp_path):
    with served(holders(tmp_path)) as urls:
        pass_on = forward(urls[0])
        busy = {"/secrets": 1, "/pubkey": 1}

        def answer(method, path, data):
            busy[path] -= 1
            refusal = 429, b'{"error": "too many requests"}', ("retry-after", "1")
            return refusal if busy[path] >= 0 else pass_on(method, path, data)

        with web(answer) as url:
            assert KMSClient([url, urls[1]]).retrieve_secrets("test-app").app_private_key == KEY


def test_https_accepts_custom_certificate_authority(tmp_path):
    authority, certificate = certify(tmp_path, "127.0.0.1")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate)
    with served(holders(tmp_path)) as urls, web(forward(urls[0]), tls) as one, web(forward(urls[1]), tls) as other:
        client = KMSClient([one, other], ca_file=authority)
        assert client.retrieve_secrets("test-app").app_private_key == KEY
        with pytest.raises(CmkmsError, match="pass its certificate authority with --ca-file"):
            KMSClient([one, other]).get_pubkey()


def test_master_public_key_alone_is_not_used_over_plain_http_to_another_host():
    client = KMSClient(["http://kms.invalid"], pubkey=G2.base(MASTER).hex())
    assert client.encrypt("test-app", b"This needs no request.")
    for request in (client.retrieve_secrets, client.get_history):
        with pytest.raises(OperatorError, match="cannot authenticate a key server's response over plain HTTP"):
            request("test-app")


def test_loopback_address_bypasses_the_proxy(tmp_path, monkeypatch):
    with web(lambda *_: (502, b"")) as proxy, served(holders(tmp_path), host="") as urls:
        monkeypatch.setenv("http_proxy", proxy)
        monkeypatch.setenv("no_proxy", "")
        client = KMSClient([url.replace("127.0.0.1", "127.0.0.2") for url in urls], pubkey=G2.base(MASTER).hex())
        assert client.retrieve_secrets("test-app").app_private_key == KEY


def test_rate_limit_is_per_client_behind_a_trusted_proxy(tmp_path):
    with httpx.Client(trust_env=False) as http:

        def quota(url, address):
            """Return the number of requests that are allowed before the rate limit applies."""
            for count in range(100):
                answer = http.post(f"{url}/secrets", content=b"{}", headers={"x-forwarded-for": address})
                if answer.status_code == 429:
                    assert int(answer.headers["retry-after"]) > 0
                    return count
            return 100

        config = tmp_path / "kms.toml"
        config.write_text('trusted_proxies = ["127.0.0.1"]\n[[operator]]\nid = 1\nurl = "http://127.0.0.1"\n')
        trusting, other = holders(tmp_path)[:2]
        trusting.service = read_service(config, DEV_CHAIN)
        with served([trusting, other], host="", rate=0.001, burst=5) as [behind, bare]:
            assert [quota(behind, "10.0.0.1"), quota(behind, "10.0.0.2")] == [5, 5]
            assert [quota(bare, "10.0.0.1"), quota(bare, "10.0.0.2")] == [5, 0]


@pytest.mark.parametrize("key", ["\u00e9", "00", "00" * 96, "\ud800", "0x"])
def test_malformed_master_public_key_is_rejected(key):
    with pytest.raises(OperatorError, match="expected a master public key of 96 hex-encoded bytes"):
        KMSClient(["https://kms.example"], pubkey=key)


def test_malformed_urls_names_and_ciphertexts_are_rejected():
    with pytest.raises(OperatorError, match="invalid key server URL: expected http://HOST:PORT"):
        KMSClient(["kms.example:8000"], pubkey=G2.base(MASTER).hex())
    client = KMSClient(["https://kms.example"], pubkey=G2.base(MASTER).hex())
    for name in ("", "x" * 129):
        with pytest.raises(OperatorError, match="must be 1 to 128 characters long"):
            client.encrypt(name, b"")
    for ask in (lambda: client.encrypt("\udcff", b""), lambda: client.retrieve_secrets("\udcff")):
        with pytest.raises(OperatorError, match="not valid UTF-8"):
            ask()
    with pytest.raises(OperatorError, match="is not valid base64"):
        client.open("test-app", KEY, "\ufffd")


def test_pasted_values_tolerate_prefix_case_and_line_breaks():
    wrapped = "0x" + G2.base(MASTER).hex().upper() + "\n"
    client = KMSClient(["https://kms.example"], pubkey=wrapped)
    sealed = client.encrypt("test-app", b"swordfish")
    lines = "\n".join(sealed[at : at + 64] for at in range(0, len(sealed), 64)) + "\n"
    assert KMSClient.open("test-app", KEY, lines) == b"swordfish"


def _four(tmp_path):
    """Return four key servers with a 4-of-4 threshold."""
    ids = ["1", "2", "3", "4"]
    epochs = split_key(G2, MASTER, 4, ids)
    return [FakeKeyServer(tmp_path, epochs[number], int(number)) for number in ids]


def _listing(folder, urls):
    """Return a client whose configuration file lists these key servers."""
    config = folder / "kms.toml"
    config.write_text("".join(f'[[operator]]\nid = {at}\nurl = "{url}"\n' for at, url in enumerate(urls, 1)))
    client = KMSClient(config=config)
    client.patience = 3
    return client


def test_server_without_a_share_does_not_count(tmp_path):
    epochs = split_key(G2, MASTER, 2, ["1", "2", "3", "4"])
    one, two, _, new = [FakeKeyServer(tmp_path, epochs[number], int(number)) for number in epochs]
    new.master.current = None
    away = "http://127.0.0.1:1"
    with served([one, two, new]) as [first, second, fourth]:
        assert _listing(tmp_path, [first, second, away, fourth]).retrieve_secrets("test-app").app_private_key == KEY
        for urls in ([first, second, away, away], [first, away, away, fourth], [first, second, away, second]):
            with pytest.raises(CmkmsError, match=r"only [12] of the key servers agree"):
                _listing(tmp_path, urls).retrieve_secrets("test-app")


@pytest.mark.parametrize(
    ("listed", "without", "needed"),
    [(3, 0, 2), (4, 0, 3), (4, 1, 2), (6, 3, 2), (3, 2, 2), (3, 3, 2), (2, 1, 2), (1, 0, 1)],
)
def test_one_of_several_servers_is_never_enough(listed, without, needed):
    assert needed_answers(listed, without) == needed


def _introduce(four, urls):
    for holder in four:
        keys = ((other.id, url, bytes(other.key.verify_key)) for other, url in zip(four, urls, strict=True))
        holder.known_operators = {number: Operator(number, url, key) for number, url, key in keys}


def test_client_with_outdated_list_discovers_new_servers(tmp_path):
    four = _four(tmp_path)
    with served(four) as urls:
        _introduce(four, urls)
        assert KMSClient(urls[:3]).retrieve_secrets("test-app").app_private_key == KEY


def test_one_server_cannot_redirect_a_client(tmp_path):
    four = _four(tmp_path)
    with served(four) as urls:
        _introduce(four, urls)
        for holder in four[:2]:  # Only the third server advertises the fourth.
            holder.known_operators = {}
        client = KMSClient(urls[:3])
        client.patience = 2
        with pytest.raises(CmkmsError, match="too few servers agree on their URLs"):
            client.retrieve_secrets("test-app")
