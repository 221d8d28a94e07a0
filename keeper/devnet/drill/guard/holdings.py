"""Read what the owner and the keeper hold on the forks, to measure what the rescues cost.

A rescue only moves value between a wallet, a bridge and a loan. Whatever is missing afterwards, at
unchanged prices, went to fees and slippage.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import floor

from keeper.common.units import ChainId
from keeper.devnet.drill.guard.crash import Crash
from keeper.devnet.drill.guard.fork import KeylessFork
from keeper.devnet.drill.guard.prices import symbol_of
from keeper.venues.loans.liquidation_price import price_group
from keeper.venues.loans.position import Position, TokenPosition

ChainToken = tuple[ChainId, bytes]
Units = Counter[ChainToken]


@dataclass(frozen=True, slots=True)
class WatchedBalance:
    """A holder's balance of `token`, which is `asset` itself, its aToken or a vault's shares."""

    chain: ChainId
    holder: bytes
    token: bytes
    asset: bytes
    is_vault: bool = False


@dataclass(slots=True)
class ForkHoldings:
    """The balances that a rescue can change, and each asset with its price before the crash."""

    forks: Mapping[ChainId, KeylessFork]
    balances: set[WatchedBalance]
    assets: dict[ChainToken, TokenPosition] = field(default_factory=dict)

    async def load_assets(
        self, positions: Iterable[Position], oracles: Mapping[ChainId, Iterable[bytes]]
    ) -> None:
        """Price each asset by its loan, by an oracle, or like an asset with the same symbol."""
        for position in positions:
            for part in (*position.debts, *position.collaterals):
                self.assets[position.chain, part.token] = part
        by_symbol = {asset.symbol: asset.price for asset in self.assets.values()}
        for chain, token in {(one.chain, one.asset) for one in self.balances} - self.assets.keys():
            fork, symbol = self.forks[chain], await symbol_of(self.forks[chain], token)
            for oracle in oracles.get(chain, ()):
                if not by_symbol.get(symbol):
                    by_symbol[symbol] = await fork.number(oracle, "getAssetPrice(address)", token)
            decimals = await fork.number(token, "decimals()")
            self.assets[chain, token] = TokenPosition(token, symbol, decimals, 0, 0)
        for key, asset in self.assets.items():
            dollar = 0 if price_group(asset.symbol) else 10**8
            price = asset.price or by_symbol.get(asset.symbol) or dollar
            self.assets[key] = replace(asset, price=price)

    async def read(self, positions: Sequence[Position]) -> Units:
        """Return the units of each asset in the wallets and as collateral, less the debts."""
        units = Units()
        for one in self.balances:
            number = self.forks[one.chain].number
            held = await number(one.token, "balanceOf(address)", one.holder)
            if one.is_vault:
                held = await number(one.token, "convertToAssets(uint256)", held)
            units[one.chain, one.asset] += held
        for position in positions:
            for sign, parts in ((1, position.collaterals), (-1, position.debts)):
                units.update({(position.chain, part.token): sign * part.amount for part in parts})
        return units

    def value(self, units: Units, crash: Crash, fall_ppm: int) -> int:
        """Return the µUSD that some units are worth at a point of the crash."""
        return sum(
            floor(asset.value_of(units[key]) * crash.factor(asset.symbol, fall_ppm))
            for key, asset in self.assets.items()
        )
