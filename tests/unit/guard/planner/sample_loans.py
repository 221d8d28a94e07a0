"""Loans and funds for the planner, and its decisions about them."""

from keeper.common.units import PPM, USD, ChainId
from keeper.guard.history import Usage
from keeper.guard.planner import PlannedAccount, plan
from keeper.guard.port import FundingSource
from keeper.guard.rescue import AUTO, GuardSettings, Rescue, RescueMethod
from keeper.venues.loans.position import Position, TokenPosition

REPAY, TRANSFER, UNWIND = RescueMethod
DEBT = 10_000 * USD
HERE = FundingSource(REPAY, "here", "local USDC", DEBT, 4, "here", USD)
FAR = FundingSource(TRANSFER, "far", "bridged USDC", DEBT, 20, "far", 2 * USD, 1_000)
SELL = FundingSource(
    UNWIND, "sell", "WETH", DEBT, 4, "", 2 * USD, 3_500, threshold_ppm=830_000,
    below_ppm=1_100_000, above_ppm=1_200_000,
)  # fmt: skip
RICH = {"here": 50_000 * USD, "far": 50_000 * USD, "slow": 50_000 * USD}
FLOOR = GuardSettings(1_250_000, 1_600_000, 100_000 * USD)
AUTOMATIC = GuardSettings(PPM, AUTO, 100_000 * USD)
PENDING = Rescue(b"id", b"", REPAY, 2_500 * USD, 1_200_000, "", 1_000, 4)


def loan(health_ppm, threshold_ppm=830_000, held="WETH", debt="USDC"):
    owed = TokenPosition(b"u", debt, 6, DEBT, 10**8)
    collateral = TokenPosition(
        b"w", held, 6, DEBT * health_ppm // threshold_ppm, 10**8, threshold_ppm
    )
    return Position(b"", ChainId(1), health_ppm, (owed,), (collateral,))


def decide(health_ppm, sources, usage=None, settings=FLOOR, reserves=RICH):
    account = PlannedAccount(settings, loan(health_ppm), sources, usage or Usage())
    return plan([account], reserves)[0]


def actions(decision):
    return [(action.source.id, round(action.amount / USD)) for action in decision.actions]


def token(symbol, dollars, threshold_ppm=0):
    return TokenPosition(symbol.encode(), symbol, 6, dollars * USD, 10**8, threshold_ppm)


def mixed_loan(debts, held):
    health = sum(one.value * one.threshold_ppm for one in held) // sum(one.value for one in debts)
    return Position(b"", ChainId(1), health, tuple(debts), tuple(held))
