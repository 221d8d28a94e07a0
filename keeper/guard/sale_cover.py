"""Judge whether an account's sales of collateral are large and early enough. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from keeper.common.amounts import approx_dollars
from keeper.common.formatting import ratio
from keeper.common.units import PPM
from keeper.guard.port import AccountState, FundingSource
from keeper.guard.rescue import RescueMethod
from keeper.venues.loans.position import Position

MIN_SLIPPAGE_PPM, MAX_SLIPPAGE_PPM = 10_000, 50_000
"""Bound a sale's default slippage, which is also what a thief with the keeper's key can take."""


def default_slippage_ppm(loan: Position) -> int:
    """Return three quarters of a loan's liquidation penalty, in tenths of a percent.

    In a crash, pools trade below the oracle, and a sale at that price still costs less than a
    liquidation. Each sale is also bound to its own quote.
    """
    return min(max(loan.penalty_ppm * 3 // 4_000 * 1_000, MIN_SLIPPAGE_PPM), MAX_SLIPPAGE_PPM)


@dataclass(frozen=True, slots=True)
class SaleCover:
    """The part of one unwind that the sales can pay for, and a clause if they do not suffice."""

    ppm: int = 0
    warning: str = ""


def sale_cover(state: AccountState, sources: Sequence[FundingSource], timely_ppm: int) -> SaleCover:
    """Return what an account's sales cover. One that starts below `timely_ppm` is late."""
    sales = [
        source
        for source in sources
        if source.method is RescueMethod.UNWIND and source.capacity > 0 and not source.unusable
    ]
    if not sales and isinstance(state, Position) and (cause := _uncounted_stop(state, sources)):
        return SaleCover(warning=cause)
    if not (sales and isinstance(state, Position) and state.debt):
        return SaleCover(PPM if any(not sale.limitation for sale in sales) else 0)
    if _covered(state, [sale for sale in sales if sale.below_ppm >= timely_ppm])[0] >= PPM:
        return SaleCover(PPM)
    ppm, amount = _covered(state, sales)
    if ppm < PPM:
        needed = approx_dollars(amount * PPM // ppm if ppm else _needed(state, sales[0]))
        text = f"an unwind needs {needed}, and its orders can sell only {approx_dollars(amount)}"
        return SaleCover(ppm, text)
    late = max(sale.below_ppm for sale in sales if sale.below_ppm < timely_ppm)
    level = ratio(state.rule.unwind_below_ppm)
    return SaleCover(PPM, f"its sale acts only below {ratio(late)}, and a fast fall needs {level}")


def _uncounted_stop(loan: Position, sources: Sequence[FundingSource]) -> str:
    """Return a clause if further collateral keeps a stop loss from counting as protection."""
    for stop in (source for source in sources if source.stop_ppm or source.doubt):
        if others := [part.symbol for part in loan.collaterals if part.symbol != stop.asset]:
            return (
                f"its stop loss stays in force but does not count, because {others[0]} is"
                " collateral too, and its fall can liquidate the loan above the stop price"
            )
    return ""


def _start(loan: Position, sale: FundingSource) -> int:
    return min(loan.health_ppm, loan.rule.unwind_below_ppm, sale.below_ppm)


def _needed(loan: Position, sale: FundingSource) -> int:
    fallen = replace(loan, health_ppm=_start(loan, sale))
    return loan.debt if sale.whole else fallen.needs(sale, loan.rule.unwind_to_ppm)


def _covered(loan: Position, sales: Sequence[FundingSource]) -> tuple[int, int]:
    """Return the part of an unwind in ppm, and its µUSD. Each collateral and debt counts once."""
    owed, sold = {debt.token: debt.value for debt in loan.debts}, dict[str, int]()
    ppm = 0
    for sale in sales:
        price_ppm = loan.price_at(sale.asset, _start(loan, sale))
        unsold = max(sale.capacity_at(price_ppm) - sold.get(sale.asset, 0), 0)
        amount = min(unsold, owed.setdefault(sale.repays, loan.debt))
        if not sale.whole or amount >= loan.debt:
            owed[sale.repays] -= amount
            sold[sale.asset] = sold.get(sale.asset, 0) + amount
            ppm += amount * PPM // _needed(loan, sale)
    return ppm, sum(sold.values())
