"""Parsers for configuration values: durations, addresses, peers, IDs and switches."""

import pytest

from cmkms.config import syntax
from cmkms.config.syntax import HostPort, Peer, Scheme, ValidatorAddress

PIN = "ab" * 32
PEER = "12D3KooWBtg3aaRMjxwedh83aGiUkwSxDwUZkzuJcfaqUmo7R3pq"
NODE_ID = "cd" * 20

READ = [
    (syntax.parse_ttl, "400ms", 0.4),
    (syntax.parse_ttl, "1m30s", 90.0),
    (syntax.parse_ttl, ".5s", 0.5),
    (syntax.parse_ttl, "1", 1.0),
    (syntax.parse_host_port, "10.0.0.10:9430", HostPort("10.0.0.10", 9430)),
    (syntax.parse_host_port, "my_service:65535", HostPort("my_service", 65535)),
    (syntax.parse_host_port, "[0:0:0:0:0:0:0:1]:9430", HostPort("::1", 9430)),
    (syntax.parse_host_port, "[fe80::1%eth0]:9430", HostPort("fe80::1%eth0", 9430)),
    (syntax.parse_listen_addr, ":0", HostPort("", 0)),
    (syntax.parse_peer, "node-0=10.0.0.10:9430", Peer("node-0", HostPort("10.0.0.10", 9430))),
    (syntax.parse_peer, f"node-0=[::1]:9430#{PIN.upper()}", Peer("node-0", HostPort("::1", 9430), PIN)),
    (syntax.parse_validator_addr, "10.0.0.20:1", ValidatorAddress(Scheme.TCP, host="10.0.0.20", port=1)),
    (syntax.parse_validator_addr, f"tcp://{NODE_ID}@a:1", ValidatorAddress(Scheme.TCP, "a", 1, node_id=NODE_ID)),
    (syntax.parse_validator_addr, f"noise://{PEER}@a:1", ValidatorAddress(Scheme.NOISE, "a", 1, node_id=PEER)),
    (syntax.parse_validator_addr, f"noise://{NODE_ID}@a:1", ValidatorAddress(Scheme.NOISE, "a", 1, node_id=NODE_ID)),
    (syntax.parse_validator_addr, "unix:///run/a b", ValidatorAddress(Scheme.UNIX, path="/run/a b")),
    (syntax.parse_chain_id, "ü" * 25, "ü" * 25),
    (syntax.parse_switch, "yes", True),
    (syntax.parse_switch, "0", False),
]

REFUSED = [
    (syntax.parse_ttl, ["", "50", "1 hour", "-1s", "0s", "49.999ms", "10m0.001s"]),
    (syntax.parse_host_port, ["", "host", "host:", "host:+1", "host:65536", "host:٣", "host:0", ":9430", "::1:9430"]),
    (syntax.parse_host_port, ["[10.0.0.1]:9430", "10.0.0.256:9430", "a b:9430", "a..b:9430", "a" * 254 + ":9430"]),
    (syntax.parse_peer, ["", "10.0.0.10:9430", "no de=a:1", "node-0=:9430", "n=a:1#", f"n=a:1#{PIN}#{PIN}"]),
    (syntax.parse_validator_addr, ["", "http://a:1", "noise://ID@a:1", "tcp://:1", "tcp://@a:1", "unix://run/x"]),
    (syntax.parse_validator_addr, ["unix://@abstract", "unix:///run/\0", "unix:///" + "a" * 107]),
    (syntax.parse_replica_id, ["", "a" * 33, "a b", "ü", "a/b", "a=b", "a\n"]),
    (syntax.parse_chain_id, ["", " a", "a\n", "a\x1b[31m", "a\udcff", "a" * 51, "ü" * 26]),
    (syntax.parse_switch, ["", "2", "maybe", "truee"]),
    (syntax.parse_log_level, ["", "loud"]),
]


@pytest.mark.parametrize(("parse", "text", "value"), READ)
def test_valid_value_is_parsed(parse, text, value):
    assert parse(text) == value


@pytest.mark.parametrize(("parse", "text"), [(parse, text) for parse, texts in REFUSED for text in texts])
def test_invalid_value_is_rejected(parse, text):
    with pytest.raises(ValueError, match=r"\S"):
        parse(text)


@pytest.mark.parametrize(
    ("parse", "text", "value"), [sample for sample in READ if "#" in sample[1] or "@" in sample[1]]
)
def test_printed_value_round_trips(parse, text, value):
    assert parse(str(value)) == value
