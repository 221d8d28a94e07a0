"""Print the seconds in which a devnet settles a fall of 12 %: `python _devnet_fall.py TRADERS`.

It uses only what release 0.3.0 has too, so that the same file measures both.
"""

import sys
import tempfile
import time
from pathlib import Path

import trio

from keeper.devnet.feeds import publishing_prices
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios import liquidation
from keeper.devnet.traders import TraderActions, make_traders

CACHE = Path.home() / ".cache" / "flowkeeper"


async def settled_s(traders: int) -> float:
    """Return the time from the fall until no keeper has open work. Every assertion must hold."""
    began, steps = time.monotonic(), dict[str, float]()

    def announce(text: str) -> None:
        steps[text] = time.monotonic()
        sys.stderr.write(f"{steps[text] - began:6.0f} s  {text}\n")

    options = liquidation.Options(traders=traders, kill=False)
    with tempfile.TemporaryDirectory() as folder:
        async with (
            run_cluster(
                Path(folder), CACHE, keepers=4, chains=2, announce=announce, accounts=traders + 20
            ) as cluster,
            publishing_prices(cluster) as (feeds, _),
        ):
            await cluster.wait("a sealed view", liquidation.all_sealed, 60)
            price = feeds.prices[liquidation.MARKET]
            actions = TraderActions(cluster, make_traders(cluster, options.seed, traders, price))
            await liquidation.take_positions(cluster, actions, actions, options, announce)
            await liquidation.wait_until_idle(cluster, "the opening fees", options.timeout_s(60))
            report = await liquidation.fall_and_clear(cluster, actions, feeds, options, announce)
    if not report["ok"]:
        raise SystemExit("the run's report does not hold: " + "; ".join(report["failed"]))
    moved, done = (
        next(at for text, at in steps.items() if words in text)
        for words in ("moves by", "close and withdraw")
    )
    return done - moved


if __name__ == "__main__":
    sys.stdout.write(f"{trio.run(settled_s, int(sys.argv[1]))}\n")
