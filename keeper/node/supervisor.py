"""Lock a running keeper's home (its data directory), and restart the node after a storage outage.

    lock the home ─▶ Node ─▶ run ─▶ disk full, or another program writes to the database
                       ▲                     └─▶ wait; /readyz and a notification give the cause ─┐
                       └──────────── the database is writable again ◄─────────────────────────────┘

Two processes in one home would vote twice with one key, which forfeits the bond. The kernel holds
the lock, so it also works between containers that share a volume, and it ends with the process.
"""

import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Protocol

import structlog
import trio

from keeper.common.errors import ConfigError, StoreBlockedError, first_error
from keeper.common.storage import disk_reserve
from keeper.common.storage.locks import lock_file
from keeper.common.storage.store import Store
from keeper.node.monitoring.conditions import Alert, readiness
from keeper.node.monitoring.storage_outage import StorageOutage
from keeper.settings.config import Config
from keeper.settings.home_files import LOCK_FILE
from keeper.web.server import Response, Server

log = structlog.get_logger(__name__)


class SupervisedNode(Protocol):
    """A network node or a standalone node."""

    async def run(self) -> None:
        """Run until cancelled."""

    def critical_alerts(self) -> list[Alert]:
        """Return the critical alerts that applied last, announced or not."""

    def store_unsaved(self) -> None:
        """After `run`, write what the next node must know, or raise `StoreBlockedError`."""


MIN_FREE_BYTES = 1 << 20
"""Free bytes needed before a node restarts: a few minutes of its votes."""
POLL_S = 2.0


@contextmanager
def locked(home: Path) -> Iterator[None]:
    """Lock a home against other keeper processes.

    Raises:
        ConfigError: another process holds the lock.
    """
    path = home / LOCK_FILE
    file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        if not lock_file(file):
            other = os.read(file, 32).decode(errors="replace").strip()
            raise ConfigError(
                f"another keeper process is using this directory (process {other})",
                where=str(home),
                remedy="stop it first, because two processes with one key send conflicting "
                "transactions, and a member of a network would lose its bond; "
                "for a second keeper, run `keeper init` in a new directory",
            )
        with suppress(OSError):  # on a full disk the lock still holds, and the node waits
            os.ftruncate(file, 0)
            os.write(file, f"{os.getpid()}\n".encode())
        yield
    finally:
        os.close(file)


async def supervise(config: Config, make: Callable[[], SupervisedNode], name: str) -> None:
    """Run a node until cancelled. If its database cannot be written, wait and restart it.

    Args:
        config: provides the home, the port for /readyz, and the notification receivers.
        make: builds the node, whose state is on disk.
        name: the keeper's name in messages while no node runs.

    Raises:
        LocalError: the node cannot work until the operator acts.
    """
    while True:
        blocked: StoreBlockedError | None = None
        node: SupervisedNode | None = None
        # The reserve is a file that is given up on a full disk, so that writes can continue.
        if config.node.mode == "live" and (cause := disk_reserve.fill(config.store_file.parent)):
            log.warning("disk_reserve_incomplete", cause=cause)
        try:
            node = make()
            await node.run()
        except* StoreBlockedError as group:
            blocked = first_error(group)
        if blocked is None:
            return
        log.warning("node_waits", error=str(blocked))
        outage = StorageOutage(config, name, blocked)
        outage.announce(node.critical_alerts() if node else ())
        await _until_writable(config, outage, node)
        log.info("node_goes_on")


async def _until_writable(
    config: Config, outage: StorageOutage, stopped: SupervisedNode | None
) -> None:
    routes = {
        "/livez": lambda _: Response(b'{"live": true}'),
        "/readyz": lambda _: readiness(outage.conditions()).response(),
    }
    async with trio.open_nursery() as nursery:
        await nursery.start(Server(config.http.host, config.http.port, routes).run)
        nursery.start_soon(outage.run)
        writable = False
        while not writable:
            outage.poll()
            await trio.sleep(POLL_S)
            writable = await trio.to_thread.run_sync(_writable, config.store_file, outage, stopped)
        nursery.cancel_scope.cancel()


def _writable(file: Path, outage: StorageOutage, stopped: SupervisedNode | None) -> bool:
    """Return whether the disk has space and no other program writes to the database."""
    try:
        with tempfile.TemporaryFile(dir=file.parent) as probe:
            probe.write(bytes(MIN_FREE_BYTES))
            probe.flush()
            os.fsync(probe.fileno())
        if stopped is not None:
            stopped.store_unsaved()
        with closing(Store(file)) as store:
            store.hold_write_lock()
            outage.save_alerts(store)
    except OSError, StoreBlockedError:
        return False
    return True
