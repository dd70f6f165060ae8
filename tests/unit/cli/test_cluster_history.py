"""`cmkms cluster history`: listing a home's membership history and verifying its proofs offline."""

import json
import shutil

import pytest

from cmkms.keys.file import write_key_file
from tests.sim.cluster.cluster import Cluster
from tests.sim.cluster.hosts import key_of
from tests.sim.cluster.operators import change, renew_guard
from tests.support.votes import KEY

MEMBERS = ("node-0", "node-1", "node-2")


def keys(**others):
    """Return `--verify` options for all members, using both accepted formats."""
    lines = [f"{name}=10.0.0.1:9430#{others.get(name[-1:], key_of(name).public_key.hex())}" for name in MEMBERS]
    return "--verify", lines[0].replace("10.0.0.1:9430#", ""), "--verify", "\n".join(lines[1:])


@pytest.fixture(scope="module")
def rosters(tmp_path_factory):
    """The membership files of a replica after one guard replacement that was approved on node-0."""
    cluster = Cluster(tmp_path_factory.mktemp("sim")).up()
    renew_guard(cluster, "node-1")
    change(cluster, "node-0")
    return cluster.hosts["node-2"].home.path / "priv" / "born"


@pytest.fixture
def kept(operator, rosters):
    assert operator.init("--standalone").code == 0
    write_key_file(operator.key_file, KEY)
    shutil.copytree(rosters, operator.home / "priv" / "born")
    return operator


def test_shows_each_membership_version_with_time_and_approvals(kept):
    shown = kept.at_home("cluster", "history")
    assert (shown.code, shown.err) == (0, "")
    assert "version 1  node-0, node-1, node-2 (quorum 2 of 3)\n  initial membership" in shown.out
    assert "\n  since 2027-01-15 " in shown.out
    assert "UTC, approved on node-0\n" in shown.out
    first, second = json.loads(kept.at_home("cluster", "history", "--json").out)
    assert (first["roster"], first["approved_by"], second["approved_by"]) == (1, [], ["node-0"])


def test_proofs_are_verified_against_founding_members_keys(kept):
    checked = kept.at_home("cluster", "history", *keys())
    assert (checked.code, checked.out.count("ok: ")) == (0, 2)
    wrong = kept.at_home("cluster", "history", *keys(**{"2": "ab" * 32}))
    assert (wrong.code, wrong.out.count("INVALID: ")) == (2, 2)
    assert "node-2: the identity key does not match" in wrong.out
    assert kept.at_home("cluster", "history", *keys()[:2]).code == 2
    assert "expected ID=KEY" in kept.at_home("cluster", "history", "--verify", "node-0=abc").err


def test_membership_with_too_few_votes_fails_verification(kept):
    (path,) = (kept.home / "priv" / "born").glob("*.rosters")
    content = json.loads(path.read_text())
    content["rosters"][0]["votes"] = content["rosters"][0]["votes"][:1]
    path.write_text(json.dumps(content))
    wrong = kept.at_home("cluster", "history", *keys())
    assert (wrong.code, wrong.out.count("ok: "), "has too few votes" in wrong.out) == (2, 1, True)


def test_standalone_replica_signs_its_own_guard_replacement(ready):
    ready.activate()
    assert ready.at_home("guard", "replace", "testnet-1", "--above", "100", "--confirm", "testnet-1").code == 0
    line = ready.at_home("identity", "show").out
    checked = ready.at_home("cluster", "history", "--verify", line)
    assert (checked.code, checked.out.count("ok: ")) == (0, 2)
    assert "was replaced (cmkms guard replace)" in checked.out
    # Lose the activation marker but keep the rosters.
    for path in (ready.home / "priv" / "born").glob("*.json"):
        path.unlink()
    assert ready.at_home("guard", "replace", "testnet-1", "--above", "200", "--confirm", "testnet-1").code == 0
    checked = ready.at_home("cluster", "history", "--verify", line)
    assert (checked.code, checked.out.count("ok: ")) == (0, 3)
