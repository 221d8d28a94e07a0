"""The base of the HTTP servers that tests run in threads."""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer  # noqa: TID251
from threading import Thread
from typing import Any


class LoopbackServer(ThreadingHTTPServer):
    """Serves on a free port until it is closed. None of its threads runs after that."""

    daemon_threads = False

    def __init__(self, handler: type[BaseHTTPRequestHandler]) -> None:
        super().__init__(("127.0.0.1", 0), handler)
        self._thread = Thread(target=self.serve_forever, args=(0.02,), daemon=True)
        self._thread.start()

    @property
    def origin(self) -> str:
        """Its URL without a path."""
        return f"http://127.0.0.1:{self.server_port}"

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop listening, and wait for the requests that are being answered."""
        self.shutdown()
        self._thread.join()
        self.server_close()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Print a handler's error, unless its client has stopped waiting."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)


class QuietHandler(BaseHTTPRequestHandler):
    """Answers one request, and logs nothing."""

    timeout = 30
    """`close` waits this long for a client that has connected and sends nothing."""

    def read_body(self) -> bytes:
        return self.rfile.read(int(self.headers["content-length"]))

    def reply(self, status: int, body: bytes = b"", **headers: str) -> None:
        """Send the response. An underscore in a header's name is a hyphen."""
        self.send_response(status)
        for name, value in (headers | {"content_length": str(len(body))}).items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass
