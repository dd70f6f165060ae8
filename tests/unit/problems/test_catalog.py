"""The problem catalog: every problem renders, can be looked up by its message and has a shell-safe command."""

import re
import shlex

from cmkms.cli.terminal import CommandPrefix, printable
from cmkms.core.errors import OperatorError
from cmkms.problems import Remedy, Verbatim, all_of, problem_of
from cmkms.problems.guards import GuardIsNew, Offline
from cmkms.problems.manual import entries, outline, problem_types, search
from cmkms.problems.problem import ANY_REPLICA, EVERY_REPLICA
from cmkms.problems.shares import ShareSetLimitReached, SplitNotOrdered
from cmkms.problems.signing import AtReplica, HeightSkipped, TooFew
from tests.support.command_tree import complaint
from tests.support.problems import sample


def test_each_message_renders_and_explain_finds_its_code():
    worded = [kind for kind in problem_types() if len(outline(kind.template())) > 15]
    assert len(worded) > 100
    assert [kind for kind in worded if kind.code not in [entry.code for entry in search(str(sample(kind)))[:3]]] == []


def test_each_command_exists_and_survives_the_shell():
    for kind in filter(lambda kind: kind.command, problem_types()):
        remedy = sample(kind).remedy
        assert len(remedy.command) == len(kind.command.split())
        assert tuple(shlex.split(sample(kind).run.strip("`"))) == remedy.command
        assert remedy.command[0] != "cmkms" or not complaint(list(remedy.command[1:])), kind


def test_terminal_adds_the_local_home_only_if_the_remedy_runs_locally(monkeypatch):
    monkeypatch.setattr(CommandPrefix, "after", " --home /here")
    objections = {SplitNotOrdered, ShareSetLimitReached}  # Raised on one replica and shown on another.
    kinds = [kind for kind in problem_types() if kind.command.startswith("cmkms") and "{run}" in kind.template()]
    kinds = [kind for kind in kinds if "--home" not in kind.command and kind not in objections]
    completed = {kind for kind in kinds if sample(kind).run not in printable(sample(kind))}
    assert completed == {kind for kind in kinds if kind.run_on in {"", ANY_REPLICA, EVERY_REPLICA}}
    assert 0 < len(completed) < len(kinds)


def advice():
    """Return every message in the catalog, and every remedy in the manual."""
    messages = [str(sample(kind)) for kind in problem_types() if len(outline(kind.template())) > 15]
    return messages + [entry.remedy for entry in entries() if entry.remedy]


def test_no_advice_takes_a_sentry_out_of_rpc():
    """That would end a hold, but nothing else protects a restored guard."""
    assert [text for text in advice() if re.search(r"(?i)\b(remove|delete|drop)\b[^.]* from `?rpc\b", text)] == []


def test_advice_states_the_condition_before_a_command_that_lifts_a_hold():
    command = re.compile(r"`cmkms (cluster (activate|reset-watermark)|chain allow-height|guard replace --lower)")
    condition = re.compile(r"(?i)only if|permanently stop|stop the old signer")
    lifting = [(text, found) for text in advice() if (found := command.search(text))]
    assert len(lifting) > 10
    assert [text for text, found in lifting if not condition.search(text, 0, found.start())] == []


def test_message_contains_the_quoted_command():
    assert "`cmkms chain allow-height 'a b' 9`" in str(HeightSkipped("a b", 9))


def test_remedy_names_the_replica_unless_it_is_the_local_one():
    remedy = Remedy(("cmkms", "doctor"), "b", "stop it")
    assert remedy.render("a") == "stop it, then run `cmkms doctor` on b"
    assert remedy.render("b") == "stop it, then run `cmkms doctor`"


def test_problem_without_a_command_inherits_that_of_its_cause():
    problem = TooFew(needed=2, members=3, lacking=(AtReplica("b", Offline()), AtReplica("c", GuardIsNew("c"))))
    assert problem.remedy == Remedy(("cmkms", "cluster", "renew-guard", "c"), "c")


def test_error_keeps_the_problem_that_it_was_raised_with():
    assert (problem_of(OperatorError(Offline())), problem_of(OperatorError("x"))) == (Offline(), Verbatim("x"))
    assert str(OperatorError(Offline())) == str(Offline())


def test_combining_no_problems_yields_none():
    assert (all_of([None]), all_of([None, Offline()])) == (None, Offline())


def test_only_activation_and_reclaiming_a_key_advise_cluster_activate():
    """That command lifts several holds, so a remedy must name a narrower one wherever there is one."""
    first_activation = {"not-ready", "old-signer-runs", "begin-chain-left-out", "node-left-to-old-signer"}
    new_cluster = {"guard-not-member", "other-consensus-key"}
    reclaiming = {"key-exported", "key-taken"}
    advised = {kind.code for kind in problem_types() if "cluster activate" in f"{kind.template()} {kind.command}"}
    advised |= {entry.code for entry in entries() if "cluster activate" in entry.remedy}
    assert advised - first_activation - new_cluster == reclaiming


def test_diagnosis_and_instruction_divide_a_nested_problem():
    problem = AtReplica("c", GuardIsNew("c"))
    assert problem.diagnosis == "c: its guard is new and not yet a member"
    assert problem.instruction == "run `cmkms cluster renew-guard c` there"
    assert str(problem) == f"{problem.diagnosis}; {problem.instruction}"
