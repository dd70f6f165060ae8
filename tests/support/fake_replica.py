"""A fake replica: the real HTTP and control servers, serving a status that the test sets."""

from pathlib import Path

from cmkms.common.steps import as_steps
from cmkms.common.tcp import listen
from cmkms.config.home import Home
from cmkms.config.model import HostPort
from cmkms.diagnosis.views.routes import create_app
from cmkms.monitoring.history import History
from cmkms.monitoring.http.server import HttpServer
from cmkms.monitoring.metrics import Metrics
from cmkms.monitoring.recent_activity import RecentActivity
from cmkms.monitoring.status import status_json
from cmkms.replica.control.replies import (
    SettingsReply,
    StatusReply,
)
from cmkms.replica.control.requests import (
    GetSettings,
    GetStatus,
)
from cmkms.replica.control.server import ControlServer
from tests.support.statuses import STATUS
from tests.support.web_server import loop_in_a_thread


class FakeReplica:
    """A context manager that serves `status` from a background thread."""

    def __init__(self, home=None):
        self.status = STATUS
        self.address = HostPort("127.0.0.1", 0)
        self._thread = loop_in_a_thread()
        self._control = home and ControlServer(Home(home).control_socket, self._answer, lambda _, error: error)
        sources = Metrics([]), RecentActivity("a", [], lambda _request: None), History(Path("/nowhere"))
        self._server = HttpServer(create_app(lambda: as_steps(self.status), *sources, self.address))

    def __enter__(self):
        self._run = self._thread.__enter__()
        self.address = self._run(self._server.start(self._run(listen(self.address))))
        if self._control:
            self._run(self._control.start())
        return self

    def _answer(self, request):
        if request == GetSettings():
            return SettingsReply({})
        assert request == GetStatus()
        return StatusReply(status_json(self.status))

    def __exit__(self, *error):
        for server in filter(None, (self._server, self._control)):
            self._run(server.stop())
        self._thread.__exit__(*error)
