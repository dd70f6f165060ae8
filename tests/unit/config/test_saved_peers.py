"""Three-way merge of the peer list that commands save with later manual edits to `peer`."""

import pytest

from cmkms.config.home import Home
from cmkms.config.load import load_config
from cmkms.config.saved_peers import SavedPeerList, merge_peer_list, write_saved_peers
from cmkms.config.syntax import parse_peer
from cmkms.config.value_sources import Flags
from cmkms.core.errors import ConfigError

OLD = "a" * 64
NEW = "b" * 64
OTHER = "c" * 64


def lines(text):
    """Parse space-separated peers in the shorthand `id@port#key`."""
    return tuple(parse_peer(word.replace("@", "=10.0.0.1:")) for word in text.split())


@pytest.mark.parametrize(
    ("before", "command", "now", "expected"),
    [
        pytest.param("a@1 b@2", "a@1 b@2 c@3", "a@1 b@2", "a@1 b@2 c@3", id="command adds"),
        pytest.param("a@1 b@2", "a@1", "a@1 b@2", "a@1", id="command removes"),
        pytest.param("a@1 b@2", "a@1 b@2 c@3", "a@1 b@2 d@4", "a@1 b@2 c@3 d@4", id="both add"),
        pytest.param("a@1 b@2", "a@1 b@2 c@3", "a@1", "a@1 c@3", id="command adds, edit removes"),
        pytest.param("a@1 b@2", "a@1 b@2 c@3", "a@1 b@2 c@9", "a@1 b@2 c@9", id="both add the same replica"),
        pytest.param("a@1 b@2", "a@1 b@5", "a@1 b@2", "a@1 b@5", id="command moves"),
        pytest.param("a@1 b@2", "a@1 b@5", "a@1 b@7", "a@1 b@7", id="both move"),
        # A removed replica stays removed unless its fingerprint changes.
        pytest.param("a@1 b@2", "a@1", "a@1 b@7", "a@1", id="removed, then moved"),
        pytest.param(f"a@1 b@2#{OLD}", "a@1", f"a@1 b@2#{NEW}", f"a@1 b@2#{NEW}", id="removed, then recreated"),
        # A fingerprint set by a command is kept until the operator writes a different one.
        pytest.param(
            f"a@1 b@2#{OLD}", f"a@1 b@2#{NEW}", f"a@1 b@7#{OLD}", f"a@1 b@7#{NEW}", id="new fingerprint, then moved"
        ),
        pytest.param(
            f"a@1 b@2#{OLD}", f"a@1 b@2#{NEW}", "a@1 b@2", f"a@1 b@2#{NEW}", id="new fingerprint, then omitted"
        ),
        pytest.param(f"a@1 b@2#{OLD}", f"a@1 b@2#{OLD} c@3", "a@1 b@2", "a@1 b@2 c@3", id="old fingerprint omitted"),
        pytest.param(
            f"a@1 b@2#{OLD}", f"a@1 b@2#{NEW}", f"a@1 b@2#{OTHER}", f"a@1 b@2#{OTHER}", id="both change the fingerprint"
        ),
        pytest.param("a@1 b@2", f"a@1 b@2#{NEW}", "a@1 b@2", f"a@1 b@2#{NEW}", id="first fingerprint"),
    ],
)
def test_manual_edits_are_merged_line_by_line(before, command, now, expected):
    assert merge_peer_list(lines(now), SavedPeerList(lines(command), lines(before))) == lines(expected)


@pytest.fixture
def home(tmp_path):
    (tmp_path / "priv").mkdir()
    return Home(tmp_path)


def load(home, *peer):
    return load_config(Flags(home=str(home.path), id="a", peer=peer, chain_id="c", validator_addr=("unix:///n",)), {})


def test_configuration_uses_the_saved_list(home):
    before = load(home, "a=10.0.0.1:1")
    write_saved_peers(home, SavedPeerList(lines(f"a@1 b@2#{NEW}"), before.peer_setting))
    after = load(home, "a=10.0.0.1:1")
    assert (after.peers, after.peer_setting) == (lines(f"a@1 b@2#{NEW}"), before.peers)


def test_saved_list_that_conflicts_with_peer_is_refused(home):
    write_saved_peers(home, SavedPeerList(lines("a@1 b@2"), lines("a@1")))
    with pytest.raises(
        ConfigError, match=r"members\.json, merged with later changes to peer: lists 10\.0\.0\.1:2 twice"
    ):
        load(home, "a=10.0.0.1:1", "c=10.0.0.1:2")


@pytest.mark.parametrize(
    "content", [b"", b"[]", b'{"lines": ["a=10.0.0.1:1"]}', b'{"lines": [1], "peer": []}', b"[" * 9999]
)
def test_corrupt_saved_list_is_reported_with_its_remedy(home, content):
    home.saved_peers_file.write_bytes(content)
    with pytest.raises(ConfigError, match=r"members\.json is corrupt; delete it"):
        load(home, "a=10.0.0.1:1")
