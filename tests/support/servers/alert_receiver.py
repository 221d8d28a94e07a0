"""An alert receiver on loopback, which accepts apprise's posts to a json:// URL."""

import json
import time
from queue import Queue

from tests.support.servers.loopback_server import LoopbackServer, QuietHandler


class Receiver(LoopbackServer):
    """Records every message with its arrival time."""

    def __init__(self) -> None:
        super().__init__(_Take)
        self.got: Queue[dict[str, str]] = Queue()
        self.came: list[tuple[float, str]] = []
        """Monotonic seconds and title of every message."""
        self.status = 200

    @property
    def url(self) -> str:
        """The URL for `[notify] urls`."""
        return f"json://127.0.0.1:{self.server_port}/"


class _Take(QuietHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = json.loads(self.read_body())
        self.server.came.append((time.monotonic(), body["title"]))
        self.server.got.put(body)
        self.reply(self.server.status)
