"""Sends control requests to a simulated replica, through the production codec and handler table."""

from functools import partial

from cmkms.replica.commands.context import Context, NodeProblems
from cmkms.replica.commands.dispatch import dispatch
from cmkms.replica.control.codec import encode_line, parse_line
from cmkms.replica.control.server import respond


class SimulatedProcess:
    """The part of `Process` that the requests about keys need."""

    def keys_in_use(self):
        return {}

    def node_problems(self, _chain_id):
        return NodeProblems()


def handle(replica, request):
    """Carry out a typed request, and return its reply. Raises OperatorError if it is refused."""
    return dispatch(Context(replica, SimulatedProcess()), request)


def operate(replica, request):
    """Exchange a request and its reply as JSON objects. A bug in a handler fails the test instead of being reported."""
    return parse_line(respond(encode_line(request), partial(handle, replica), _reraise))


def _reraise(_request, error):
    raise error
