"""A crash of the host restarts it and does not stop the keeper."""

from collections.abc import Iterator
from typing import Any

import pytest
import trio

from keeper.common.errors import LocalError
from p2p.transport.host import Libp2pNetwork


class CrashingHost(Libp2pNetwork):
    """A host whose runs raise the given errors, after which it keeps running."""

    def __init__(self, *ends: Exception) -> None:
        super().__init__(bytes(32), "/ip4/127.0.0.1/tcp/0")
        self.ends: Iterator[Exception] = iter(ends)
        self.lives = trio.Event()

    async def _run_once(self, task_status: Any) -> None:
        end = next(self.ends, None)
        if isinstance(end, LocalError):  # before it listens
            raise end
        task_status.started(())
        if end is not None:
            raise ExceptionGroup("in a task", [end])
        self.lives.set()
        await trio.sleep_forever()


async def test_a_port_that_is_not_free_again_yet_is_tried_again(autojump_clock: object) -> None:
    host = CrashingHost(RuntimeError("the library"), LocalError("in use"), LocalError("in use"))
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            await nursery.start(host.run)
            await host.lives.wait()
            nursery.cancel_scope.cancel()


async def test_a_failed_first_start_raises() -> None:
    with pytest.raises(LocalError, match="in use"):
        await CrashingHost(LocalError("in use")).run()
