"""HTTP proxies: every supported form of `no_proxy` entry, and logging in to a proxy."""

import ssl
import threading
from base64 import b64decode
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import quote

import pytest

from cmkms.common.proxies import proxy_for
from cmkms.core.errors import UnavailableError
from tests.support.certificates import certify_with_plain_ca
from tests.support.http_clients import aws, secrets, trust, vault
from tests.support.timeouts import within

PROXY = "http://proxy.example:3128"


@pytest.fixture(autouse=True)
def behind_a_proxy(monkeypatch):
    for name in ("http_proxy", "https_proxy"):
        monkeypatch.setenv(name, PROXY)
        monkeypatch.delenv(name.upper(), raising=False)


EXCLUDED = {
    "https://10.77.3.4:8200": ("localhost,10.0.0.0/8", "10.77.3.4", "10.77.3.4:8200"),
    "https://[fd00::5]:8200": (".svc, fd00::/8", "[fd00::5]:8200", "[fd00::5]"),
    "https://vault.internal": ("internal", ".internal", "*.internal", "*"),
    "https://Vault.Internal.": ("VAULT.internal:443",),
    "http://vault": ("vault:80",),
}


@pytest.mark.parametrize(("url", "no_proxy"), [(url, one) for url, several in EXCLUDED.items() for one in several])
def test_excluded_addresses_are_reached_directly(monkeypatch, url, no_proxy):
    monkeypatch.setenv("no_proxy", no_proxy)
    assert proxy_for(url) is None


@pytest.mark.parametrize(
    ("url", "no_proxy"),
    [
        ("https://10.77.3.4:8200", ""),
        ("https://10.77.3.4:8200", "10.77.3.4:8201,192.168.0.0/16,fd00::/8"),
        ("https://myvault.internal", "vault.internal,,.svc"),
        ("https://vault.example", "10.0.0.0/8"),
    ],
)
def test_other_addresses_are_reached_through_the_proxy(monkeypatch, url, no_proxy):
    monkeypatch.setenv("no_proxy", no_proxy)
    assert proxy_for(url) == PROXY
    monkeypatch.setenv("https_proxy", "proxy.example:3128")
    assert proxy_for(url) == PROXY


@pytest.mark.parametrize(
    ("client", "scheme"), [(vault, "http"), (vault, "https"), (secrets, "http"), (secrets, "https"), (aws, "http")]
)
def test_proxy_receives_the_decoded_login(tmp_path, monkeypatch, client, scheme):
    user = "corp\\ops"
    password = "p@ss:w/rd%"
    if client is not aws:  # botocore accepts only ASCII.
        password += "é"
    logins = []

    class Proxy(BaseHTTPRequestHandler):
        def do_CONNECT(self):
            logins.append(b64decode(self.headers["Proxy-Authorization"].split()[1]).decode())
            self.send_error(403)

    authority, certificate = certify_with_plain_ca(tmp_path, "127.0.0.1")
    trust(monkeypatch, authority)
    with HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        if scheme == "https":
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(certificate)
            proxy.socket = tls.wrap_socket(proxy.socket, server_side=True)
        login = f"{quote(user, safe='')}:{quote(password, safe='')}"
        monkeypatch.setenv("https_proxy", f"{scheme}://{login}@127.0.0.1:{proxy.server_port}")
        monkeypatch.setenv("no_proxy", "")
        proxy.timeout = within(5)
        threading.Thread(target=proxy.handle_request).start()
        with pytest.raises(UnavailableError) as raised:
            client("https://store.test", authority)
    assert logins == [f"{user}:{password}"]
    assert "ss:w" not in str(raised.value)
    assert login not in str(raised.value)
