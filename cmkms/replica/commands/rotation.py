"""The control requests behind `cmkms key rotate`."""

from __future__ import annotations

from typing import Final

from msgspec import to_builtins

from cmkms.config.ids import chain_named, key_named
from cmkms.core.errors import OperatorError
from cmkms.replica.control import Fields
from cmkms.replica.rotation.keys import ValidatorKeys
from cmkms.replica.rotation.rotation import KeyRotation

ROTATION_REQUESTS: Final = frozenset({"plan rotation", "rotate key", "abort rotation"})


def answer_rotation_request(rotation: KeyRotation, chains: str, request: Fields) -> Fields:
    """Carry out one of `ROTATION_REQUESTS`. `chains` lists the chains of this replica, for an error message."""
    chain = request.get("chain")
    keys = rotation.keys(chain_named(chain)) if isinstance(chain, str) else None
    if keys is None:
        return {"ok": False, "why": f"which chain? This replica serves {chains}"}
    try:
        return {"ok": True, **_answer(rotation, keys, request)}
    except OperatorError as error:
        return {"ok": False, "why": str(error)}


def _answer(rotation: KeyRotation, keys: ValidatorKeys, request: Fields) -> Fields:
    # A command names the key that it began with, so that repeating a request never acts on a later key.
    named, shares = request.get("key"), request.get("shares") is True
    if request["do"] == "abort rotation":
        if not (key_id := key_named(str(named)) if named else keys.pending):
            raise OperatorError(
                f"no key of {keys.chain} is pending, so there is nothing to abort. See `cmkms key show`"
            )
        return {"key": key_id, "pending_on": rotation.abort(keys, key_id) if named else []}
    plan = rotation.plan(keys, shares=shares)
    if request["do"] == "plan rotation":
        return {"plan": to_builtins(plan)}
    key_id = key_named(str(named or plan.key_id))
    obstacle, new = rotation.advance(keys, key_id, shares=shares), keys.served.get(key_id)
    return {
        "chain": key_id,
        "pub_key": "" if new is None else new.key.pub_key.hex(),
        "waiting": "" if obstacle is None else str(obstacle.problem),
        "needs_operator": obstacle is not None and obstacle.needs_operator,
    }
