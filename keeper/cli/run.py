"""`keeper run`: run the node of a home until it is stopped.

A flight record logs the consensus inputs, for `keeper audit replay`.
"""

import contextlib
import ctypes
import gc
import itertools
import logging
import signal
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO

import structlog
import trio
import typer
from msgspec.structs import replace

from keeper.cli.common.plain_log import plain_renderer
from keeper.cli.main import GC_THRESHOLD
from keeper.common.crypto.encrypted_file import PRODUCTION_KDF_COST, TEST_KDF_COST
from keeper.common.errors import ConfigError
from keeper.common.formatting import short
from keeper.node import supervisor
from keeper.node.log_writer import LogWriter
from keeper.node.policy_runtime.control import PolicyControl, control_of
from keeper.node.reload import request, run_reloading
from keeper.settings import config, keys, network
from keeper.settings.api_keys import encrypt_api_keys
from keeper.settings.encryption_key import remember_public_key
from keeper.settings.home import check_addresses
from keeper.standalone.services import register_when_used
from keeper.transactions.signing.addresses import remember_addresses

if TYPE_CHECKING:
    from keeper.network.node import Node
    from keeper.standalone.node import StandaloneNode

app = typer.Typer()
log = structlog.get_logger(__name__)

_M_ARENA_MAX, _MALLOC_ARENAS = -8, 2


def limit_malloc_arenas() -> None:
    """Limit glibc to two malloc arenas (`man 3 mallopt`).

    Otherwise each short-lived thread would leave a half-empty arena behind.
    """
    with contextlib.suppress(AttributeError):
        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, _MALLOC_ARENAS)


def tune_garbage_collector() -> None:
    """Exempt the imported modules from garbage collection, and collect less often.

    A view allocates thousands of short-lived objects, which reference counting frees. With the
    default threshold of 700 they trigger collections that traverse every account again and again.
    """
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)


def log_threshold(level: str) -> int:
    """Return the number of a log level.

    Raises:
        ConfigError: the level is unknown.
    """
    threshold = logging.getLevelNamesMapping().get(level.upper())
    if threshold is None:
        raise ConfigError(
            f"there is no level {level!r}",
            where="--log-level",
            remedy="one of debug, info, warning, error",
        )
    return threshold


def start_logging(level: str, *, as_json: bool, into: LogWriter, plain: bool = False) -> None:
    """Write structured log lines to stderr.

    Raises:
        ConfigError: the level is unknown.
    """
    threshold = log_threshold(level)
    renderer = (
        structlog.processors.JSONRenderer()
        if as_json
        else structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty())
    )
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso"),
            structlog.processors.format_exc_info,
            plain_renderer(renderer) if plain and not as_json else renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(threshold),
        logger_factory=structlog.WriteLoggerFactory(file=into),  # type: ignore[arg-type]  # it has write and flush
    )


@app.command()
def run(
    home: Annotated[Path, typer.Option(help="The keeper's home.")] = Path(),
    log_level: Annotated[str, typer.Option(help="debug, info, warning or error.")] = "info",
    log_json: Annotated[bool, typer.Option(help="Log JSON lines.")] = False,
    log_plain: Annotated[
        bool, typer.Option(help="Log wins, losses and income as sentences.")
    ] = False,
    follow: Annotated[
        bool,
        typer.Option(
            help="Run in mode off: only follow the chains, and send no bid or transaction."
        ),
    ] = False,
    quick_keys: Annotated[
        bool, typer.Option(help="Use weak, fast key encryption. For devnets only.")
    ] = False,
    record: Annotated[
        Path | None,
        typer.Option(help="Record the consensus inputs here, for `keeper audit replay`."),
    ] = None,
) -> None:
    """Run the keeper. Stop it with Ctrl-C or SIGTERM; it resumes from its database.

    In a network, it first finishes its open bids and awards, for up to 25 s; a second signal stops
    it at once. SIGHUP makes it read keeper.toml again.
    """
    limit_malloc_arenas()
    with contextlib.ExitStack() as stack:
        log_writer = stack.enter_context(LogWriter(sys.stderr.fileno()))
        start_logging(log_level, as_json=log_json, into=log_writer, plain=log_plain)
        settings = config.load(home.resolve())
        if follow:  # in mode "off" the keeper only follows the chains
            settings = replace(settings, node=replace(settings.node, mode="off"))
        if not settings.standalone:  # a standalone keeper's guard must start without its policy
            settings = PolicyControl().checked(settings)
        own_keys = keys.load_from_config(settings)
        spec = None if settings.standalone else network.load(settings.network_file)
        kdf_cost = TEST_KDF_COST if quick_keys else PRODUCTION_KDF_COST
        stack.enter_context(supervisor.locked(settings.home))
        remember_addresses(settings.home, own_keys)
        remember_public_key(settings.home, own_keys.operator)
        opener = None if record is None else FlightRecordFiles(record, stack).open
        build: Callable[[config.Config], Node | StandaloneNode]
        if spec is None:
            from keeper.standalone import node as standalone  # it loads the guard

            build = partial(standalone.StandaloneNode, keys=own_keys)
        else:
            check_addresses(settings.p2p, str(settings.home / "keeper.toml"))
            from keeper.network import node as member  # a standalone keeper never loads libp2p

            build = partial(
                member.Node,
                network=spec,
                keys=own_keys,
                kdf_cost=kdf_cost,
                record=opener,
                register_services=register_when_used,
            )
        tune_garbage_collector()

        signals = _Signals(settings.home, reloads=spec is None and not follow)

        async def run_node(current: config.Config) -> None:
            encrypt_api_keys(current, own_keys.operator)
            policies = PolicyControl()

            def make() -> Node | StandaloneNode:
                nonlocal current, policies
                # A node that is built again after a full disk must not undo a swap.
                current = policies.as_running(current)
                node = build(current)
                log_writer.export_metric(node.metrics)
                signals.policies = policies = control_of(node.store)
                return node

            name = f"Keeper {short(own_keys.address)}, {current.node.mode} mode"
            await supervisor.supervise(current, make, name)

        # With --follow, a reload could not apply a new mode, so the command must not report one.
        work = (
            partial(run_reloading, settings, run_node, lambda old: signals.policies.as_running(old))
            if signals.reloads
            else partial(run_node, settings)
        )
        trio.run(signals.run, work)


class FlightRecordFiles:
    """One flight record per epoch: PATH for the first, and PATH.EPOCH for later ones.

    A restarted node continues with PATH.EPOCH. If that exists, a further number is appended.
    """

    def __init__(self, path: Path, stack: contextlib.ExitStack) -> None:
        if not path.parent.is_dir():
            raise ConfigError(
                "there is no such folder",
                where=str(path.parent),
                remedy="create it, or name another",
            )
        self._path, self._stack, self._opened = path, stack, path.exists()

    def open(self, epoch: int) -> BinaryIO:
        """Open a new record for an epoch. Existing files are never overwritten."""
        path = self._path
        if self._opened:
            name = f"{path.name}.{epoch}"
            names = itertools.chain([name], (f"{name}.{number}" for number in itertools.count(2)))
            path = next(
                candidate for candidate in map(path.with_name, names) if not candidate.exists()
            )
        self._opened = True
        return self._stack.enter_context(path.open("xb"))


class _Signals:
    """Stops a keeper on SIGTERM and SIGINT, and reloads its settings on SIGHUP.

    With `reloads`, all settings are reloaded, and otherwise only those of the policies.
    """

    def __init__(self, home: Path, *, reloads: bool) -> None:
        self._home, self.reloads = home, reloads
        self.policies = PolicyControl()

    async def run(self, keeper: Callable[[], Awaitable[None]]) -> None:
        """Run a keeper until a signal stops it."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._receive, nursery)
            await keeper()

    async def _receive(self, nursery: trio.Nursery) -> None:
        stopping = False
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
            async for number in signals:
                if number == signal.SIGHUP:
                    self._reload()
                elif stopping:
                    nursery.cancel_scope.cancel()
                else:
                    stopping = True
                    nursery.start_soon(self._stop, nursery.cancel_scope)

    async def _stop(self, scope: trio.CancelScope) -> None:
        await self.policies.finish()
        scope.cancel()

    def _reload(self) -> None:
        log.info("reload_requested", settings="all" if self.reloads else "those of the policies")
        for control in self.policies.kinds.values():
            control.reread_settings()
        if self.reloads:
            try:
                request(self._home)
            except OSError as error:
                log.warning("reload_refused", error=str(error))
