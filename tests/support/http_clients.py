"""Each of cmkms's HTTP clients, as a function that makes one request and raises `CmkmsError` if that fails.

`authority` is the file of the certificate authority to trust. The clients without a setting for it read the variables
that `trust` sets.
"""

import asyncio
from contextlib import closing

from cmkms.cli.http_status import get_status
from cmkms.core.errors import CmkmsError
from cmkms.keys.stores.aws_client import KmsClient, Region
from cmkms.keys.stores.store import StoreTable
from cmkms.keys.stores.store_client import StoreClient
from cmkms.nodes.rpc import endpoint
from cmkms.secrets.http_client import fetch, new_http
from tests.support.timeouts import within

_SECONDS = within(5)


def trust(monkeypatch, authority):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_CA_BUNDLE", str(authority))
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))
    endpoint._tls_context.cache_clear()


def rpc(url, _authority, seconds=_SECONDS):
    endpoint.Endpoint(url, patience=0).get("/status", endpoint.Limits(1000, seconds))


def status(url, _authority, seconds=_SECONDS):
    get_status(url, seconds)


def vault(url, authority, seconds=_SECONDS):
    table = StoreTable("vault", authority.parent, {"addr": url, "ca_file": str(authority), "plain_http": "true"})
    with closing(StoreClient(table, "addr", "/v1", None, CmkmsError)) as client:
        client.call("GET", "/", headers={}, timeout=seconds)


def aws(url, authority, seconds=_SECONDS):
    (secret := authority.with_name("secret")).write_text("dummy")
    secret.chmod(0o600)
    values = {"endpoint": url, "access_key_id": "dummy", "secret_access_key": f"file:{secret}"}
    with closing(Region(StoreTable("aws-kms", authority.parent, values), "us-east-1")) as region:
        KmsClient(region, "alias/key", seconds).call("describe_key", object, KeyId="alias/key")


def secrets(url, authority, seconds=_SECONDS):
    async def request():
        async with new_http(authority, proxied=[url]) as http:
            await fetch(http, "GET", url, max_bytes=1000, seconds=seconds)

    asyncio.run(request())
