"""An alert receiver on loopback, which accepts apprise's posts to a json:// URL."""

import json
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from queue import Queue
from threading import Thread


class Receiver(HTTPServer):
    """Records every message with its arrival time."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Take)
        self.got: Queue[dict[str, str]] = Queue()
        self.came: list[tuple[float, str]] = []
        """Monotonic seconds and title of every message."""
        self.status = 200
        Thread(target=self.serve_forever, daemon=True).start()

    @property
    def url(self) -> str:
        """The URL for `[notify] urls`."""
        return f"json://127.0.0.1:{self.server_port}/"

    def close(self) -> None:
        """Stop listening."""
        self.shutdown()
        self.server_close()


class _Take(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.came.append((time.monotonic(), body["title"]))
        self.server.got.put(body)
        self.send_response(self.server.status)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass
