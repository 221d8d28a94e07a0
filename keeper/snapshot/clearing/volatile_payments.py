"""Decide when a pool pays in volatile tokens, which are all but the settlement assets (rule set 6).

    a leaving lender    gets its share of each first, so the others' price risk stays the same
    a winner            gets them after the pool's dollars, and only if its budget allows it

Such a token secures less than the gain that it pays. A gain that positions or credits need
therefore stays a claim in dollars.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property

from keeper.common.legs import LegKind
from keeper.common.units import ChainId
from keeper.contracts.records.positions import pool_account
from keeper.snapshot.bounds import MAX_EVALUATED
from keeper.snapshot.clearing.balances import VaultBalance, VaultBalances, paying_value
from keeper.snapshot.clearing.budget import Budget, with_lower_claims
from keeper.snapshot.decisions import Context


@dataclass(frozen=True, slots=True)
class Redemptions:
    """The µUSD for which lenders have redeemed shares in this view, and the pool's value before."""

    amounts: Mapping[bytes, int]
    pool_value: int


class VolatilePayments:
    """The payments in volatile tokens of one netting. The context has this view's loans."""

    def __init__(self, context: Context, redemptions: Mapping[ChainId, Redemptions]) -> None:
        self._context = context
        self._redemptions = redemptions
        self._markdowns = Counter[bytes]()
        self._evaluated = 0

    def _is_volatile(self, source: VaultBalance) -> bool:
        return source.rank >= len(self._context.parameters.clearing.settlement_assets)

    def lenders_shares(
        self, chain: ChainId, balances: VaultBalances
    ) -> Iterator[tuple[bytes, VaultBalance, int]]:
        """Yield each leaving lender with its µUSD of each volatile balance, the largest first.

        A share below an account's minimum capital is not worth a withdrawal, so dollars pay it.
        """
        context, redeemed = self._context, self._redemptions.get(chain)
        if redeemed is None or not context.rules.redeems_in_kind:
            return
        held = balances.spendable(pool_account(context.network, chain), chain)
        sources = list(filter(self._is_volatile, held))
        total = max(redeemed.pool_value, sum(map(paying_value, sources)), 1)
        for lender, amount in sorted(redeemed.amounts.items(), key=lambda at: (-at[1], at[0])):
            for source in sources:
                share = paying_value(source) * amount // total
                if share >= context.rules.min_capital_uusd:
                    yield lender, source, share

    def admit(self, account: bytes, source: VaultBalance, value: int) -> bool:
        """Return whether a balance may pay µUSD of an account's gain, and count it if so."""
        context = self._context
        if not (context.rules.budgets_volatile_payments and self._is_volatile(source)):
            return True
        budget, legs = self._budget, context.legs.get(account, ())
        limits = budget.limits.get(account, {})
        if not (any(limits.values()) or any(leg.size for leg in legs if leg.kind is LegKind.PERP)):
            return True
        self._evaluated += 1
        if self._evaluated > MAX_EVALUATED:
            return False
        markdown = budget.markdown(source.chain, source.vault, source.token, value)
        after = with_lower_claims(budget.left(account, legs), self._markdowns[account] + markdown)
        free = budget.free(account, after, limits)
        if free is None or free < 0:
            return False
        self._markdowns[account] += markdown
        return True

    @cached_property
    def _budget(self) -> Budget:
        return Budget(self._context, self._context.outstanding)
