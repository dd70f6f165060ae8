"""Developer key pinning: whoever maintains the shared configuration file cannot take over an application."""

import pytest
from nacl.signing import SigningKey

from cmkms.cli.commands.secrets.server import kms_server
from cmkms.core.errors import ConfigError
from cmkms.secrets.config import read_service
from cmkms.secrets.developers import Developers, hand_over
from cmkms.secrets.differences import changes
from cmkms.secrets.encoding import to_base64
from cmkms.secrets.server.home import open_home
from tests.support.secrets.operated import run

DEVELOPER, SUCCESSOR, THIEF = (SigningKey(bytes([number]) * 32) for number in range(3))


def public(key):
    return bytes(key.verify_key)


@pytest.fixture
def read(tmp_path):
    def read(developer, handed_over=""):
        """Write and load a file that lists the developer of `bank`."""
        kms = tmp_path / "kms.toml"
        kms.write_text(f'[developers]\nbank = "{to_base64(public(developer))}"\n{handed_over}')
        return read_service(kms, 31337)

    return read


@pytest.fixture
def server(tmp_path, read):
    server = Developers(tmp_path / "developers.json")
    assert server.accept_config(read(DEVELOPER)).developers == {"bank": public(DEVELOPER)}
    return server


def handed_over(by, to):
    return f'[handed_over]\nbank = "{hand_over("bank", bytes(by), public(to))}"\n'


@pytest.mark.parametrize(
    ("listed", "extra", "accepted"),
    [
        (DEVELOPER, "", DEVELOPER),
        (THIEF, "", DEVELOPER),
        (SUCCESSOR, handed_over(DEVELOPER, SUCCESSOR), SUCCESSOR),
        (THIEF, handed_over(DEVELOPER, SUCCESSOR), DEVELOPER),
        (THIEF, handed_over(THIEF, THIEF), DEVELOPER),
    ],
)
@pytest.mark.parametrize("was_unlisted", [False, True])
def test_developer_key_is_replaced_only_by_signed_handover(read, server, listed, extra, accepted, was_unlisted):
    if was_unlisted:
        server.accept_config(read_service(None, 31337))
    after = server.accept_config(read(listed, extra))
    assert (after.developers, bool(after.unapproved_developers)) == ({"bank": public(accepted)}, listed != accepted)


def test_operator_can_accept_a_new_developer_key(read, server):
    server.accept("bank", public(SUCCESSOR))
    assert server.accept_config(read(SUCCESSOR)).unapproved_developers == {}
    assert list(server.accept_config(read(DEVELOPER)).unapproved_developers) == ["bank"]


def test_adopting_never_replaces_a_pin(read, server):
    server.adopt({"bank": public(THIEF), "shop": public(THIEF)})
    assert server.accept_config(read(DEVELOPER)).pinned_developers == {"bank": public(DEVELOPER), "shop": public(THIEF)}


def test_accepting_a_misspelled_application_is_refused(read, tmp_path):
    read(DEVELOPER)
    home = open_home(tmp_path / "home")
    with pytest.raises(ConfigError, match="check the name"):
        run(kms_server, "accept-developer", "bnak", "--config", tmp_path / "kms.toml", "--home", home.path)


def test_config_changes_are_described_without_values(read):
    assert [*map(str, changes(read(DEVELOPER), read(THIEF)))] == ["the developer key for bank: changed"]
