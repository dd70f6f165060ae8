"""Scaling to many chains: cost grows linearly, and a cluster enforces its key limit."""

from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cmkms.cluster.peers.messages import MAX_GUARDS, ActivationProgress, HelloMember, Status, decode, encode
from cmkms.cluster.replicated_state import MAX_CHAINS
from cmkms.common.binary import PeerProtocolError
from cmkms.config.home import Home
from cmkms.config.load import MAX_CHAINS as MAX_STANDALONE_CHAINS
from cmkms.config.load import load_config, load_running_config, resolve_config, save_peer_list
from cmkms.config.model import MAX_CLUSTER_KEYS
from cmkms.config.rotated_keys import RotatedKey, write_rotated_key
from cmkms.config.value_sources import MAX_CONFIG_FILE_BYTES, Flags
from cmkms.core.errors import ConfigError
from cmkms.core.files import make_private_dir
from cmkms.core.guard.activation_marker import GuardRefusedError
from cmkms.core.guard.disk_operations import Disk
from cmkms.core.guard.initial_watermark import NEVER_SIGNED
from cmkms.core.guard.status import GuardPhase, GuardStatus
from cmkms.daemon.reload_plan import Running, plan_reload
from cmkms.keys.file import write_key_file
from cmkms.keys.guard_files import GuardFiles
from cmkms.keys.identity import create_identity
from cmkms.monitoring.status import status_json
from cmkms.replica.control.client import MAX_ANSWER_BYTES
from cmkms.replica.control.codec import encode_reply
from cmkms.replica.control.replies import StatusReply
from cmkms.replica.home.guard_index import GuardIndex
from cmkms.replica.membership.ballot_limit import CLOSED_SECONDS, MAX_BALLOTS, PREPARING_SECONDS, BallotLimit
from cmkms.replica.replica import HEARTBEAT_SECONDS
from tests.support.call_counts import count_calls
from tests.support.guard_homes import open_offline
from tests.support.statuses import MISSING, STATUS
from tests.support.votes import CHAIN, KEY
from tests.unit.replica.homes import activated_home, chain_config
from tests.unit.replica.isolated_replica import IDS, IsolatedReplica, config_of
from tests.unit.signing.fakes import ManualClock

ALONE = ["a=127.0.0.1:1"]
CLUSTER = [*ALONE, "b=127.0.0.1:2", "c=127.0.0.1:3"]


def config_text(numbers, peers=ALONE):
    tables = (f'[[chain]]\nid = "c-{n}"\nvalidator_addr = "unix:///run/{n}"\nkey = "{n}/key"\n' for n in numbers)
    return f'id = "a"\npeer = {peers}\n{"".join(tables)}'


def running_config(home, numbers, peers=ALONE):
    return load_running_config(Flags(home=str(home)), {}, config_text(numbers, peers))


def serving(config):
    return Running(config, {chain.id: chain for chain in config.chains})


def create_guard(home, key_id, index):
    Home(home).data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    files = GuardFiles(Home(home), key_id, "a", bytes(32), KEY.type_name, KEY.pub_key, home / "state", ("a",))
    open_offline(files, Disk(), index=index).close()
    return files


def check(home, count):
    home.mkdir(mode=0o700)
    (home / "config.toml").write_text(config_text(range(count)))
    config = load_config(Flags(home=str(home)), {})
    for chain in config.chain_ids:
        assert config.keys_of(chain)


def reload(home, count):
    plan_reload(serving(running_config(home, range(count))), running_config(home, range(count + 1)))


def create_guards(home, count):
    index = GuardIndex()
    for number in range(count):
        create_guard(home, f"c-{number}", index)


@pytest.mark.parametrize("work", [check, reload, create_guards])
def test_cost_per_chain_does_not_grow_with_the_number_of_chains(tmp_path, work):
    few = count_calls(lambda: work(tmp_path / "few", 10))
    many = count_calls(lambda: work(tmp_path / "many", 60))
    assert many / 60 < 1.05 * few / 10


@pytest.mark.parametrize("guards_between", [0, 2])
@pytest.mark.parametrize(("first", "second"), [("net", "net#2"), ("net#2", "net"), ("net#2", "net#3")])
def test_key_is_refused_under_a_second_name(tmp_path, first, second, guards_between):
    index = GuardIndex()
    for key_id in ("other", first, *(f"c-{number}" for number in range(guards_between))):
        create_guard(tmp_path, key_id, index)
    with pytest.raises(GuardRefusedError, match=f"{second} uses the same key as {first}"):
        create_guard(tmp_path, second, index)


def test_guard_that_was_moved_aside_still_blocks_a_second_name(tmp_path):
    index = GuardIndex()
    files = create_guard(tmp_path, "net", index)
    create_guard(tmp_path, "other", index)
    files.path.parent.rename(files.home.data_dir / "old")
    with pytest.raises(GuardRefusedError, match="net#2 uses the same key as net"):
        create_guard(tmp_path, "net#2", index)


def test_key_limit_matches_the_peer_protocol():
    assert MAX_CLUSTER_KEYS == MAX_GUARDS == MAX_CHAINS


def test_check_counts_rotated_keys_toward_the_cluster_limit(tmp_path):
    flags = Flags(home=str(tmp_path))
    text = config_text(range(256), CLUSTER)
    resolve_config(flags, {}, text)
    Home(tmp_path).priv_dir.mkdir(mode=0o700)
    write_rotated_key(Home(tmp_path), "c-0#2", RotatedKey(key="next.json"))
    with pytest.raises(ConfigError, match=r"257 consensus keys are configured, but .* at most 256 keys"):
        resolve_config(flags, {}, text)


def test_start_serves_the_first_keys_and_reports_the_excess(tmp_path):
    config = running_config(tmp_path, range(258), CLUSTER)
    assert (len(config.chains), list(config.faulty)) == (256, ["c-256", "c-257"])
    assert "at most 256 keys" in config.faulty["c-256"]


@pytest.mark.parametrize("listed", [range(257), [256, *range(256)], range(1, 257)], ids=["last", "first", "unlisted"])
def test_reload_never_opens_a_key_beyond_the_limit(tmp_path, listed):
    old = serving(running_config(tmp_path, range(256), CLUSTER))
    plan = plan_reload(old, running_config(tmp_path, listed, CLUSTER))
    assert (plan.load, plan.drop) == ((), frozenset())
    assert "at most 256 keys" in plan.config.faulty["c-256"]


def test_standalone_replica_may_exceed_the_limit_but_cannot_get_peers(tmp_path):
    config = running_config(tmp_path, range(257))
    assert (len(config.chains), config.faulty) == (257, {})
    with pytest.raises(ConfigError, match="at most 256 keys"):
        save_peer_list(config, CLUSTER)
    assert not config.home.saved_peers_file.exists()


def test_keys_of_a_chain_follow_its_removal_and_return(tmp_path):
    replica = activated_home(tmp_path).start().replica
    (key,) = replica.keys_of(CHAIN)
    replica.remove_key(CHAIN)
    assert replica.keys_of(CHAIN) == []
    added = replica.add_key(key.loaded)
    assert replica.keys_of(CHAIN) == [added]


@pytest.mark.parametrize(
    ("peers", "tables", "error"),
    [(CLUSTER, 257, "257 consensus keys are configured"), (ALONE, 24_000, "24,000 .* at most 2,048 chains")],
)
def test_too_many_tables_are_refused_without_being_examined(tmp_path, peers, tables, error):
    with pytest.raises(ConfigError, match=error) as refusal:
        resolve_config(Flags(home=str(tmp_path)), {}, config_text((), peers) + "[[chain]]\n" * tables)
    assert "is missing" not in str(refusal.value)


@pytest.mark.parametrize(
    ("peers", "tables", "error"),
    [(CLUSTER, 256, "257 consensus keys are configured"), (ALONE, 2048, "2,049 chains, .* at most 2,048 chains")],
)
def test_top_level_chain_counts_toward_the_limit(tmp_path, peers, tables, error):
    text = 'chain_id = "first"\n' + config_text((), peers) + "[[chain]]\n" * tables
    with pytest.raises(ConfigError, match=error):
        resolve_config(Flags(home=str(tmp_path)), {}, text)


def test_edit_that_would_make_the_file_unreadable_is_refused(tmp_path):
    largest = config_text([0]).ljust(MAX_CONFIG_FILE_BYTES, "\n")
    assert load_running_config(Flags(home=str(tmp_path)), {}, largest).chain_ids == ("c-0",)
    with pytest.raises(ConfigError, match="would be larger than 256 KiB"):
        load_running_config(Flags(home=str(tmp_path)), {}, largest + "\n")


def test_status_of_the_most_chains_fits_in_a_reply():
    status = replace(STATUS, chains=(MISSING,) * MAX_STANDALONE_CHAINS)
    assert len(encode_reply(StatusReply(status_json(status)))) < MAX_ANSWER_BYTES


def isolated_with(tmp_path, count):
    """Return a replica with `count` inactive chains that is connected to one peer."""
    home = Home(tmp_path)
    for directory in (home.path, home.data_dir, home.priv_dir):
        make_private_dir(directory)
    create_identity(home.identity_file)
    write_key_file(home.default_key_file, KEY)
    first = chain_config(home)
    chains = (replace(first, id=f"c-{n}", state_file=home.chain_state_file(f"c-{n}")) for n in range(count))
    lone = IsolatedReplica(config_of(home, *chains))
    lone.meet(IDS[1])
    lone.clock.advance(1.0)
    lone.sent.clear()
    return lone


def test_activating_many_keys_sends_a_few_statuses(tmp_path):
    lone = isolated_with(tmp_path, 40)
    for key_id in lone.replica.keys:
        lone.replica.begin_activation(key_id, NEVER_SIGNED, IDS)
        lone.clock.advance(0.005)
    lone.clock.advance(0.1)
    statuses = [status for _, _, status in lone.of_kind(Status)]
    assert len(statuses) <= 4
    assert {claim.initial for claim in statuses[-1].guards} == {NEVER_SIGNED}


def test_change_of_one_peer_guard_does_not_advance_every_activation(tmp_path):
    def cost(count, changed):
        handlers = isolated_with(tmp_path / f"{count}-{changed}", count).handlers
        status = Status(term=0, leader="", hears=IDS, nodes=0, able=(), guards=handlers.hello().guards)
        handlers.received(IDS[1], status)
        guards = [replace(claim, sequence=claim.sequence + (n < changed)) for n, claim in enumerate(status.guards)]
        return count_calls(lambda: handlers.received(IDS[1], replace(status, guards=tuple(guards))))

    assert cost(8, 1) < cost(8, 8) / 3


def test_unchanged_activation_progress_is_repeated_once_a_second(tmp_path):
    lone = isolated_with(tmp_path, 3)
    for _ in range(10):
        lone.periodic.heartbeat()
        lone.clock.advance(HEARTBEAT_SECONDS)
    assert [progress.key_id for _, _, progress in lone.of_kind(ActivationProgress)] == ["c-0", "c-1", "c-2"] * 2


def test_activation_progress_follows_a_new_peer_list_at_once(tmp_path):
    """A peer would take the old, shorter list for an operator's decision to activate without the new replica."""
    lone = isolated_with(tmp_path, 2)
    grown = (*IDS, "node-3")
    lone.replica.set_peer_list(tuple(HelloMember(name, "") for name in grown))
    lone.replica.broadcast.repeat_activations()
    lone.replica.broadcast.send_changes()
    assert [progress.members for _, _, progress in lone.of_kind(ActivationProgress)] == [grown] * 2


def test_periodic_work_for_inactive_keys_does_not_grow_beyond_fifty(tmp_path):
    def reports(count):
        lone = isolated_with(tmp_path / str(count), count)
        for _ in range(20):
            lone.periodic.heartbeat()
            lone.clock.advance(HEARTBEAT_SECONDS)
        return len(lone.of_kind(ActivationProgress))

    assert reports(100) == reports(50) > 0


def ballot_limit(clock, on_turn=lambda _key_id: None):
    environment = SimpleNamespace(clock=lambda: clock.now, call_soon=partial(clock.later, 0.0))
    return BallotLimit(environment, on_turn)


def test_finished_ballot_passes_its_turn_to_the_first_key_that_still_wants_one():
    clock = ManualClock()
    offered = []

    def on_turn(key_id):
        offered.append(key_id)
        if key_id != "led by a peer":
            assert limit.acquire(key_id)

    limit = ballot_limit(clock, on_turn)
    for key_id in (*range(MAX_BALLOTS), "led by a peer", "next", "last", "next"):
        limit.acquire(key_id)
    limit.release(0)
    clock.advance(0)
    assert offered == ["led by a peer", "next"]


def test_ballots_take_turns_and_a_stuck_one_gives_way():
    clock = ManualClock()
    limit = ballot_limit(clock)
    keys = [f"c-{n}" for n in range(MAX_BALLOTS + 1)]
    assert [*map(limit.acquire, keys)] == [True] * MAX_BALLOTS + [False]
    assert limit.acquire(keys[0]), "a retry keeps its place"
    limit.release(keys[0])
    assert [limit.acquire(keys[-1]), limit.acquire(keys[0])] == [True, False]
    clock.advance(PREPARING_SECONDS)
    assert limit.acquire(keys[0])


def test_no_further_guard_closes_while_slow_ballots_are_in_progress():
    clock = ManualClock()
    limit = ballot_limit(clock)
    for number in range(MAX_BALLOTS):
        limit.count_closed(f"c-{number}")
    clock.advance(CLOSED_SECONDS - 0.1)
    assert not limit.acquire("next")
    clock.advance(0.2)
    assert limit.acquire("next")


def test_remembered_guard_reports_are_decoded_exactly():
    """The two reports differ only beyond the prefix by which an encoding is looked up."""
    first = GuardStatus("c-1", bytes(32), GuardPhase.ARMED, reason="x" * 200, vote_digest=bytes(32))
    for claim in (first, replace(first, vote_digest=b"\1" * 32), first):
        status = Status(term=0, leader="", hears=(), nodes=0, able=(), guards=(claim,))
        frame = encode(status)
        assert decode(frame) == status
        with pytest.raises(PeerProtocolError):
            decode(frame[:-1])
