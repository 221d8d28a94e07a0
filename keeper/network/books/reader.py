"""Stay connected to one exchange's book of one coin."""

from contextlib import suppress
from typing import NoReturn

import msgspec
import trio

from keeper.chain.socket_rpc import MessageSocket, open_websocket
from keeper.common import endpoint_url
from keeper.common.errors import RemoteFault
from keeper.common.schedule import Backoff, Schedule
from keeper.common.text import printable
from keeper.common.timing.clock import CLOCK
from keeper.network.books.exchanges import (
    CHANNELS,
    BookChannel,
    ChannelError,
    ReconnectRequest,
    Top,
)

MAX_AGE_S = 2.0
"""An order is quoted only at this age, so every book that prices it is younger than the order."""
MAX_LEAD_S = 1.0
"""How far a book's time may be ahead. With a clock that is further behind, old books look new."""
SILENCE_S = 35.0
"""A connection without any message for this long is dead. Heartbeats are at most 30 s apart."""
_SILENT = f"it has sent nothing for {SILENCE_S:g} s"
BACKLOG_S = 20.0
"""A connection whose changes arrive this late is replaced, because it may never catch up."""
SOUND_S = 30.0
"""A connection that ends sooner counts as a failed attempt, also if it gave a book."""
LARGE_BYTES = 200_000
"""A larger message, such as Coinbase's whole book of 4 MB, would hold the event loop."""
_RECONNECT = Backoff(2, 300)
"""Kraken bans an address after 150 attempts in ten minutes."""


class BookReader:
    """Reads one book, and says why it has none."""

    def __init__(self, exchange: str, coin: str, url: str = "") -> None:
        """`url` replaces the exchange's own address."""
        self.exchange, self._coin, self._kind = exchange, coin, CHANNELS[exchange]
        self._url = endpoint_url.parse(url or self._kind.url, ("ws", "wss"))
        self._channel: BookChannel | None = None
        self._attempts = Schedule(_RECONNECT)

    def newest(self) -> Top | None:
        """Return the present connection's book, whatever its age."""
        return self._channel.top() if self._channel else None

    def live(self) -> Top | None:
        """Return the book if it is new enough to price an order."""
        top = self.newest()
        return top if top and -MAX_LEAD_S <= CLOCK.unix() - top.at < MAX_AGE_S else None

    def problem(self) -> str:
        """Return why there is no live book, as a clause."""
        if (top := self.newest()) is None:
            return self._attempts.failure or "it has sent no book with a bid below its ask"
        if (age_s := CLOCK.unix() - top.at) < 0:
            return f"its time is {-age_s:.1f} s ahead of this machine's clock"
        return f"its book is {age_s:.1f} s old"

    async def run(self) -> NoReturn:
        """Read until cancelled."""
        while True:
            self._attempts.start()
            cause = await self._read_connection()
            self._channel = None
            if self._attempts.idle_s >= SOUND_S and cause != _SILENT:
                self._attempts.succeed()
            else:
                self._attempts.fail(self._url.redact(cause))
            await trio.sleep(self._attempts.wait_s())

    async def _read_connection(self) -> str:
        """Return why the connection has ended."""
        try:
            async with open_websocket(self._url) as socket:
                with suppress(trio.TooSlowError):
                    await self._listen(socket)
        except ReconnectRequest:
            return "it has asked for a new connection"
        except ChannelError as error:
            return str(error)
        except (ValueError, OverflowError) as error:
            return f"its message cannot be read: {printable(str(error)[:200])}"
        except RemoteFault as fault:
            return str(fault)
        except OSError, trio.BrokenResourceError, trio.ClosedResourceError:
            return "it has closed the connection"
        return _SILENT

    async def _listen(self, socket: MessageSocket) -> NoReturn:
        channel = self._channel = self._kind(self._coin)
        await trio.sleep(channel.first_request_s)
        replies, checks = channel.requests(), Schedule()
        seen: Top | None = None
        while True:
            with trio.fail_after(SILENCE_S):
                for reply in replies:
                    await socket.send(msgspec.json.encode(reply))
                message = await socket.receive()
            if len(message) > LARGE_BYTES:
                self._channel = None  # another thread changes it
                answer = await trio.to_thread.run_sync(channel.receive, message)
                self._channel = channel
            else:
                answer = channel.receive(message)
            replies = [answer] if answer else []
            if checks.start_if_due(1):
                before, seen = seen, channel.top()
                _check_backlog(before, seen)


def _check_backlog(before: Top | None, top: Top | None) -> None:
    """Refuse a book that still changes, and yet is old. A quiet book is only old."""
    if before and top and top.at > before.at and (late_s := CLOCK.unix() - top.at) > BACKLOG_S:
        raise ChannelError(f"its changes arrive {late_s:.0f} s late")
