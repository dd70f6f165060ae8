"""Check the fake Infisical server against Infisical's official client."""

from contextlib import closing

import pytest
from infisical_sdk import InfisicalSDKClient
from infisical_sdk.infisical_requests import APIError

from tests.support.key_stores import InfisicalStandIn


def test_official_infisical_client_works_with_the_fake():
    with closing(InfisicalStandIn()) as store, InfisicalSDKClient(store.url, cache_ttl=None) as client:
        store.identities["id"] = "secret"
        client.auth.universal_auth.login("id", "secret")
        place = {"environment_slug": "prod", "secret_path": "/", "project_id": store.PROJECT}
        client.secrets.create_secret_by_name("validator", secret_value="  value ", **place)
        found = client.secrets.get_secret_by_name("validator", **place)
        assert (found.secretKey, found.secretValue, found.version) == ("validator", "value", 1)
        refusals = [
            (400, lambda: client.secrets.create_secret_by_name("validator", secret_value="x", **place)),
            (404, lambda: client.secrets.get_secret_by_name("missing", **place)),
            (404, lambda: client.secrets.get_secret_by_name("validator", **place | {"secret_path": "/none"})),
            (403, lambda: client.secrets.get_secret_by_name("validator", **place | {"project_id": "another"})),
            (401, lambda: client.auth.universal_auth.login("id", "wrong")),
        ]
        for status, ask in refusals:
            with pytest.raises(APIError) as refused:
                ask()
            assert refused.value.status_code == status
