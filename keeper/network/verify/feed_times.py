"""Compare the recent rounds of a market's feed with what the plan and the venue assume.

An *untimed* feed repeats `updatedAt` as `startedAt`. The order delay then counts from a round's
publication, and a trader may know the price of its order.
"""

from collections.abc import Sequence
from itertools import pairwise

from keeper.chain.rpc import Rpc
from keeper.common.units import PPM
from keeper.contracts.releases import is_released
from keeper.network.deploy.block_timing import ROUND_TYPES
from keeper.network.deploy.network_plan import MarketPlan

CHECKED_ROUNDS = 3
"""One round can have equal times by chance."""
COMPARED_ROUNDS, LATE_S = 12, 120
"""The rounds that show a heartbeat and a threshold, and how late a heartbeat's round can be."""


async def is_untimed(rpc: Rpc, feed: bytes) -> bool:
    """Return whether none of a feed's last `CHECKED_ROUNDS` was observed before its publication.

    The devnet's feed is exempt, because it does observe and publish a price at once.
    """
    from keeper.chain.trio_web3 import call_getter, plain_web3  # web3 is slow to import

    w3 = plain_web3(rpc)
    latest = await call_getter(w3, feed, "latestRoundData", *ROUND_TYPES)
    if latest is None or (newest := latest[0]) < CHECKED_ROUNDS:
        return False
    for round_id in range(newest, newest - CHECKED_ROUNDS, -1):
        arguments = [("uint80", round_id)]
        answer = await call_getter(w3, feed, "getRoundData", *ROUND_TYPES, arguments=arguments)
        _, _, started, updated, _ = answer or (0,) * len(ROUND_TYPES)
        if not 0 < updated <= started:
            return False
    code = await rpc.call("eth_getCode", ["0x" + feed.hex(), "latest"])
    return not is_released("DevFeed", bytes.fromhex(code[2:]))


async def recent_rounds(rpc: Rpc, feed: bytes) -> list[tuple[int, int]]:
    """Return the time and the answer of up to `COMPARED_ROUNDS` of a feed, the newest first."""
    from keeper.chain.trio_web3 import call_getter, plain_web3  # web3 is slow to import

    w3, rounds = plain_web3(rpc), list[tuple[int, int]]()
    found = await call_getter(w3, feed, "latestRoundData", *ROUND_TYPES)
    while found and found[0] and found[1] > 0 and len(rounds) < COMPARED_ROUNDS:
        round_id, answer, _, updated, _ = found
        rounds.append((updated, answer))
        before = [("uint80", round_id - 1)]
        found = await call_getter(w3, feed, "getRoundData", *ROUND_TYPES, arguments=before)
    return rounds


def contradiction(market: MarketPlan, rounds: Sequence[tuple[int, int]]) -> str:
    """Return how a feed's rounds contradict its heartbeat or threshold in the plan, or ""."""
    steps = [
        (new[0] - old[0], abs(new[1] - old[1]) * PPM // old[1]) for new, old in pairwise(rounds)
    ]
    longest_s = max((pause_s for pause_s, _ in steps), default=0)
    if longest_s > market.heartbeat_s + LATE_S:
        return f"it paused for {longest_s:,} s, but heartbeat_s is {market.heartbeat_s:,}"
    # A round before its heartbeat follows a move by at least the feed's true threshold.
    moves = [move_ppm for pause_s, move_ppm in steps if pause_s < longest_s - LATE_S]
    if len(moves) >= COMPARED_ROUNDS // 2 and min(moves) > 2 * market.threshold_ppm:
        least = f"{min(moves):,} ppm"
        return f"it publishes moves from {least}, but threshold_ppm is {market.threshold_ppm:,}"
    return ""
