"""Turn a liquidatable Aave borrower into a task: which debt, how much, and with whose funds.

The task goes to the policy, with one `Term` per collateral. `Wide` marks a 128-bit integer.
A reserve's `cash` is its available liquidity, and its `blocked_reason` says why it cannot be repaid
or seized now, such as a pause.
"""

from collections.abc import Collection
from dataclasses import dataclass

from msgspec.structs import replace

from keeper.common.legs import LegKind
from keeper.common.units import PPM, symbol_text
from keeper.venues.aave_v3.calls import AaveReserve
from keeper.venues.aave_v3.deferred_sales import DeferredSales
from keeper.venues.aave_v3.flash_cash import FlashCash
from keeper.venues.aave_v3.pool_state import Borrower, PoolState
from keeper.venues.aave_v3.rules import MIN_LEFTOVER, max_repay_value
from keeper.venues.port import account_of
from policies.api import Task, Term, Wide

UNLIMITED = 2**120
INTEREST_BUFFER_PPM = 2_000
"""Added when a whole debt is repaid, for the interest until the call is mined."""


@dataclass(frozen=True, slots=True)
class TaskBuilder:
    """Builds tasks at one state of the pool.

    Args:
        state: the pool.
        deferred: decides when aTokens are accepted because a reserve has no liquidity.
        atomic: whether liquidation and sale are one call of the keeper's helper contract, Close.vy.
        gas_units: the gas of that call.
        own_funds_gas: the gas of a liquidation that repays from the keeper's own funds.
    """

    state: PoolState
    deferred: DeferredSales
    atomic: bool
    gas_units: int
    own_funds_gas: int

    def takes_a_tokens(self, borrower: Borrower) -> bool:
        """Return whether the borrower is liquidated for aTokens, which are sold later."""
        return self.atomic and self.deferred.takes_a_tokens(self.state, borrower)

    def uses_flash_loan(self, borrower: Borrower) -> bool:
        """Return whether a flash loan repays the debt, so that own funds are not spent."""
        return self.atomic and not self.deferred.takes_a_tokens(self.state, borrower)

    def flash_cash(self, debt: AaveReserve, owed: int) -> FlashCash:
        """Return what the pool and Morpho Blue can lend towards a debt."""
        pool = debt.cash if debt.flash_loans_enabled else 0
        return FlashCash(owed, pool, self.state.morpho_liquidity.get(debt.asset, 0))

    def flash_loan(self, borrower: Borrower, debt: AaveReserve, owed: int) -> tuple[int, int]:
        """Return the largest flash loan and its fee in ppm. Morpho's free loans come first."""
        if not self.uses_flash_loan(borrower):
            return 0, 0
        cash = self.flash_cash(debt, owed * (PPM + INTEREST_BUFFER_PPM) // PPM + 1)
        fee_ppm = 0 if cash.is_free(cash.available) else self.state.premium_ppm
        return min(cash.available, UNLIMITED), fee_ppm

    def repayable(self, borrower: Borrower) -> dict[bytes, int]:
        """Return the value of each debt that can be repaid now."""
        state, values = self.state, {}
        for leg in borrower.legs:
            reserve = state.market.reserve(leg.market)
            if leg.kind is LegKind.DEBT and not reserve.blocked_reason:
                flash_loan, _ = self.flash_loan(borrower, reserve, leg.size)
                funds = (
                    flash_loan if self.uses_flash_loan(borrower) else state.funds.get(leg.market, 0)
                )
                if value := state.value(leg.market, min(leg.size, funds)):
                    values[leg.market] = value
        return values

    def refusal_reason(self, borrower: Borrower) -> str:
        """Return why none of the borrower's debts can be repaid."""
        market = self.state.market
        debts = [market.reserve(leg.market) for leg in borrower.legs if leg.kind is LegKind.DEBT]
        missing = "cannot be lent" if self.uses_flash_loan(borrower) else "is not among own funds"
        return ", ".join(
            f"{symbol_text(debt.asset)} {debt.blocked_reason or missing}" for debt in debts
        )

    def task(
        self,
        task_id: bytes,
        borrower: Borrower,
        debt: AaveReserve,
        withheld: Collection[bytes] = (),
    ) -> Task:
        """Return the task of repaying one debt; the `withheld` collaterals cannot be seized."""
        market, owed = self.state.market, borrower.size(LegKind.DEBT, debt.asset)
        flash_loan, premium = self.flash_loan(borrower, debt, owed)
        uses_loan = self.uses_flash_loan(borrower)
        terms = [self._term(borrower, debt, asset, owed) for asset in borrower.collateral_terms]
        terms = [replace(term, room=Wide(0)) if term.asset in withheld else term for term in terms]
        if [term.asset for term in terms] == [debt.asset]:
            other = next(r.asset for r in market.reserves if r.asset != debt.asset)
            # A policy would mistake a task whose only term is its own asset for a perpetual.
            terms.append(Term(other, bonus_ppm=0, threshold_ppm=0))
        return Task(
            task=task_id,
            account=account_of(borrower.user),
            chain=market.chain,
            venue=market.pool,
            market=debt.asset,
            max_size=Wide(flash_loan * PPM // (PPM + INTEREST_BUFFER_PPM) if uses_loan else 2**100),
            terms=tuple(terms),
            reserve=0,  # the minimum bid, not an Aave reserve
            gas_units=self.gas_units if uses_loan else self.own_funds_gas,
            min_left=Wide(self._min_leftover(debt)),
            loan=Wide(flash_loan),
            loan_ppm=premium,
        )

    def _term(self, borrower: Borrower, debt: AaveReserve, asset: bytes, owed: int) -> Term:
        """Return a collateral's bonus, and how much of the debt may be repaid against it."""
        state, account_data = self.state, borrower.account_data
        reserve, (threshold, bonus) = state.market.reserve(asset), borrower.collateral_terms[asset]
        value = state.value(debt.asset, owed)
        collateral_value = state.value(asset, borrower.size(LegKind.COLLATERAL, asset))
        limit = max_repay_value(
            state.market.rules, account_data.health_ppm, account_data.debt, value, collateral_value
        )
        cover = owed if limit >= value else limit * 10**debt.decimals // state.prices[debt.asset]
        available = min(reserve.cash, UNLIMITED)
        if self.takes_a_tokens(borrower):
            available = UNLIMITED if self.deferred.is_bonus_enough(bonus, reserve.fee_ppm) else 0
        if reserve.blocked_reason:
            available = 0
        min_leftover = Wide(self._min_leftover(reserve))
        return Term(
            asset,
            bonus,
            threshold,
            reserve.fee_ppm,
            min_leftover,
            room=Wide(available),  # the most collateral that the pool can pay out
            cover=Wide(cover),  # the most debt that one call may repay against it
        )

    def _min_leftover(self, reserve: AaveReserve) -> int:
        """Return the amount that a partial liquidation must leave."""
        price = self.state.prices.get(reserve.asset)
        if not (self.state.market.rules.forbids_dust and price):
            return 0
        return int(MIN_LEFTOVER * 10**reserve.decimals // price)

    def debt_to_cover(self, borrower: Borrower, debt: bytes, collateral: bytes, size: int) -> int:
        """Return `debtToCover`: `size`, plus a buffer if it is within 0.01 % of the maximum."""
        state = self.state
        bonus = borrower.collateral_terms.get(collateral, (0, 0))[1]
        collateral_value = state.value(collateral, borrower.size(LegKind.COLLATERAL, collateral))
        owed = state.value(debt, borrower.size(LegKind.DEBT, debt))
        repayable_value = min(owed, collateral_value * PPM // (PPM + bonus))
        is_partial = state.value(debt, size) * PPM < repayable_value * (PPM - 100)
        return size if is_partial else size * (PPM + INTEREST_BUFFER_PPM) // PPM + 1
