"""Compute how many fills a keeper can have mined within a request's window. No I/O.

A sender has at most `MAX_IN_FLIGHT` unmined transactions, so the fills are sent in batches.
"""

import math

from keeper.common.chains.facts import ETHEREUM, FACTS
from keeper.common.units import ChainId
from keeper.network.runners.standby.loan_chain import POLL_S
from keeper.transactions.lifecycle import MAX_IN_FLIGHT

FIRST_TRIPS = 5
"""Round trips of the first batch: a poll's two calls, the head, the preflight and the broadcast."""
BATCH_TRIPS, BATCH_WAIT_S = 8, 1.0
"""A further batch needs three heads, the receipts, the preflight and the broadcast. The other two
round trips and the wait allow for a sender's round that began before the block."""
MIN_BLOCK_S = 2.0
"""Faster blocks count with this time, because a sender may poll for them only this often."""
MIN_BATCH_S = 4.0
"""The least time to simulate, send and mine a batch, however fast the endpoints and blocks are."""
CRASH_SLOWDOWN, MIN_CRASH_LATENCY_S = 1.5, 0.5
"""The assumed latency in a crash: this multiple of the measured one, and at least this long."""


def max_fills(chain: ChainId, window_s: int, latency_s: float) -> int:
    """Return the fills that are mined in a window at a latency. Unknown chains count as slow."""
    block_s = max(FACTS.get(chain, ETHEREUM).block_s, MIN_BLOCK_S)
    left_s = window_s - (POLL_S + FIRST_TRIPS * latency_s + block_s)
    if left_s < 0:
        return 0
    batch_blocks = math.ceil(max(BATCH_TRIPS * latency_s + BATCH_WAIT_S, MIN_BATCH_S) / block_s)
    return MAX_IN_FLIGHT * (1 + int(left_s // (batch_blocks * block_s)))


def max_duties(chain: ChainId, window_s: int, latency_s: float = 0.0) -> int:
    """Return the duties that a keeper with this measured latency could fill in a crash."""
    return max_fills(chain, window_s, max(CRASH_SLOWDOWN * latency_s, MIN_CRASH_LATENCY_S))
