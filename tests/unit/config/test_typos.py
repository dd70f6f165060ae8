"""Mistakes in the configuration are reported with their place, and never reveal a secret."""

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
    "line", ["log_level = info", "log_level = \u201cinfo\u201d", "```toml", "log_level: info", "log_level ="]
)
def test_syntax_error_names_the_file_and_the_line(tmp_path, line):
    found = complaint(tmp_path, f"# The first line.\n{line}")
    assert found.startswith(f"{tmp_path}/config.toml: invalid TOML: ")
    assert "(at line 2, column " in found


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("http_addr = 'http://127.0.0.1:8080'", "without a scheme"),
        ("raft_addr = '<IP>:9430'", "an IP address or a hostname"),
        ("default_ttl = '400'", "with a unit"),
        ("rpc = 'http://one http://two'", "expected http://HOST:PORT"),
        ("log-level = 'info'", "valid keys are id, raft_addr"),
    ],
)
def test_invalid_setting_is_reported_with_what_was_expected(tmp_path, line, expected):
    found = complaint(tmp_path, line)
    assert found.startswith(f"{tmp_path}/config.toml: {line.partition(' ')[0]}: ")
    assert expected in found


@pytest.mark.parametrize(
    "content",
    [GOOD.encode("utf-8-sig"), GOOD.replace("\n", "\r\n").encode(), GOOD.rstrip().encode()],
    ids=["byte order mark", "CRLF", "no final newline"],
)
def test_file_loads_as_editors_save_it(tmp_path, content):
    (tmp_path / "config.toml").write_bytes(content)
    config = load_config(Flags(home=str(tmp_path)), {})
    assert (config.id, str(config.chains[0].validator_addrs[0])) == ("a", "tcp://10.0.0.20:26659")


@pytest.mark.parametrize(
    "listed",
    [
        "a=h:1,b=h:2,c=h:3",
        "a=h:1, b=h:2, c=h:3,",
        "a=h:1,,b=h:2,c=h:3",
        "a=h:1\nb=h:2\r\nc=h:3\n",
        "a = h:1, b = h:2, c = h:3",
    ],
)
def test_list_is_split_at_commas_and_newlines(tmp_path, listed):
    (tmp_path / "config.toml").write_text(GOOD.replace('peer = "a=127.0.0.1:9430"\n', ""))
    expected = ["a=h:1", "b=h:2", "c=h:3"]
    config = load_config(Flags(home=str(tmp_path)), {"CMKMS_PEER": listed})
    assert list(map(str, config.peers)) == expected
    text = GOOD.replace('"a=127.0.0.1:9430"', f"'''{listed}'''")
    (tmp_path / "config.toml").write_text(text)
    assert list(map(str, load_config(Flags(home=str(tmp_path)), {}).peers)) == expected


def test_socket_path_can_contain_a_comma(tmp_path):
    (tmp_path / "config.toml").write_text(GOOD.replace("tcp://10.0.0.20:26659", "unix:///run/a, b.sock"))
    (chain,) = load_config(Flags(home=str(tmp_path)), {}).chains
    assert [address.path for address in chain.validator_addrs] == ["/run/a, b.sock"]


PLACES = [f"{key} = '{{}}'" for key in ("key", "state", "id", "chain_id", "http_addr", "log_level")]
PLACES += ["log_level = {}", "peer = 'b=h:1#{}=x'", "rpc = 'tcp://u:{}@h:x'", "raw_bytes = ['{}\t.']"]
PLACES += ["{} = 1", "{}", "'{}'", "[vault]\nfallback = '{}'", "['{0}']\n['{0}']"]


@pytest.mark.parametrize("line", PLACES)
def test_misplaced_secret_key_is_never_echoed(tmp_path, line):
    name = line.partition(" ")[0]
    kept = "".join(f"{line}\n" for line in GOOD.splitlines() if not line.startswith(f"{name} ="))
    mnemonic = " ".join(["abandon"] * 23 + ["art"])
    for secret in (KEY, LONG, "5f" * 32, "5F" * 64, mnemonic):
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
