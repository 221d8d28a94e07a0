"""The keeper's own funds, the lanes between them, and the owner's order, as means to lower a debt.

    balances at the heads, lanes' terms, the order ─▶ Ready(means, how to send it)

Funds are those of the settlement lane's account, so that no liquidation spends what was brought for
a rescue. What a lane costs has in it what may be lost on the way (`keeper.route.risk`).
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace

import structlog

from keeper.bridges.port import (
    Bridge,
    BridgeCall,
    BridgeRead,
    CallingBridge,
    Crossing,
    LaneTerms,
    brings,
    lane_of,
)
from keeper.bridges.reader import read_all, read_heads, read_terms
from keeper.chain.port import BlockRef, Call, Chain
from keeper.common.abi import address, answers, balance_of, calldata
from keeper.common.units import PPM, ChainId, ceil_div, symbol_text
from keeper.guard.adapters.aave_v3 import GuardedMarket
from keeper.guard.decision import FundingSource, RescueMethod
from keeper.guard.position import Position, TokenPosition
from keeper.guard.rescue import GuardedAccount
from keeper.guard.unwind_order import SignedOrder, permit_call, unwind_call
from keeper.route.risk import failure_ppm
from keeper.venues.port import outputs

log = structlog.get_logger(__name__)

REPAY_GAS, BRING_GAS, UNWIND_GAS = 250_000, 700_000, 700_000
"""Approvals and the delivery included; measured 141,000 for repaying and 520,000 for unwinding."""
MICRO_PER_WEI = 10**20
"""wei · price (10**-8 USD) per µUSD."""
UNPRICED = 3_000 * 10**8
"""What a coin counts as while no price of any is known."""
LEAST_S, BLOCKS = 2, 2
"""Until a rescue on the position's own chain works: an approval or a permit, then the call."""
PAST_BLOCKS, MOST_BLOCK_S = 100, 15
"""By which the time of a block is told, and the longest that is believed: chains may have stood."""
SLIP_PPM = 3_000
"""What selling costs besides the pool's fee, until the executor has tried it."""
FEES = (100, 500, 3_000, 10_000)
"""Fees of Uniswap v3 pools, ppm."""


@dataclass(frozen=True, slots=True)
class GasPrices:
    """What transactions cost: gas prices in wei, and coins in 10**-8 USD.

    A coin without a known price, or with one of 0, counts as the dearest of the others.
    """

    prices: Mapping[ChainId, int]
    coins: Mapping[ChainId, int]

    def gas(self, chain: ChainId, gas: int) -> int:
        """Return what gas costs in µUSD, rounded up."""
        return self.coin(chain, gas * self.prices.get(chain, 0))

    def coin(self, chain: ChainId, wei: int) -> int:
        """Return what an amount of coin is worth in µUSD, rounded up."""
        return ceil_div(wei * self._price(chain), MICRO_PER_WEI)

    def wei(self, chain: ChainId, value: int) -> int:
        """Return how much coin a value in µUSD is, rounded down."""
        return value * MICRO_PER_WEI // self._price(chain)

    def _price(self, chain: ChainId) -> int:
        return self.coins.get(chain) or max(self.coins.values(), default=0) or UNPRICED


@dataclass(frozen=True, slots=True)
class PreparedSource:
    """A means, and what makes its transactions for an amount of debt in µUSD.

    Args:
        means: as it is judged.
        sends: makes them.
        place: (chain, token) of the funds that leave for it; None: nothing of the keeper's.
        bridge, crossing, works: of funds that come over a lane; see `Rescue`.
    """

    means: FundingSource
    sends: Callable[[int], Awaitable[tuple[BridgeCall, ...]]]
    place: tuple[ChainId, bytes] | None = None
    bridge: bytes = b""
    crossing: Crossing | None = None
    works: bool = False

    @property
    def leaves(self) -> tuple[bytes, ChainId] | None:
        """Over which bridge funds leave which chain, if they do."""
        return None if self.crossing is None else (self.bridge, self.crossing.origin)


class GuardFunding:
    """The funds of one keeper, and how they reach a position.

    Args:
        chains: those it may use.
        bridges: those that are configured.
        account: address that holds the funds, on every chain.
    """

    def __init__(
        self, chains: Mapping[ChainId, Chain], bridges: Sequence[Bridge], account: bytes
    ) -> None:
        self._chains, self.account = chains, account
        self._soon: dict[ChainId, int] = {}
        """Chain ─▶ seconds until a rescue on it works."""
        self._lanes = [
            (bridge, crossing)
            for bridge in bridges
            for crossing in bridge.crossings()
            if {crossing.origin, crossing.destination} <= set(chains)
        ]

    async def means(
        self,
        ward: GuardedAccount,
        position: Position,
        market: GuardedMarket,
        order: SignedOrder | None,
        router: bytes,
        costs: GasPrices,
        promised: Mapping[tuple[ChainId, bytes], int],
    ) -> list[PreparedSource]:
        """Return everything that could lower the position's debts now.

        Args:
            ward: whose.
            position: as it is.
            market: where.
            order: the owner's, to unwind.
            router: of Uniswap v3 on that chain, or empty.
            costs: what gas and coins cost.
            promised: µUSD by (chain, token) that are about to leave.

        Raises:
            RemoteFault: the position's chain cannot be asked.
            ValueError: a contract answers something else than its ABI says.
        """
        if market.chain.id not in self._soon:
            self._soon[market.chain.id] = await _soon_of(market.chain)
        found = await self._here(position, market, costs, promised)
        found += await self._lanes_to(ward, position, market, costs)
        found = [_less(one, promised) for one in found]
        if order is not None:
            found += await self._unwinding(order, position, router, costs)
        return found

    async def _here(
        self,
        position: Position,
        market: GuardedMarket,
        costs: GasPrices,
        promised: Mapping[tuple[ChainId, bytes], int],
    ) -> list[PreparedSource]:
        """Return the funds on the position's own chain."""
        chain = market.chain
        reads = [Call(debt.token, self._balance) for debt in position.debts]
        held = [_number(output) for output in await outputs(chain, reads, position.at)]
        found = []
        for debt, have in zip(position.debts, held, strict=True):
            most = min(have, debt.amount) * debt.value // debt.amount

            async def sends(
                amount: int, debt: TokenPosition = debt, have: int = have
            ) -> tuple[BridgeCall, ...]:
                units = min(_units(debt, amount), have)
                send = market.repays(position.owner, debt.token, units)
                others = debt.units(promised.get((chain.id, debt.token), 0))
                return (*await self._allowed(chain, debt.token, send.to, units + others), send)

            means = FundingSource(
                RescueMethod.REPAY,
                f"{debt.symbol} of the keeper on chain {chain.id}",
                debt.token,
                most,
                self._soon[chain.id],
                costs.gas(chain.id, REPAY_GAS),
                rests=_rests(debt),
            )
            found.append(PreparedSource(means, sends, (chain.id, debt.token)))
        return found

    @property
    def _balance(self) -> bytes:
        return balance_of(self.account)

    async def _allowed(
        self, chain: Chain, token: bytes, spender: bytes, units: int
    ) -> tuple[BridgeCall, ...]:
        """Return the approvals without which a spender could not take so much.

        It is for all that is about to go there, as the newest approval takes the place of others.
        Some tokens take one only where the old one is 0, which costs a block more.
        """
        head = (await chain.head()).ref
        ask = calldata("allowance(address,address)", self.account, spender)
        have = _number((await outputs(chain, [Call(token, ask)], head))[0])
        if have >= units:
            return ()
        none, all_ = (
            BridgeCall(chain.id, token, calldata("approve(address,uint256)", spender, step))
            for step in (0, units)
        )
        if have and not (await chain.simulate(Call(token, all_.data, self.account), head)).ok:
            return none, all_
        return (all_,)

    # funds elsewhere

    async def _lanes_to(
        self,
        ward: GuardedAccount,
        position: Position,
        market: GuardedMarket,
        costs: GasPrices,
    ) -> list[PreparedSource]:
        """Return the funds on other chains, over every sound lane that ends in a debt's token."""
        debts = {debt.token: debt for debt in position.debts}
        lanes = [
            (bridge, crossing)
            for bridge, crossing in self._lanes
            if crossing.destination == market.chain.id
            and bridge.tokens(crossing)[1] in debts
            and (not ward.sources or (crossing.origin, crossing.asset) in ward.sources)
        ]
        if not lanes:
            return []
        joined = {chain for _, crossing in lanes for chain in (crossing.origin, market.chain.id)}
        heads = await read_heads({chain: self._chains[chain] for chain in joined})
        tokens = [(crossing.origin, bridge.tokens(crossing)[0]) for bridge, crossing in lanes]
        reads = [BridgeRead(chain, Call(token, self._balance)) for chain, token in tokens]
        reads += [BridgeRead(chain, Call(token, calldata("decimals()"))) for chain, token in tokens]
        replies = await read_all(self._chains, reads, heads)
        held, units = replies[: len(lanes)], replies[len(lanes) :]
        all_terms = await read_terms(self._chains, lanes, heads)
        found = []
        for (bridge, crossing), have, unit, terms in zip(
            lanes, held, units, all_terms, strict=True
        ):
            if have is None or unit is None or terms is None or terms.fault:
                said = terms.fault if terms else "a chain of it does not answer"
                log.debug("guard_lane_not_used", bridge=bridge.name, why=said)
                continue
            debt = debts[bridge.tokens(crossing)[1]]
            if _number(unit) != debt.decimals:
                continue  # a unit there is not a unit here
            room = min(_number(have), terms.capacity)
            found.append(self._lane(bridge, crossing, terms, room, debt, market, position, costs))
        return found

    def _lane(
        self,
        bridge: Bridge,
        crossing: Crossing,
        terms: LaneTerms,
        room: int,
        debt: TokenPosition,
        market: GuardedMarket,
        position: Position,
        costs: GasPrices,
    ) -> PreparedSource:
        works = isinstance(bridge, CallingBridge) and bool(bridge.handler(crossing))
        lane = lane_of(bridge, crossing, terms)
        most = max(brings(terms, room), 0) * debt.value // max(debt.amount, 1)
        fixed = terms.fee_fixed * debt.value // max(debt.amount, 1)
        fixed += costs.gas(crossing.origin, BRING_GAS) + costs.coin(crossing.origin, terms.value)
        fixed += costs.gas(crossing.destination, REPAY_GAS)
        name = f"{symbol_text(crossing.asset)} from chain {crossing.origin} over {bridge.name}"

        async def sends(amount: int) -> tuple[BridgeCall, ...]:
            wanted = debt.units(amount)
            units = min(ceil_div(wanted * PPM, PPM - terms.fee_ppm) + terms.fee_fixed + 1, room)
            if works and isinstance(bridge, CallingBridge):
                comes = brings(terms, units)
                repays = market.repays(position.owner, debt.token, comes)
                allow = calldata("approve(address,uint256)", repays.to, comes)
                calls = ((debt.token, allow), (repays.to, repays.data))
                return bridge.sends_calls(crossing, units, self.account, terms, calls)
            return bridge.sends(crossing, units, self.account, self.account, terms)

        after = 0 if works else self._soon[market.chain.id]
        seconds = ceil_div(bridge.timing.p95_ms, 1000) + after
        cost = terms.fee_ppm + failure_ppm(lane)
        means = FundingSource(
            RescueMethod.BRING,
            name,
            debt.token,
            min(most, debt.value),
            seconds,
            fixed,
            cost,
            rests=_rests(debt),
        )
        place = crossing.origin, bridge.tokens(crossing)[0]
        return PreparedSource(means, sends, place, bridge.address(crossing), crossing, works)

    # the position's own collateral

    async def _unwinding(
        self,
        signed: SignedOrder,
        position: Position,
        router: bytes,
        costs: GasPrices,
    ) -> list[PreparedSource]:
        """Return what the owner's order allows, through the deepest pool of both tokens."""
        order, chain = signed.order, self._chains[position.at.chain]
        debt = next((debt for debt in position.debts if debt.token == order.debt), None)
        sold = next(
            (
                collateral
                for collateral in position.collaterals
                if collateral.token == order.collateral
            ),
            None,
        )
        if debt is None or sold is None or not router:
            return []
        pool, fee = await _deepest(chain, router, order.debt, order.collateral, position.at)
        if not pool:
            return []
        refused = await _refused(chain, signed, sold, pool, position.at)

        async def sends(amount: int) -> tuple[BridgeCall, ...]:
            unwind = BridgeCall(
                chain.id, signed.helper, unwind_call(signed, _units(debt, amount), pool)
            )
            ask = calldata("allowance(address,address)", order.owner, signed.helper)
            have = await outputs(chain, [Call(signed.share, ask)], (await chain.head()).ref)
            if _number(have[0]) >= sold.amount or not signed.permit:
                return (unwind,)
            return BridgeCall(chain.id, signed.share, permit_call(signed)), unwind

        stuck = position.held_back(sold.symbol)
        if stuck and len(position.debts) > 1:
            refused = refused or stuck
        refused = refused or _rests(debt) or _rests(sold)
        means = FundingSource(
            RescueMethod.UNWIND,
            f"its own {sold.symbol}, sold for {debt.symbol},",
            debt.token,
            min(debt.value, sold.value * PPM // (PPM + fee + SLIP_PPM)),
            self._soon[chain.id],
            costs.gas(chain.id, UNWIND_GAS),
            fee + SLIP_PPM,
            sold.threshold_ppm,
            order.below_ppm,
            order.above_ppm,
            refused,
            bool(stuck),
        )
        return [PreparedSource(means, sends)]


async def _soon_of(chain: Chain) -> int:
    """Return the seconds until a rescue on a chain works, by the time that its blocks take."""
    head = await chain.head()
    past = max(head.ref.number - PAST_BLOCKS, 0)
    (first,) = await chain.by_number([past])
    block_s = ceil_div(head.timestamp - first.timestamp, max(head.ref.number - past, 1))
    return max(LEAST_S, BLOCKS * min(block_s, MOST_BLOCK_S))


def _rests(part: TokenPosition) -> str:
    """Return why a part of a position must be left alone, or nothing."""
    return part.shut and f"{part.symbol} {part.shut} at the venue"


def _less(one: PreparedSource, promised: Mapping[tuple[ChainId, bytes], int]) -> PreparedSource:
    """Return a means without what others are about to take from the same funds."""
    gone = promised.get(one.place, 0) if one.place else 0
    return replace(one, means=replace(one.means, most=max(one.means.most - gone, 0)))


def _units(debt: TokenPosition, amount: int) -> int:
    """Return an amount in the debt's unit; of a whole debt a little more, as interest accrues."""
    units = debt.units(amount)
    return units if amount < debt.value else debt.amount + debt.amount // 1000 + 1


async def _refused(
    chain: Chain, signed: SignedOrder, sold: TokenPosition, pool: bytes, at: BlockRef
) -> str:
    """Return why an owner's order is of no use any more, or nothing."""
    owner = signed.order.owner
    reads = [
        Call(signed.helper, unwind_call(signed, 1, pool)),
        Call(signed.share, calldata("allowance(address,address)", owner, signed.helper)),
        *([Call(signed.share, permit_call(signed))] if signed.permit else []),
    ]
    tried, allowed, *permit = await chain.calls(reads, at)
    if "too late" in tried.reason:
        return "the owner's order has ended"
    if "not ordered" in tried.reason:
        return "the owner's order is not one of this contract"
    if _number(allowed.output) < sold.amount and not any(simulation.ok for simulation in permit):
        return f"its owner does not let the helper take {sold.symbol} any more"
    return ""


async def _deepest(
    chain: Chain, router: bytes, one: bytes, other: bytes, at: BlockRef
) -> tuple[bytes, int]:
    """Return the Uniswap v3 pool of two tokens with the most liquidity, and its fee in ppm."""
    (said,) = await outputs(chain, [Call(router, calldata("factory()"))], at)
    factory = address(answers(("address",), said)[0])
    reads = [
        Call(factory, calldata("getPool(address,address,uint24)", one, other, f)) for f in FEES
    ]
    pools = [row[12:32] for row in await outputs(chain, reads, at)]
    depths = await outputs(chain, [Call(pool, calldata("liquidity()")) for pool in pools], at)
    ranked = max(zip(map(_number, depths), pools, FEES, strict=True))
    return (ranked[1], ranked[2]) if ranked[0] else (b"", 0)


def _number(data: bytes) -> int:
    return int.from_bytes(data[:32], "big")
