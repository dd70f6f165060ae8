"""A replica remembers the ID of a relay whose address has none, and serves no other ID there."""

import pytest

from cmkms.config.syntax import parse_validator_addr
from cmkms.keys.identity import Identity
from cmkms.nodes.connection_errors import ConnectionProblemKind
from cmkms.nodes.known_relays import KnownRelays, known_relay_file
from tests.support.node_peers import Listener
from tests.support.timeouts import eventually
from tests.unit.nodes.link_harness import IDENTITY_SEED
from tests.unit.nodes.relay.running_relays import IDENTITY, Relays
from tests.unit.replica.served_replica import use_signer

FORMER_ID = "ab" * 20
ADDRESS = parse_validator_addr("tcp://relay:9440")


@pytest.fixture
async def address(tmp_path):
    """The address, without an ID, of a running relay that lists `seat`."""
    async with Relays(tmp_path) as relays:
        relays.first.replica_list.edit({Identity.from_seed(IDENTITY_SEED).public_key: "kms-0"})
        yield parse_validator_addr(f"tcp://{relays.config.listen}")


async def test_id_from_the_first_contact_survives_a_restart(seat, address):
    async with seat.dialling(address) as link:
        await eventually(lambda: link.is_served)
    restarted = KnownRelays(seat.home, seat.log)
    assert restarted.objection(address, IDENTITY.node_id) is None
    assert restarted.objection(address, FORMER_ID).found == FORMER_ID


async def test_other_relay_is_served_only_once_the_old_id_is_forgotten(seat, address):
    seat.known_relays.remember(address, FORMER_ID)
    async with seat.dialling(address) as link:
        event = await seat.trouble(ConnectionProblemKind.WRONG_ID)
        assert f"`cmkms identity forget {address}`" in event.detail
        assert link.changed_relay.found == IDENTITY.node_id
        assert "connected" not in {change.state for change in seat.changes}

        known_relay_file(seat.home, address).unlink()
        await eventually(lambda: link.is_served)
        assert link.changed_relay is None


async def test_id_in_the_address_replaces_the_remembered_one(seat, address):
    seat.known_relays.remember(address, FORMER_ID)
    pinned = parse_validator_addr(f"tcp://{IDENTITY.node_id}@{address.host}:{address.port}")
    async with seat.dialling(pinned) as link:
        await eventually(lambda: link.is_served)
    assert seat.known_relays.objection(address, IDENTITY.node_id) is None
    assert seat.known_relays.objection(address, FORMER_ID)


async def test_node_without_a_relay_may_change_its_id(seat):
    with Listener() as listener:
        async with seat.dialling(listener.address):
            await use_signer(listener)
        assert seat.known_relays.objection(listener.address, FORMER_ID) is None


def test_id_that_cannot_be_saved_holds_until_the_restart(seat):
    seat.home.priv_dir.rmdir()
    seat.known_relays.remember(ADDRESS, FORMER_ID)
    assert seat.known_relays.objection(ADDRESS, FORMER_ID) is None
    assert seat.known_relays.objection(ADDRESS, IDENTITY.node_id)


@pytest.mark.parametrize("content", [b"", b"\xff", bytes(5000)], ids=["empty", "binary", "too long"])
def test_corrupt_file_admits_nobody(seat, content):
    seat.known_relays.remember(ADDRESS, FORMER_ID)
    known_relay_file(seat.home, ADDRESS).write_bytes(content)
    assert seat.known_relays.objection(ADDRESS, FORMER_ID)
