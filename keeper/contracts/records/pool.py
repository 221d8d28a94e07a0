"""Read liquidity providers' requests (`House` events) and account for their shares of a pool.

    House.lend, House.leave ─▶ Wished(account, place, at, lend, part) ─▶ PoolRequest
    with_deposit ─▶ shares ─▶ with_withdrawal ─▶ withdrawal queue ─▶ pay_queue

To lend is to deposit into a venue's liquidity pool. Shares are part of the settlement ledger
(ledger.py), so they and their money move in the same view. The pool's value before its first
deposit has no owner and stays in it. Rounding is against the provider who joins or leaves, in
favour of those who stay.

`BigInt` is an int that is encoded as text, and an `OmitDefault` field is not encoded while it has
its default.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import takewhile

from keeper.common.hashing import type_hash
from keeper.common.storage.codec import BigInt, OmitDefault
from keeper.common.units import PPM, ceil_div
from keeper.contracts.port import Records
from keeper.contracts.records.events import Piece, unsigned, well_formed
from keeper.contracts.records.request_index import per_piece
from keeper.settings.network import ChainSpec

WISHED_TOPIC = type_hash("Wished(bytes32,uint256,uint64,uint256,uint256)")
REQUEST_SLOTS = 5
"""The requests of one account that `House` logs before it reuses a place."""
SHARES_PER_UUSD = 10**6
"""Shares per µUSD in a new pool. The large factor makes rounding losses negligible."""
MIN_PAYOUT_DIVISOR = 4
"""The queue is paid at least a quarter at a time, because each payment is a transaction."""
PriceHistory = Mapping[bytes, tuple[tuple[int, int], ...]]
"""Market → (unix time, agreed price), oldest first."""


@dataclass(frozen=True, slots=True)
class PoolRequest:
    """A request at a unix time: to lend µUSD, or to redeem a part of one's shares in ppm.

    `place` is its slot among the account's latest requests.
    """

    at: int
    account: bytes
    place: int
    lend: BigInt
    part: int


def pool_requests(spec: ChainSpec, records: Records, since: int = 0) -> Iterator[PoolRequest]:
    """Yield the last requests of every account from a time on, without reading all older ones."""
    house = spec.contract("House")
    pieces = () if house is None else _dated(spec.id, house)(records.pieces(house, WISHED_TOPIC))
    for requests in [requests for requests in pieces if requests[0].at >= since]:
        yield from takewhile(lambda request: request.at >= since, requests)


def requests_of(spec: ChainSpec, records: Records, account: bytes) -> list[PoolRequest]:
    """Return the last requests of one account, oldest first."""
    house = spec.contract("House") or b""
    slots = {
        place: records.get(house, WISHED_TOPIC, account, place.to_bytes(32))
        for place in range(REQUEST_SLOTS)
    }
    requests = (logged_request(account, place, data) for place, data in slots.items() if data)
    return sorted(requests, key=lambda request: request.at)


def logged_request(account: bytes, place: int, data: bytes) -> PoolRequest:
    """Return the request of a `Wished` event."""
    return PoolRequest(unsigned(data, 0), account, place, unsigned(data, 1), unsigned(data, 2))


@lru_cache(maxsize=256)
def _dated(chain: int, house: bytes) -> Callable[[Iterable[Piece]], list[list[PoolRequest]]]:
    """Return a function that gives each piece's requests, newest first."""

    def requests(piece: Piece) -> list[PoolRequest]:
        found = (
            logged_request(account, unsigned(place, 0), data)
            for (account, place), data in well_formed(piece, topics=2, words=3)
        )
        return sorted(found, key=lambda request: -request.at)

    return per_piece(requests)


@dataclass(frozen=True, slots=True)
class Lender:
    """The shares of one account, and how many of them are queued for withdrawal."""

    shares: BigInt
    leaving: BigInt = 0


@dataclass(frozen=True, slots=True)
class StoppedFeed:
    """A feed for which lenders wait. All are unix times.

    Args:
        since: when the wait began.
        retired_at: when keepers last saw that `Perps.wind_down` may be allowed; 0 for never.
        left_at: when a confirmed gap began, if the feed has published nothing since; otherwise 0.
    """

    since: int
    retired_at: int = 0
    left_at: OmitDefault[int] = 0


@dataclass(frozen=True, slots=True)
class PoolShares:
    """The shares of one pool.

    Args:
        answered: requests before this second have been served.
        own: shares without an owner.
        lenders: account → its shares, if it has any.
        bad_debt_since: the time since which much of the pool's value has depended on doubtful
            debts, or 0 if it does not.
        committed: deposits that the pool has taken and whose shares are not priced yet, and
            withdrawals that are not queued yet, in order. Each waits until its `at` is final.
        prices: while a lender waits, the prices since the venue's final block.
        stale_since: the time since which much of the pool's value has been in tokens with a stale
            price, or 0 if it is not.
        stopped_feeds: the markets whose positions `Perps.wind_down` may close far from the agreed
            price, or may have closed since the venue's final block.
    """

    answered: int = 0
    own: BigInt = 0
    lenders: Mapping[bytes, Lender] = field(default_factory=dict)
    bad_debt_since: OmitDefault[int] = 0
    committed: OmitDefault[tuple[PoolRequest, ...]] = ()
    prices: OmitDefault[PriceHistory] = field(default_factory=dict)
    stale_since: OmitDefault[int] = 0
    stopped_feeds: OmitDefault[Mapping[bytes, StoppedFeed]] = field(default_factory=dict)

    def unpriced_deposits(self, account: bytes | None = None) -> int:
        """Return the µUSD of one account, or of all, that the pool holds without shares yet."""
        return sum(request.lend for request in self.committed if account in (None, request.account))

    @property
    def total(self) -> int:
        """All shares."""
        return self.own + sum(lender.shares for lender in self.lenders.values())

    def shares_of(self, account: bytes) -> int:
        """Return an account's shares, queued or not."""
        return self.lenders.get(account, Lender(0)).shares

    def with_deposit(self, account: bytes, amount: int, value: int) -> PoolShares:
        """Return the pool after an account has deposited an amount.

        Args:
            account: the liquidity provider.
            amount: µUSD.
            value: the pool's value before the deposit if all bad debts are paid; not negative.
        """
        value += 1  # rounded up
        own = self.own if self.total else value * SHARES_PER_UUSD
        total = self.total or own
        lender = self.lenders.get(account, Lender(0))
        lender = replace(lender, shares=lender.shares + amount * total // value)
        return replace(self, own=own, lenders={**self.lenders, account: lender})

    def with_withdrawal(self, account: bytes, part: int) -> PoolShares:
        """Return the pool with `part` ppm of an account's unqueued shares queued for withdrawal."""
        lender = self.lenders.get(account)
        if lender is None:
            return self
        more = (lender.shares - lender.leaving) * part // PPM
        lender = replace(lender, leaving=lender.leaving + more)
        return replace(self, lenders={**self.lenders, account: lender})

    def leaving_shares(self, requests: Iterable[PoolRequest]) -> dict[bytes, int]:
        """Return lender → its queued shares, once the withdrawals among some requests are too."""
        leaving = {account: lender.leaving for account, lender in self.lenders.items()}
        for request in requests:
            if lender := self.lenders.get(account := request.account):
                leaving[account] += (lender.shares - leaving[account]) * request.part // PPM
        return leaving

    def unqueued_value(self, account: bytes, value: int) -> int:
        """Return the µUSD of an account's shares that are not queued, given the pool's value."""
        lender = self.lenders.get(account)
        if lender is None or lender.shares == lender.leaving:
            return 0
        return max(0, value) * (lender.shares - lender.leaving) // self.total

    def withdrawal_queue(self, value: int) -> dict[bytes, int]:
        """Return account → the maximum µUSD of its queued withdrawal."""
        total = self.total
        return {
            account: max(0, value) * lender.leaving // total
            for account, lender in sorted(self.lenders.items())
            if lender.leaving
        }

    def pay_queue(self, value: int, free: int) -> tuple[PoolShares, dict[bytes, int]]:
        """Pay all queued withdrawals in the same proportion; return the pool and µUSD per lender.

        If too little is free for all, the claims of at most free / number of claims are paid in
        full, so that a large claim does not delay them.

        Args:
            value: the pool's value if no bad debt is ever paid.
            free: the part of it that open positions do not need.
        """
        claims = self.withdrawal_queue(value)
        if free * MIN_PAYOUT_DIVISOR < sum(claims.values()):
            claims = {
                account: claim for account, claim in claims.items() if claim * len(claims) <= free
            }
        total_claimed = sum(claims.values())
        payout = min(free, total_claimed)
        if value <= 0 or payout * MIN_PAYOUT_DIVISOR < total_claimed:
            return self, {}
        lenders, amounts = dict(self.lenders), dict[bytes, int]()
        for account, amount in claims.items():
            lender = lenders.pop(account)
            redeemed = (
                ceil_div(lender.leaving * payout, total_claimed)
                if total_claimed
                else lender.leaving
            )
            amounts[account] = amount * payout // total_claimed if total_claimed else 0
            if lender.shares > redeemed:
                lenders[account] = Lender(lender.shares - redeemed, lender.leaving - redeemed)
        return replace(self, lenders=lenders), amounts


@dataclass(frozen=True, slots=True)
class BorrowingIndex:
    """The state of one pool's borrowing fee (keeper/snapshot/clearing/pools/borrowing.py).

    Args:
        since, at: the unix times from and until which `accrued` counts.
        accrued: the index's growth that no collection covers yet, as rate in ppm · seconds.
        collecting: the growth that the collection under way charges, or 0 if there is none.
        last_charged: the last account that this collection has charged.
        rate_ppm: the yearly rate on notional, from `at` on.
        yield_ppm: a year's fees at that rate, as a share of the pool's value.
        reserved: the µUSD that traders keep lenders from withdrawing.
        capacity: the µUSD that positions may reserve, without the queued withdrawals.
        target_ppm: the rate towards which `rate_ppm` is rising, or 0.
    """

    since: int
    at: int
    accrued: BigInt = 0
    collecting: BigInt = 0
    last_charged: bytes = b""
    rate_ppm: int = 0
    yield_ppm: BigInt = 0
    reserved: BigInt = 0
    capacity: BigInt = 0
    target_ppm: OmitDefault[int] = 0
