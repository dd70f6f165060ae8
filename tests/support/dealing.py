"""Run a DKG or resharing session between replicas in memory."""

import itertools
from collections import deque

from cmkms.signing.shares.dkg import DealingSession
from cmkms.signing.shares.group import ED25519


def run(plan, epochs=None, tamper=lambda _sender, _to, data: data):
    """Deliver all of a session's messages, and return the outcomes by replica ID."""
    ids = {party.id for party in (*plan.members, *plan.dealers)}
    sessions = {name: DealingSession(ED25519, plan, name, (epochs or {}).get(name)) for name in sorted(ids)}
    said = dict.fromkeys(itertools.permutations(ids, 2), 0)
    wire = deque([None])
    while wire:
        wire.clear()
        for sender, to in said:
            for data in sessions[sender].outbox.get(to, [])[said[sender, to] :]:
                said[sender, to] += 1
                wire.append(data)
                for _ in range(2):  # messages may be delivered more than once
                    sessions[to].receive(sender, tamper(sender, to, data))
    return {name: session.result for name, session in sessions.items()}
