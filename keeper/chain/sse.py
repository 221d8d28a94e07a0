"""Server-sent events over HTTP/1.1 on trio: what a server tells until one side hangs up.

    GET ─▶ 200 ─▶ lines ─▶ the data of each event

An event ends at an empty line; a line that begins with a colon is only a sign of life (HTML
standard, 9.2). An event has a largest size, and a server may be silent for so long only.
"""

import ssl
from collections.abc import Callable

import h11
import trio

from keeper.chain import endpoint_url, rpc
from keeper.chain.http import dial

MAX_EVENT = 1 << 20
"""Bytes: more than any transaction that a node passes on, with its logs."""
SILENT_S = 60.0
"""A server that keeps a stream open says something every 15 s or so, if only a colon."""


class EventReader:
    """Cuts what comes in into events, wherever it was torn."""

    def __init__(self) -> None:
        self._rest, self._data, self._size = b"", list[bytes](), 0

    def feed(self, piece: bytes) -> list[bytes]:
        """Return the data of the events that are complete now.

        Raises:
            ValueError: an event is larger than `MAX_EVENT`.
        """
        *lines, self._rest = (self._rest + piece).split(b"\n")
        found = []
        for line in lines:
            name, _, value = line.removesuffix(b"\r").partition(b":")
            if name == b"data":
                self._data.append(value.removeprefix(b" "))
                self._size += len(line)
            elif line in (b"", b"\r"):
                if self._data:
                    found.append(b"\n".join(self._data))
                self._data, self._size = [], 0
            if self._size > MAX_EVENT:
                break
        if self._size + len(self._rest) > MAX_EVENT:
            raise ValueError(f"an event is larger than {MAX_EVENT} bytes")
        return found


class EventStream:
    """One address that tells events."""

    def __init__(
        self, url: str, tls: ssl.SSLContext | None = None, silent_s: float = SILENT_S
    ) -> None:
        """Remember where to listen.

        Raises:
            ConfigError: the address is no http(s) one.
        """
        self._at = endpoint_url.parse(url, ("http", "https"))
        self._tls = None
        if self._at.scheme == "https":
            self._tls = tls or ssl.create_default_context()
        self._silent_s = silent_s
        self.name = self._at.name

    async def follow(self, opened: Callable[[], None], take: Callable[[bytes], None]) -> None:
        """Call `opened` once the server agrees, then `take` for every event.

        Raises:
            RemoteFault: always, at the end: nobody answers, or the server refuses, babbles, is
                silent or hangs up.
        """
        stream = None
        try:
            with trio.fail_after(self._silent_s):
                stream = await dial(self._at, self._tls)
            await self._read(stream, opened, take)
        except trio.TooSlowError as error:
            raise rpc.down(self.name, f"silent for {self._silent_s:g} s") from error
        except (OSError, trio.BrokenResourceError, h11.RemoteProtocolError) as error:
            raise rpc.down(self.name, str(error) or type(error).__name__) from error
        except ValueError as error:
            raise rpc.malformed(self.name, str(error)) from error
        finally:
            if stream is not None:
                await trio.aclose_forcefully(stream)

    async def _read(
        self, stream: trio.abc.Stream, opened: Callable[[], None], take: Callable[[bytes], None]
    ) -> None:
        http, reader = h11.Connection(h11.CLIENT), EventReader()
        headers = [("Host", self._at.netloc), ("Accept", "text/event-stream"), *self._at.headers]
        request = h11.Request(method="GET", target=self._at.target, headers=headers)
        await stream.send_all(http.send(request) + http.send(h11.EndOfMessage()))
        while True:
            event = http.next_event()
            if event is h11.NEED_DATA:
                with trio.fail_after(self._silent_s):
                    http.receive_data(await stream.receive_some(65536))
            elif isinstance(event, h11.Response):
                if event.status_code != 200:
                    raise rpc.down(self.name, f"HTTP status {event.status_code}")
                opened()
            elif isinstance(event, h11.Data):
                for data in reader.feed(bytes(event.data)):
                    take(data)
            elif isinstance(event, h11.EndOfMessage | h11.ConnectionClosed):
                raise rpc.down(self.name, "the stream ended")
