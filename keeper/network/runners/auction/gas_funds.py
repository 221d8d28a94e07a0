"""Leave out the bids whose gas this keeper cannot pay, because it would be slashed for a win.

The balances are read at the start, and then only while there is something to bid for. No bid waits
for a reading. An unknown balance restricts nothing, so that a failed read stops no liquidation.
"""

from collections.abc import Iterable, Mapping

import trio

from keeper.chain.port import Chain
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.units import ChainId, ppm_ceil
from keeper.network.runners.auction.bidder import DesiredBid
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import LIQUIDATION_PROFILE, ORDER_FILL_PROFILE
from keeper.transactions.request import SenderRole
from policies import api

READ_S = 30.0
"""The least time between two readings of a chain. An account can stay near liquidation for days."""
MARGIN_PPM = 1_500_000
"""A gas limit is a quarter above the gas used, and the fee can rise until the award."""
_ROLES = (LIQUIDATION_PROFILE.role, ORDER_FILL_PROFILE.role)


class BidderGas:
    """The native token balances of the accounts that execute awards and deliver orders."""

    def __init__(self, chains: Mapping[ChainId, Chain], executor: Executor) -> None:
        self._chains, self._executor = chains, executor
        self._balances: dict[tuple[int, SenderRole], int] = {}
        self._wanted = trio.Event()
        self.reads = FailedAttempts("read of the gas for bids")

    def refresh_soon(self) -> None:
        """Have the balances read again, unless they are recent."""
        self._wanted.set()
        self._wanted = trio.Event()

    async def run(self) -> None:
        """Read the balances until cancelled."""
        async with trio.open_nursery() as nursery:
            for chain in self._chains:
                nursery.start_soon(self._follow, chain)

    async def _follow(self, chain: ChainId) -> None:
        accounts = {(chain, r): at for r in _ROLES if (at := self._executor.address(chain, r))}
        while accounts:
            with self.reads.attempt(chain):
                balances = await self._chains[chain].balances(list(accounts.values()))
                self._balances.update(zip(accounts, balances, strict=True))
            await trio.sleep(READ_S)
            await self._wanted.wait()

    def unaffordable(self, bids: Iterable[DesiredBid], gas: Iterable[api.Gas]) -> list[DesiredBid]:
        """Return the bids for which no gas is left after the more profitable ones."""
        prices, left = {row.chain: row.price_wei for row in gas}, dict(self._balances)
        left_out = []
        for bid in sorted(bids, key=lambda bid: (bid.standing, -bid.profit)):
            payer = bid.chain, (ORDER_FILL_PROFILE if bid.payee else LIQUIDATION_PROFILE).role
            if payer in left:
                cost = ppm_ceil(bid.gas_units * prices.get(bid.chain, 1), MARGIN_PPM)
                if cost > left[payer]:
                    left_out.append(bid)
                else:
                    left[payer] -= cost
        return left_out
