"""Handlers for key rotation (`cmkms key rotate`)."""

from cmkms.config.ids import chain_named
from cmkms.core.errors import OperatorError
from cmkms.replica.commands.context import Context, list_chains
from cmkms.replica.control.replies import (
    AbortRotationReply,
    RotationPlanReply,
    RotationProgress,
)
from cmkms.replica.control.requests import (
    AbortRotation,
    AnyRequest,
    PlanRotation,
    RotateKey,
)
from cmkms.replica.replica import Replica
from cmkms.replica.rotation.validator_keys import ValidatorKeys


def plan_rotation(context: Context, request: PlanRotation) -> RotationPlanReply:
    keys = _keys(context.replica, request)
    return RotationPlanReply(context.replica.key_rotation.plan(keys, shares=request.in_shares))


def rotate_key(context: Context, request: RotateKey) -> RotationProgress:
    rotation = context.replica.key_rotation
    keys = _keys(context.replica, request)
    # Plan even if the request names the key, because planning also checks that this chain's key can be rotated.
    plan = rotation.plan(keys, shares=request.in_shares)
    key_id = request.key_id or plan.key_id
    obstacle = rotation.advance(keys, key_id, shares=request.in_shares)
    new = keys.served.get(key_id)
    return RotationProgress(
        key_id=key_id,
        pub_key="" if new is None else new.pub_key.hex(),
        waiting_for="" if obstacle is None else str(obstacle.problem),
        needs_operator=obstacle is not None and obstacle.needs_operator,
    )


def abort_rotation(context: Context, request: AbortRotation) -> AbortRotationReply:
    """Discard the key that the request names. If it names none, only report which key is pending."""
    keys = _keys(context.replica, request)
    if request.key_id:
        return AbortRotationReply(request.key_id, context.replica.key_rotation.abort(keys, request.key_id))
    if not keys.pending:
        raise OperatorError(f"nothing to abort: {keys.chain} has no pending key; see `cmkms key show`")
    return AbortRotationReply(keys.pending, pending_on=[])


def _keys(replica: Replica, request: AnyRequest) -> ValidatorKeys:
    keys = None if request.chain is None else replica.key_rotation.keys(chain_named(request.chain))
    if keys is None:
        raise OperatorError(f"specify a chain; this replica serves {list_chains(replica.keys)}")
    return keys
