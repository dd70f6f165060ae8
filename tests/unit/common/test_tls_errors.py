"""Every HTTPS client accepts the certificates that curl and Go accept, and gives the right remedy for any other."""

import ssl

import pytest

from cmkms.core.errors import CmkmsError
from tests.support.certificates import certify, certify_with_plain_ca
from tests.support.http_clients import aws, rpc, secrets, trust, vault
from tests.support.web_server import web


def serve(certificate):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    requests = []
    return requests, web(lambda *request: requests.append(request) or (200, b"{}"), tls=context)


@pytest.mark.parametrize("client", [rpc, vault, aws, secrets])
def test_authority_without_optional_extensions_is_accepted(tmp_path, monkeypatch, client):
    authority, certificate = certify_with_plain_ca(tmp_path, "127.0.0.1")
    trust(monkeypatch, authority)
    requests, server = serve(certificate)
    with server as url:
        client(url, authority)
    assert len(requests) == 1


def test_secrets_client_also_trusts_the_system_store(tmp_path, monkeypatch):
    (other := tmp_path / "other").mkdir()
    unrelated_authority, _ = certify(other, "other.test")
    authority, certificate = certify_with_plain_ca(tmp_path, "127.0.0.1")
    trust(monkeypatch, authority)
    requests, server = serve(certificate)
    with server as url:
        secrets(url, unrelated_authority)
    assert len(requests) == 1


@pytest.mark.parametrize(
    ("client", "setting"), [(rpc, "SSL_CERT_FILE"), (vault, "ca_file"), (aws, "AWS_CA_BUNDLE"), (secrets, "--ca-file")]
)
@pytest.mark.parametrize(
    ("host", "age_days", "remedy"),
    [
        pytest.param("127.0.0.1", 2, "; renew it", id="expired"),
        pytest.param("127.0.0.1", -2, "; correct this host's clock", id="not yet valid"),
        pytest.param("other.test", 0, "; use a host name that the certificate lists", id="wrong name"),
        pytest.param("127.0.0.1", 0, None, id="unknown issuer"),
    ],
)
def test_trust_store_is_blamed_only_for_unknown_issuer(tmp_path, monkeypatch, client, setting, host, age_days, remedy):
    if client is aws and host == "other.test":
        setting = "issuer"
        remedy = "; check the endpoint"  # botocore checks the name itself, after the handshake.
    authority, certificate = certify(tmp_path, host, age_days=age_days)
    requests, server = serve(certificate)
    if remedy is None:
        certify(tmp_path, host)
    trust(monkeypatch, authority)
    with server as url, pytest.raises(CmkmsError, match=remedy) as raised:
        client(url, authority)
    assert (setting in str(raised.value)) == (remedy is None)
    assert not requests
