"""Key server operations: health checks, status page, `doctor`, Prometheus metrics, alerts and the systemd unit."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from cmkms.secrets import KMSClient
from cmkms.secrets.config import DEV_CHAIN, TokenRules, read_service
from cmkms.secrets.server.doctor import count_ready_and_needed, diagnose_servers
from tests.support import fork_server
from tests.support.plain_http import HTTP
from tests.support.secrets.key_servers import holders, served

ROOT = Path(__file__).resolve().parents[3]
CONFIGS = ROOT / "configs"


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    """Yield the URLs of three key servers, the third of which has lost its share."""
    [*operators, third] = holders(tmp_path_factory.mktemp("operators"))
    third.master._store.epochs = ()
    third.master.current = None
    with served([*operators, third]) as found:
        yield found


def get(url):
    return HTTP.get(url)


def test_server_without_a_share_is_alive_but_not_ready(urls):
    assert [get(f"{url}/healthz").status_code for url in urls] == [200, 200, 200]
    assert [get(f"{url}/readyz").status_code for url in urls] == [200, 200, 503]
    assert "has no share of the master key yet" in get(f"{urls[2]}/readyz").text


def test_client_reports_status_of_every_server(urls):
    reported = KMSClient([*urls, "http://127.0.0.1:1"]).get_status()
    assert [reported[url].epoch for url in urls] == [1, 1, 0]
    assert (reported[urls[0]].threshold, [*reported[urls[0]].holders]) == (2, ["1", "2", "3"])
    assert "http://127.0.0.1:1/status" in reported["http://127.0.0.1:1"]


def test_status_page_shows_whether_applications_are_served(urls):
    page = get(f"{urls[0]}/").text
    assert "Applications cannot retrieve their secrets" in page  # these fakes are not connected to each other
    assert "<td>2</td>" in page
    assert "test-app" not in page


def test_doctor_reports_each_problem_with_its_remedy(urls, tmp_path):
    config = tmp_path / "kms.toml"
    config.write_text(
        "".join(f'[[operator]]\nid = {number}\nurl = "{url}"\n' for number, url in enumerate(urls, 1))
        + '[jwt]\njwks = "jwks.json"\nissuer = "https://issuer.example"\naudience = "kms"\n'
    )
    done = fork_server.run("kms-server", "doctor", "--chain-id", "31337", "--config", config, "-o", "json")
    assert done.returncode == 1, done.stderr
    found = {finding["about"]: (finding["kind"], finding["text"]) for finding in json.loads(done.stdout)}
    assert "jwks.json" in found["tokens"][1]
    assert found[urls[2]][0] == "bad"
    assert "copy the same file to all" in found["files"][1]
    assert found["applications"][0] == "doubt"


def test_doctor_counts_shares_as_a_client_would(urls):
    client = KMSClient(urls)
    reported = dict(client.get_status())
    assert count_ready_and_needed(reported) == (2, 2)
    assert count_ready_and_needed(reported | {"http://127.0.0.1:1": "no answer"}) == (2, 2)
    reported |= {"http://127.0.0.1:1": "no answer", "http://127.0.0.1:2": "no answer"}
    assert count_ready_and_needed(reported) == (2, 3)
    [*_, found] = diagnose_servers(reported, read_service(None, DEV_CHAIN))
    assert found.text.startswith("cannot retrieve their secrets: 2 of 5 key servers have a share, but 3 are needed")


def test_servers_without_the_issuers_keys_do_not_count(tmp_path):
    servers = holders(tmp_path)
    for server in servers[:2]:
        server.service = replace(server.service, tokens=TokenRules(jwks="jwks.json", issuer="issuer", audience="kms"))
    with served(servers) as urls:
        reported = KMSClient(urls).get_status()
    [*_, found] = diagnose_servers(reported, servers[0].service)
    assert (count_ready_and_needed(reported), found.kind) == ((1, 2), "bad")
    assert found.text.startswith("cannot retrieve their secrets with a token")


def test_requests_are_counted_and_every_metric_is_documented(urls):
    assert HTTP.post(f"{urls[0]}/secrets", content=b"{}").status_code == 400
    page = get(f"{urls[0]}/metrics").text
    assert 'cmkms_kms_requests_total{path="/secrets",result="refused"} 1.0' in page
    assert "cmkms_kms_shares_connected 1.0" in page
    assert "cmkms_kms_has_share 0.0" in get(f"{urls[2]}/metrics").text
    existing = {*re.findall(r"(?m)^(cmkms_kms_\w+)", page)}
    assert {*re.findall(r"`(cmkms_kms_\w+)`", (ROOT / "docs" / "secrets" / "README.md").read_text())} == existing
    assert {*re.findall(r"\b(cmkms_kms_\w+)", (CONFIGS / "kms-alerts.yaml").read_text())} <= existing


@pytest.mark.skipif(shutil.which("promtool") is None, reason="needs `promtool`, of the package prometheus")
def test_alerts_fire_as_expected():
    rules = Path(__file__).with_name("alerts.yaml")
    done = subprocess.run(["promtool", "test", "rules", rules], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze on this machine")
def test_unit_passes_systemd_analyze_verify(tmp_path):
    unit = tmp_path / "kms-server.service"
    unit.write_text(re.sub(r"(?m)^ExecStart=\S+", "ExecStart=/bin/true", (CONFIGS / unit.name).read_text()))
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False)
    assert done.stdout + done.stderr == ""
