"""Developer key pinning: whoever maintains the shared configuration file cannot take over an application."""

import pytest
from nacl.signing import SigningKey

from cmkms.secrets import KMSClient, OperatorError
from cmkms.secrets.config import read_service
from cmkms.secrets.developers import Developers, hand_over
from cmkms.secrets.differences import changes
from cmkms.secrets.encoding import to_base64
from cmkms.secrets.releases import sign_releases

DEVELOPER, SUCCESSOR, THIEF = (SigningKey(bytes([number]) * 32) for number in range(3))


@pytest.fixture
def read(tmp_path):
    def read(digest, by=None, *, signed_by=None, handed_over=""):
        """Write and load a file with one release of `bank`, listing `by` as its developer."""
        kms = tmp_path / "kms.toml"
        release = f'[[release]]\napp_id = "bank"\nimage_digest = "sha256:{digest}"\n'
        if by is None:
            kms.write_text(release)
            return read_service(kms, 31337)
        bare = tmp_path / "bare.toml"
        bare.write_text(release)
        (tmp_path / "signed.toml").write_text(sign_releases(bare, bytes(signed_by or by)))
        kms.write_text(
            f'releases = "signed.toml"\n[developers]\nbank = "{to_base64(bytes(by.verify_key))}"\n{handed_over}'
        )
        return read_service(kms, 31337)

    return read


@pytest.fixture
def server(tmp_path):
    return Developers(tmp_path / "developers.json")


def served(service):
    return [release.image_digest for release in service.releases["bank"]]


def handed_over(by, to):
    return f'[handed_over]\nbank = "{hand_over("bank", bytes(by), bytes(to.verify_key))}"\n'


@pytest.mark.parametrize(
    ("by", "extra", "counts"),
    [
        (DEVELOPER, "", True),
        (THIEF, "", False),
        (None, "", False),  # the developer key was removed
        (SUCCESSOR, handed_over(DEVELOPER, SUCCESSOR), True),
        (THIEF, handed_over(DEVELOPER, SUCCESSOR), False),
        (THIEF, handed_over(THIEF, THIEF), False),
    ],
)
def test_developer_key_is_replaced_only_by_signed_handover(read, server, by, extra, counts):
    before = server.accept_config(read("a", DEVELOPER), None)
    assert (served(before), before.unapproved_developers) == (["sha256:a"], {})
    after = server.accept_config(read("c", by, handed_over=extra), before)
    held = list(after.unapproved_developers)
    assert (served(after), held) == ((["sha256:c"], []) if counts else (["sha256:a"], ["bank"]))
    again = server.accept_config(read("c", by, handed_over=extra), None)  # simulates a restart
    assert served(again) == (["sha256:c"] if counts else [])


def test_operator_can_accept_a_new_developer_key(read, server):
    before = server.accept_config(read("a", DEVELOPER), None)
    server.accept("bank", bytes(SUCCESSOR.verify_key))
    assert served(server.accept_config(read("b", SUCCESSOR), before)) == ["sha256:b"]
    assert list(server.accept_config(read("c", DEVELOPER), before).unapproved_developers) == ["bank"]


def test_adopted_pin_ends_unsigned_releases(read, server):
    before = server.accept_config(read("a"), None)
    server.adopt({"bank": bytes(DEVELOPER.verify_key)})
    assert served(server.accept_config(read("a"), before)) == []


def test_adopting_never_replaces_a_pin(read, server):
    before = server.accept_config(read("a", DEVELOPER), None)
    server.adopt({"bank": bytes(THIEF.verify_key)})
    assert server.accept_config(read("a", DEVELOPER), before).unapproved_developers == {}


def test_pin_that_the_operator_has_removed_is_not_adopted_again(read, server):
    before = server.accept_config(read("a", DEVELOPER), None)
    server.accept("bank", b"")
    server.adopt({"bank": bytes(DEVELOPER.verify_key)})
    assert served(server.accept_config(read("b"), before)) == ["sha256:b"]


def test_accepting_a_misspelled_application_is_refused(server):
    with pytest.raises(OperatorError, match="check the name"):
        server.accept("bnak", b"")


def test_client_does_not_need_the_releases_file(read, tmp_path):
    read("a", DEVELOPER)
    (tmp_path / "signed.toml").unlink()
    with (tmp_path / "kms.toml").open("a") as config:
        config.write('[[operator]]\nid = 1\nurl = "http://127.0.0.1:1"\n')
    assert [*KMSClient(config=tmp_path / "kms.toml").get_status()] == ["http://127.0.0.1:1"]


def test_config_changes_are_described_without_values(read):
    assert [*map(str, changes(read("a", DEVELOPER), read("c", THIEF)))] == [
        "the developer key for bank: changed",
        "bank: the release for sha256:a: removed",
        "bank: the release for sha256:c: added",
    ]
