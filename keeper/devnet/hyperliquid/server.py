"""Serve a JSON API on loopback from a thread, so that blocking clients can use it too."""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

Handle = Callable[[str, Any], tuple[int, Any]]
"""Takes the path with its query, and the body. Returns (HTTP status, JSON)."""


class _Server(HTTPServer):
    request_queue_size = 128
    """Clients open one connection for each of their concurrent requests."""


@contextmanager
def serve(handle: Handle, lock: "threading.Lock | None" = None) -> Iterator[str]:
    """Yield the URL of a server that handles one request at a time, while it holds `lock`."""
    request_lock = lock or threading.Lock()

    class Handler(BaseHTTPRequestHandler):
        timeout = 10

        def do_GET(self) -> None:
            self.do_POST()

        def do_POST(self) -> None:
            body: Any = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
            with suppress(ValueError):
                body = json.loads(body)
            with request_lock:
                status, value = handle(self.path, body)
            answer = json.dumps(value).encode()
            with suppress(OSError):  # the client has gone
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(answer)))
                self.end_headers()
                self.wfile.write(answer)

        def log_message(self, *_: Any) -> None:
            pass

    with _Server(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True)
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()
