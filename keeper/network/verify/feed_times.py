"""Find the markets whose feeds do not report when they observed a price.

Such a feed repeats `updatedAt` as `startedAt`. The order delay then counts from a round's
publication, and a trader may know the price of its order.
"""

from keeper.chain.rpc import Rpc
from keeper.contracts.releases import release_of
from keeper.network.deploy.block_timing import ROUND_TYPES

CHECKED_ROUNDS = 3
"""One round can have equal times by chance."""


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
    return release_of("DevFeed", bytes.fromhex(code[2:])) is None
