"""Serve liquidity providers' deposits into a venue's pool and their withdrawals from it.

Lenders hold pool shares, whose value includes all fees. The contract emits `Wished` for a
request made at the time `at`. A request with a nonzero `part` withdraws that fraction (ppm) of the
lender's shares. Any other request deposits `lend` µUSD.

    Wished(at) ─▶ every chain's cut passes `at` ─┬─ deposit: payable to the pool ─▶ committed
                                                 └─ withdrawal: the shares join the queue
    committed ─▶ every chain's cut passes that moment ─▶ shares at the pool's value then
    queue ─▶ paid from liquidity that is not reserved for open positions or the pool's credit

Deposits and payments are entries in the ledger of profits and losses (`LossLedger`), and ordinary
transfers (transfer.py) move their tokens.

A lender may know of trades that are not final yet, and can void a request by emptying its account
on a faster chain. Shares are therefore priced only when everything that the lender could know at
the moment of commitment is final.

Shares are valued at the prices of the final block's time (share_price.py). A lender can know a
feed's next price, so that time is one finality period after its last choice, and at least
`PRICE_WAIT_S`. A withdrawal from a pool with positions is therefore committed first, too.

A leaver gets its fraction of a token with a stale price in that token. A deposit needs the price,
so it waits or is refunded. Both wait at a stopped feed (stopped_feeds.py), and for the fills of
large orders (unfilled_orders.py).

Every view encodes all lenders. A deposit below `MIN_CAPITAL_UUSD` is therefore dropped, and a
withdrawal that would leave less takes all.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property, partial
from itertools import takewhile
from operator import attrgetter

from keeper.common.chains.finality import LOCAL_CHAINS
from keeper.common.legs import LegKind
from keeper.common.units import PPM, ChainId
from keeper.contracts.port import Records
from keeper.contracts.records.ledger import Key, LossLedger
from keeper.contracts.records.pool import PoolRequest, PoolShares, pool_requests
from keeper.contracts.records.positions import pool_account, unsettled_market
from keeper.margin.cover import RESERVED_PPM, PoolCover
from keeper.settings.network import ChainSpec
from keeper.settings.rules import MIN_CAPITAL_UUSD
from keeper.snapshot import clock
from keeper.snapshot.bounds import MAX_EVALUATED
from keeper.snapshot.breaker_levels import reliable_legs, shares_wait
from keeper.snapshot.clearing.balances import VaultBalances, paying_value
from keeper.snapshot.clearing.budget import Budget
from keeper.snapshot.clearing.credit import is_exiting
from keeper.snapshot.clearing.outstanding import is_fresh
from keeper.snapshot.clearing.pools.pool_value import (
    PoolHoldings,
    PoolValue,
    holdings_at,
    pool_holdings,
    stale_value,
)
from keeper.snapshot.clearing.pools.share_price import book_at, sampled, share_value
from keeper.snapshot.clearing.pools.stopped_feeds import awaits_wind_down, with_stopped_feeds
from keeper.snapshot.clearing.pools.unfilled_orders import awaits_fills
from keeper.snapshot.clearing.pools.volatile_payments import Redemptions
from keeper.snapshot.decisions import Context
from keeper.snapshot.queries.outcomes import PoolOutcome, Refusal

BAD_DEBT_DIVISOR = 100
"""Requests wait while bad debts exceed a hundredth of the pool: insurance may still pay them."""
BAD_DEBT_WAIT_S = 2 * 3_600
"""The longest such wait. The debts then count as lost, and deposits are refused. Insurance
usually pays much earlier, once the debtor's credit has expired."""
STALE_DIVISOR = 100
"""Deposits wait while tokens with a stale price exceed a hundredth of the pool. Anyone can give a
pool a little of a token whose feed is retired."""
STALE_WAIT_S = 2 * 3_600
"""The longest such wait, after which deposits are refused. One leader cannot cause that."""
OVERDUE_S = 3_600
"""A request to leave that is unserved for this long raises the borrowing rate."""
PRICE_WAIT_S = 900
"""The least time from a request to its prices, by which a feed's next round is no longer news.
Local chains are exempt, because nothing is at stake there."""
_REQUEST_ORDER = attrgetter("at", "account", "place")


def overdue_withdrawals(
    context: Context, spec: ChainSpec, records: Records, ledger: LossLedger
) -> list[PoolRequest]:
    """Return the requests to leave that a doubtful price, a breaker or a slow chain delays."""
    shares = ledger.pool_shares.get(spec.id, PoolShares())
    overdue = (
        request
        for request in (*shares.committed, *pool_requests(spec, records, since=shares.answered))
        if request.part
        and request.account in shares.lenders
        and request.at + OVERDUE_S < context.clocks[spec.id]
    )
    return sorted(overdue, key=_REQUEST_ORDER)


def delay_of(
    context: Context, spec: ChainSpec, shares: PoolShares, request: PoolRequest
) -> Refusal | None:
    """Return why a request at the cut is not judged yet; None if the next netting judges it."""
    if request.at >= _earliest_cut_time(context) or awaits_fills(context, spec):
        return Refusal.NOT_FINAL
    if shares_wait(context, spec.id):
        return Refusal.BREAKER
    if shares.bad_debt_since:
        return Refusal.BAD_DEBT
    if awaits_wind_down(context, shares):
        return Refusal.STALE_PRICE
    is_doubtful = any(price.stale or price.in_doubt for price in context.prices.values())
    return Refusal.STALE_PRICE if is_doubtful else None


def pricing_delay(
    context: Context, spec: ChainSpec, shares: PoolShares, account: bytes = b""
) -> Refusal | None:
    """Return why the queue is not paid, or why an account's committed requests are not priced."""
    if awaits_wind_down(context, shares):
        return Refusal.STALE_PRICE
    if awaits_fills(context, spec):
        return Refusal.NOT_FINAL
    return Refusal.STALE_PRICE if shares.stale_since and shares.unpriced_deposits(account) else None


def _price_wait_s(spec: ChainSpec) -> int:
    return 0 if spec.id in LOCAL_CHAINS else PRICE_WAIT_S


def _earliest_cut_time(context: Context) -> int:
    """Return the earliest time among all chains' cuts; 0 while a chain has no cut."""
    clocks = context.clocks
    return min(clocks.values()) if len(clocks) == len(context.network.chains) else 0


def _has_requests(spec: ChainSpec, records: Records, shares: PoolShares) -> bool:
    return (
        bool(shares.committed)
        or any(pool_requests(spec, records, since=shares.answered))
        or any(lender.leaving for lender in shares.lenders.values())
    )


def with_prices(
    context: Context, spec: ChainSpec, records: Records, ledger: LossLedger
) -> LossLedger:
    """Return the ledger with the prices that a pool's waiting lenders will need."""
    shares = ledger.pool_shares.get(spec.id, PoolShares())
    is_awaited = _has_requests(spec, records, shares)
    prices = sampled(context, spec.id, shares.prices) if is_awaited else {}
    return _with_shares(ledger, spec, replace(shares, prices=prices))


class Lenders:
    """Serves the liquidity providers of all pools in one view.

    Invariant: no account deposits money that it owes, needs, or deposits into another pool.
    """

    def __init__(self, context: Context, balances: VaultBalances) -> None:
        self.context, self.balances = context, balances
        self._earliest_cut_time = _earliest_cut_time(context)
        self._lent = Counter[bytes]()
        """The amount that each account deposits in this view."""
        self._in_flight: Counter[bytes] | None = None
        self._holdings_at_cut: dict[ChainId, PoolHoldings] = {}
        self._swings = Counter[ChainId]()
        """The µUSD by which `wind_down` may change a pool whose lenders do not wait for it."""
        self.redemptions: dict[ChainId, Redemptions] = {}

    def note_stopped_feeds(self, spec: ChainSpec, ledger: LossLedger, value: int) -> LossLedger:
        """Return the ledger with the stopped feeds of a pool of this value. It precedes `serve`."""
        shares = ledger.pool_shares.get(spec.id, PoolShares())
        shares, self._swings[spec.id] = with_stopped_feeds(self.context, spec, shares, value)
        return _with_shares(ledger, spec, shares)

    def serve(
        self, spec: ChainSpec, records: Records, ledger: LossLedger, value: PoolValue, reserved: int
    ) -> tuple[LossLedger, PoolValue]:
        """Serve the requests about one pool; return the ledger and the pool's value afterwards.

        Args:
            spec: the venue's chain.
            records: that chain's contract events.
            ledger: the ledger before these requests.
            value: the pool's value before them: `low` with the bad debts owed to it written off,
                and `high` with them at face value.
            reserved: the part of it that cannot be withdrawn.
        """
        if not unsettled_market(spec, records, ledger):
            return ledger, value  # the pool's value may omit deposits and payments in flight
        shares = self._with_doubts(spec, ledger.pool_shares.get(spec.id, PoolShares()), value)
        ledger, has_bad_debt = _with_shares(ledger, spec, shares), self._has_bad_debt(spec, value)
        must_wait = awaits_wind_down(self.context, shares) or (
            has_bad_debt and self._earliest_cut_time < shares.bad_debt_since + BAD_DEBT_WAIT_S
        )
        if must_wait or shares_wait(self.context, spec.id):
            return ledger, value
        if _has_requests(spec, records, shares) and awaits_fills(self.context, spec):
            return ledger, value
        debts = Counter[bytes]()
        # `answered` is a unix time: all requests made before it have been served.
        due = self._due(spec, records, shares.answered)
        is_solvent = value.high >= 0 and not has_bad_debt
        matured, committed = self._matured(shares)
        cover = self.context.covers.get(spec.id, PoolCover(0, 0))
        for request in matured:
            # Below a cover of 1, a small deposit would buy the pool's recovery at almost no risk.
            is_covered = is_solvent and value.high + request.lend >= cover.requirement
            if request.lend and shares.stale_since:
                debts[request.account] -= request.lend  # refunded
                self.context.outcomes.append(PoolOutcome(spec.id, request, Refusal.STALE_PRICE))
            elif request.part or (is_covered and self._share_value(spec, shares, value).high >= 0):
                shares, value = self._apply(spec, shares, value, request)
            else:
                debts[request.account] -= request.lend  # refunded
                reason = Refusal.POOL_UNCOVERED if is_solvent else Refusal.BAD_DEBT
                self.context.outcomes.append(PoolOutcome(spec.id, request, reason))
        for request in due:
            if not request.part:
                refusal = self._refusal(spec, request, ledger, is_solvent=is_solvent)
                if refusal is not None:
                    self.context.outcomes.append(refusal)
                    continue
                debts[request.account] += request.lend
                self._lent[request.account] += request.lend
            if (
                request.lend
                or self._may_know_price(spec, shares, request)
                or any(earlier.account == request.account for earlier in committed)
            ):
                committed.append(replace(request, at=self._pricing_time(spec, request)))
            else:
                shares, value = self._apply(spec, shares, value, request)
        served_until = due[-1].at + 1 if due else shares.answered
        shares = replace(shares, answered=served_until, committed=tuple(committed))
        reserved = max(reserved, cover.requirement * RESERVED_PPM // PPM)
        after, paid = self._pay_queue(spec, shares, value, reserved)
        if paid:
            stale, total = self._stale_tokens(spec), shares.total
            tokens = {
                at: stale * (shares.shares_of(at) - after.shares_of(at)) // total for at in paid
            }
            whole = max(value.low, sum(paid.values()))
            self.redemptions[spec.id] = Redemptions(paid, whole, tokens)
            debts.subtract(tokens)
        debts.subtract(paid)
        ledger = self._book_debts(spec, _with_shares(ledger, spec, after), debts)
        return ledger, value.plus(-sum(paid.values()))

    def _stale_tokens(self, spec: ChainSpec) -> int:
        """Return the µUSD of a pool's tokens at a stale price."""
        return stale_value(self.context, holdings_at(self.context)[spec.id].asset_values)

    def _has_bad_debt(self, spec: ChainSpec, value: PoolValue) -> bool:
        doubtful = value.high - value.low - self._stale_tokens(spec)
        return 0 <= value.high < BAD_DEBT_DIVISOR * doubtful

    def _with_doubts(self, spec: ChainSpec, shares: PoolShares, value: PoolValue) -> PoolShares:
        """Return the shares with the times since which bad debts and stale tokens have mattered."""
        now, has_bad_debt = self._earliest_cut_time, self._has_bad_debt(spec, value)
        least = max(value.high // STALE_DIVISOR, MIN_CAPITAL_UUSD)
        return replace(
            shares,
            bad_debt_since=(shares.bad_debt_since or now) if has_bad_debt else 0,
            stale_since=(shares.stale_since or now) if self._stale_tokens(spec) > least else 0,
        )

    def _matured(self, shares: PoolShares) -> tuple[list[PoolRequest], list[PoolRequest]]:
        """Return the committed requests that are judged now, and the others.

        A deposit that waits for a token's price delays only its own account's later requests.
        """
        now = self._earliest_cut_time
        final = list(takewhile(lambda request: request.at < now, shares.committed))
        awaits_price = shares.stale_since and now < shares.stale_since + STALE_WAIT_S
        matured, waiting, accounts = [], [], set[bytes]()
        for request in final:
            if (awaits_price and request.lend) or request.account in accounts:
                accounts.add(request.account)
                waiting.append(request)
            else:
                matured.append(request)
        return matured, [*waiting, *shares.committed[len(final) :]]

    def _may_know_price(self, spec: ChainSpec, shares: PoolShares, request: PoolRequest) -> bool:
        """Return whether the venue's final block is too soon after a withdrawal to price it."""
        context, cut_time = self.context, self.context.clocks[spec.id]
        lag_s = clock.now_on(context, spec.id) - cut_time
        return (
            request.account in shares.lenders
            and any(holdings_at(context)[spec.id].exposures.values())
            and cut_time - request.at < max(lag_s, _price_wait_s(spec))
        )

    def _pricing_time(self, spec: ChainSpec, request: PoolRequest) -> int:
        """Return the time that must be final before a request that is committed now is priced."""
        context, now = self.context, clock.now_on(self.context, spec.id)
        earliest = request.at + _price_wait_s(spec)
        if request.part:
            return max(now, earliest)
        # The lender could void its deposit until the final block of the fastest chain.
        lead_s = max(context.clocks.values()) - context.clocks[spec.id]
        finality_s = context.parameters.margin.chain_of[spec.id].finality_s
        return max(now + min(lead_s, finality_s), earliest)

    def _share_value(self, spec: ChainSpec, shares: PoolShares, value: PoolValue) -> PoolValue:
        """Return the value of all shares of a pool that is worth `value` at the newest prices."""
        context, newest = self.context, holdings_at(self.context)[spec.id]
        value = PoolValue(value.low - self._swings[spec.id], value.high + self._swings[spec.id])
        if not shares.prices:
            return value
        if spec.id not in self._holdings_at_cut:
            book = book_at(context.book, shares.prices, context.cut[spec.id].timestamp)
            pools = pool_holdings(context.network, context.parameters, book)
            self._holdings_at_cut[spec.id] = pools[spec.id]
        return share_value(value, newest, self._holdings_at_cut[spec.id])

    def _pay_queue(
        self, spec: ChainSpec, shares: PoolShares, value: PoolValue, reserved: int
    ) -> tuple[PoolShares, dict[bytes, int]]:
        """Return the shares after the queue has taken what is free, and each lender's µUSD."""
        if self._stale_tokens(spec) and -MIN_CAPITAL_UUSD < value.low <= 0:
            value = value.plus(1 - value.low)  # the pool has only those tokens to give
        free = value.low - reserved
        pay = partial(shares.pay_queue, free=free)
        # `_share_value` evaluates all accounts, which a queue that has to wait does not need.
        after, paid = pay(value.low)
        return pay(self._share_value(spec, shares, value).low) if paid else (after, paid)

    def _apply(
        self, spec: ChainSpec, shares: PoolShares, value: PoolValue, request: PoolRequest
    ) -> tuple[PoolShares, PoolValue]:
        """Return the shares and the pool's value after one request."""
        if request.part:
            if request.account not in shares.lenders:
                self.context.outcomes.append(PoolOutcome(spec.id, request, Refusal.NO_SHARES))
            part = PPM if self._leaves_too_little(shares, value, request) else request.part
            return shares.with_withdrawal(request.account, part), value
        self.context.outcomes.append(PoolOutcome(spec.id, request))
        amount, worth = request.lend, self._share_value(spec, shares, value).high
        return shares.with_deposit(request.account, amount, worth), value.plus(amount)

    def _leaves_too_little(
        self, shares: PoolShares, value: PoolValue, request: PoolRequest
    ) -> bool:
        """Return whether a withdrawal leaves less than the minimum in the pool."""
        held = shares.unqueued_value(request.account, value.high)
        return held * (PPM - request.part) < MIN_CAPITAL_UUSD * PPM

    def _due(self, spec: ChainSpec, records: Records, served_until: int) -> Sequence[PoolRequest]:
        """Return the requests that every cut has passed, oldest first.

        A batch never splits requests with the same timestamp. Ties are ordered by account and then
        by `place`, the request's slot among the account's latest requests.
        """
        requests = sorted(
            (
                request
                for request in pool_requests(spec, records, since=served_until)
                if request.at < self._earliest_cut_time
            ),
            key=_REQUEST_ORDER,
        )
        last = requests[min(len(requests), MAX_EVALUATED) - 1].at if requests else 0
        return [request for request in requests if request.at <= last]

    def _refusal(
        self, spec: ChainSpec, request: PoolRequest, ledger: LossLedger, *, is_solvent: bool
    ) -> PoolOutcome | None:
        """Return the outcome of a deposit that is dropped, or None if the pool takes it."""
        if not is_solvent:
            return PoolOutcome(spec.id, request, Refusal.BAD_DEBT)
        least = max(self.context.parameters.clearing.transfer_minimum, MIN_CAPITAL_UUSD)
        if request.lend < least:
            return PoolOutcome(spec.id, request, Refusal.TOO_SMALL)
        most, reason = self.limit(request.account, ledger)
        if request.lend > most:
            return PoolOutcome(spec.id, request, reason, servable=most if most >= least else 0)
        return None

    def limit(self, account: bytes, ledger: LossLedger) -> tuple[int, Refusal]:
        """Return the µUSD that an account has and needs for nothing else, and what limits them."""
        clearing = self.context.parameters.clearing
        legs = self._budget.left(account, self.context.legs.get(account, ()))
        perp_legs = [leg for leg in legs if leg.kind is LegKind.PERP]
        # A profit that may never be paid offsets no loss.
        perp_legs = list(reliable_legs(self.context, self.context.engine, perp_legs))
        # `quote` is a position's dollar balance. If the position is closed, a negative balance is
        # an unsettled loss. A source's `rank` is its asset's priority for payments.
        results = (leg for leg in perp_legs if leg.quote < 0 or self.context.pool_pays(leg.chain))
        owed = -min(0, sum(leg.quote for leg in results if not leg.size))
        if owed:  # `balance` lacks these tokens already
            reserved = max(0, self._paying(ledger)[account] - self._budget.unfunded(account))
            owed = max(0, owed - reserved)
        balance = sum(
            paying_value(source)  # µUSD, without a haircut
            for source in self.balances.spendable(account, self.context.network.hub)
            if source.rank < len(clearing.settlement_assets)  # only assets that count as dollars
        )
        dollars = balance - owed - self._lent[account], Refusal.NOT_DOLLARS
        if not legs:
            # Snapshots omit dust balances, so the debt would be written off.
            return 0, Refusal.NOT_DOLLARS
        if dollars[0] <= 0:
            return dollars
        # `is_exiting`: the owner has begun to take its collateral out of a vault without keepers.
        if is_exiting(self.context, account):
            return 0, Refusal.EXITING
        credit_limits = self._budget.limits.get(account, {})
        if not any(credit_limits.values()) and not any(leg.size for leg in perp_legs):
            return dollars
        free = self._budget.free(account, legs, credit_limits)
        # `is_fresh`: every leg has an agreed price that is not stale.
        if free is None or not is_fresh(self.context, legs):
            return 0, Refusal.STALE_PRICE
        return min(dollars, (free - self._lent[account], Refusal.NOT_FREE))

    def _paying(self, ledger: LossLedger) -> Counter[bytes]:
        """Return account → the µUSD of its debts that transfers in flight settle."""
        if self._in_flight is None:
            self._in_flight = Counter()
            for (_, _, account), amount in ledger.in_flight().items():
                self._in_flight[account] += max(0, -amount)
        return self._in_flight

    @cached_property
    def _budget(self) -> Budget:
        return Budget(self.context, self.context.outstanding)

    def _book_debts(self, spec: ChainSpec, ledger: LossLedger, debts: Counter[bytes]) -> LossLedger:
        """Book what each account now owes the pool; a negative amount is owed to the account."""
        venue, pool = spec.contract("Perps"), pool_account(self.context.network, spec.id)
        assert venue is not None, f"chain {spec.id} has no venue"
        entries: list[tuple[Key, int]] = []
        for account, amount in debts.items():
            entries += [((spec.id, venue, account), amount), ((spec.id, venue, pool), -amount)]
        return ledger.book(tuple(entries)) if entries else ledger


def _with_shares(ledger: LossLedger, spec: ChainSpec, shares: PoolShares) -> LossLedger:
    """Return the ledger with the shares of one venue's pool replaced."""
    if shares == ledger.pool_shares.get(spec.id, PoolShares()):
        return ledger
    return replace(ledger, pool_shares={**ledger.pool_shares, spec.id: shares})
