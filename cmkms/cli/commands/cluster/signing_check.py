"""Check that the validator keeps signing across `cluster add` and `remove`: before the change, and after it.

The check covers each chain's key in use. `viability.py` has the rules. The local replica only collects the reports, and
need not be one of the new members.
"""

import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

import typer
from msgspec.structs import replace

from cmkms.cli.commands.cluster.viability import Viability
from cmkms.cli.deadline import Deadline, NotYetError
from cmkms.cli.replica_client import ReplicaClient
from cmkms.cli.terminal import printable
from cmkms.common.access import Reception
from cmkms.core.errors import OperatorError, UnavailableError
from cmkms.replica.control.replies import AccessReply
from cmkms.replica.control.requests import GetAccess, GetMachines, PlanChange

_CONTACT: Final = frozenset({Reception.SERVED, Reception.WAITING})
_RETURN_SECONDS: Final = 1.0
"""How long to go on to other chains before returning to one that is waiting.

Each question brings the peers' answers to the previous one, which would expire during a slow pass over many chains.
"""


class SigningCheck:
    """Create this before the peer list changes, which may restart the replica and briefly disconnect its nodes."""

    def __init__(self, chains: Sequence[ReplicaClient]) -> None:
        self._chains = chains
        self._served = {chain.chain for chain in chains if chain.call(GetAccess()).is_served}

    def require_viable(self, request: PlanChange, deadline: Deadline) -> None:
        """Wait for evidence that the requested membership can sign, or raise UnavailableError with what is missing."""
        self._wait_for_each(partial(self._require_viable, request=request), deadline, "The membership was not changed")

    def _require_viable(self, chain: ReplicaClient, request: PlanChange) -> None:
        try:
            plan = chain.call(replace(request, allow_no_effect=True))
        except OperatorError as error:  # Usually, a new replica has yet to connect.
            unreachable = chain.call(GetMachines()).unreachable
            causes = (f"{name}: {unreachable[name]}" for name in request.identities or () if name in unreachable)
            raise NotYetError("; ".join((str(error), *causes))) from None
        if not plan.has_effect:
            return  # The approvals on other hosts have completed the change.
        viability = Viability(plan, chain.call(GetAccess()))
        if objection := viability.objection(was_served=chain.chain in self._served):
            raise NotYetError(objection)

    def wait_until_signing(self, joined: Collection[str], deadline: Deadline) -> None:
        """Wait until the replicas that have joined can sign, and say so, or say what they are still waiting for.

        The change is complete by now, so a replica that is not ready is no reason to fail.
        """
        waits: dict[str | None, list[str]] = {}

        def require_signing(chain: ReplicaClient) -> None:
            survey = chain.call(GetAccess())
            found = waits[chain.chain] = _obstacles(survey, joined)
            # Time does not help a chain that is halted, or whose node is down.
            if found and chain.chain in self._served and not survey.needs_confirmation:
                raise NotYetError(found[0])

        with suppress(UnavailableError):
            advice = "The change is complete; `cmkms status` shows when the new replicas can sign"
            self._wait_for_each(require_signing, deadline, advice)
        obstacles = [f"{chain:<12} {wait}" for chain in waits for wait in waits[chain]]
        if not obstacles and len(waits) < len(self._chains):
            obstacles = ["the replica did not respond"]
        if obstacles:
            typer.echo(printable("\n".join([*obstacles, "The change is complete. Check `cmkms status` later."])))
        else:
            typer.echo(f"{', '.join(joined)} can sign.")

    def _wait_for_each(self, require: Callable[[ReplicaClient], None], deadline: Deadline, on_timeout: str) -> None:
        """Call `require` for each chain until it stops raising NotYetError."""
        unchecked = [*self._chains]

        def check() -> None:
            # Ask about further chains before raising, so that the replicas check many at the same time.
            first_wait: NotYetError | None = None
            return_at = inf
            for chain in deadline.each_chain(tuple(unchecked), "checking"):
                try:
                    require(chain)
                except NotYetError as wait:
                    first_wait = first_wait or wait
                    return_at = min(return_at, time.monotonic() + _RETURN_SECONDS)
                else:
                    unchecked.remove(chain)
                if time.monotonic() >= return_at:
                    break
            if first_wait:
                raise first_wait

        deadline.wait_for(check, on_timeout)


def _obstacles(survey: AccessReply, joined: Collection[str]) -> list[str]:
    """Return a sentence for each of these replicas that cannot sign for a chain yet."""
    obstacles = []
    for name in joined:
        access = survey.access.get(name)
        has_contact = access is not None and any(node.reception in _CONTACT for node in access.nodes)
        if name in survey.obstacles:
            obstacles.append(f"{name} cannot sign yet: {survey.obstacles[name]}")
        elif not has_contact and name not in survey.older_peers:
            obstacles.append(f"{name} is not connected to a node yet")
    return obstacles
