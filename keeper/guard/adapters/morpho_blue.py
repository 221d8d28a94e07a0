"""One market of Morpho Blue as the guard sees it: a position is one debt on one collateral.

    [venues.NAME] of kind morpho_blue, and the market's id ─▶ positions, past prices, repayments

Repaying needs no consent. Morpho refuses more than is owed, so all of a debt is repaid by its
shares. Sources: Morpho.sol 1.0.0, `repay` and `_isHealthy`.
"""

from collections.abc import Mapping, Sequence

from keeper.bridges.port import BridgeCall
from keeper.chain.port import BlockRef, Chain
from keeper.common.abi import calldata
from keeper.common.units import PPM
from keeper.guard.adapters.aave_v3 import past_of
from keeper.guard.position import NO_DEBT, Position, TokenPosition
from keeper.guard.volatility import Series
from keeper.venues.morpho_blue import calls
from keeper.venues.morpho_blue.section import MorphoSpec
from keeper.venues.port import outputs
from keeper.venues.tokens import Names, price_read

_REPAY = "repay((address,address,address,address,uint256),uint256,uint256,address,bytes)"


class MorphoMarket:
    """One market.

    Args:
        chain: where it is.
        what: the deployment.
        market: its id, 32 bytes.
    """

    def __init__(self, chain: Chain, what: MorphoSpec, market: bytes) -> None:
        self.chain, self._what, self._id = chain, what, market
        self._names = Names(chain)
        self._market: calls.MorphoMarketParams | None = None
        self._owed: dict[bytes, tuple[int, int]] = {}
        """Owner ─▶ what he owed when he was last looked at, and its shares."""

    async def _known(self, at: BlockRef) -> calls.MorphoMarketParams:
        if self._market is None:
            (found,) = await outputs(self.chain, [calls.params_read(self._what.blue, self._id)], at)
            made = calls.market_of(self._id, found) if found else None
            if made is None or not any(made.loan):
                raise ValueError(
                    f"0x{self._id.hex()} is no market of Morpho Blue at 0x{self._what.blue.hex()}"
                )
            await self._names.learn((made.loan, made.collateral), at)
            self._market = made
        return self._market

    async def _read(
        self, owners: Sequence[bytes], at: BlockRef
    ) -> tuple[calls.MorphoMarketParams, calls.Pool, list[calls.MorphoPosition]]:
        market = await self._known(at)
        reads = [
            *calls.state_reads(self._what.blue, market),
            *(calls.position_read(self._what.blue, self._id, owner) for owner in owners),
        ]
        state, price, *people = await outputs(self.chain, reads, at)
        if not any(price):
            raise ValueError(
                f"the oracle of market 0x{self._id.hex()} tells no price, so no health is known"
            )
        (rate,) = await outputs(self.chain, [calls.rate_read(market, state)], at)
        now_s = (await self.chain.head()).timestamp
        pool = calls.pool_of((state, price, rate), now_s)
        return market, pool, [calls.position_of(person) for person in people]

    async def healths(self, owners: Sequence[bytes], at: BlockRef) -> list[int]:
        """Return the health of each owner in ppm, `NO_DEBT` where nothing is owed.

        Raises:
            RemoteFault: the chain cannot be asked.
            ValueError: there is no such market.
        """
        market, pool, people = await self._read(owners, at)
        return [min(NO_DEBT, person.health_ppm(market, pool)) for person in people]

    async def position(self, owner: bytes, at: BlockRef, now_s: int) -> Position:
        """Return what an owner pledged and owes in this market.

        Raises:
            RemoteFault: the chain cannot be asked.
            ValueError: there is no such market.
        """
        market, pool, (one,) = await self._read([owner], at)
        (told,) = await outputs(self.chain, [price_read(self._what.oracle, market.loan)], at)
        dollars, owed = int.from_bytes(told[:32], "big"), pool.owed(one.shares)
        if not dollars:
            name = self._names.text(market.loan)
            raise ValueError(f"the oracle of the section has no price of {name}, which is owed")
        self._owed[owner] = owed, one.shares
        units = self._names.decimals(market.loan), self._names.decimals(market.collateral)
        price = pool.price * 10 ** units[1] * dollars // (calls.PRICE_SCALE * 10 ** units[0])
        debt = TokenPosition(market.loan, self._names.text(market.loan), units[0], owed, dollars)
        threshold = market.lltv * PPM // calls.WAD
        name = self._names.text(market.collateral)
        held = TokenPosition(market.collateral, name, units[1], one.collateral, price, threshold)
        return Position(
            owner, at, min(NO_DEBT, one.health_ppm(market, pool)), (debt,) if owed else (),
            (held,) if one.collateral else (), market.bonus_ppm,
        )  # fmt: skip

    async def past(self, tokens: Sequence[bytes], at: BlockRef) -> Mapping[bytes, Series]:
        """Return the past prices of those tokens that the section's oracle knows.

        Raises:
            RemoteFault: the chain cannot be asked.
        """
        return await past_of(self.chain, self._what.oracle, tokens, at)

    async def coin_price(self, at: BlockRef) -> int:
        """Return the price of the chain's coin in 10**-8 USD.

        Raises:
            RemoteFault: the chain cannot be asked.
        """
        (told,) = await outputs(self.chain, [price_read(self._what.oracle, self._what.coin)], at)
        return int.from_bytes(told[:32], "big")

    def repays(self, owner: bytes, token: bytes, amount: int) -> BridgeCall:
        """Return the call that repays an owner's debt, all of it where the amount covers it."""
        assert self._market is not None, "a position was read before"
        owed, shares = self._owed[owner]
        parts = (0, shares) if amount >= owed else (amount, 0)
        data = calldata(_REPAY, self._market.params, *parts, owner, b"")
        return BridgeCall(self.chain.id, self._what.blue, data)
