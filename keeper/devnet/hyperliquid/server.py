"""Serve a JSON API on loopback from a thread, so that blocking clients can use it too."""

import json
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

Handle = Callable[[str, Any], tuple[int, Any]]
"""Takes the path with its query, and the body. Returns (HTTP status, JSON)."""
HandleHttp = Callable[[str, str, Mapping[str, str], bytes], tuple[int, Mapping[str, str], Any]]
"""Takes method, path with query, headers and body. Returns (HTTP status, headers, JSON)."""


class _Server(HTTPServer):
    request_queue_size = 128
    """Clients open one connection for each of their concurrent requests."""


def serve(handle: Handle, lock: threading.Lock | None = None) -> AbstractContextManager[str]:
    """Like `serve_http`, for a service that needs no headers. A body in JSON is decoded."""

    def handle_http(
        method: str, target: str, headers: Mapping[str, str], content: bytes
    ) -> tuple[int, Mapping[str, str], Any]:
        body: Any = content.decode()
        with suppress(ValueError):
            body = json.loads(body)
        status, value = handle(target, body)
        return status, {}, value

    return serve_http(handle_http, lock)


@contextmanager
def serve_http(handle: HandleHttp, lock: threading.Lock | None = None) -> Iterator[str]:
    """Yield the URL of a server that handles one request at a time, while it holds `lock`."""
    request_lock = lock or threading.Lock()

    class Handler(BaseHTTPRequestHandler):
        timeout = 10

        def do_GET(self) -> None:
            self.do_POST()

        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            with request_lock:
                status, headers, value = handle(self.command, self.path, dict(self.headers), body)
            answer = json.dumps(value).encode()
            with suppress(OSError):  # the client has gone
                self.send_response_only(status)
                for name, text in headers.items():
                    self.send_header(name, text)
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
