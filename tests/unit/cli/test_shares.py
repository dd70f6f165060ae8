"""Key share commands: splitting, showing, renaming and combining shares, and changing the threshold."""

import shutil
from contextlib import suppress
from dataclasses import replace

import pytest
from msgspec.structs import asdict
from nacl.public import PrivateKey, SealedBox

from cmkms.cli.migration.export import key_for_tmkms
from cmkms.config.home import Home, HomeLock, read_secret
from cmkms.core.errors import OperatorError
from cmkms.core.files import create_durably
from cmkms.keys.ed25519_scalar import Ed25519ScalarKey
from cmkms.keys.file import generate_key, load_key_file, write_key_file
from cmkms.monitoring.logs import Log
from cmkms.replica.control.codec import decode_reply
from cmkms.replica.control.replies import (
    Done,
    KeysReply,
    MachinesReply,
    Progress,
    ServedKey,
    SharesReply,
)
from cmkms.replica.control.requests import (
    ApproveChange,
    CheckApprovals,
    GetKeys,
    GetMachines,
    GetProgress,
    GetShares,
)
from cmkms.replica.home.key_loading import open_shares
from cmkms.signing.shares.epoch import encode_epoch, split_key, whole_key
from cmkms.signing.shares.group import ED25519
from cmkms.signing.shares.saved_peers import SavedPeers
from cmkms.signing.shares.sharing import Sharing, SharingPorts
from cmkms.signing.shares.store import KeyMarker, ShareStore, read_key_marker
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.control import handle
from tests.support.fake_replica import FakeReplica
from tests.support.guard_records import GOLDEN_PUB_KEY, SIGNERS
from tests.support.operator import CHAIN, Operator, replace_in
from tests.support.sharing_cluster import SharingCluster
from tests.unit.cli.samples import ADDRESS, NODES, tree
from tests.unit.replica.control.golden import golden_reply


@pytest.fixture
def homes(operator, tmp_path):
    """The directory of three homes that hold shares of one key."""
    out = tmp_path / "homes"
    assert operator.run("import", str(SIGNERS / "horcrux-2of3"), "--shares", *NODES, "--out", str(out)).code == 0
    return out


@pytest.mark.parametrize("source", ["horcrux-2of3", "tmkms"])
def test_imported_key_is_split_and_can_be_combined(operator, tmp_path, source):
    homes = tmp_path / "homes"
    assert operator.run("import", str(SIGNERS / source), "--shares", *NODES, "--out", str(homes)).code == 0
    assert "priv/priv_validator_key.json" not in tree(homes / "a")
    assert GOLDEN_PUB_KEY.hex() in operator.run("key", "show", "--home", str(homes / "a")).out
    out = tmp_path / "key.json"
    few = operator.run("shares", "combine", str(homes / "a"), "--out", str(out))
    assert (few.code, out.exists(), "2 are needed" in few.err) == (2, False, True)
    assert ADDRESS in operator.run("shares", "combine", str(homes / "a"), str(homes / "c"), "--out", str(out)).out
    assert operator.run("shares", "combine", str(homes / "b"), str(homes / "c"), "--out", str(out)).code == 2
    own = tmp_path / "own.json"
    assert operator.run("shares", "combine", str(homes / "b"), str(homes / "c"), "--cmkms", "--out", str(own)).code == 0
    assert load_key_file(own).pub_key == GOLDEN_PUB_KEY


def test_one_home_and_recovery_key_rebuild_the_key(operator, homes, tmp_path):
    keys = {name: tmp_path / name for name in ("key", "other", "half")}
    for name in ("key", "other"):
        assert operator.run("shares", "recovery-key", "--out", str(keys[name])).code == 0
    create_durably(keys["half"], keys["key"].read_bytes()[:32])
    left, lost = (ShareStore(Home(homes / name), "golden-1", KeyMarker()) for name in "ab")
    to = PrivateKey(bytes.fromhex(keys["key"].read_text())).public_key
    left.keep_sealed("b", 1, SealedBox(to).encrypt(encode_epoch(lost.epochs[0])))
    left.keep_sealed("c", 1, b"nonsense")

    def combine(key):
        words = "--recovery", str(keys[key]), "--out", str(tmp_path / "whole.json")
        return operator.run("shares", "combine", str(homes / "a"), *words)

    assert "is not a recovery key" in combine("half").err
    assert "not the recovery key for these shares" in combine("other").err
    assert ADDRESS in combine("key").out


def test_key_is_not_exported_if_tmkms_would_misread_it():
    keys = [Ed25519ScalarKey.from_scalar(ED25519.random_scalar()) for _ in range(40)]
    assert {key_for_tmkms(key) is None for key in keys} == {True, False}


def test_new_cluster_has_no_key_until_dkg_has_run(operator, tmp_path):
    words = ("cluster", "init", "--chain-id", "testnet-1", *NODES, "--out", str(tmp_path / "homes"))
    for threshold in ("1", "4"):
        assert "expected 2 to 3" in operator.run(*words, "--shares", "--threshold", threshold).refused
    assert "requires --shares" in operator.run(*words, "--threshold", "3").err
    assert "3 of 3 replicas are needed to sign" in operator.run(*words, "--shares", "--threshold", "3").out
    assert "they will generate it" in operator.run("key", "show", "--home", str(tmp_path / "homes" / "a")).refused


def all_open():
    """Return the reply of a replica that has opened its only chain."""
    golden = decode_reply(golden_reply("machines"), MachinesReply)
    return MachinesReply(**asdict(golden) | {"guard_problems": {CHAIN: {}}, "load_errors": {}})


class FakeShareHolder(FakeReplica):
    """A fake replica that only reports the shares of a simulated one."""

    def __init__(self, replica, home):
        super().__init__(home=home)
        self._replica = replica

    def _answer(self, request):
        match request:
            case GetKeys():
                return KeysReply([ServedKey(self._replica.key_id, in_shares=not self._replica.is_whole)])
            case GetShares():
                return SharesReply(**asdict(self._replica.status()))
            case GetMachines():
                return all_open()
            case GetProgress():
                return decode_reply(golden_reply("progress"), Progress)
        assert isinstance(request, CheckApprovals)
        return Done()


def test_show_lists_holders_and_reason_for_overdue_renewal(operator, tmp_path):
    (tmp_path / "sim").mkdir()
    operator.init("--standalone")
    cluster = SharingCluster(tmp_path / "sim", "abc", renew=60)
    cluster.guards = tuple("abc")
    cluster.start()
    cluster.until(cluster.settled)
    cluster.kill("c")
    cluster.run(200)
    with FakeShareHolder(cluster.live["a"], operator.home):
        shown = operator.at_home("shares", "show").out
    assert "; renewed every 1 min 0 s\nthreshold   2 of 3\n  a  set 1\n  b  set 1\n  c  away\n" in shown
    assert "\noverdue     since " in shown
    assert "are offline: c" in shown


class FakeClusterMember(FakeReplica):
    """Forwards requests to a simulated replica, and repeats each change on the others to approve it."""

    def __init__(self, cluster, home):
        super().__init__(home=home)
        self._cluster = cluster

    def _answer(self, request):
        if isinstance(request, GetMachines):
            return all_open()
        try:
            return handle(self._cluster.process("node-0").replica, request)
        finally:
            for name in ("node-1", "node-2") if isinstance(request, ApproveChange) else ():
                with suppress(OperatorError):
                    handle(self._cluster.process(name).replica, request)
            self._cluster.run(0.5)


def test_threshold_change_needs_enough_approvals(operator, tmp_path):
    (tmp_path / "sim").mkdir()
    operator.init("--standalone")
    with FakeClusterMember(Cluster(tmp_path / "sim", threshold=2).up(), operator.home):
        done = operator.at_home("shares", "threshold", "3", "--why", "two may be stolen")
        assert (done.code, "requires     this command on 3 of node-0, node-1, node-2" in done.out) == (0, True)
        assert done.out.endswith("\n3 of 3 replicas are needed to sign\n")
        assert "threshold   3 of 3 (two may be stolen)" in operator.at_home("shares", "show").out
        assert "must be between 2 and 3" in operator.at_home("shares", "threshold", "1").err


def by_itself(store):
    """Return one of three replicas that has not connected to any peer."""
    ports = SharingPorts(
        pytest.fail, lambda: 0.0, lambda: 1_800_000_000.0, pytest.fail, Log(), pytest.fail, pytest.fail, pytest.fail
    )
    return Sharing("x", SavedPeers("a", dict.fromkeys("abc", b"identity"), store), store, ports, 86_400.0)


def test_shares_dealt_by_a_single_host_are_overdue_immediately(operator, homes):
    operator.init("--standalone")
    with FakeShareHolder(by_itself(ShareStore(Home(homes / "a"), "golden-1", KeyMarker())), operator.home):
        shown = operator.at_home("shares", "show").out
    assert "set 1, dealt by a single host; renewed every 1 d 0 h" in shown
    assert "\noverdue     any stolen shares" in shown


def test_split_plan_is_a_dry_run(operator, tmp_path):
    operator.init("--standalone")
    secret = ED25519.random_scalar()
    store = ShareStore(Home(tmp_path), "x", KeyMarker(), whole_key(ED25519.base(secret), secret, "abc", "a"))
    with FakeShareHolder(by_itself(store), operator.home):
        planned = operator.at_home("cluster", "change", "--shares", "--plan")
    assert (planned.code, "a, b, c will each get a share" in planned.out) == (0, True)


def test_key_in_shares_is_not_split_again(operator, homes):
    operator.init("--standalone")
    with FakeShareHolder(by_itself(ShareStore(Home(homes / "a"), "golden-1", KeyMarker())), operator.home):
        assert "is already split into shares" in operator.at_home("cluster", "change", "--shares", "--plan").refused


def test_rename_moves_shares_to_a_new_chain_id(operator, homes, tmp_path):
    out = tmp_path / "key.json"
    for name in "ab":
        home = str(homes / name)
        replace_in(homes / name / "config.toml", "golden-1", "golden-2")
        message = operator.run("config", "check", "--home", home).err
        assert f"`cmkms shares rename golden-1 golden-2 --home {home}`" in message
        assert operator.run("shares", "rename", "golden-1", "golden-2", "--home", home).code == 0
        assert "no key shares for chain x-1" in operator.run("shares", "rename", "x-1", "x", "--home", home).err
        assert GOLDEN_PUB_KEY.hex() in operator.run("key", "show", "--home", home).out
        assert list((homes / name / "data").glob("golden-1/*")) == []
    (share,) = (homes / "a" / "data" / "golden-2").glob("share-*")
    left = share.with_name(".share-2.staged.0123.tmp")
    left.write_bytes(share.read_bytes())
    assert ADDRESS in operator.run("shares", "combine", str(homes / "a"), str(homes / "b"), "--out", str(out)).out
    ShareStore(Home(homes / "a"), "golden-2", KeyMarker())
    assert not left.exists()


@pytest.mark.parametrize("slip", ["golden-1", "", "golden-2 "])
def test_rename_to_invalid_chain_id_changes_nothing(operator, homes, slip):
    before = tree(homes / "a")
    assert operator.run("shares", "rename", "golden-1", slip, "--home", str(homes / "a")).code == 2
    assert tree(homes / "a") == before


def test_share_with_unsafe_permissions_prevents_rename(operator, homes):
    (share,) = (homes / "a" / "data" / "golden-1").glob("share-*")
    share.chmod(0o644)
    assert "chmod 600" in operator.run("shares", "rename", "golden-1", "golden-2", "--home", str(homes / "a")).refused
    share.chmod(0o600)
    assert operator.run("shares", "rename", "golden-1", "golden-2", "--home", str(homes / "a")).code == 0
    assert not share.exists()


def test_rename_does_not_restore_a_previous_threshold(operator, homes):
    home = Home(homes / "a")
    words = ("shares", "rename", "golden-1", "golden-2", "--home", str(homes / "a"))
    store = ShareStore(home, "golden-1", marker := read_key_marker(home, "golden-1"))
    (former,) = store.epochs
    raised = replace(split_key(ED25519, ED25519.random_scalar(), 3, "abc")["a"], number=former.number + 1)
    store.stage(raised := replace(raised, group_key=former.group_key))
    store.use(raised.id)

    assert "--delete-old" in operator.run(*words).refused
    assert operator.run(*words, "--delete-old").code == 0
    assert [epoch.threshold for epoch in ShareStore(home, "golden-2", marker).epochs] == [3]


def test_whole_key_cannot_be_generated_or_moved_when_shares_exist(operator, homes):
    home = ("--home", str(homes / "a"))
    assert f"key for validator {ADDRESS}, in shares" in operator.run("key", "check", *home).out
    for words in (("generate",), ("move", "--to", "file:priv/other.json")):
        assert "uses key shares" in operator.run("key", *words, *home).refused
    assert not (homes / "a" / "priv" / "priv_validator_key.json").exists()


def test_split_key_is_not_treated_as_never_signed(tmp_path):
    secret = ED25519.random_scalar()
    store = ShareStore(Home(tmp_path), "x", KeyMarker(), whole_key(ED25519.base(secret), secret, "abc", "a"))
    Home(tmp_path).data_dir.mkdir()
    Home(tmp_path).priv_dir.mkdir()
    store.stage(first := replace(split_key(ED25519, secret, 2, "abc")["a"], since=1_800_000_000))
    store.use(first.id)
    sharing = by_itself(store)
    sharing.current = first
    assert not sharing.is_new


def test_setup_warns_only_if_the_key_will_be_generated_as_shares(operator, tmp_path):
    write_key_file(key := tmp_path / "key.json", generate_key())
    cases = [
        (("cluster", "init", *NODES, "--out"), True),
        (("cluster", "init", *NODES, "--key", str(key), "--out"), False),
        (("init", "--public-key", GOLDEN_PUB_KEY.hex(), "--home"), False),
    ]
    for number, (words, warns) in enumerate(cases):
        ran = operator.run(*words, str(tmp_path / str(number)), "--shares", "--chain-id", CHAIN)
        assert (ran.code, "tmkms" in ran.err) == (0, warns), words


def test_combine_leaves_the_home_of_a_running_replica_untouched(operator, homes, tmp_path):
    home = Home(homes / "a")
    create_durably(home.chain_dir("golden-1") / ".share-2.tmp", b"being written")
    with HomeLock(home, "cmkms start"):
        before = tree(home.path)
        ran = operator.run("shares", "combine", str(home.path), str(homes / "b"), "--out", str(tmp_path / "key"))
    assert ADDRESS in ran.out
    assert tree(home.path) == before


def test_key_show_mentions_the_export_limit_only_for_shares(ready, homes):
    assert "tmkms" in ready.run("key", "show", "--home", str(homes / "a")).out
    assert "tmkms" not in ready.at_home("key", "show").out


def test_key_that_will_be_generated_as_shares_gets_a_recovery_key(operator, tmp_path):
    words = "cluster", "init", *NODES, "--shares", "--chain-id", CHAIN, "--out", str(tmp_path / "homes")
    assert "recovery.key offline" in operator.run(*words).out
    secret = read_secret(tmp_path / "homes" / "recovery.key", 100)
    public = PrivateKey(bytes.fromhex(secret.decode())).public_key.encode().hex()
    configs = [path.read_text() for path in tmp_path.glob("homes/*/config.toml")]
    assert [f'recovery = "{public}"' in config for config in configs] == [True] * 3

    for name in "abc":
        shutil.rmtree(tmp_path / "homes" / name)
    assert "recovery.key. Nothing was changed" in operator.run(*words).refused
    assert (tmp_path / "homes" / "recovery.key").read_bytes() == secret


def test_shares_sealed_by_an_encrypted_file_in_the_home_can_be_read(cheap_encryption, homes):
    host = Operator(homes / "a")
    host.write_secret("passphrase", "correct horse")
    host.append('[encrypted-file]\npassphrase = "file:priv/passphrase"\n')
    (share,) = host.home.glob("data/*/share-*")
    with share.open("rb") as blocks:
        assert host.at_home("shares", "seal", "--by", "encrypted-file:priv/secret").code == 0
        assert set(blocks.read()) == {0}
    assert (host.home / "priv" / "secret").exists()
    assert open_shares(host.config(), "golden-1").epochs


def test_homes_of_two_validators_are_not_combined(operator, homes, tmp_path):
    write_key_file(key := tmp_path / "other.json", generate_key())
    flags = "--chain-id=golden-1", "--validator-addr=tcp://127.0.0.1:1", f"--key={key}", f"--out={tmp_path}/others"
    assert operator.run("cluster", "init", "--shares", *NODES, *flags).code == 0
    both = [str(directory / name) for directory in (homes, tmp_path / "others") for name in "ab"]
    assert "different keys" in operator.run("shares", "combine", *both, f"--out={tmp_path}/whole").refused
