"""The relay follows its `replica` setting without a restart, and tells an unlisted replica why it is rejected."""

import json

import pytest

from cmkms.config.value_sources import RelayFlags
from cmkms.keys.identity import Identity
from cmkms.monitoring.unhandled import begin_job, end_jobs
from cmkms.nodes.connection_errors import ConnectionProblemKind
from cmkms.nodes.relay import reload
from cmkms.nodes.relay.config import load_relay_config
from cmkms.privval.errors import UndecodableRequestError
from cmkms.privval.messages import NOT_LISTED_MESSAGE, decode_request
from tests.support.timeouts import eventually
from tests.unit.nodes.link_harness import IDENTITY_SEED
from tests.unit.nodes.relay.running_relays import REPLICA_KEYS, Relays, expect_closed, new_replica

PINS = [key.public_key().public_bytes_raw().hex() for key in REPLICA_KEYS]
ENTRIES = [f"kms-{number}#{pin}" for number, pin in enumerate(PINS)]
NEW_ENTRY = f"kms-0#{Identity.from_seed(IDENTITY_SEED).public_key.hex()}"
"""The entry of the replica in `LinkHarness`."""


def save(relays, entries, more=""):
    lines = [line for line in relays.config.text.splitlines() if not line.startswith("replica =")]
    draft = relays.config.home.path / "draft"
    draft.write_text("\n".join([*lines, f"replica = {json.dumps(entries)}", more]))
    draft.replace(relays.config.home.config_file)


def status(relays):
    return json.loads(relays.first.monitor.status())


def connected(relays):
    return {replica["id"]: replica["connected"] for replica in status(relays)["replicas"]}


@pytest.fixture
async def relays(tmp_path, monkeypatch):
    monkeypatch.setattr(reload, "POLL_SECONDS", 0.01)
    bugs = []
    async with Relays(tmp_path) as relays:
        save(relays, ENTRIES)

        def read():
            return load_relay_config(RelayFlags(home=str(tmp_path)), {})

        job = begin_job(reload.keep_reloading(relays.first, relays.config, read, relays.log), bugs.append)
        yield relays
        await end_jobs([job])
    assert not bugs


async def test_replacement_learns_its_entry_and_takes_the_place_of_the_old_replica(relays):
    async with new_replica(relays) as (harness, link):
        event = await harness.trouble(ConnectionProblemKind.NOT_LISTED)
        assert f'"{NEW_ENTRY}"' in event.detail
        assert link.rejection.entry == NEW_ENTRY
        assert "connected" not in {change.state for change in harness.changes}

        save(relays, [NEW_ENTRY, *ENTRIES[1:]])
        await eventually(lambda: link.is_served)
        assert link.rejection is None
        await expect_closed(relays.replicas[0])
        assert connected(relays) == {"kms-0": True, "kms-1": True, "kms-2": False}


async def test_status_keeps_the_rejection_while_the_next_attempt_is_held(relays):
    async with new_replica(relays) as (harness, link):
        await harness.trouble(ConnectionProblemKind.NOT_LISTED)
        await eventually(lambda: link.connection is not None)
        assert f'"{NEW_ENTRY}"' in link.status().detail


async def test_rejection_from_a_relay_with_another_id_is_ignored(relays):
    async with new_replica(relays, f"{'ab' * 20}@") as (harness, link):
        await harness.trouble(ConnectionProblemKind.WRONG_ID)
        assert link.rejection is None


def test_rejection_is_not_a_request_to_a_release_that_does_not_know_it():
    with pytest.raises(UndecodableRequestError) as raised:
        decode_request(NOT_LISTED_MESSAGE)
    assert raised.value.kind is None


async def test_removed_replica_is_disconnected_and_no_longer_counted(relays):
    assert 'connected{replica="kms-1"}' in relays.first.monitor.expose().decode()
    save(relays, [NEW_ENTRY])
    async with new_replica(relays) as (_, link):
        await eventually(lambda: link.is_served)
        assert link.status().relay_quorum == 1
    await expect_closed(*relays.replicas)
    assert 'connected{replica="kms-1"}' not in relays.first.monitor.expose().decode()


async def test_renamed_replicas_stay_connected(relays):
    save(relays, [f"kms-1#{PINS[0]}", f"second#{PINS[1]}"])
    await eventually(lambda: connected(relays) == {"kms-1": True, "second": True})
    assert len(relays.first._export()) == 3


@pytest.mark.parametrize(
    ("entries", "more"), [([], ""), ([*ENTRIES, NEW_ENTRY], ""), (["kms-0#12"], ""), (ENTRIES[:1], "lisen = [")]
)
async def test_invalid_file_changes_nothing_until_it_is_corrected(relays, entries, more):
    before = connected(relays)
    save(relays, entries, more)
    await eventually(lambda: "config_error" in status(relays))
    assert connected(relays) == before

    save(relays, ENTRIES[:1])
    await eventually(lambda: connected(relays) == {"kms-0": True})
    assert "config_error" not in status(relays)
    assert sum("config.toml is invalid" in line for line in relays.log) == 1
    assert not any("require a restart" in line for line in relays.log)


async def test_other_settings_wait_for_a_restart(relays):
    save(relays, ENTRIES[:1], 'log_level = "debug"')
    await eventually(lambda: any("require a restart" in line for line in relays.log))
    assert connected(relays) == {"kms-0": True}
