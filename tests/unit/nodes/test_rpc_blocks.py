"""Reading which blocks a validator has missed from a node's commits."""

import json
import time
from urllib.parse import parse_qs, urlsplit

import pytest

from cmkms.monitoring.on_chain import Presence, Tip
from cmkms.nodes.rpc.block_reader import BlockReader
from cmkms.nodes.rpc.node_rpc import NodeRpc
from cmkms.nodes.rpc.schedule import Poll
from tests.support.web_server import web

OURS = "AB" * 20
OTHER = "CD" * 20
OFFLINE = "EF" * 20
ORDER = (OURS, OFFLINE, OTHER)
"""The proposer, by the sum of the height and round modulo 3."""
LETTERS = {
    Presence.SIGNED: "s",
    Presence.MISSED: "m",
    Presence.OUTSIDE: "o",
    Presence.UNKNOWN: "?",
}


class Node:
    """Serves `blocks`, one letter per height from 1: signed, nil vote, missed, or outside the validator set.

    A third validator is always absent, so a commit alone never shows whether ours was in the set.
    """

    def __init__(self):
        self.blocks = ""
        self.calls = []
        self.forbidden = ""
        self.pruned = 0
        self.reader = None
        self.round = 0
        self.proposers = {}

    def answer(self, _method, target, _body):
        url = urlsplit(target)
        height = int(parse_qs(url.query)["height"][0])
        self.calls.append((url.path, height))
        if url.path == self.forbidden or height <= self.pruned:
            return 403, b""
        letter = self.blocks[height - 1]
        if url.path == "/validators":
            rows = [
                {"address": address, "voting_power": "1", "proposer_priority": str((height - turn) % 3 - 1)}
                for turn, address in enumerate(ORDER)
                if address != OURS or letter != "o"
            ]
            return 200, json.dumps({"result": {"validators": rows, "total": str(len(rows))}}).encode()
        present = {"block_id_flag": 2, "validator_address": OTHER, "timestamp": f"2026-01-01T00:00:{height % 60:02}Z"}
        ours = {"s": 2, "n": 3}.get(letter)
        signatures = [present, {"block_id_flag": 1}]
        signatures += (
            [present | {"block_id_flag": ours, "validator_address": OURS}]
            if ours
            else [{"block_id_flag": 1}] * (letter == "m")
        )
        commit = {"signed_header": {"commit": {"height": str(height), "round": self.round, "signatures": signatures}}}
        proposer = self.proposers.get(height, ORDER[(height + self.round) % 3])
        commit["signed_header"]["header"] = {"proposer_address": proposer}
        return 200, json.dumps({"result": commit | {"canonical": height < len(self.blocks)}}).encode()

    def poll(self, more, poll=Poll.TURN):
        """Add blocks, and return a letter for each final commit that the reader knows."""
        self.blocks += more
        self.calls.clear()
        self.signed, _ = self.reader.read_latest("c-1", Tip(len(self.blocks), time.monotonic()), poll)
        blocks = self.reader.find_misses(is_outside=self.blocks.endswith("o")).final
        return "".join(LETTERS[block.presence] for _, block in sorted(blocks.items()))


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr("cmkms.nodes.rpc.block_reader._BACKFILL_SECONDS", 60.0)
    node = Node()
    with web(node.answer) as url:
        node.reader = BlockReader(NodeRpc(url), OURS)
        yield node


def test_nil_vote_counts_as_signed_and_the_latest_commit_is_not_final(node):
    assert node.poll("snmm") == "ssm"
    assert node.poll("s") == "ssmm"


def test_final_commits_are_read_only_once(node):
    node.poll("ssmss")
    node.poll("ss")
    assert node.calls == [("/commit", 6), ("/commit", 5)]


def test_blocks_outside_the_validator_set_are_not_missed(node):
    node.poll("ss")
    assert node.poll("mmooo") == "ssmmoo"
    assert node.poll("oomss") == "ssmmoooooms"


def test_key_that_stays_outside_the_set_costs_no_further_queries(node):
    node.poll("ooo")
    node.poll("oo")
    assert {path for path, _ in node.calls} == {"/commit"}


def test_outage_between_two_polls_is_read_in_full(node):
    node.poll("ss")
    assert node.poll("m" * 22 + "sss") == "ss" + "m" * 22 + "ss"


def test_healthy_history_is_not_read_back(node):
    assert node.poll("s" * 500) == "s" * 8


def test_pruned_blocks_end_the_search_without_failing_the_poll(node):
    node.pruned = 5
    assert node.poll("m" * 10) == "mmmm"


def test_without_the_validator_set_only_a_key_that_was_voting_counts_as_missing(node):
    node.forbidden = "/validators"
    assert node.poll("mmm") == "??"
    node.poll("ss")
    assert node.poll("mmm").endswith("smm")


def test_blocks_of_a_reset_chain_are_read_again(node):
    node.poll("s" * 8)
    node.blocks = ""
    assert node.poll("ms") == "m"


def test_outage_does_not_fetch_the_validator_set_for_every_block(node):
    node.poll("ssmm")
    node.poll("mmm")
    assert {path for path, _ in node.calls} == {"/commit"}


@pytest.mark.parametrize(("poll", "read"), [(Poll.STATISTICS, []), (Poll.TURN, [5]), (Poll.THOROUGH, [6, 5, 4])])
def test_peers_cannot_keep_a_replica_from_reading_commits_itself(node, poll, read):
    node.poll("sss")
    node.reader.read_by_peers.extend(range(3, 7))
    node.poll("sss", poll)
    assert node.calls == [("/commit", height) for height in read]
    assert node.signed == max(read, default=2)


@pytest.mark.parametrize(("round_", "is_lost"), [(0, False), (1, False), (2, True)])
def test_turn_to_propose_is_lost_if_a_later_round_commits(node, round_, is_lost):
    node.round = round_  # At height 2, our validator proposes in round 1.
    node.poll("sss")
    assert node.reader.find_misses(is_outside=False).final[2].lost_turn is is_lost


@pytest.mark.parametrize(
    ("proposers", "is_lost"),
    [({}, True), ({9: OTHER}, False), ({5: OURS}, False), ({9: ""}, False)],
    ids=["usual order", "this block deviates", "an earlier block deviates", "no proposer is named"],
)
def test_turn_is_lost_only_if_the_blocks_follow_the_priorities(node, proposers, is_lost):
    node.proposers = proposers
    node.poll("s" * 9)
    node.round = 1
    node.poll("s")
    assert node.reader.find_misses(is_outside=False).final[9].lost_turn is is_lost
    assert [path for path, _ in node.calls].count("/validators") <= 1
