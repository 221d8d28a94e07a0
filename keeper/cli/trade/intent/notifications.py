"""Send a blocking command's notifications through the keeper's notifier, which retries them."""

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager

import trio
import typer

from keeper.cli.common.loop import run_async, running_command
from keeper.common.errors import ConfigError
from keeper.common.metrics import Metrics
from keeper.node.monitoring.alerts import Urgency
from keeper.settings.sections import Notify

FLUSH_S = 60
"""The time for which a command that has ended still tries to deliver its messages."""


@contextmanager
def notifications(urls: Sequence[str]) -> Iterator[Callable[[str, str], None] | None]:
    """Yield a function that queues a title and a body, or None without receivers.

    Raises:
        ConfigError: a URL is not supported.
    """
    if not urls:
        yield None
        return
    # The notifier imports a whole node.
    from keeper.node.monitoring.notifier import Notifier, receiver_name, receivers_of

    for url in urls:
        try:
            receivers_of((url,))
        except ConfigError as error:
            what = f"cannot notify {receiver_name(url)}"
            raise ConfigError(what, where="--notify", remedy=error.remedy) from None
    notifier = Notifier(Notify(urls=tuple(urls)), Metrics())
    started, ended = Future[trio.lowlevel.TrioToken](), trio.Event()

    async def serve() -> None:
        running_command.get().nursery.start_soon(notifier.run)
        started.set_result(trio.lowlevel.current_trio_token())
        await ended.wait()
        with trio.move_on_after(FLUSH_S):
            while notifier.queued:  # noqa: ASYNC110 only the end of a command waits for this
                await trio.sleep(0.1)

    thread = threading.Thread(target=run_async, args=(serve,), daemon=True)
    thread.start()
    token = started.result()
    try:
        yield lambda title, body: token.run_sync_soon(notifier.announce, title, body, Urgency.ACT)
    finally:
        token.run_sync_soon(ended.set)
        thread.join()
        if notifier.queued:
            typer.echo(f"warning: undelivered notifications: {notifier.queued}", err=True)
