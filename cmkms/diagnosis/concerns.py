"""Word a problem for a verdict: its code, the lines that describe it, and what to do. Nothing here ranks problems."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from cmkms.monitoring.chain_status import RpcFailure
from cmkms.monitoring.health import Participant
from cmkms.monitoring.summaries import merge_subjects
from cmkms.monitoring.verdict import GENERIC_ADVICE
from cmkms.problems import Problem, Remedy
from cmkms.problems.actions import Action
from cmkms.problems.manual import remedy_for

KEY_CHECK: Final = Remedy(("cmkms", "key", "check"), first="restore access to the key")
_DOCTOR: Final = Remedy(("cmkms", "doctor"))


class Concern(NamedTuple):
    """One problem in words. Without an `instruction`, the manual's remedy for its code applies."""

    code: str
    reasons: Sequence[str]
    instruction: str = ""
    command: Remedy | None = None
    briefly: Sequence[str] = ()
    """If given, replaces the `reasons` while another problem is the main one."""

    @classmethod
    def of(cls, problem: Problem) -> Concern:
        return cls(problem.code, [problem.diagnosis], problem.instruction, problem.remedy)

    def because(self, reasons: Sequence[str]) -> Concern:
        """Return the same concern with other reasons."""
        return self._replace(reasons=reasons)

    def also(self, reasons: Sequence[str]) -> Concern:
        """Return the same concern with more reasons."""
        return self.because([*self.reasons, *reasons])

    def repaired_by(self, command: Remedy, here: str) -> Concern:
        """Return the same concern with a command as its advice, worded for an operator on the replica `here`."""
        return self._replace(instruction=command.render(here), command=command)

    def repaired_at(self, members: Sequence[Participant], here: str) -> Concern:
        """Advise repairing the first of these members, and any others that need the same step."""
        first = members[0]
        step = _repair(first)
        # A problem's own remedy may change the whole cluster, so it must not run on several replicas at once.
        targets = [first] if _remedy(first) else [member for member in members if _repair(member) == step]
        names = " and ".join(member.replica for member in targets)
        if isinstance(step, Action):
            instruction = f"{step.render()} on {names}. If it is running already, check the network"
            return self._replace(instruction=instruction, command=None)
        return self.repaired_by(replace(step, replica=step.replica or names), here)

    @property
    def advice(self) -> str:
        """What to do, as a sentence."""
        text = self.instruction or remedy_for(self.code) or GENERIC_ADVICE
        return f"{text[0].upper()}{text[1:].removesuffix('.')}."


def _remedy(member: Participant) -> Remedy | None:
    return member.problem.remedy if member.problem else None


def _repair(member: Participant) -> Remedy | Action:
    if remedy := _remedy(member):
        return remedy
    if member.is_offline:
        return Action.START
    return _DOCTOR if member.guard or member.node else KEY_CHECK


def absences(members: Sequence[Participant]) -> Sequence[str]:
    """Say why these members are not taking part, with one line for those that have the same problem."""
    return merge_subjects((_absence(member), member.replica) for member in members)


def _absence(member: Participant) -> str:
    text = member.problem.diagnosis if member.problem else ""
    if not member.guard:
        return text  # Only a key store's own error says how to restore access.
    # The peer protocol carries a guard's problem as prose, whose advice is meant for that peer's own host.
    first_sentence = text.partition(". ")[0]
    return first_sentence.partition("; ")[0]


def sentry_errors(problems: Sequence[Problem], *, with_hints: bool = False) -> Sequence[str]:
    """Describe the problems of the endpoints in `rpc`, with one line for those that have the same one."""
    failures = map(RpcFailure.of, problems)
    return merge_subjects((each.text if with_hints else each.diagnosis, each.subject) for each in failures)
