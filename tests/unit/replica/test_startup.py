"""Which key store errors a starting replica waits out."""

from unittest.mock import Mock

import pytest

from cmkms.common.http import LimitError
from cmkms.core.errors import CredentialError, RefusedError, UnavailableError
from cmkms.daemon import key_loader, startup
from cmkms.keys.stores.store import BusyError
from cmkms.monitoring.logs import Log
from tests.support.operator import CHAIN, Operator


@pytest.fixture
def start_after(tmp_path, monkeypatch):
    """Return a function that loads the keys, with the first attempt to open the shares failing."""
    operator = Operator(tmp_path / "home")
    assert operator.init("--standalone").code == 0
    assert operator.at_home("key", "generate").code == 0
    monkeypatch.setattr(startup, "_SHARES_RETRY_SECONDS", 0)

    def start(error):
        monkeypatch.setattr(key_loader, "open_shares", Mock(side_effect=[error, None]))
        return startup.load_keys(operator.config(), key_loader.KeyLoader(Log()), {})

    return start


@pytest.mark.parametrize("kind", [UnavailableError, BusyError, LimitError])
def test_outage_is_retried(start_after, kind):
    keys, errors = start_after(kind("try again"))
    assert ([key.config.id for key in keys.loaded], errors) == ([CHAIN], {})


@pytest.mark.parametrize("kind", [RefusedError, CredentialError, ZeroDivisionError])
def test_denied_access_or_a_bug_is_not_retried(start_after, kind):
    with pytest.raises(Exception, match="first attempt"):
        start_after(kind("first attempt"))
