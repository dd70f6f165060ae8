"""Consistency of health reporting across `status`, `cluster wait`, `doctor`, the status page and `/readyz`."""

import re
from html import unescape

import pytest

from cmkms import alive
from cmkms.monitoring.on_chain import OnChain
from cmkms.problems.signing import Electing, Jailed, NoValidator, RivalCluster, Tombstoned
from tests.support.fake_replica import FakeReplica
from tests.support.screens import unwrapped
from tests.support.statuses import CHAIN, found, judged
from tests.unit.cli.displays import page

TROUBLES = {
    "another signer, while all can sign": (
        {"danger": RivalCluster(("d",))},
        {"check": 3, "wait": 1, "doctor": 1, "/readyz": 503},
    ),
    "no leader": ({"obstacle": Electing()}, {"check": 1, "wait": 1, "doctor": 1, "/readyz": 503}),
    "a key outside the validator set": ({"notice": NoValidator()}, {"/readyz": 200}),
    "a jailed validator": (
        {"notice": Jailed(), "on_chain": OnChain(is_jailed=True)},
        {"check": 1, "doctor": 1, "/readyz": 200},
    ),
    "a tombstoned validator whose other signer still runs": (
        {
            "danger": RivalCluster(("d",)),
            "notice": Tombstoned(),
            "on_chain": OnChain(is_jailed=True, is_tombstoned=True),
        },
        {"check": 3, "wait": 1, "doctor": 1, "/readyz": 503},
    ),
}
COMMANDS = {
    "status": ("status",),
    "check": ("status", "--check"),
    "wait": ("cluster", "wait", "--timeout", "0"),
    "doctor": ("doctor", "--allow-unsafe-disk"),
}


@pytest.mark.parametrize(("changed", "codes"), TROUBLES.values(), ids=TROUBLES)
def test_all_commands_and_pages_report_the_same_problem(ready, changed, codes):
    text = next(iter(changed.values())).diagnosis
    with FakeReplica(home=ready.home) as served:
        served.status = judged(found(connections=CHAIN.connections[:1], **changed))
        for name, words in COMMANDS.items():
            ran = ready.at_home(*words)
            assert (ran.code, text in unwrapped(ran.out) + ran.err) == (codes.get(name, 0), True), (name, ran)
        assert text in unescape(page(served, "/")[1])
        code, body = page(served, "/readyz")
        assert (code, text in body) == (codes["/readyz"], code == 503)


def test_jail_on_one_chain_leaves_the_other_signing(ready):
    jailed = found(chain_id="testnet-2", notice=Jailed(), on_chain=OnChain(is_jailed=True))
    with FakeReplica(home=ready.home) as served:
        served.status = judged(found(), jailed)
        shown = ready.at_home("status").out
        codes = [ready.at_home("status", "--check", *chain).code for chain in ((), ("testnet-1",), ("testnet-2",))]
    assert shown.startswith("CAN SIGN for 1 of 2 chains")
    assert re.search(r"What to do for testnet-2: .*unjail.*\ntestnet-2 +JAILED ", shown, re.DOTALL)
    assert codes == [1, 0, 1]


def test_container_health_check_finds_each_kind_of_process(ready, tmp_path, monkeypatch):
    """A replica is found through its home, from a flag or variable; a relay or key server through its address."""
    monkeypatch.setattr(alive, "_FIRST", tmp_path / "cmdline")
    with FakeReplica(home=ready.home) as served:
        url = f"http://{served.address}/healthz"
        for words, variables in (
            (f"cmkms start --home {ready.home}", {}),
            ("cmkms start", {"CMKMS_HOME": str(ready.home)}),
            ("cmkms relay --http-addr :9", {"HEALTHCHECK_URL": url}),
            (f"cmkms relay --http-addr {served.address}", {}),
            (f"cmkms relay --http-addr=:{served.address.port}", {}),
            ("cmkms relay", {"CMKMS_HTTP_ADDR": str(served.address)}),
        ):
            (tmp_path / "cmdline").write_text(words.replace(" ", "\0"))
            with monkeypatch.context() as patch:
                for name, value in variables.items():
                    patch.setenv(name, value)
                assert alive.answers()
        monkeypatch.setattr(alive, "_SERVED_AT", {"relay": url})
        (tmp_path / "cmdline").write_text("cmkms\0relay\0")
        assert alive.answers()
