"""The HTTP API: health and readiness checks, `/status`, Prometheus metrics and Host header validation."""

import base64
import json

import nacl.signing
import pytest
from msgspec.structs import replace

from cmkms.monitoring.chain_status import ChainStatus, DisabledStatus, LastSigned, OwnGuardStatus, PubKey
from cmkms.monitoring.verdict import NO_VERDICT
from cmkms.problems import Verbatim
from tests.support.reports import peer_guard, sign_event
from tests.support.statuses import found, judged, peer

PATHS = ["/", "/healthz", "/livez", "/readyz", "/status", "/metrics"]


async def test_healthz_matches_go_cometkms(served):
    answer = await served.client.get("/healthz")
    assert (answer.status_code, answer.content) == (200, b"ok")
    assert answer.headers["content-type"] == "text/plain; charset=utf-8"


async def test_status_starts_with_the_go_cometkms_fields(served):
    answer = await served.client.get("/status")
    assert answer.status_code == 200
    assert answer.headers["content-type"] == "application/json"
    assert answer.text.startswith(
        '{"is_leader":false,"leader_addr":"10.0.0.98:9430","leader_id":"b","last_sign_state":'
        '{"height":20,"round":0,"step":3,"signature":"//8=","signbytes":"6E0802AB"},'
    )


def empty(*names):
    return dict.fromkeys(names, "")


async def test_status_describes_replica_and_chains(served):
    body = (await served.client.get("/status")).json()
    assert (body["id"], body["version"], body["uptime_seconds"], body["fuse"]) == ("a", "0.2.0", 3700.0, None)
    [chain] = body["chains"]
    guard = {"state": "armed", "path": "data/testnet-1/guard", "generation": 1, "members": [*"abc"], "nonce": "c0ffee"}
    guard |= {"sequence": 61, "height": 20, "round": 0, "step": 3, "sealed": False, "fuse": None}
    node = {"address": "tcp://10.0.0.20:26659", "state": "connected", "requests": 61}
    roster = {"number": 1, "members": [*"abc"], "together": 2, "approved_by": [*"ab"]}
    part = empty("guard", "key", "node", "diagnosis") | {"left": False, "away": False, "remedy": None}
    troubles = empty("waiting_for", "key_notice", "elsewhere", "notice", "code", "cause")
    assert chain == {
        "chain_id": "testnet-1",
        "address": "AB" * 20,
        "pub_key": {"type": "ed25519", "value": ""},
        "guard": guard | empty("reason") | {"verification": None},
        "connections": [
            node | empty("since", "detail", "remote_id", "relay", "reason", "diagnosis") | {"relay_quorum": 0},
            chain["connections"][1],
        ],
        "last_signed": body["last_sign_state"],
        "refusals": {"conflict": 2},
        "roster": roster | {"since": "2026-12-21T07:00:00.000Z"},
        "can_sign": True,
        "on_chain": None,
        "rpc_failures": [],
        "in_shares": False,
        "inclusion": {
            "state": "included",
            "text": "block 19 has this validator's precommit",
            "height": 19,
            "code": "",
            "is_overdue": False,
        },
        "nodes": [
            {
                "address": node["address"],
                "served_by": ["a"],
                "round_trip_seconds": 0.012,
                "last_height": 20,
                "is_relay": False,
                "complaint": "",
                "is_voting": False,
                **empty("id", "fault", "fault_text"),
            }
        ],
        "timeline": {"node-link": 0.012, "disk": 0.001},
        "warnings": {},
        "proof": None,
        "lock_notice": "",
        "restart_risks": [],
        "served": 1,
        "remedy": None,
        "next": {"height": 0, "round": 0, "step": 0},
        "spare": 1,
        "needed": 2,
        "parts": [part | {"replica": replica} for replica in "abc"],
        **dict.fromkeys(("nil_heights", "heights_missed", "heights_counted"), 0),
        **troubles,
        **empty("since", "steady_since", "signed_at", "rotation", "diagnosis", "instruction"),
        **{name: [] for name in ("keys", "misses", "rpc")},
        **dict.fromkeys(("missing", "held")),
        "awaits_block": False,
        "verdict": {
            "outcome": "can-sign",
            "extent": "and 1 more replica can fail",
            "tone": "good",
            "evidence": "block 19 has this validator's precommit",
            "command": None,
            **empty("code", "remedy", "since"),
            **{name: [] for name in ("reasons", "others")},
            **dict.fromkeys(("is_danger", "is_voting_unseen"), False),
        },
    }


async def test_status_describes_peers(served):
    guard = peer_guard("testnet-1", "fused", generation=1, sequence=60, height=20, step=2, reason="fdatasync failed")
    peers = peer("b", guards=(guard,)), peer("c", connected=False, last_seen_seconds=None, detail="refused", guards=())
    served.status = replace(served.status, peers=peers)
    fused = {"chain_id": "testnet-1", "state": "fused", "generation": 1, "reason": "fdatasync failed"}
    fused |= {"sequence": 60, "height": 20, "round": 0, "step": 2, "may_have_lost_votes": False}
    both = {"release": "0.2.0", "nodes": 0, "turns_away": False, "round_trip_seconds": 0.003} | empty(
        "since", "page", "reported_by"
    )
    b = {"id": "b", "address": "10.0.0.98:9430", "connected": True, "last_seen_seconds": 0.1, "guards": [fused]}
    c = {"id": "c", "address": "10.0.0.99:9430", "connected": False, "last_seen_seconds": None, "guards": []}
    found = (await served.client.get("/status")).json()["peers"]
    assert found == [both | b | {"detail": ""}, both | c | {"detail": "refused"}]


class TestReadiness:
    async def test_cluster_that_cannot_sign_is_not_ready(self, served):
        served.status = judged(found(obstacle=Verbatim("node-2 (never seen)")), lease=None)
        answer = await served.client.get("/readyz")
        assert answer.status_code == 503
        assert answer.headers["content-type"] == "text/plain; charset=utf-8"
        assert answer.text.splitlines() == ["testnet-1: node-2 (never seen)"]

    async def test_all_requires_every_replica(self, served):
        served.status = replace(served.status, peers=(peer("b", connected=False),))
        assert (await served.client.get("/readyz")).status_code == 200
        answer = await served.client.get("/readyz?all")
        assert (answer.status_code, answer.text) == (503, "b: not connected")

    async def test_all_does_not_require_a_connected_node(self, served):
        chain = replace(served.status.chains[0], connections=(), served=0)
        served.status = replace(served.status, chains=(chain,))
        assert (await served.client.get("/readyz?all")).status_code == 200


async def test_disabled_guard_appears_at_top_level_and_in_its_chain(served):
    chain = served.status.chains[0]
    guard = replace(
        chain.guard, state="fused", fuse=DisabledStatus("fdatasync failed: EIO", "2023-11-14T22:13:20.000Z")
    )
    served.status = replace(served.status, chains=(replace(chain, guard=guard),))
    body = (await served.client.get("/status")).json()
    why = {"reason": "fdatasync failed: EIO", "since": "2023-11-14T22:13:20.000Z"}
    assert body["fuse"] == {**why, "chain_id": "testnet-1"}
    assert body["chains"][0]["guard"]["fuse"] == why


async def test_metrics_use_prometheus_text_format(served):
    served.metrics.sign_request(sign_event("testnet-1", "prevote", height=5, who="x"))
    answer = await served.client.get("/metrics")
    assert answer.status_code == 200
    assert answer.headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
    assert 'cmkms_sign_requests_total{chain_id="testnet-1",result="signed",type="prevote"} 1.0\n' in answer.text
    assert 'cmkms_last_signed_height{chain_id="testnet-1"} 20.0\n' in answer.text


@pytest.mark.parametrize("path", PATHS)
async def test_routes_are_read_only(served, path):
    assert (await served.client.head(path)).status_code == 200
    for method in ("POST", "PUT", "PATCH", "DELETE", "OPTIONS"):
        assert (await served.client.request(method, path)).status_code == 405


async def test_unknown_path_is_not_found(served):
    answer = await served.client.get("/health")
    assert answer.status_code == 404
    assert answer.json()["error"]


ALLOWED = ("localhost:8080", "LOCALHOST", "127.0.0.1:8080", "[::1]:8080")
REFUSED = ("evil.example:8080", "localhost.evil.example", "127.0.0.1.evil.example", "")


@pytest.mark.parametrize("host", [*ALLOWED, *REFUSED])
async def test_only_allowed_host_headers_are_accepted(served, host):
    answer = await served.client.get("/status", headers={"host": host})
    assert answer.status_code == (200 if host in ALLOWED else 403)


async def test_probe_without_host_header_is_accepted(served):
    reader, writer = await served.connect()
    writer.write(b"GET /healthz HTTP/1.0\r\n\r\n")
    assert b" 200 OK" in await reader.readline()


def encodings(secret):
    return [
        secret.hex(),
        base64.b64encode(secret).decode().rstrip("="),
        base64.urlsafe_b64encode(secret).decode().rstrip("="),
        base64.b32encode(secret).decode().rstrip("="),
        base64.b85encode(secret).decode(),
        str(list(secret))[1:-1],
        json.dumps(secret.decode("latin-1"))[1:-1],
        repr(secret)[2:-1],
    ]


@pytest.mark.parametrize("path", [*PATHS, "/nothing"])
async def test_private_key_appears_in_no_response(served, path):
    key = nacl.signing.SigningKey(bytes(range(100, 132)))
    public = bytes(key.verify_key)
    sign_bytes = b"\x6e\x08\x02" + bytes(40)
    chain = ChainStatus(
        chain_id="testnet-1",
        address="AB" * 20,
        pub_key=PubKey("ed25519", base64.b64encode(public).decode()),
        guard=OwnGuardStatus("armed", "data/testnet-1/guard"),
        verdict=NO_VERDICT,
        last_signed=LastSigned(20, 0, 3, key.sign(sign_bytes).signature.hex(), sign_bytes.hex()),
        can_sign=True,
    )
    served.status = replace(served.status, chains=(chain,))
    text = (await served.client.get(path)).text
    if path == "/status":
        assert base64.b64encode(public).decode() in text
    seed = bytes(key)
    for shown in [*encodings(seed), *encodings(seed[:16]), *encodings(seed + public)]:
        assert shown.lower() not in text.lower()
