"""One keeper, one life: its home is locked while it lives, and it waits where it cannot write.

    lock the home ─▶ Node ─▶ run ─▶ no room, or an editor writes to the database
                      ▲                     └─▶ wait; /readyz and a message say why ─┐
                      └──────────── it can be written again ◄────────────────────────┘

Two processes of one home would vote twice with one key, which costs the bond. The lock is the
kernel's, so it holds between containers that share a volume too, and ends with the process.
"""

import fcntl
import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Protocol

import structlog
import trio

from keeper.common import disk_reserve
from keeper.common.errors import ConfigError, StoreBlockedError
from keeper.common.store import Store
from keeper.node.api.status import Health
from keeper.node.monitoring.storage_outage import StorageOutage
from keeper.settings.config import Config
from keeper.web.server import Response, Server

log = structlog.get_logger(__name__)


class SupervisedNode(Protocol):
    """A keeper of a network, or one alone."""

    async def run(self) -> None:
        """Run until cancelled."""


LOCK_FILE = "keeper.lock"
ROOM = 1 << 20
"""Bytes that must fit before a node goes on: some minutes of its votes."""
LOOK_S = 2.0


@contextmanager
def locked(home: Path) -> Iterator[None]:
    """Keep every other process from living in this home.

    Raises:
        ConfigError: one does already.
    """
    path = home / LOCK_FILE
    file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            other = os.read(file, 32).decode(errors="replace").strip()
            raise ConfigError(
                f"a keeper lives in this home already (process {other})",
                where=str(home),
                remedy="let that one run, or stop it first: two with one key lose their bond; "
                "a second keeper needs a home of its own, made by `keeper init`",
            ) from error
        with suppress(OSError):  # a full disk: the lock is held all the same, and the node waits
            os.ftruncate(file, 0)
            os.write(file, f"{os.getpid()}\n".encode())
        yield
    finally:
        os.close(file)


async def live(config: Config, make: Callable[[], SupervisedNode], name: str) -> None:
    """Run a node until cancelled; where its database cannot be written, wait and begin anew.

    Args:
        config: the home, where /readyz is served meanwhile, and who is told.
        make: composes the node; its state is on disk.
        name: the keeper's, in messages while no node runs.

    Raises:
        LocalError: the node cannot do its work and a person must act.
    """
    while True:
        found: StoreBlockedError | None = None
        if config.node.mode == "live":
            disk_reserve.fill(config.store_file.parent)
        try:
            await make().run()
        except* StoreBlockedError as group:
            found = _first(group)
        if found is None:
            return
        log.warning("node_waits", error=str(found))
        await _until_writable(config, found, StorageOutage(config, name, found))
        log.info("node_goes_on")


def _first(group: BaseExceptionGroup[StoreBlockedError]) -> StoreBlockedError:
    one = group.exceptions[0]
    return _first(one) if isinstance(one, BaseExceptionGroup) else one


async def _until_writable(config: Config, why: StoreBlockedError, owner: StorageOutage) -> None:
    health = Health((("database", str(why)),))
    routes = {
        "/livez": lambda _: Response(b'{"live": true}'),
        "/readyz": lambda _: health.response(),
    }
    async with trio.open_nursery() as nursery:
        await nursery.start(Server(config.http.host, config.http.port, routes).run)
        nursery.start_soon(owner.run)
        writable = False
        while not writable:
            owner.look()
            await trio.sleep(LOOK_S)
            writable = await trio.to_thread.run_sync(_writable, config.store_file, owner)
        nursery.cancel_scope.cancel()


def _writable(file: Path, owner: StorageOutage) -> bool:
    """Return whether there is room beside the database, and nobody else writes to it."""
    try:
        with tempfile.TemporaryFile(dir=file.parent) as trial:
            trial.write(bytes(ROOM))
            trial.flush()
            os.fsync(trial.fileno())
        with closing(Store(file)) as store:
            store.hold()
            owner.keep(store)
    except (OSError, StoreBlockedError):
        return False
    return True
