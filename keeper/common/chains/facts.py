"""The block time and the gas prices of each built-in chain.

The calm fee is the price of gas on an ordinary day. The crash fee is the price at which a keeper
must still be able to act, so gas advice and readiness use it. Short spikes can exceed it.

Sources:
    Block times are those of the npm package viem 2.58.
    The calm fees of Base and Arbitrum One are their minimum base fees (docs.base.org, "Network
    Fees"; ArbOS 51).
    The crash fees of Ethereum, Base and Arbitrum One are about twice the median gas prices at the
    peak of 31 January 2026: 27.35, 2.49 and 2.12 gwei (blog.arbitrum.io, "Predictability at Peak
    Demand").
    All other fees and all tips are assumptions of the right order of magnitude.
"""

from dataclasses import dataclass
from math import ceil

GWEI = 10**9
_MWEI = 10**6
UNLISTED_CRASH_FACTOR = 20
"""The crash fee of a chain that is not listed, as a multiple of its current fee."""
ENDPOINT_FEE_CAP = 10**18
"""The default of `rpc.txfeecap` in geth and bor, in wei. It applies to the whole gas limit."""


@dataclass(frozen=True, slots=True)
class ChainTraits:
    """The keeper's assumptions about a chain. Fees are in wei per gas.

    Args:
        block_ms: the usual time between two blocks.
        calm_fee: the base fee on an ordinary day.
        calm_tip: the median tip on an ordinary day.
        crash_fee: the base fee plus the tip in a crash.
        on_demand: the chain often makes no block because it has no transaction.
    """

    block_ms: int
    calm_fee: int
    calm_tip: int
    crash_fee: int
    on_demand: bool = False

    @property
    def block_s(self) -> float:
        """The usual time between two blocks."""
        return self.block_ms / 1000

    def blocks_in(self, seconds: float) -> int:
        """Return how many blocks cover a duration, rounded up."""
        return ceil(seconds * 1000 / self.block_ms)


ETHEREUM = ChainTraits(12_000, GWEI // 2, 50 * _MWEI, 60 * GWEI)
BASE = ChainTraits(200, 5 * _MWEI, _MWEI, 5 * GWEI)
ARBITRUM = ChainTraits(250, 20 * _MWEI, 0, 5 * GWEI)
FACTS: dict[int, ChainTraits] = {
    1: ETHEREUM,
    10: ChainTraits(2_000, _MWEI, _MWEI, 2 * GWEI),  # OP Mainnet
    56: ChainTraits(750, 0, 50 * _MWEI, 5 * GWEI),  # BNB Smart Chain
    100: ChainTraits(5_000, _MWEI, _MWEI, 50 * GWEI),  # Gnosis
    137: ChainTraits(2_000, 100 * GWEI, 30 * GWEI, 2_000 * GWEI),  # Polygon
    8453: BASE,
    9745: ChainTraits(1_000, _MWEI, _MWEI, 50 * GWEI),  # Plasma
    42161: ARBITRUM,
    43114: ChainTraits(1_700, 100 * _MWEI, _MWEI, 100 * GWEI),  # Avalanche
    59144: ChainTraits(2_000, 7, 50 * _MWEI, 5 * GWEI, on_demand=True),  # Linea
}
"""By chain id."""
MAIN_NETWORK_OF = {11_155_111: 1, 560_048: 1, 11_155_420: 10, 84_532: 8453, 421_614: 42_161}
"""The testnets that make blocks as fast as a listed chain."""
BEACON_CHAINS = frozenset({1, 560_048, 11_155_111})
"""The public chains whose finality the light client can verify: Ethereum, Hoodi and Sepolia."""
ASSUMED_DOLLARS = {
    "ETH": 3_000, "BNB": 1_500, "AVAX": 100, "HYPE": 100, "CELO": 3, "MNT": 3, "POL": 1, "S": 1,
    "XPL": 1, "xDAI": 1,
}  # fmt: skip
"""The assumed price of each native token while no market reports one, as on a chain with funds
only. A price that is far too high makes a rescue seem to cost more than a liquidation."""


def crash_fee(chain: int, current_fee: int) -> int:
    """Return the wei per gas that an account must be able to pay; never below the current fee."""
    facts = FACTS.get(chain)
    return max(facts.crash_fee, current_fee) if facts else UNLISTED_CRASH_FACTOR * current_fee


def crash_refusal(chain: int, gas_limit: int, current_fee: int) -> str:
    """Return why endpoints would refuse a transaction in a crash, or ""."""
    fee, highest = crash_fee(chain, current_fee), ENDPOINT_FEE_CAP // gas_limit
    if fee <= highest:
        return ""
    return (
        f"the default rpc.txfeecap allows it {highest // GWEI:,} gwei, and a crash's fee is"
        f" {ceil(fee / GWEI):,} gwei"
    )
