"""Compare the CPU time of threshold signing, gossip and route planning with a peer's, in one run.

signing   frost-secp256k1-tr (Rust)   commitments, shares and aggregation; see `_signing_peer.py`
gossip    go-libp2p                   messages of 1 kB among processes; see `_gossip_peer.py`
routes    Clarabel                    the best sale of one token over 4,000 pools of 120 tokens

`--part NAME` selects one. The first needs Rust's `cargo`, and the second needs Go.
"""

import sys
import time
import timeit
from collections.abc import Callable
from random import Random

from keeper.route.cfmm import market_of
from keeper.route.conic import solve_conic
from keeper.route.pools import ConstantProduct, Problem
from keeper.route.solve import solve
from scripts.benches._gossip_peer import gossip
from scripts.benches._signing_peer import signing
from tests.support.figures import at_least, at_most, figure, run_parts
from tests.support.peers.built_peer import MissingTool

POOLS, TOKENS = 4_000, 120


def cpu_s(work: Callable[[], object]) -> float:
    """Return the least CPU time of five calls."""
    return min(timeit.repeat(work, timer=time.process_time, number=1, repeat=5))


def routes() -> None:
    """Compare the planner's solver with a general one, on pools within 1 % of common prices."""
    rng = Random(1)
    prices, pools = [rng.uniform(0.1, 1) for _ in range(TOKENS)], []
    for _ in range(POOLS):
        (first, second), value = rng.sample(range(TOKENS), 2), rng.uniform(100, 1_000)
        reserves = value / prices[first], value / prices[second] * rng.uniform(0.99, 1.01)
        pools.append(ConstantProduct((first, second), reserves, 0.997))
    others = (0.0,) * (TOKENS - 1)
    problem = Problem((1.0, *others), (*others, 1_000.0), tuple(pools), ())
    own_s = cpu_s(lambda: solve(problem))
    peer_s = cpu_s(lambda: solve_conic(market_of(problem)))
    figure("routes.own", 1_000 * own_s, "ms")
    figure("routes.peer", 1_000 * peer_s, "ms")
    at_least("routes.speed_against_peer", peer_s / own_s, "x", 1)
    shortfall = 1 - solve(problem).value / solve_conic(market_of(problem)).value
    at_most("routes.output_below_peer", 1e6 * shortfall, "ppm", 1)


if __name__ == "__main__":
    try:
        run_parts(__doc__, {"signing": signing, "gossip": gossip, "routes": routes})
    except MissingTool as error:
        sys.exit(f"error: this benchmark {error}")
