"""The keeper's machine: its home, its commands, and its node, which can be killed.

On virtual time the node runs in the harness's process. A kill then keeps the home's files as they
were at that moment, and mutes the node while it is cancelled, so its clean-up has no effect.
"""

import contextlib
import fcntl
import io
import os
import sqlite3
import traceback
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio

from keeper.cli.main import app
from keeper.common.storage import disk_reserve
from keeper.devnet.cluster import KeeperProcess
from keeper.network.node import Node
from keeper.node import supervisor
from keeper.settings import config, keys, network
from keeper.standalone.services import register_when_used
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.faults import clock
from tests.support.faults.forks import PROCESS

if TYPE_CHECKING:
    from keeper.standalone.node import StandaloneNode

RESTART_S = 2.0
"""A service manager restarts a process after this time."""
_WRITES = ("INSERT", "UPDATE", "DELETE", "CREATE", "REPLACE")


def node_of(settings: config.Config, own_keys: keys.Keys) -> Node | StandaloneNode:
    """Assemble a node as `keeper run` does."""
    if settings.standalone:
        from keeper.standalone.node import StandaloneNode  # a member does not load the guard

        return StandaloneNode(settings, own_keys)
    return Node(
        settings,
        network.load(settings.network_file),
        own_keys,
        TEST_KDF_COST,
        register_services=register_when_used,
    )


class Machine:
    """One keeper. `exits` are the errors with which its node ended by itself."""

    def __init__(self, home: Path, http_port: int) -> None:
        self.home, self.http_port = home, http_port
        self.running = self.disk_full = False
        self.exits: list[str] = []
        self.starts = 0
        self.node: Node | StandaloneNode | None = None
        """The newest node of `home` on virtual time."""
        self.program: Callable[[], Awaitable[None]] | None = None
        """Runs in place of the node, for a story about a command."""
        self.other_homes: dict[Path, keys.Keys] = {}
        """Those of further nodes on virtual time, which share every fault of the machine."""
        self._scope, self._down_s = trio.CancelScope(), RESTART_S
        self._files: dict[Path, bytes] = {}
        self._links: dict[Path, Path] = {}
        self._databases: list[sqlite3.Connection] = []
        self._process = KeeperProcess(0, home, http_port, 0)
        self._keys: keys.Keys | None = None
        os.environ.update(KEEPER_PASSWORD="faults", KEEPER_HOME=str(home))

    async def command(self, *words: str) -> str:
        """Run a `keeper` command on the home during a story's set-up, and return its output."""

        def run() -> str:
            output, notes = io.StringIO(), io.StringIO()
            with contextlib.redirect_stdout(output), contextlib.redirect_stderr(notes):
                status = app(list(words), standalone_mode=False)
            assert not status, f"keeper {words}: {output.getvalue()} {notes.getvalue()}"
            return output.getvalue()

        return await trio.to_thread.run_sync(run)

    async def init(self, **endpoints: str) -> None:
        """Create a standalone keeper's home, given the URLs by the chains' names."""
        options = "--standalone", "--quick-keys", "--mode=live", f"--http-port={self.http_port}"
        await self.command(
            "init", *options, *(f"--rpc={at}={url}" for at, url in endpoints.items())
        )

    def configure(self, text: str) -> None:
        """Append to keeper.toml."""
        with (self.home / "keeper.toml").open("a") as file:
            file.write(f"\n{text}\n")

    def load_keys(self) -> None:
        """Read the keys and the signer with which the node starts on virtual time."""
        self._keys = keys.load_from_config(config.load(self.home))

    def save(self) -> None:
        if self._keys is None:
            self.load_keys()
        self._files = {path: path.read_bytes() for path in self._paths()}
        self._links = {}

    def share_files(self) -> None:
        """Save the home before a branch, which may delete files that are open here.

        A command's locks are released, because the branch's next command would wait for them.
        """
        self.save()
        for path in self._files:
            self._links[path] = link = self.home.with_name(f"inode-{path.stat().st_ino}")
            if not link.exists():
                link.hardlink_to(path)
        for descriptor in os.listdir("/dev/fd") if self.program else ():
            with contextlib.suppress(OSError):
                fcntl.flock(int(descriptor), fcntl.LOCK_UN)

    def close_databases(self) -> None:
        """Close what a killed node has left open."""
        while self._databases:
            self._databases.pop().close()

    def restore(self) -> None:
        """Put back the files of the last `save`. Files that are open stay valid."""
        for path in self._paths():
            if path not in self._files or path in self._links:
                path.unlink()
        for path, link in self._links.items():
            path.hardlink_to(link)
        for path, content in self._files.items():
            with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
                file.write(content)
                file.truncate()

    def _paths(self) -> list[Path]:
        folders = (row for home in (self.home, *self.other_homes) for row in os.walk(home))
        files = (Path(folder, name) for folder, _, names in folders for name in names)
        return [path for path in files if path.name != disk_reserve.NAME]

    def kill(self, down_s: float) -> None:
        """End the node as `kill -9` does, and start it again after some time."""
        if self.program is None:
            PROCESS.give_up_if_branch()
        if self.running:
            self.running, self._down_s = False, down_s
            if clock.CLOCKS.virtual:
                self.save()
            self._process.kill()
            self._scope.cancel()

    async def run(self) -> None:
        """Run the node until cancelled, and restart it whenever it ends."""
        if clock.CLOCKS.virtual:
            self._watch_databases()
        while True:
            self.running, self._down_s = True, RESTART_S
            with trio.CancelScope() as self._scope:
                try:
                    node = self.run_nodes if clock.CLOCKS.virtual else self._run_process
                    await (self.program or node)()
                except Exception as error:  # noqa: BLE001  the checker reports it
                    if self.running:
                        self.exits.append(
                            "".join(traceback.format_exception(error, limit=-3))[-900:]
                        )
            if not self.running and clock.CLOCKS.virtual:
                self.close_databases()
                self.restore()
            self.running = False
            await trio.sleep(self._down_s)

    async def run_nodes(self) -> None:
        """Run the node of each home in this process."""
        assert self._keys is not None
        if not self.other_homes:
            await self._run_node(self.home, self._keys)
            return
        async with trio.open_nursery() as nursery:
            for home, own_keys in {self.home: self._keys, **self.other_homes}.items():
                nursery.start_soon(self._run_node, home, own_keys)

    async def _run_node(self, home: Path, own_keys: keys.Keys) -> None:
        settings = config.load(home)

        def make() -> Node | StandaloneNode:
            PROCESS.give_up_if_branch()
            self.starts += 1
            node = node_of(settings, own_keys)
            if home == self.home:
                self.node = node
            return node

        await supervisor.supervise(settings, make, "Keeper")

    async def _run_process(self) -> None:
        self.starts += 1
        await self._process.start()
        assert self._process.process is not None
        try:
            raise ChildProcessError(f"status {await self._process.process.wait()}")
        finally:
            self._process.kill()
            with trio.CancelScope(shield=True):
                await self._process.stop()

    def _watch_databases(self) -> None:
        """Let SQLite's writes fail while the disk is full, even after the reserve is released."""
        machine, connect = self, sqlite3.dbapi2.connect

        def checked(method: Callable[..., Any]) -> Callable[..., Any]:
            def run(connection: sqlite3.Connection, statement: str, *rest: Any) -> Any:
                if machine.disk_full and statement.lstrip().upper().startswith(_WRITES):
                    error = sqlite3.OperationalError("database or disk is full")
                    error.sqlite_errorcode = sqlite3.SQLITE_FULL
                    raise error
                return method(connection, statement, *rest)

            return run

        names = "execute", "executemany"
        methods = {name: checked(getattr(sqlite3.Connection, name)) for name in names}
        factory = type("Connection", (sqlite3.Connection,), methods)

        def open_database(*arguments: Any, **options: Any) -> sqlite3.Connection:
            options["factory"] = factory
            self._databases.append(connect(*arguments, **options))
            return self._databases[-1]

        def fsync(file: int) -> None:
            if self.disk_full:
                raise OSError(28, "No space left on device")

        vars(sqlite3)["connect"], vars(os)["fsync"] = open_database, fsync
