"""Encode calls to Perpetual Protocol v2 ("Curie"), and decode its responses and events.

    account_reads ─▶ account value, margin requirement, position size, open notional
    liquidate(step) ─▶ ClearingHouse.liquidate(trader, baseToken, size)
    find_liquidation ─▶ the size and penalty in a PositionLiquidated event

A `Read` is an `eth_call`, a `Call` is a transaction, and a `Leg` is one position of an account.
A `Step` is one action of a plan, on one chain.

A liquidator takes the position over at the mark price, so it needs free collateral of its own and
should close or hedge what it took. The penalty is a share of that notional; half of it is the
liquidator's, half the insurance fund's (ClearingHouse._liquidate). Amounts have 18 decimals.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from keeper.chain.port import Call as Read
from keeper.chain.port import Log
from keeper.common.abi import calldata, decode_output
from keeper.common.hashing import type_hash
from keeper.common.legs import Leg, LegKind
from keeper.common.plan import Step, StepKind
from keeper.common.units import ChainId
from keeper.contracts.port import Call

DECIMALS = 18
UNITS_PER_UUSD = 10**12
"""Protocol units of one µUSD."""
LIQUIDATION_GAS = 1_200_000
"""A liquidation was measured at 1.19 million gas."""
MAX_FEED_AGE_S = 48 * 3_600
"""Twice the longest heartbeat of a price feed."""
HAS_OPEN_ORDERS = "CH_CLWTISO"
"""The revert code for a trader who provides liquidity, which must be cancelled before liquidation.
"""
POSITION_LIQUIDATED = type_hash(
    "PositionLiquidated(address,address,uint256,uint256,uint256,address)"
)


POSITION_CHANGED = type_hash(
    "PositionChanged(address,address,int256,int256,uint256,int256,int256,uint256)"
)
ACCOUNT_READS = 4
"""The number of calls that `account_reads` returns."""


@dataclass(frozen=True, slots=True)
class PerpMarket:
    """One market of one deployment.

    Args:
        clearing: the address of ClearingHouse.
        balance: the address of AccountBalance.
        config: the address of ClearingHouseConfig.
        base: the market's base token.
        asset: the market's 32-byte symbol.
    """

    chain: ChainId
    clearing: bytes
    balance: bytes
    config: bytes
    base: bytes
    asset: bytes


@dataclass(frozen=True, slots=True)
class PerpRatios:
    """A deployment's maintenance margin ratio and liquidation bonus, in ppm."""

    margin_ppm: int
    bonus_ppm: int


@dataclass(frozen=True, slots=True)
class PerpTrader:
    """A trader's account value, margin requirement and position: µUSD, and sizes in 10**-18."""

    value: int
    requirement: int
    size: int
    open_notional: int

    @property
    def is_liquidatable(self) -> bool:
        """Whether the account value is below the requirement."""
        return self.value < self.requirement


def ratio_reads(market: PerpMarket) -> tuple[Read, ...]:
    """Return the reads of a deployment's ratios."""
    return tuple(
        Read(market.config, calldata(name))
        for name in ("getMmRatio()", "getLiquidationPenaltyRatio()")
    )


def decode_ratios(outputs: Sequence[bytes]) -> PerpRatios:
    """Decode the responses to `ratio_reads`. The protocol holds the ratios in ppm."""
    margin, penalty = (int(decode_output(("uint24",), data)[0]) for data in outputs)
    return PerpRatios(margin, penalty // 2)


def account_reads(market: PerpMarket, trader: bytes) -> tuple[Read, ...]:
    """Return the reads of one trader."""
    trader_and_token = (trader, market.base)
    return (
        Read(market.clearing, calldata("getAccountValue(address)", trader)),
        Read(market.balance, calldata("getMarginRequirementForLiquidation(address)", trader)),
        Read(market.balance, calldata("getTakerPositionSize(address,address)", *trader_and_token)),
        Read(market.balance, calldata("getTakerOpenNotional(address,address)", *trader_and_token)),
    )


def traders(market: PerpMarket, logs: Iterable[Log]) -> frozenset[bytes]:
    """Return this market's traders from PositionChanged events."""
    return frozenset(
        log.topics[1][12:]
        for log in logs
        if log.topics[:1] == (POSITION_CHANGED,)
        and log.topics[2:]
        and log.topics[2][12:] == market.base
    )


def feed_read(feed: bytes) -> Read:
    """Return the read of a Chainlink feed's latest price."""
    return Read(feed, calldata("latestRoundData()"))


def decode_feed_price(data: bytes, now_s: int) -> int:
    """Return a Chainlink feed's price, with the feed's own decimals.

    Raises:
        ValueError: the price is not positive, or is stale.
    """
    _, answer, _, updated, _ = decode_output(
        ("uint80", "int256", "uint256", "uint256", "uint80"), data
    )
    if answer <= 0:
        raise ValueError("the native token's price feed has no positive answer")
    if now_s - updated > MAX_FEED_AGE_S:
        raise ValueError(
            f"the native token's price feed has not been updated for {(now_s - updated) // 3600} h"
        )
    return int(answer)


def decode_trader(outputs: Sequence[bytes]) -> PerpTrader:
    """Decode the responses to `account_reads`, rounding the value down and the requirement up."""
    value, requirement, size, notional = (
        int(decode_output(("int256",), data)[0]) for data in outputs
    )
    return PerpTrader(
        value // UNITS_PER_UUSD, -(-requirement // UNITS_PER_UUSD), size, notional // UNITS_PER_UUSD
    )


def liquidatable_read(market: PerpMarket, trader: bytes, value: int) -> Read:
    """Return the read of how much one call may close at an account value (10**-18)."""
    return Read(
        market.balance,
        calldata("getLiquidatablePositionSize(address,address,int256)", trader, market.base, value),
    )


def refusal_text(reason: str) -> str:
    """Return a liquidation's revert reason as a readable message."""
    if HAS_OPEN_ORDERS in reason:
        return (
            "the trader provides liquidity, which must be cancelled first (cancelAllExcessOrders)"
        )
    return reason or "nothing can be closed"


def decode_size(data: bytes) -> int:
    """Decode the response to `liquidatable_read`: a signed position size."""
    return int(decode_output(("int256",), data)[0])


def mark_read(market: PerpMarket) -> Read:
    """Return the read of the mark price, at which a liquidated position changes hands."""
    return Read(market.balance, calldata("getMarkPrice(address)", market.base))


def decode_mark_price(data: bytes) -> int:
    """Return the mark price in 10**-8 USD."""
    return int(decode_output(("uint256",), data)[0]) // 10**10


def legs_of(market: PerpMarket, trader: PerpTrader) -> list[Leg]:
    """Return the trader's position in this market as a list of at most one leg."""
    if not trader.size:
        return []
    return [
        Leg(
            market.chain,
            market.clearing,
            market.asset,
            LegKind.PERP,
            trader.size,
            trader.open_notional,
        )
    ]


def liquidate(market: PerpMarket, step: Step, trader: bytes, position_size: int) -> Call:
    """Return the call of a LIQUIDATE step on a trader who holds `position_size` (signed).

    Raises:
        ValueError: the step is of another kind or another venue.
    """
    size = step.arg("size")
    if step.kind is not StepKind.LIQUIDATE or step.venue != market.clearing:
        raise ValueError(f"step {step.id!r} is not a liquidation on this clearing house")
    if not isinstance(size, int):
        raise ValueError(f"step {step.id!r} has a size of the wrong kind")
    return liquidation_call(market, trader, size if position_size > 0 else -size)


def liquidation_call(market: PerpMarket, trader: bytes, size: int) -> Call:
    """Return the call that takes over `size` (signed as the position is) of a trader."""
    return Call(
        market.chain,
        market.clearing,
        calldata("liquidate(address,address,int256)", trader, market.base, size),
    )


@dataclass(frozen=True, slots=True)
class PerpLiquidation:
    """One executed liquidation: notional and total penalty in µUSD, size in 10**-18."""

    trader: bytes
    notional: int
    size: int
    penalty: int

    @property
    def paid(self) -> int:
        """µUSD that the liquidator was paid."""
        return self.penalty // 2


def find_liquidation(market: PerpMarket, logs: Iterable[Log]) -> PerpLiquidation | None:
    """Return the liquidation in a receipt's logs, or None if there is none."""
    for log in logs:
        if log.address == market.clearing and log.topics[:1] == (POSITION_LIQUIDATED,):
            fields = [int.from_bytes(log.data[at : at + 32], "big") for at in range(0, 96, 32)]
            notional = fields[0] // UNITS_PER_UUSD
            size = fields[1]
            penalty = fields[2] // UNITS_PER_UUSD
            return PerpLiquidation(log.topics[1][12:], notional, size, penalty)
    return None
