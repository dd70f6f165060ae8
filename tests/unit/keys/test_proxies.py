"""HTTP proxy selection for key stores, including every supported form of `no_proxy` entry."""

import pytest

from cmkms.keys.stores.store_client import proxy_for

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
