"""Send control requests to a simulated replica through the production codec and handler table."""

from functools import partial

from cmkms.common.steps import finish
from cmkms.replica.commands.context import Context, NodeProblems
from cmkms.replica.commands.dispatch import dispatch
from cmkms.replica.control.codec import encode_line, parse_line
from cmkms.replica.control.server import respond


class SimulatedProcess:
    """The subset of `Process` that key-related requests need."""

    def keys_in_use(self):
        return {}

    def node_problems(self, _chain_id):
        return NodeProblems()


def handle(replica, request):
    """Execute a typed request and return its reply, raising `OperatorError` if it is refused."""
    return dispatch(Context(replica, SimulatedProcess()), request)


def operate(replica, request):
    """Execute a JSON request and return the JSON reply. A bug in a handler propagates and fails the test."""
    return parse_line(finish(respond(encode_line(request), partial(handle, replica), _reraise)))


def _reraise(_request, error):
    raise error
