"""Every HTTPS client gives the remedy that fits a rejected certificate."""

import asyncio
import ssl
from contextlib import closing

import pytest

from cmkms.core.errors import CmkmsError
from cmkms.keys.stores.aws_client import KmsClient, Region
from cmkms.keys.stores.store import StoreTable
from cmkms.keys.stores.store_client import StoreClient
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.secrets.http_client import fetch, new_http
from tests.support.certificates import certify
from tests.support.web_server import web


def rpc(url, _authority):
    with pytest.raises(CmkmsError):  # A failure discards the trust store that an earlier test has loaded.
        NodeRpc(url).status()
    NodeRpc(url).status()


def vault(url, authority):
    table = StoreTable("vault", authority.parent, {"addr": url, "ca_file": str(authority)})
    StoreClient(table, "addr", "/v1", None, CmkmsError).call("GET", "/", headers={})


def aws(url, authority):
    (secret := authority.with_name("secret")).write_text("dummy")
    secret.chmod(0o600)
    values = {"endpoint": url, "access_key_id": "dummy", "secret_access_key": f"file:{secret}"}
    with closing(Region(StoreTable("aws-kms", authority.parent, values), "us-east-1")) as region:
        KmsClient(region, "alias/key", 5).call("describe_key", object, KeyId="alias/key")


def secrets(url, authority):
    async def request():
        async with new_http(authority) as http:
            await fetch(http, "GET", url, max_bytes=100, seconds=30)

    asyncio.run(request())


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
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    if remedy is None:
        certify(tmp_path, host)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_CA_BUNDLE", str(authority))
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    with web(lambda *_: (200, b"{}"), tls=context) as url, pytest.raises(CmkmsError, match=remedy) as raised:
        client(url, authority)
    assert (setting in str(raised.value)) == (remedy is None)
