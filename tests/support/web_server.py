"""A small web server for faking a node, proxy or token issuer, and a background event loop for cmkms servers."""

import asyncio
import contextlib
import http.server
import threading


@contextlib.contextmanager
def web(answer, tls=None, at=("127.0.0.1", 0)):
    """Serve `answer(method, path, body)`, which returns a status and body, and yield the server's URL."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def handle(self):
            with contextlib.suppress(ConnectionError):  # The client has given up on a slow response.
                super().handle()

        def do_GET(self):
            data = self.rfile.read(int(self.headers.get("content-length", 0)))
            status, body, *headers = answer(self.command, self.path, data)
            self.send_response(status)
            for name, value in headers:
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        do_POST = do_GET  # noqa: N815 - name required by the base class

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(at, Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield f"http{'s' if tls else ''}://{at[0]}:{server.server_port}"
        finally:
            server.shutdown()


@contextlib.contextmanager
def loop_in_a_thread():
    """Yield a function that runs a coroutine on an event loop in a background thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield lambda job: asyncio.run_coroutine_threadsafe(job, loop).result(30)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
