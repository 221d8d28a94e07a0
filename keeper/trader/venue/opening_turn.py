"""Let one command at a time check an account's credit at a venue and send its opening.

Two commands that checked at once would each count on the same credit. The venue would then refuse
the second order. Before contract version 7, it would cancel that order and keep its fee.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import IO

from keeper.common.storage.locks import lock_file
from keeper.common.units import ChainId
from keeper.trader.connection.session import Connection


@contextmanager
def opening_turn(connection: Connection, chain: ChainId, *, waits: bool = True) -> Iterator[bool]:
    """Wait for this computer's other openings, and yield whether this command has the turn.

    Without a writable state folder, nothing waits.
    """
    with ExitStack() as stack:
        file = None
        if folder := connection.state_dir:
            with suppress(OSError):
                folder.mkdir(parents=True, exist_ok=True, mode=0o700)
                path = folder / f"opening-{connection.index}-{chain}.lock"
                file = stack.enter_context(path.open("w"))
        if file and not waits:
            yield bool(_has_turn(connection, chain, file))
            return
        if file:
            connection.wait(
                f"another command to send its order on chain {chain}",
                lambda: _has_turn(connection, chain, file),
                "end that command, or repeat this one later",
            )
        yield True


def _has_turn(connection: Connection, chain: ChainId, file: IO[str]) -> bool | None:
    try:
        if lock_file(file):
            return True
    except OSError:  # the file system has no locks
        return True
    connection.head(chain)  # the page can stop a job only at a request
    return None
