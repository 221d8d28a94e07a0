"""State in plain sentences what a simulated backtest assumes."""

from collections.abc import Sequence
from pathlib import Path

from keeper.common.formatting import count
from keeper.common.formulas.standby import MIN_PENALTY_PPM
from policies.api import USD, Kind, MarketView
from policies.backtest.costs import CRASH_PPM, GWEI, STRESS_MINUTES, ChainCosts
from policies.backtest.network_terms import EXECUTION_MS, FINALITY_S
from policies.backtest.score import Score
from policies.backtest.simulators import protection
from policies.backtest.simulators.network_market import NetworkMarket
from policies.backtest.trial import Settings, load, load_with_settings
from policies.data.initial_state import ETH, PRICE_UNIT

WITH_GAS = (Kind.LIQUIDATION, Kind.OBSERVER, Kind.PROTECTION)
"""The kinds of policy whose simulator takes its gas price from the chosen chain."""
UNLIMITED_BOND = (
    "No bid locks a bond here. On a network, a win locks its price until finality, so a lower bid"
    " can earn far more."
)
WEAK_RIVALS = (
    "Expect these simulated rivals to be weaker than a real network's. A backtest on a"
    " keeper's record has the real ones."
)


def assumptions_of(record: Path, settings: Settings) -> tuple[str, ...]:
    """Return the assumptions of a backtest over a record (a file of market data).

    Raises:
        ValueError: the settings name a chain that is unknown or has no effect on this kind, or
            the policy would have no account to work on.
    """
    costs, sentences = settings.costs(), []
    if settings.kind in WITH_GAS:
        sentences.append(_gas(load(record)[0], settings.chain, costs))
    elif costs is not None:
        raise ValueError(f"the {settings.kind} simulator has its own fixed fees; omit --chain")
    else:
        sentences.append("Fees and delays are the simulator's own, and do not depend on prices.")
    if settings.only_loans and not load_with_settings(record, settings)[0].accounts:
        raise ValueError(
            "a standalone keeper liquidates only loans, and there is none here; judge the perps"
            " with --bond 1"
        )
    if settings.bond:
        sentences += _network(record, settings)
    elif settings.kind in (Kind.LIQUIDATION, Kind.OBSERVER):
        sentences.append(
            "Every sale of collateral meets the same depth, whatever was sold before."
            if costs is None
            else "Sales of collateral consume depth, half of which recovers each minute. A crash"
            " halves the depth. A liquidation whose sale would lose money reverts and pays gas."
        )
    if settings.kind is Kind.PROTECTION:
        sentences += _duties(load_with_settings(record, settings)[0])
    return tuple(sentences)


def limits_of(settings: Settings) -> tuple[str, ...]:
    """Return what a simulated backtest leaves out that can reverse its ranking of bids."""
    return (UNLIMITED_BOND,) if settings.kind is Kind.LIQUIDATION and not settings.bond else ()


def caveats_of(settings: Settings) -> tuple[str, ...]:
    """Return how a simulated backtest's rivals differ from a network's."""
    bids = settings.kind in (Kind.LIQUIDATION, Kind.PROTECTION)
    return (WEAK_RIVALS,) if bids and settings.rivals and not settings.against else ()


def what_seeds_vary(settings: Settings, seeds: int) -> tuple[str, ...]:
    """Return what the error of several seeds covers, and what it leaves out."""
    if seeds == 1:
        return ()
    advice = "" if settings.kind is Kind.HEDGING else " `keeper policy compare` varies them."
    return (
        "Each ± is the standard error over the simulator's random draws, such as the rivals' bids."
        " All seeds share the prices and the accounts, which change a profit far more, so ± cannot"
        f" tell which policy is better.{advice}",
    )


def common_to_worlds(record: Path, settings: Settings) -> list[str]:
    """Return the assumptions that hold for all worlds of a comparison, given one of them.

    Raises:
        ValueError: see `assumptions_of`.
    """
    sentences = list(assumptions_of(record, settings)[:1])
    if settings.bond:
        sentences.append(
            f"Your bond counts as {settings.bond // USD:,} USD, and a win locks its price for"
            f" {settings.finality_s:,} s. Only accounts with a perp and no loan take part."
        )
    return [*sentences, *limits_of(settings), *caveats_of(settings)]


def too_slow(scores: Sequence[Score]) -> list[str]:
    """Return a sentence for each policy that a node would stop for its time.

    One slow view in a run does not count, because a node allows time for a first import.
    """
    slow = sorted((one for one in scores if one.slow_views > 1), key=lambda one: one.slowest_ms)
    return [
        f"{score.policy} took up to {score.slowest_ms:,} ms for a view, and exceeded"
        f" its live limit of {score.budget_ms:,} ms in {score.slow_views:,} views of one run. A"
        " keeper would discard those answers, which this result counts. Make the policy faster, or"
        " raise `budget_ms` in its class."
        for score in {score.policy: score for score in slow}.values()
    ]


def _network(record: Path, settings: Settings) -> list[str]:
    start, _ = load_with_settings(record, settings)
    if not start.accounts:
        raise ValueError(
            "a network has only accounts with a perp and no loan, and there is none here; judge"
            " the others with --unlimited-bond"
        )
    sentences = [
        f"The bond counts as {settings.bond // USD:,} USD, and each rival's as"
        f" {(settings.rival_bond or settings.bond) // USD:,} USD. A winner executes after"
        f" {EXECUTION_MS // 1000} s, and its lock lasts {settings.finality_s:,} s more."
        " Rewards include gas refunds. Where bonds nearly suffice, a few seconds more or less can"
        " halve the profit of a low bid. A policy sees each task as it was 4 s before its award,"
        " and a bid that is not fixed keeps its share of the bonus.",
        f"The backtest keeps the {count(len(start.accounts), 'account')} with a perp and no loan."
        f" Margins and bonuses are those of a new network with {FINALITY_S // 60} minutes to"
        " finality, without offsets for hedges. No trader answers a margin call.",
    ]
    market = NetworkMarket(start, costs=None, largest_bond=settings.bond)
    if unhealthy := len(market.current_view().tasks):
        sentences.append(
            f"These margins make {count(unhealthy, 'account')} liquidatable at the first price."
        )
    return sentences


def _duties(start: MarketView) -> tuple[str, ...]:
    def percent(ppm: int) -> str:
        return f"{ppm / 10_000:g} %"

    orders = protection.standby_orders(start)
    return (
        f"{len(orders)} loans have a standby order with a budget of"
        f" {percent(protection.BUDGET_PPM)} of the debt,"
        f" {sum(order.budget for order in orders) // 10**6:,} USD in all. The highest premium is"
        f" {percent(protection.PREMIUM_PPM)} of the budget a day, the penalty"
        f" {percent(protection.PENALTY_PPM)} of it up to {protection.MAX_PENALTY // 10**6} USD"
        f" but at least {percent(MIN_PENALTY_PPM)},"
        f" and a rescue's fee {percent(protection.FEE_PPM)}.",
        f"A rescue is repaid after {protection.RETURN_MS // 60_000} minutes. No other keeper"
        " prevents a miss, no owner borrows more, and idle funds cost nothing.",
    )


def _gas(start: MarketView, chain: str, costs: ChainCosts | None) -> str:
    if costs is None:
        prices = ", ".join(
            f"{gas.price_wei / GWEI:g} gwei of a token worth {gas.coin_price / PRICE_UNIT:g} USD"
            for gas in start.gas
        )
        return f"Gas is constant at {prices or 'zero'}."
    price_is_replayed = costs.token == "ETH" and any(price.market == ETH for price in start.prices)
    valuation = (
        "at its replayed price"
        if price_is_replayed
        else f"at {costs.token_price / PRICE_UNIT:g} USD"
    )
    return (
        f"Gas on {chain} costs {costs.calm_wei / GWEI:g} gwei when calm, rising to"
        f" {costs.crash_wei / GWEI:g} gwei when prices move by {CRASH_PPM // 10_000} % within"
        f" {STRESS_MINUTES} minutes, with {costs.token} {valuation}."
    )
