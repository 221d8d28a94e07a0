"""Run seeded lives, each in a copy of this process."""

import gc
import select
from collections.abc import Callable, Iterator
from multiprocessing import get_context
from multiprocessing.connection import Connection
from typing import Any

KILLED = "Recovery: the life's process was killed"


def _send[T](live: Callable[[int], T], seed: int, parent: Connection) -> None:
    # A life makes many short-lived objects, and the collector would visit every module's each time.
    gc.freeze()
    gc.set_threshold(100_000)
    parent.send(live(seed))


def run_lives[T](
    seeds: list[int], workers: int, live: Callable[[int], T], failed: Callable[[int, list[str]], T]
) -> Iterator[T]:
    """Yield the outcomes as they come. `failed` makes one from a seed and its violations."""
    context, running = get_context("fork"), dict[Any, tuple[int, Any]]()
    while seeds or running:
        while seeds and len(running) < workers:
            seed, (here, there) = seeds.pop(0), context.Pipe()
            running[here] = seed, context.Process(target=_send, args=(live, seed, there))
            running[here][1].start()
            there.close()
        for here in select.select(list(running), [], [])[0]:
            seed, process = running.pop(here)
            try:
                yield here.recv()
            except EOFError:
                yield failed(seed, [KILLED])
            process.join()
