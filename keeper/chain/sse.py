"""Read a stream of server-sent events, such as a relay's pending transactions, until it closes.

An event ends at an empty line, and a line that begins with a colon is a keep-alive (HTML standard,
9.2). The size of an event and the time without any data are limited.
"""

import ssl
from collections.abc import Callable

from keeper.chain import rpc
from keeper.web.remote import Remote

MAX_EVENT = 1 << 20
"""The size limit of an event, above that of any relayed transaction with its logs."""
IDLE_TIMEOUT_S = 60.0
"""The idle timeout. Servers send a keep-alive about every 15 s."""


class EventReader:
    """Parses events from a byte stream that may be split at any point."""

    def __init__(self) -> None:
        self._rest, self._data, self._size = b"", list[bytes](), 0

    def feed(self, piece: bytes) -> list[bytes]:
        """Return the data of the events that are complete now.

        Raises:
            ValueError: an event is larger than `MAX_EVENT`.
        """
        *lines, self._rest = (self._rest + piece).split(b"\n")
        events = []
        for line in lines:
            name, _, value = line.removesuffix(b"\r").partition(b":")
            if name == b"data":
                self._data.append(value.removeprefix(b" "))
                self._size += len(line)
            elif line in (b"", b"\r"):
                if self._data:
                    events.append(b"\n".join(self._data))
                self._data, self._size = [], 0
            if self._size > MAX_EVENT:
                break
        if self._size + len(self._rest) > MAX_EVENT:
            raise ValueError(f"an event is larger than {MAX_EVENT} bytes")
        return events


class EventStream:
    """A client for one server-sent events URL."""

    def __init__(
        self, url: str, tls: ssl.SSLContext | None = None, idle_timeout_s: float = IDLE_TIMEOUT_S
    ) -> None:
        """Store the URL; `follow` opens the connection.

        Raises:
            ConfigError: the URL is not http(s).
        """
        self._remote, self._idle_timeout_s = Remote(url, tls=tls), idle_timeout_s
        self.name = self._remote.name

    async def follow(self, on_open: Callable[[], None], on_event: Callable[[bytes], None]) -> None:
        """Call `on_open` when the server accepts the request, then `on_event` for every event.

        Raises:
            RemoteFault: always, when the stream fails, is malformed, is silent or ends.
        """
        headers, reader = {"Accept": "text/event-stream"}, EventReader()

        def feed(piece: bytes) -> None:
            for data in reader.feed(piece):
                on_event(data)

        try:
            async with self._remote.stream(headers, self._idle_timeout_s) as read_body:
                on_open()
                await read_body(feed)
        except ValueError as error:
            raise rpc.malformed(self.name, str(error)) from error
        raise rpc.endpoint_down(self.name, "the stream ended")
