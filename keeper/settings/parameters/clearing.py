"""Parameters for clearing one margin account across chains.

Clearing grants credits, releases withdrawals, and transfers realised profit and loss between
accounts. Fields that end in `_blocks` are in seconds, except on networks of the first release,
whose contracts count blocks.
"""

from dataclasses import dataclass

from keeper.common.storage.codec import OmitDefault
from keeper.common.units import PPM, ChainId

DEFAULT_DEPTH_UUSD = 10**9 * PPM
"""The depth of a market without a row: a price impact of 1 bp for each $100,000."""


@dataclass(frozen=True, slots=True)
class MarketDepth:
    """The depth of one venue's market, which sets the price impact of its quotes.

    Args:
        chain: that of the venue.
        market: the market's symbol.
        depth: µUSD that one side would have to trade in a minute to move its price by 100 %.
    """

    chain: ChainId
    market: bytes
    depth: int


@dataclass(frozen=True, slots=True)
class ClearingParameters:
    """Parameters for clearing one margin account across chains (docs/explanation/clearing.md).

    Args:
        settlement_assets: assets that count as one dollar in transfers, in order of preference.
        credit_blocks, release_blocks, transfer_blocks: the time until a decision expires.
        netting_ticks: realised PnL is netted over this many ticks before it is transferred.
        transfer_minimum: µUSD; a smaller amount is carried forward.
        credits_per_hour, releases_per_hour, transfers_per_hour, others_per_hour: the rates that
            size each chain's queues (capacity.py).
        borrowing_kink_ppm: the utilization of a pool above which its borrowing rate rises steeply.
        borrowing_kink_rate_ppm, borrowing_max_rate_ppm: the yearly rate on a position's notional at
            that utilization, and at 100 %.
        borrowing_period_s: the time between two collections of the borrowing fee.
        depths: the markets whose depth is not $1,000,000,000. A new row may have any lower one.
    """

    settlement_assets: tuple[bytes, ...]
    credit_blocks: int
    release_blocks: int
    transfer_blocks: int
    netting_ticks: int
    transfer_minimum: int
    # The defaults are not encoded, so a released network has them too. They must never change.
    credits_per_hour: OmitDefault[int] = 21_600
    releases_per_hour: OmitDefault[int] = 21_600
    transfers_per_hour: OmitDefault[int] = 72_000
    others_per_hour: OmitDefault[int] = 3_600
    borrowing_kink_ppm: OmitDefault[int] = 800_000
    borrowing_kink_rate_ppm: OmitDefault[int] = 120_000
    borrowing_max_rate_ppm: OmitDefault[int] = 600_000
    borrowing_period_s: OmitDefault[int] = 3_600
    depths: OmitDefault[tuple[MarketDepth, ...]] = ()

    def depth_uusd(self, chain: ChainId, market: bytes) -> int:
        """Return the depth of a venue's market."""
        rows = (row for row in self.depths if (row.chain, row.market) == (chain, market))
        return next((row.depth for row in rows), DEFAULT_DEPTH_UUSD)
