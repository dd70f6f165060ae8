"""Error messages for typos and for text pasted into the configuration from web pages, YAML, shells and editors."""

import pytest

from cmkms.config.load import load_config, resolve_config
from cmkms.config.value_sources import Flags
from cmkms.core.errors import ConfigError

GOOD = """\
id = "a"
peer = "a=127.0.0.1:9430"
chain_id = "testnet-1"
validator_addr = "tcp://10.0.0.20:26659"
"""
SECRET = "correct horse battery"
KEY = "PVfGCQx1jSRYmYP0vSLCFg8R9cCMuvxPyg0LXcNVpyU="
LONG = "R5Hg7lVMLF5pyaGgJC6Vo0YTTlXbRmoIJgfWyCalkngjLQWKfGuZzzMUeT/YVuFOcKkmg1MYWt8SQAbcdefghQ=="


def complaint(home, line, environ=None):
    (home / "config.toml").write_text(f"{line}\n{GOOD}")
    with pytest.raises(ConfigError) as caught:
        load_config(Flags(home=str(home)), environ or {})
    return str(caught.value)


@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("log_level = info", "unquoted"),
        ("default_ttl = 400ms", "unquoted"),
        ("rpc = http://127.0.0.1:26657", "unquoted"),
        ("raft_addr = 10.0.0.10:9430", "unquoted"),
        ("http_addr = :8080", "unquoted"),
        ("key = /etc/key.json", "unquoted"),
        ("key = ~/key.json", "unquoted"),
        ("raw_bytes = [celestia, compactBlock]", "unquoted"),
        ("log_level = \u201cinfo\u201d", "straight quote"),
        ("log_level = \u2018info\u2019", "straight quote"),
        ("log_level = \u201einfo\u201c", "straight quote"),
        ("log_level\u00a0= 'info'", "NO-BREAK SPACE"),
        ("\u200blog_level = 'info'", "ZERO WIDTH SPACE"),
        ("l\u043eg_level = 'info'", "CYRILLIC SMALL LETTER O"),
        ("log_level = 'inf\u043e'", "CYRILLIC SMALL LETTER O"),
        ("raft_addr = '10.0.0.10\uff1a9430'", "FULLWIDTH COLON"),
        ("default_ttl = '400\u202fms'", "NARROW NO-BREAK SPACE"),
        ("```toml", "Markdown"),
        ("~~~", "Markdown"),
        ("log_level: info", "colon"),
        ('"log_level": "info",', "colon"),
        ("- log_level", "YAML"),
        ("log_level := 'info'", ":="),
        ("log_level == 'info'", "two equals signs"),
        ("log_level =", "has no value"),
        ("log_level", "missing the ="),
        ("log_level,info", "missing the ="),
        ("log_level\tinfo", "missing the ="),
        ('log_level = ""info""', "doubled quotes"),
        ("log_level = &quot;info&quot;", "HTML"),
        ("log_level = 'info',", "comma"),
        ("log_level = 'info';", "semicolon"),
        ("log_level = 'info' // usual", "after the closing quote"),
        ("log_level = 'info", "unclosed quote"),
        ('raw_bytes = "a\nb"', "unclosed quote"),
        ("raw_bytes = 'a', 'b'", "brackets"),
        ("raw_bytes = ['a',, 'b']", "extra comma"),
        ("raw_bytes = ['a' 'b']", "comma"),
        ("raw_bytes = [\n'a'\n'b'\n]", "comma"),
        ("raw_bytes = [\n'a',", "not closed"),
        ('key = "C:\\keys\\key.json"', "backslash"),
        ("allow_unsafe_disk = True", "in lowercase"),
        ("allow_unsafe_disk = no", "in lowercase"),
        ("; log_level = 'info'", "comment"),
        ("// log_level = 'info'", "comment"),
        ("<!-- usual -->", "comment"),
        ("export log_level='info'", "shell"),
        ("$ cmkms start", "prompt"),
        ("id = 'a'", "earlier setting"),
        ("--log-level info", "command-line flag"),
        ('{ "log_level": "info" }', "JSON"),
        ('"log_level","info"', "missing the ="),
        ("http_addr = 'http://127.0.0.1:8080'", "without a scheme"),
        ("http_addr = '8080'", '":8080"'),
        ("default_ttl = '400'", "unit"),
        ("rpc = 'http://127.0.0.1:x # the node'", "comment"),
        ("raft_addr = '<IP>:9430'", "placeholder"),
        ("raft_addr = '${IP}:9430'", "placeholder"),
        ("Log_Level = 'info'", "did you mean log_level"),
        ("log-level = 'info'", "did you mean log_level"),
    ],
)
def test_mistake_is_explained(tmp_path, line, named):
    found = complaint(tmp_path, line)
    assert named in found, found
    assert "\n" not in found


def test_placeholder_or_lookalike_in_chain_id_is_rejected(tmp_path):
    (tmp_path / "config.toml").write_text(GOOD)
    for name, named in (("{{ chain }}", "placeholder"), ("t\u0435stnet-1", "CYRILLIC SMALL LETTER IE")):
        with pytest.raises(ConfigError, match=named):
            load_config(Flags(home=str(tmp_path), chain_id=name), {})


@pytest.mark.parametrize(
    "listed",
    [
        "a=h:1,b=h:2,c=h:3",
        "a=h:1, b=h:2, c=h:3,",
        "a=h:1,,b=h:2;c=h:3",
        "a=h:1\nb=h:2\r\nc=h:3\n",
        "a=h:1 b=h:2  c=h:3",
        "- a=h:1\n- b=h:2\n- c=h:3",
        '["a=h:1", "b=h:2", "c=h:3"]',
        "'a=h:1','b=h:2','c=h:3'",
        "a = h:1, b = h:2, c = h:3",
    ],
)
def test_list_accepts_any_unambiguous_format(tmp_path, listed):
    (tmp_path / "config.toml").write_text(GOOD.replace('peer = "a=127.0.0.1:9430"\n', ""))
    expected = ["a=h:1", "b=h:2", "c=h:3"]
    config = load_config(Flags(home=str(tmp_path)), {"CMKMS_PEER": listed})
    assert list(map(str, config.peers)) == expected
    text = GOOD.replace('"a=127.0.0.1:9430"', f"'''{listed}'''" if "'" not in listed else f'"{listed}"')
    (tmp_path / "config.toml").write_text(text)
    assert list(map(str, load_config(Flags(home=str(tmp_path)), {}).peers)) == expected


def test_socket_path_can_contain_a_comma(tmp_path):
    (tmp_path / "config.toml").write_text(GOOD.replace("tcp://10.0.0.20:26659", "unix:///run/a, b.sock"))
    (chain,) = load_config(Flags(home=str(tmp_path)), {}).chains
    assert [address.path for address in chain.validator_addrs] == ["/run/a, b.sock"]


PLACES = [f"{key} = '{{}}'" for key in ("key", "state", "id", "chain_id", "http_addr", "log_level")]
PLACES += ["log_level = {}", "peer = 'b=h:1#{}=x'", "rpc = 'tcp://u:{}@h:x'", "raw_bytes = ['{}', 'compactblock']"]
PLACES += ["{} = 1", "{}", "'{}'", "[vault]\nfallback = '{}'"]


@pytest.mark.parametrize("secret", [KEY, LONG, "5f" * 32, "5F" * 64, " ".join(["abandon"] * 23 + ["art"])])
@pytest.mark.parametrize("line", PLACES)
def test_misplaced_secret_key_is_never_echoed(tmp_path, secret, line):
    name = line.partition(" ")[0]
    kept = "".join(f"{line}\n" for line in GOOD.splitlines() if not line.startswith(f"{name} ="))
    text = f"{kept}{line.format(secret)}" if line.startswith("[") else f"{line.format(secret)}\n{kept}"
    (tmp_path / "config.toml").write_text(text)
    try:
        found = str(resolve_config(Flags(home=str(tmp_path)), {})[1])
    except ConfigError as error:
        found = str(error)
    assert secret[:20] not in found


@pytest.mark.parametrize(
    "table",
    ["encrypted-file]\npassphrase", "vault]\ntoken", "vault]\nsecret_id", "infisical]\nclient_secret", "pkcs11]\npin"],
)
def test_literal_secret_is_hidden_but_its_source_is_shown(tmp_path, table):
    file = tmp_path / "config.toml"
    for secret, is_shown in ((SECRET, False), ("file:priv/secret", True), ("prompt", True), ("vault:a/b", True)):
        file.write_text(f"{GOOD}[{table} = '{secret}'\n")
        file.chmod(0o600)
        assert (secret in str(resolve_config(Flags(home=str(tmp_path)), {})[1])) is is_shown
