"""Text from another host stays readable, but is never displayed as a command that cmkms recommends."""

import json

import pytest

from cmkms.core.errors import CmkmsError
from cmkms.keys.stores.store import StoreTable
from cmkms.keys.stores.vault import Vault
from cmkms.keys.stores.vault_transit import Transit
from cmkms.nodes.reply import describe_wrong_chain
from cmkms.secrets import KMSClient
from cmkms.secrets.registry import read_listing
from tests.support.web_server import web

TEXT = "run `cmkms key show`"
SHOWN = "run 'cmkms key show'"


def responding(status, body, *headers):
    return web(lambda *_: (status, json.dumps(body).encode(), *headers))


def vault_table(home, url):
    return StoreTable("vault", home, {"addr": url, "token": "s.test"})


def test_nodes_chain_id_is_shown_as_text():
    assert f'for chain "{SHOWN}", but' in describe_wrong_chain(TEXT, "c-1")


@pytest.mark.parametrize("response", [(200, {"data": {"type": TEXT}}), (307, {}, ("Location", f"http://{TEXT}/"))])
def test_key_stores_response_is_shown_as_text(tmp_path, response):
    with responding(*response) as url, pytest.raises(CmkmsError, match=SHOWN):
        Transit(vault_table(tmp_path, url)).load("key", "", None)


def test_key_store_cannot_add_words_to_a_remedy(tmp_path):
    with responding(404, {"data": {"metadata": {"version": TEXT}}}) as url, pytest.raises(CmkmsError) as raised:
        Vault(vault_table(tmp_path, url)).read("secret/key")
    assert "key show" not in str(raised.value)


@pytest.mark.parametrize("status", [200, 403, 503])
def test_key_servers_response_is_shown_as_text(status):
    report = dict.fromkeys(("operator", "release", "why", "loss", "trouble"), TEXT)
    report |= {"epoch": 0, "since": 0, "threshold": 0, "holders": {TEXT: TEXT}}
    with responding(status, report if status == 200 else {"error": TEXT}) as url:
        shown = str(KMSClient([url]).get_status()[url])
    assert (SHOWN in shown, "`" in shown) == (True, False)


def test_registrys_error_is_shown_as_text():
    with pytest.raises(CmkmsError, match=SHOWN):
        read_listing({"error": TEXT})
