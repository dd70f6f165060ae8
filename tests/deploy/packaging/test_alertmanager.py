"""configs/alertmanager.yaml, checked by a real amtool and delivered by a real Alertmanager to a loopback server."""

import json
import re
import shutil
from collections import defaultdict
from contextlib import contextmanager
from datetime import UTC, datetime

import httpx
import pytest
import yaml

from tests.support.binaries import ALERTMANAGER, AMTOOL, binary_or_skip
from tests.support.logged_process import Child
from tests.support.packaging.installation import REPOSITORY, run
from tests.support.ports import free_port
from tests.support.timeouts import wait_until, within
from tests.support.web_server import web

CONFIGS = REPOSITORY / "configs"
CONFIG = CONFIGS / "alertmanager.yaml"
SECRETS = "/etc/alertmanager/secrets"
SERVICES = ("pagerduty", "telegram", "discord", "slack")
BUILD_LIMIT_SECONDS = 900
slow = [pytest.mark.slow, pytest.mark.timeout(BUILD_LIMIT_SECONDS)]

SUMMARY = "Signing has stopped for a_b_c. <!channel> & *run* `cmkms status`."
CRITICAL = {"alertname": "CmkmsCannotSign", "severity": "critical", "job": "<main>_net", "chain_id": "a_b_c"}
WARNING = {"alertname": "KmsNoSpareLeft", "severity": "warning"}
AFTERMATH = ("CmkmsVotesLate", "CmkmsVotesLost", "CmkmsSlow", "CmkmsLeaseMoves", "CmkmsHeightsMissed")


def alerts(*files):
    """Return the labels of every alert in the given rule files."""
    groups = [group for name in files for group in yaml.safe_load((CONFIGS / name).read_text())["groups"]]
    rules = [rule for group in groups for rule in group["rules"] if "alert" in rule]
    return [{"alertname": rule["alert"], **rule.get("labels", {})} for rule in rules]


ALERTS = alerts("alerts.yaml", "kms-alerts.yaml")
[HEARTBEAT] = alerts("heartbeat.yaml")


def test_every_alert_is_critical_or_a_warning():
    assert {labels.get("severity") for labels in ALERTS} == {"critical", "warning"}


@pytest.mark.skipif(shutil.which("promtool") is None, reason="needs `promtool`, of the package prometheus")
def test_heartbeat_fires_without_any_metrics(tmp_path):
    firing = {"expr": "count by (alertname) (ALERTS{alertstate='firing'})", "eval_time": "0m"}
    firing["exp_samples"] = [{"labels": '{alertname="CmkmsHeartbeat"}', "value": 1}]
    story = {"rule_files": [str(CONFIGS / "heartbeat.yaml")], "tests": [{"promql_expr_test": [firing]}]}
    (tmp_path / "story.yaml").write_text(yaml.safe_dump(story))
    assert "SUCCESS" in run("promtool", "test", "rules", tmp_path / "story.yaml")


def keeping_only(*services):
    """Return the configuration after an operator has deleted the blocks of the other services, as its header says."""
    text = CONFIG.read_text()
    for unused in set(SERVICES) - set(services):
        text, deleted = re.subn(rf"(?m)^    {unused}_configs:\n(?:      .*\n)+", "", text)
        assert deleted == 1
    return text


def receivers(labels, config=CONFIG):
    pairs = (f"{name}={value}" for name, value in labels.items())
    return run(binary_or_skip(AMTOOL), "config", "routes", "test", f"--config.file={config}", *pairs).strip()


class TestRouting:
    pytestmark = slow

    @pytest.mark.parametrize("services", [SERVICES, *((service,) for service in SERVICES)], ids="+".join)
    def test_configuration_is_valid_with_all_services_or_only_one(self, services, tmp_path):
        (tmp_path / CONFIG.name).write_text(keeping_only(*services))
        assert "SUCCESS" in run(binary_or_skip(AMTOOL), "check-config", tmp_path / CONFIG.name)

    def test_every_alert_goes_to_chat_and_only_critical_ones_page(self):
        expected = {"critical": "pagerduty,chat", "warning": "chat"}
        assert [labels for labels in ALERTS if receivers(labels) != expected[labels["severity"]]] == []

    def test_alert_without_severity_goes_to_chat(self):
        assert receivers({"alertname": "Custom"}) == "chat"

    def test_heartbeat_reaches_no_person(self):
        assert receivers(HEARTBEAT) == "heartbeat"


class Services:
    """Stands in for all five services, and records the requests that each receives."""

    def __init__(self):
        self.received = defaultdict(list)

    def answer(self, _method, path, body):
        service = path.split("/")[1]
        self.received[service].append({"path": path, **json.loads(body)})
        return 200, b'{"ok": true, "result": {"message_id": 1, "chat": {"id": 1}}}' if service == "telegram" else b"ok"


class Alertmanager:
    """A client for a running Alertmanager, and for what it has delivered."""

    def __init__(self, client, process, services):
        self._client = client
        self._process = process
        self.received = services.received

    def is_ready(self):
        try:
            return self._client.get("/-/ready").is_success
        except httpx.TransportError:
            return False

    def fire(self, labels, **fields):
        alert = {"labels": labels, "annotations": {"summary": SUMMARY}, **fields}
        self._client.post("/api/v2/alerts", json=[alert]).raise_for_status()

    def resolve(self, labels):
        self.fire(labels, endsAt=datetime.now(UTC).isoformat())

    def request(self, service, number=1):
        """Wait for the service's request with the given number, and return it."""
        wait_until(lambda: len(self.received[service]) >= number, what=service, logs=self._process.tail)
        return self.received[service][number - 1]


@contextmanager
def running(text, folder):
    """Run Alertmanager with the configuration `text`, changing only its intervals, secret files and API URLs."""
    program = binary_or_skip(ALERTMANAGER)
    services = Services()
    with web(services.answer) as url:
        secrets = {"pagerduty-routing-key": "routing-key", "telegram-bot-token": "1:token"}
        secrets |= {f"{name}-webhook-url": f"{url}/{name}" for name in ("discord", "slack")}
        for name, secret in (secrets | {"heartbeat-url": f"{url}/heartbeat"}).items():
            (folder / name).write_text(f"{secret}\n")
        config = yaml.safe_load(text.replace(SECRETS, str(folder)))
        config["global"] = {"pagerduty_url": f"{url}/pagerduty", "telegram_api_url": f"{url}/telegram"}
        for route in (config["route"], *config["route"]["routes"]):
            route["group_wait"] = "0s"
            if route.get("group_by") != ["job"]:  # That route's interval is what keeps it to one message.
                route["group_interval"] = "200ms"
            if route.get("receiver") == "heartbeat":
                route["repeat_interval"] = "200ms"
        (folder / CONFIG.name).write_text(yaml.safe_dump(config))

        address = f"127.0.0.1:{free_port()}"
        files = (f"--config.file={folder / CONFIG.name}", f"--storage.path={folder / 'data'}")
        listeners = (f"--web.listen-address={address}", "--cluster.listen-address=")
        process = Child([program, *files, *listeners], folder / "alertmanager.log", environment={})
        process.start()
        try:
            with httpx.Client(base_url=f"http://{address}", timeout=within(5), trust_env=False) as client:
                alertmanager = Alertmanager(client, process, services)
                wait_until(alertmanager.is_ready, what="Alertmanager is ready", logs=process.tail)
                yield alertmanager
        finally:
            process.stop()


@pytest.fixture
def alertmanager(tmp_path):
    with running(CONFIG.read_text(), tmp_path) as started:
        yield started


class TestDelivery:
    pytestmark = slow

    def test_pagerduty_incident_is_opened_and_resolved(self, alertmanager):
        alertmanager.fire(CRITICAL)
        opened = alertmanager.request("pagerduty")
        assert (opened["routing_key"], opened["event_action"]) == ("routing-key", "trigger")
        assert opened["payload"]["severity"] == "critical"
        assert opened["payload"]["summary"] == f"CmkmsCannotSign: {SUMMARY}"
        assert opened["payload"]["custom_details"]["help"] == "cmkms explain CmkmsCannotSign"
        alertmanager.resolve(CRITICAL)
        closed = alertmanager.request("pagerduty", 2)
        assert (closed["dedup_key"], closed["event_action"]) == (opened["dedup_key"], "resolve")

    def test_double_sign_risk_during_an_outage_opens_another_incident(self, alertmanager):
        alertmanager.fire(CRITICAL)
        outage = alertmanager.request("pagerduty")
        alertmanager.fire(CRITICAL | {"alertname": "CmkmsAnotherSigner"})
        assert alertmanager.request("pagerduty", 2)["dedup_key"] != outage["dedup_key"]

    @pytest.mark.parametrize("first", AFTERMATH)
    def test_warnings_after_one_fault_send_one_notification(self, alertmanager, first):
        labels = {name: WARNING | {"alertname": name, "job": "main"} for name in AFTERMATH}
        labels["CmkmsVotesLost"]["chain_id"] = "c-1"
        alertmanager.fire(labels.pop(first))
        assert f"Help: cmkms explain {first}" in alertmanager.request("telegram")["text"]
        for later in labels.values():
            alertmanager.fire(later)
        # An unrelated alert still gets through, and its round trip gives the others time to be sent.
        alertmanager.fire(WARNING)
        alertmanager.request("telegram", 2)
        alertmanager.resolve(WARNING)
        alertmanager.request("telegram", 3)
        titles = [message["text"].splitlines()[0] for message in alertmanager.received["telegram"]]
        assert titles == [f"[warning] {first}", "[warning] KmsNoSpareLeft", "[resolved] KmsNoSpareLeft"]

    def test_telegram_message_is_plain_text(self, alertmanager):
        alertmanager.fire(CRITICAL)
        message = alertmanager.request("telegram")
        assert message["path"] == "/telegram/bot1:token/sendMessage"
        assert "parse_mode" not in message
        assert message["text"].splitlines() == [
            "[critical] CmkmsCannotSign",
            SUMMARY,
            "Job: <main>_net",
            "Help: cmkms explain CmkmsCannotSign",
        ]

    def test_discord_message_escapes_markdown(self, alertmanager):
        alertmanager.fire(CRITICAL)
        [embed] = alertmanager.request("discord")["embeds"]
        assert embed["title"] == "[critical] CmkmsCannotSign"
        assert embed["description"].splitlines() == [
            r"Signing has stopped for a\_b\_c. \<!channel\> & \*run\* \`cmkms status\`.",
            r"Job: \<main\>\_net",
            "Help: cmkms explain CmkmsCannotSign",
        ]

    def test_slack_message_escapes_links_and_mentions(self, alertmanager):
        alertmanager.fire(CRITICAL)
        [attachment] = alertmanager.request("slack")["attachments"]
        assert attachment["title"] == attachment["fallback"] == "[critical] CmkmsCannotSign"
        assert "text" not in attachment["mrkdwn_in"]
        assert attachment["text"].splitlines() == [
            "Signing has stopped for a_b_c. &lt;!channel&gt; &amp; *run* `cmkms status`.",
            "Job: &lt;main&gt;_net",
            "Help: cmkms explain CmkmsCannotSign",
        ]

    @pytest.mark.parametrize("service", ["telegram", "discord", "slack"])
    def test_single_chat_service_reports_a_warning_and_its_resolution(self, service, tmp_path):
        with running(keeping_only(service), tmp_path) as alertmanager:
            alertmanager.fire(WARNING)
            assert "[warning] KmsNoSpareLeft" in str(alertmanager.request(service))
            alertmanager.resolve(WARNING)
            resolution = str(alertmanager.request(service, 2))
        assert "[resolved] KmsNoSpareLeft" in resolution
        assert "Resolved: Signing has stopped" in resolution
        assert list(alertmanager.received) == [service]

    def test_pagerduty_alone_can_receive_warnings(self, tmp_path):
        text = keeping_only("pagerduty").replace("receiver: chat", "receiver: pagerduty", 1)
        with running(text, tmp_path) as alertmanager:
            alertmanager.fire(WARNING)
            assert alertmanager.request("pagerduty")["payload"]["severity"] == "warning"

    def test_heartbeat_repeats_and_its_end_is_not_reported(self, alertmanager):
        alertmanager.fire(HEARTBEAT)
        alertmanager.request("heartbeat", 3)
        assert list(alertmanager.received) == ["heartbeat"]
        alertmanager.resolve(HEARTBEAT)
        # Another alert's round trip takes a group interval, which gives the resolution time to be sent.
        alertmanager.fire(WARNING)
        alertmanager.request("slack")
        alertmanager.resolve(WARNING)
        alertmanager.request("slack", 2)
        assert {call["status"] for call in alertmanager.received["heartbeat"]} == {"firing"}
