"""Serve requests to lend to a venue's liquidity pool (its house) and to withdraw from it.

    Wished(at) ─▶ every chain's cut passes `at` ─┬─ lend:  the lender owes the amount ─▶ committed
                                                 └─ leave: the shares join the withdrawal queue
    committed ─▶ every chain's cut passes that moment ─▶ shares at the pool's value then
    queue ─▶ paid from what open positions and the pool's credit leave free

Loans and payments are ledger entries, and the ordinary transfers move their tokens.

A lender may know of trades that are not final yet, and can void a request by emptying its account
on a faster chain. Shares are therefore priced only when everything that the lender could know at
the moment of commitment is final. Rule set 1 prices them at that moment itself.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property

from keeper.common.legs import LegKind
from keeper.contracts.port import Records
from keeper.contracts.records import perps
from keeper.contracts.records.house import PoolRequest, PoolShares, wishes
from keeper.contracts.records.ledger import Key, LossLedger
from keeper.contracts.records.positions import house_account
from keeper.contracts.records.vault import withdraw_requests
from keeper.margin.breaker import Action
from keeper.settings.network import ChainSpec
from keeper.snapshot import clock
from keeper.snapshot.bounds import LOOKED_AT
from keeper.snapshot.breaker_levels import countable, stopped
from keeper.snapshot.clearing.balances import VaultBalances, paying_value
from keeper.snapshot.clearing.credit import leaving
from keeper.snapshot.clearing.outstanding import (
    Limits,
    free_collateral,
    is_fresh,
    living_limits,
)
from keeper.snapshot.clearing.pool_value import PoolValue
from keeper.snapshot.decisions import Context
from keeper.snapshot.dust import DUST

SURE = 100
"""Requests wait while bad debts exceed a hundredth of the pool: insurance may still pay them."""
DOUBT_S = 2 * 3_600
"""The longest such wait. The debts then count as lost, and loans are refused. Insurance usually
pays much earlier, once the debtor's credit has expired."""


class Lenders:
    """Answers the lenders of all houses in one view.

    Invariant: no account lends money that it owes, needs, or lends to another pool.
    """

    def __init__(self, context: Context, purses: VaultBalances) -> None:
        self.context, self.purses = context, purses
        self._lent = Counter[bytes]()
        """Account → what it lends in this view."""

    def answer(
        self, spec: ChainSpec, records: Records, ledger: LossLedger, worth: PoolValue, needed: int
    ) -> tuple[LossLedger, PoolValue]:
        """Serve the requests about one pool; return the ledger and the pool's value afterwards.

        Args:
            spec: the venue's chain.
            records: of that chain.
            ledger: as transfers have cleared it.
            worth: of the house before.
            needed: the part of it that cannot be withdrawn.
        """
        before = ledger.houses.get(spec.id, PoolShares())
        unsure = 0 <= worth.most < SURE * (worth.most - worth.least)
        shares = replace(before, doubted=(before.doubted or self._shown) if unsure else 0)
        ledger = _with(ledger, spec, shares)
        waits = unsure and self._shown < shares.doubted + DOUBT_S
        if waits or stopped(self.context, Action.WITHDRAW, spec.id):
            return ledger, worth
        booked = Counter[bytes]()
        due = self._due(spec, records, before.answered)
        two_steps, sound = self.context.rule_set >= 2, worth.most >= 0 and not unsure
        ripe = [wish for wish in shares.committed if wish.at < self._shown]
        committed = list(shares.committed[len(ripe) :])
        for wish in ripe:
            if wish.part or sound:
                shares, worth = _served(shares, worth, wish)
            else:
                booked[wish.account] -= wish.lend  # refunded
        for wish in due:
            if not wish.part:
                if not sound or not self._has(wish):
                    continue
                booked[wish.account] += wish.lend
                self._lent[wish.account] += wish.lend
            if two_steps and (wish.lend or any(one.account == wish.account for one in committed)):
                committed.append(replace(wish, at=clock.present(self.context, spec.id)))
            else:
                shares, worth = _served(shares, worth, wish)
        answered = due[-1].at + 1 if due else shares.answered
        shares = replace(shares, answered=answered, committed=tuple(committed))
        shares, paid = shares.paid(worth.least, worth.least - needed, small_first=two_steps)
        booked.subtract(paid)
        ledger = self._book(spec, _with(ledger, spec, shares), booked)
        return ledger, worth.with_more(-sum(paid.values()))

    def _due(self, spec: ChainSpec, records: Records, answered: int) -> Sequence[PoolRequest]:
        """Return the requests that every cut has passed, oldest first and in whole seconds."""
        found = sorted(
            (wish for wish in wishes(spec, records) if answered <= wish.at < self._shown),
            key=lambda one: (one.at, one.account, one.place),
        )
        last = found[min(len(found), LOOKED_AT) - 1].at if found else 0
        return [wish for wish in found if wish.at <= last]

    @cached_property
    def _shown(self) -> int:
        """The second that every chain has shown; 0 while one of them has shown none."""
        clocks = self.context.clocks
        return min(clocks.values()) if len(clocks) == len(self.context.network.chains) else 0

    def _has(self, wish: PoolRequest) -> bool:
        """Return whether an account has the money at hand, and nothing else needs it."""
        clearing, account = self.context.parameters.clearing, wish.account
        legs = self.context.legs.get(account, ())
        results = [leg for leg in legs if leg.kind is LegKind.PERP]
        amount = wish.lend + self._lent[account]
        owed = -min(0, sum(leg.quote for leg in results if not leg.size))
        held = sum(
            paying_value(purse)
            for purse in self.purses.of(account, self.context.network.hub)
            if purse.rank < len(clearing.settlement_assets)
        )
        if self.context.rule_set >= 2 and (wish.lend < DUST or not legs):
            return False  # the debt of a dust account would count as unsecured, and be written off
        if wish.lend < clearing.transfer_minimum or amount > held - owed:
            return False
        if account in self._asking or leaving(self.context, account):
            return False
        limits = self._limits.get(account, {})
        if not any(limits.values()) and not any(leg.size for leg in results):
            return True
        free = free_collateral(
            self.context.engine, countable(self.context, self.context.engine, legs), limits
        )
        return free is not None and free >= amount and is_fresh(self.context, legs)

    @cached_property
    def _limits(self) -> Mapping[bytes, Limits]:
        return living_limits(self.context, self.context.outstanding)

    @cached_property
    def _asking(self) -> frozenset[bytes]:
        """The accounts with an open request for credit or tokens.

        Those may be granted in this very view, on the legs that it began with: without the loan.
        """
        found = set[bytes]()
        for spec, records in self.context.seen_chains():
            given = perps.credit_limits(spec, records)
            for request in perps.credit_requests(spec, records):
                known = given.get(request.account)
                if request.limit and (known is None or request.nonce > known.nonce):
                    found.add(request.account)
        for spec, records in self.context.seen_vaults():
            found |= {request.account for request in withdraw_requests(spec, records)}
        return frozenset(found)

    def _book(self, spec: ChainSpec, ledger: LossLedger, booked: Counter[bytes]) -> LossLedger:
        """Return the ledger with what accounts owe the house now, or get from it: less than 0."""
        venue, house = spec.contract("Perps"), house_account(self.context.network, spec.id)
        assert venue is not None, f"chain {spec.id} has no venue"
        entries: list[tuple[Key, int]] = []
        for account, amount in booked.items():
            entries += [((spec.id, venue, account), amount), ((spec.id, venue, house), -amount)]
        return ledger.book(tuple(entries)) if entries else ledger


def _served(
    shares: PoolShares, worth: PoolValue, wish: PoolRequest
) -> tuple[PoolShares, PoolValue]:
    """Return the shares and the pool's value after one request."""
    if wish.part:
        return shares.asked(wish.account, wish.part), worth
    return shares.joined(wish.account, wish.lend, worth.most), worth.with_more(wish.lend)


def _with(ledger: LossLedger, spec: ChainSpec, shares: PoolShares) -> LossLedger:
    """Return the ledger with the shares of one venue's pool replaced."""
    if shares == ledger.houses.get(spec.id, PoolShares()):
        return ledger
    return replace(ledger, houses={**ledger.houses, spec.id: shares})
