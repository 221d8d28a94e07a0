"""Let this computer's commands see each other's openings before a venue has them.

An opening can wait for minutes, for earlier orders and for its credit. Its command keeps a file
locked meanwhile, so the opening of a command that was killed does not count. The venue has the
order before that command has the receipt, so the file's last line names the block before the send.
"""

import secrets
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import IO

import msgspec

from keeper.common.storage.locks import lock_file
from keeper.common.units import ChainId
from keeper.trader.connection.session import Connection


class UnsentOpening(msgspec.Struct, frozen=True, order=True):
    """A signed size that a running command is going to order."""

    chain: ChainId
    market: str
    size: int
    id: str


@contextmanager
def announced(
    connection: Connection, chain: ChainId, market: str, size: int
) -> Iterator[Callable[[int], None]]:
    """List an opening inside the context. Without a writable state folder, nothing is listed.

    The command calls the yielded function with the chain's head before it sends the order.
    """
    opening = UnsentOpening(chain, market, size, secrets.token_hex(6))
    file: IO[bytes] | None = None

    def note_sending(head: int) -> None:
        if file and not file.closed:
            with suppress(OSError):
                file.write(b"\n%d" % head)

    with ExitStack() as stack:
        if folder := connection.state_dir:
            path = folder / f"unsent-{connection.index}-{opening.id}.json"
            with suppress(OSError):
                folder.mkdir(parents=True, exist_ok=True, mode=0o700)
                file = stack.enter_context(path.with_suffix(".new").open("wb", buffering=0))
                lock_file(file, wait=True)
                file.write(msgspec.json.encode(opening))
                path.with_suffix(".new").rename(path)
                stack.callback(path.unlink, missing_ok=True)
        yield note_sending


def unsent_openings(connection: Connection) -> list[UnsentOpening]:
    """Return the account's listed openings. Read them before a queue, so that none is missed."""
    return sorted(sent_after(connection))


def sent_after(connection: Connection) -> dict[UnsentOpening, int | None]:
    """Return each listed opening with the block after which it may be mined; None if not sent."""
    openings, folder = {}, connection.state_dir
    for path in folder.glob(f"unsent-{connection.index}-*.json") if folder else ():
        with suppress(OSError, ValueError), path.open("rb") as file:
            if not lock_file(file, shared=True):
                terms, *heads = file.read().splitlines()
                opening = msgspec.json.decode(terms, type=UnsentOpening)
                openings[opening] = int(heads[-1]) if heads else None
            else:
                path.unlink()
    return openings


def wait_until_sent(
    connection: Connection, chain: ChainId, openings: Collection[UnsentOpening]
) -> None:
    """Wait until the commands of some openings have sent them, or have ended."""

    def are_sent() -> bool | None:
        connection.head(chain)  # the page can stop a job only at a request
        return set(openings).isdisjoint(unsent_openings(connection)) or None

    if openings:
        connection.wait("another command to send its opening", are_sent, "end that command")
