"""An Aave v3 pool as the guard sees it: whole positions, what prices did, and calls.

    the pool's own word, what the owner uses, all prices ─▶ what he holds and owes there ─▶ Position
    getRoundData of the feeds behind the prices ─▶ past, 500 prices in one request

Which reserves there are is read again every ten minutes; the terms of those in use always are.
"""

from collections.abc import Mapping, Sequence
from typing import Protocol

from keeper.bridges.port import BridgeCall
from keeper.chain.port import BlockRef, Call, Chain
from keeper.common.abi import answers, calldata
from keeper.common.legs import LegKind
from keeper.common.units import symbol_text
from keeper.guard.position import Position, TokenPosition
from keeper.guard.volatility import Series
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3.reserves import read_reserves
from keeper.venues.port import outputs

TERMS_S = 600
ROUNDS = 500
"""Past prices that are read of a feed: days of a calm market, hours of a wild one."""
VARIABLE = 2
"""Aave's rate mode."""
_ADAPTED = ("BASE_TO_USD_AGGREGATOR()", "ASSET_TO_USD_AGGREGATOR()")
"""The feed behind Aave's adapters, which have no rounds of their own: of what a staked coin is made
of, and of a dollar whose price is capped (PriceCapAdapterBase and PriceCapAdapterStable)."""
_ROUND = ("uint80", "int256", "uint256", "uint256", "uint80")


class GuardedMarket(Protocol):
    """What the guard asks of a place where somebody borrows."""

    @property
    def chain(self) -> Chain:
        """Where it is."""
        ...

    async def healths(self, owners: Sequence[bytes], at: BlockRef) -> list[int]:
        """Return the health of each owner in ppm, `NO_DEBT` where nothing is owed."""
        ...

    async def position(self, owner: bytes, at: BlockRef, now_s: int) -> Position:
        """Return everything that an owner holds and owes at a block."""
        ...

    async def past(self, tokens: Sequence[bytes], at: BlockRef) -> Mapping[bytes, Series]:
        """Return what is known of the prices of tokens before a block."""
        ...

    async def coin_price(self, at: BlockRef) -> int:
        """Return the price of the chain's coin in 10**-8 USD."""
        ...

    def repays(self, owner: bytes, token: bytes, amount: int) -> BridgeCall:
        """Return the call that repays an owner's debt; more than is owed is not taken."""
        ...


class AaveMarket:
    """One Aave v3 pool.

    Args:
        chain: where it is.
        market: its contracts.
        tokens: (32-byte symbol, address) of reserves that the operator named.
        coin: symbol of the reserve that is priced as the chain's coin.
    """

    def __init__(
        self,
        chain: Chain,
        market: aave_v3.AaveDeployment,
        tokens: Sequence[tuple[bytes, bytes]],
        coin: bytes,
    ) -> None:
        self.chain, self._market, self._tokens, self._coin = chain, market, tokens, coin
        self._read_s = 0

    async def healths(self, owners: Sequence[bytes], at: BlockRef) -> list[int]:
        """Return the health of each owner in ppm, by the pool's own word.

        Raises:
            RemoteFault: the chain cannot be asked.
            ValueError: the contract is no Aave v3 pool.
        """
        reads = [aave_v3.account_data_read(self._market, owner) for owner in owners]
        found = await outputs(self.chain, reads, at)
        if b"" in found:
            raise ValueError(f"0x{self._market.pool.hex()} is no Aave v3 pool on chain {at.chain}")
        return [aave_v3.health_of(one) for one in found]

    async def position(self, owner: bytes, at: BlockRef, now_s: int) -> Position:
        """Return everything that an owner holds and owes at a block.

        Raises:
            RemoteFault: the chain cannot be asked.
            ValueError: the contracts are not those of an Aave v3 pool.
        """
        if now_s - self._read_s >= TERMS_S:
            self._market = await read_reserves(self.chain, self._market, self._tokens)
            self._read_s = now_s
        market = self._market
        reads = (
            aave_v3.account_data_read(market, owner),
            *aave_v3.use_reads(market, owner),
            *aave_v3.price_reads(market),
        )
        whole, used, mode, *told = await outputs(self.chain, reads, at)
        prices = aave_v3.prices_of(market, told)
        within = market.within(aave_v3.used_of(used).places)
        number, category, idle = aave_v3.mode_of(mode), None, 0
        more: tuple[Call, ...] = ()
        if number:
            more = *aave_v3.category_reads(market, number), aave_v3.idle_read(market, number)
        now = aave_v3.state_reads(within)
        reads = (*more, *now, *aave_v3.account_reads(within, owner))
        found = await outputs(self.chain, reads, at)
        if more:
            category = aave_v3.category_of(market, number, found[: len(more)])
            idle = aave_v3.number(found[len(more) - 1])
        cut = len(more) + len(now)
        market = aave_v3.state_of(within, found[len(more) : cut], now_s)
        legs = aave_v3.legs_of(market, found[cut:])
        terms = aave_v3.terms_of(market, legs, category)
        parts: dict[LegKind, list[tuple[TokenPosition, int]]] = {kind: [] for kind in LegKind}
        for leg in legs:
            one, (threshold, bonus) = market.reserve(leg.market), terms.get(leg.market, (0, 0))
            if leg.kind is LegKind.DEBT:
                threshold = 0
            name, price = symbol_text(one.asset), prices[one.asset]
            shut = "" if one.shut == aave_v3.GRACE else one.shut
            part = TokenPosition(one.token, name, one.decimals, leg.size, price, threshold, shut)
            parts[leg.kind].append((part, bonus))
        for rows in parts.values():
            rows.sort(key=lambda row: -row[0].value)
        debts = tuple(part for part, _ in parts[LegKind.DEBT])
        held = [row for row in parts[LegKind.COLLATERAL] if row[0].threshold_ppm]
        penalty = held[0][1] if held else 0
        collaterals = tuple(part for part, _ in held)
        first_out = tuple(
            symbol_text(leg.market)
            for leg in legs
            if leg.kind is LegKind.COLLATERAL
            and not aave_v3.backs(market.reserve(leg.market), category, idle)
        )
        health = aave_v3.health_of(whole)
        return Position(owner, at, health, debts, collaterals, penalty, first_out)

    async def coin_price(self, at: BlockRef) -> int:
        """Return the price of the chain's coin in 10**-8 USD; 0 if no reserve is it.

        Raises:
            RemoteFault: the chain cannot be asked.
            ValueError: the contracts are not those of an Aave v3 pool.
        """
        if not self._market.reserves:
            self._market = await read_reserves(self.chain, self._market, self._tokens)
        told = await outputs(self.chain, aave_v3.price_reads(self._market), at)
        return aave_v3.prices_of(self._market, told).get(self._coin, 0)

    async def past(self, tokens: Sequence[bytes], at: BlockRef) -> Mapping[bytes, Series]:
        """Return what the feeds behind tokens published last; nothing of a source without rounds.

        Raises:
            RemoteFault: the chain cannot be asked.
        """
        return await past_of(self.chain, self._market.oracle, tokens, at)

    def repays(self, owner: bytes, token: bytes, amount: int) -> BridgeCall:
        """Return the call that repays an owner's debt; more than is owed is not taken."""
        name = "repay(address,uint256,uint256,address)"
        data = calldata(name, token, amount, VARIABLE, owner)
        return BridgeCall(self.chain.id, self._market.pool, data)


async def past_of(
    chain: Chain, oracle: bytes, tokens: Sequence[bytes], at: BlockRef
) -> Mapping[bytes, Series]:
    """Return what the feeds behind an AaveOracle's prices published last, in units of their own.

    Raises:
        RemoteFault: the chain cannot be asked.
    """
    reads = [aave_v3.source_read(oracle, token) for token in tokens]
    sources = [output[12:32] for output in await outputs(chain, reads, at)]
    asks = [Call(source, calldata(name)) for source in sources for name in _ADAPTED]
    told = iter(await outputs(chain, asks, at))
    behind = [[next(told)[12:32] for _ in _ADAPTED] for _ in sources]
    sources = [
        next(filter(any, feeds), source) for source, feeds in zip(sources, behind, strict=True)
    ]
    newest = await outputs(
        chain, [Call(source, calldata("latestRoundData()")) for source in sources], at
    )
    found = {}
    for token, source, last in zip(tokens, sources, newest, strict=True):
        if len(last) < 160:
            continue
        number = answers(_ROUND, last)[0]
        first = max(number - ROUNDS, number >> 64 << 64)
        reads = [
            Call(source, calldata("getRoundData(uint80)", block))
            for block in range(first + 1, number)
        ]
        rows = [*await outputs(chain, reads, at), last]
        known = [answers(_ROUND, row) for row in rows if len(row) >= 160]
        found[token] = tuple(sorted({int(row[3]): int(row[1]) for row in known if row[3]}.items()))
    return found
