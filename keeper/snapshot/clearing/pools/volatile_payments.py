"""Decide when a pool pays in volatile tokens.

    a leaving lender    gets its share of each first, so the others' price risk stays the same
    a winner            gets them after the pool's dollars, and only if its budget allows it

Such a token secures less than the gain that it pays. A gain that positions, credits or debts need
therefore stays a claim in dollars.

A lender also gets its fraction of the tokens with a stale price. Its claim and the transfer both
value them at the last agreed price, so the quantity does not depend on it.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId
from keeper.contracts.records.positions import pool_account, system_accounts
from keeper.snapshot.bounds import MAX_EVALUATED
from keeper.snapshot.clearing.balances import VaultBalance, VaultBalances
from keeper.snapshot.clearing.budget import Budget, IncomingTokens
from keeper.snapshot.clearing.outstanding import asset_of
from keeper.snapshot.decisions import Context


@dataclass(frozen=True, slots=True)
class Redemptions:
    """The µUSD for which lenders have redeemed shares in this view, and the pool's value before.

    Both omit the tokens with a stale price, of which each lender gets `stale_amounts`.
    """

    amounts: Mapping[bytes, int]
    pool_value: int
    stale_amounts: Mapping[bytes, int] = field(default_factory=dict)


class VolatilePayments:
    """The payments in volatile tokens of one netting. The context has this view's loans."""

    def __init__(self, context: Context, redemptions: Mapping[ChainId, Redemptions]) -> None:
        self._context = context
        self._redemptions = redemptions
        self._evaluated = 0

    def _is_volatile(self, source: VaultBalance) -> bool:
        return source.rank >= len(self._context.parameters.clearing.settlement_assets)

    def sources(self, chain: ChainId, balances: VaultBalances) -> list[VaultBalance]:
        """Return the volatile balances with which a chain's pool can pay."""
        held = balances.spendable(pool_account(self._context.network, chain), chain)
        return list(filter(self._is_volatile, held))

    def redeemed_in_kind(self, chain: ChainId, tokens: int) -> Counter[bytes]:
        """Return each new redemption's share of a pool's volatile tokens of this many µUSD."""
        redeemed = self._redemptions.get(chain, Redemptions({}, 0))
        whole = max(redeemed.pool_value, tokens, 1)
        return Counter({at: tokens * amount // whole for at, amount in redeemed.amounts.items()})

    def redeemed_stale(self, chain: ChainId) -> Counter[bytes]:
        """Return each new redemption's share of a pool's tokens with a stale price, µUSD."""
        return Counter(self._redemptions.get(chain, Redemptions({}, 0)).stale_amounts)

    def held_back(self, account: bytes, source: VaultBalance) -> int:
        """Return the µUSD of a gain that a balance must leave unpaid, for a netting with debts.

        A debtor without a position is not liquidated when its tokens fall, so insurance would pay.
        """
        context = self._context
        if not self._is_volatile(source):
            return 0
        legs = [leg for leg in context.legs.get(account, ()) if leg.kind is LegKind.PERP]
        if account in self._system_accounts or any(leg.size for leg in legs):
            return 0
        return sum(max(0, -leg.quote) for leg in legs)

    def admit(
        self, chain: ChainId, account: bytes, source: VaultBalance, amount: int, value: int
    ) -> bool:
        """Return whether tokens may pay µUSD of a gain at a chain's venue, and count them if so."""
        context = self._context
        if not self._is_volatile(source):
            return True
        if account in self._system_accounts:  # a pool's credit is its limit, and needs no margin
            return True
        budget, legs = self._budget, context.legs.get(account, ())
        limits = budget.limits.get(account, {})
        if not (any(limits.values()) or any(leg.size for leg in legs if leg.kind is LegKind.PERP)):
            return True
        self._evaluated += 1
        if self._evaluated > MAX_EVALUATED:
            return False
        asset = asset_of(context.network.chain(source.chain), source.token)
        tokens = Leg(source.chain, source.vault, asset, LegKind.COLLATERAL, amount)
        arrival = IncomingTokens(chain, value, tokens)
        after = budget.with_incoming(budget.left(account, legs), arrival)
        free = budget.free(account, after, limits)
        if free is None or free < 0:
            return False
        budget.incoming.setdefault(account, []).append(arrival)
        return True

    @cached_property
    def _system_accounts(self) -> frozenset[bytes]:
        return system_accounts(self._context.network)

    @cached_property
    def _budget(self) -> Budget:
        return Budget(self._context, self._context.outstanding)
