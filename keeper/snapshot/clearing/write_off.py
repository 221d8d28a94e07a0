"""Value what a debtor may still pay with, so that only the rest of its debt is written off.

The debtor is a margin account that cannot pay its trading loss. Insurance, the liquidity pool and
other traders bear what is written off (transfer.py).

A holding, position or incoming payment postpones the write-off of only its own value, so dust
cannot keep a bad debt open.

A deposit that is not final can prevent a liquidation (reports/answers.py), so it must also pay the
loss. A write-off therefore waits until every chain is final past the debtor's last close.
"""

from collections import Counter

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, ceil_div
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.positions import unsettled
from keeper.margin.marks import Unpriced
from keeper.snapshot.clearing.balances import PAR_E8
from keeper.snapshot.decisions import Context
from keeper.snapshot.reports.answers import deposit_leg, is_priced
from keeper.snapshot.reports.facts import FactKind

MAX_WAIT_S = 86_400
"""After this time, a chain that finalizes nothing postpones only the value of the deposits that
members report there. An uninsured debt stops all withdrawals until it is written off."""


class LastCloses:
    """The waits of one netting's debtors for the chains. `times` is the next `closed_by`."""

    def __init__(self, context: Context, ledger: LossLedger) -> None:
        self._context = context
        venues = [
            (spec, table) for spec, table in context.chains_at_cut() if spec.contract("Perps")
        ]
        self.times = {
            account: ledger.closed_by[account]
            for spec, records in venues
            for account, amount in unsettled(spec, records, ledger, ledger.closed_by).items()
            if amount < 0 and _is_still_bankrupt(context, account)
        }
        newest = max((context.cut[spec.id].timestamp for spec, _ in venues), default=0)
        self._closed_by = min(newest, context.now_ms // 1000)
        self._final_until = min((block.timestamp for block in context.cut.values()), default=0)

    def forget(self, account: bytes) -> None:
        """Note that a debtor has a position or credit, so its last close is yet to come."""
        self.times.pop(account, None)

    def postponed(self, account: bytes, debt: int) -> int:
        """Return how much of a debt without a position unfinalized deposits may pay, µUSD."""
        closed_by = self.times.get(account, self._closed_by)
        if closed_by <= self._final_until:
            return 0
        self.times[account] = closed_by
        if self._context.now_ms // 1000 < closed_by + MAX_WAIT_S:
            return debt
        return min(debt, _reported_deposits(self._context, account))


def _is_still_bankrupt(context: Context, account: bytes) -> bool:
    """Return whether a wait goes on. A debt too small to collect must not keep its time."""
    equity = context.book.equity(account)
    return (equity is None or equity < 0) and not has_positions(context, account)


def _reported_deposits(context: Context, account: bytes) -> int:
    """Return the µUSD of an account's reported deposits, without haircuts."""
    total, marks = 0, context.book.marks
    for spec, _ in context.vaults_at_cut():
        for token in spec.tokens:
            key = FactKind.DEPOSITS, spec.id, account, spec.vault, token.address
            fact = context.unfinalized.facts.get(key)
            if fact and is_priced(marks, leg := deposit_leg(context, key, fact.level)):
                rate = marks.rate(leg)
                total += leg.size * rate.price // rate.divisor
    return total


def has_positions(context: Context, account: bytes) -> bool:
    """Return whether an account has positions that must be closed before a write-off.

    Positions below `dust_value` in total need not: their bonus may not pay a liquidator's gas.
    """
    positions = _positions(context, account)
    if not positions:
        return False
    try:
        rows = context.engine.rows(positions)
    except Unpriced:
        return True
    # A position counts at the larger of its current value and its entry cost (`quote`).
    total = sum(
        max(ceil_div(abs(size) * rate.price, rate.divisor), abs(quote))
        for rate, size, quote, _ in rows
    )
    return total >= context.parameters.liquidation.dust_value


def still_payable(context: Context, account: bytes, debt: int) -> int:
    """Return how much of a debt the account's collateral and small positions may still pay, µUSD.

    The collateral includes tokens that cannot pay now: those in an unexecuted payment, at a stale
    price, or below the minimum transfer. At a disputed price it may be worth the whole debt.
    """
    legs = context.legs.get(account, ())
    collateral = [leg for leg in legs if leg.kind is LegKind.COLLATERAL and leg.size]
    if any(context.is_disputed(leg.market) for leg in collateral):
        return debt
    engine = context.engine
    gain = engine.margin(engine.rows(_positions(context, account))).equity
    # The legs omit these tokens, but their release may still be cancelled or expire.
    released = sum(value for at in context.deducted.get(account, ()) for _, value in at.holds)
    held = collateral_value(context, account) + advanced_value(context, account)
    return min(debt, held + released + max(0, gain))


def collateral_value(context: Context, account: bytes, chain: ChainId | None = None) -> int:
    """Return an account's collateral on one chain or on all, in µUSD without haircuts.

    Settlement assets count as $1.
    """
    total, parameters = 0, context.parameters
    for leg in context.legs.get(account, ()):
        # `context.legs` omits assets that never had a price.
        if leg.kind is LegKind.COLLATERAL and chain in (None, leg.chain):
            at_par = leg.market in parameters.clearing.settlement_assets
            price = PAR_E8 if at_par else context.prices[leg.market].price_e8
            total += leg.size * price // 10 ** (parameters.margin.asset_of[leg.market].decimals + 2)
    return total


def advanced_value(context: Context, account: bytes) -> int:
    """Return the µUSD of an account's advances: deposits that can pay its loss once final."""
    legs, engine = context.unfinalized.advanced.get(account), context.engine
    return engine.margin(engine.rows(legs)).equity if legs else 0


def incoming(ledger: LossLedger) -> Counter[bytes]:
    """Return account → µUSD of the transfers on their way to it.

    Pending transfers are sealed and not yet executed, and queued ones are large ones that a vault
    delays. An entry's key is (chain, venue, account).
    """
    totals = Counter[bytes]()
    for transfer in (*ledger.pending, *ledger.queued):
        for (_, _, account), amount in transfer.entries:
            totals[account] += max(0, amount)
    return totals


def _positions(context: Context, account: bytes) -> list[Leg]:
    return [leg for leg in context.legs.get(account, ()) if leg.kind is LegKind.PERP and leg.size]
