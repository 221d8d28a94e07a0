"""Measure the time from `keeper init` to the first decision, on a chain with real Aave."""

import tempfile
import time
from pathlib import Path

import trio

from keeper.devnet.chains import ensure_anvil
from scripts.benches._figure import at_most, figure
from tests.support.anvil import CACHE
from tests.support.new_liquidator import lines, newcomer

MAX_S = 120


async def measure(home: Path) -> None:
    """Type the manual's lines after the setup, and print what each takes."""
    _, init, add, _ = lines()
    async with newcomer(ensure_anvil(CACHE), home) as user:
        began = last = time.monotonic()
        for name, work in (
            ("init", lambda: user.types(user.init(init))),
            ("venue_add", lambda: user.types(add)),
            ("run_to_decision", user.decides),
        ):
            await work()
            now = time.monotonic()
            figure(f"newcomer.{name}", now - last, "s")
            last = now
        at_most("newcomer.first_decision", last - began, "s", MAX_S)
        figure("newcomer.commands", len(lines()), "lines")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        trio.run(measure, Path(folder))
