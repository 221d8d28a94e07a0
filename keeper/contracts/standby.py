"""Encode the terms and calls of standby orders, and decode their state (`Standby.vy`).

    funding chain   lock ─▶ Locked      claim ─▶ Claimed      withdraw, escape ─▶ Unlocked
    loan's chain    request, cancel ─▶ Updated                fill ─▶ Filled, Updated

The constants and the arithmetic are the contract's. Claims and withdrawals are decisions, which
`calls.py` encodes. Times are Unix seconds.
"""

from dataclasses import astuple, dataclass
from struct import Struct
from typing import Any

from keeper.common.formulas.standby import fill_fee
from keeper.common.hashing import keccak, type_hash
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.contracts import selector
from keeper.contracts.records.events import WORD_BYTES, address_at, unsigned
from keeper.settings.network import NetworkSpec

DAY_S = 86_400
MAX_LIFETIME_S = 366 * DAY_S
ESCAPE_S = 7 * DAY_S
REQUEST_LIFE_S = 600
MIN_WINDOW_S, MAX_WINDOW_S = 30, 300
MAX_FILLS = 100
MAX_FEE_PPM = 20_000
MAX_TARGET_PPM = 10 * PPM
MAX_AMOUNT = 2**128
SHARE_FLOOR_PPM = 900_000
FILL_GAS = 1_800_000
"""The gas limit of a fill. The contract accepts a venue's refusal only if the venue had 1,000,000
gas, so a fill with an estimated limit fails if the venue begins to refuse before it is mined."""
TYPICAL_GAS = 750_000
"""The gas of a request and its fill at Aave, times 1.5, because its price can rise."""

_SHARE_SCALE = 10**36
_TERMS = (
    "(address,uint256,address,address,uint256,(address,address,bytes32),address,"
    f"{'uint256,' * 9}bytes32)"
)
_TERMS_WORDS = 19
_TERMS_FIELDS = Struct("12x20s 32s 12x20s 12x20s 32s 12x20s 12x20s 32s 12x20s" + " 32s" * 10)
"""An address is 12 bytes of padding and 20 bytes, and any other field is a word."""
_LOCK_NUMBERS = Struct(f"{_TERMS_FIELDS.size}x" + " 32s" * 4)
LOCKED_TOPIC = type_hash(f"Locked(bytes32,address,{_TERMS},uint256,uint256,uint256,uint256)")
CLAIMED_TOPIC = type_hash("Claimed(bytes32,address,uint256,uint256)")
UNLOCKED_TOPIC = type_hash("Unlocked(bytes32,uint256)")
UPDATED_TOPIC = type_hash(f"Updated(bytes32,({','.join(['uint256'] * 7)}),uint256)")
FILLED_TOPIC = type_hash("Filled(bytes32,address,uint256,uint256,uint256)")


def _words(*values: int | bytes) -> bytes:
    """Return the ABI encoding of static values, which a general encoder is much slower at."""
    return b"".join(
        value.to_bytes(WORD_BYTES, "big")
        if isinstance(value, int)
        else value.rjust(WORD_BYTES, b"\0")
        for value in values
    )


def _require_words(data: bytes, count: int) -> None:
    if len(data) < count * WORD_BYTES:
        raise ValueError(f"expected {count} words of Standby, got {len(data)} bytes")


@dataclass(frozen=True, slots=True)
class StandbyTerms:
    """The terms that the owner of a standby order accepts, in the order of the contract's struct.

    Args:
        owner: locks the funds, and gets their rest back.
        funding_chain: the chain of the lock.
        token: the locked token: the asset, or ERC-4626 shares of it.
        asset: one unit of it repays one unit of the debt token.
        loan_chain, venue, borrower, market: the loan. The market is Morpho's, and zero at Aave.
        debt_token: the token that a fill repays.
        below_ppm: a request needs a health factor below this.
        target_ppm: the health factor that a request restores.
        budget: the most that all fills add up to, without their fees.
        minimum: the smallest request and fill.
        fee_ppm: the filler's fee.
        premium: the most that a day of duty costs, in the asset.
        penalty: wei of its bond that the keeper on duty loses for a miss.
        window: seconds in which a request must be filled.
        until: no request is made from this time on.
        salt: 32 bytes that distinguish otherwise equal orders.
    """

    owner: bytes
    funding_chain: ChainId
    token: bytes
    asset: bytes
    loan_chain: ChainId
    venue: bytes
    borrower: bytes
    market: bytes
    debt_token: bytes
    below_ppm: int
    target_ppm: int
    budget: int
    minimum: int
    fee_ppm: int
    premium: int
    penalty: int
    window: int
    until: int
    salt: bytes = bytes(32)

    def struct(self) -> tuple[Any, ...]:
        """Return the terms as an argument of `encode_call`."""
        funds = (self.owner, self.funding_chain, self.token, self.asset)
        loan = (self.loan_chain, (self.venue, self.borrower, self.market), self.debt_token)
        rescue = (self.below_ppm, self.target_ppm, self.budget, self.minimum, self.fee_ppm)
        duty = (self.premium, self.penalty, self.window, self.until)
        return (*funds, *loan, *rescue, *duty, self.salt)

    def encode(self) -> bytes:
        """Return the ABI encoding."""
        fields = self.struct()
        return _words(*fields[:5], *fields[5], *fields[6:])

    @classmethod
    def decode(cls, data: bytes) -> StandbyTerms:
        """Return the terms with which the data begins.

        Raises:
            ValueError: the data is too short.
        """
        _require_words(data, _TERMS_WORDS)
        fields = list(_TERMS_FIELDS.unpack_from(data))
        fields[1], fields[4] = int.from_bytes(fields[1]), int.from_bytes(fields[4])  # the chains
        fields[9:18] = map(int.from_bytes, fields[9:18])  # from `below_ppm` to `until`
        return cls(*fields)

    def id(self, network: bytes) -> bytes:
        """Return the order's id on both chains of the network with this id."""
        return keccak(network + self.encode())

    @property
    def holds_shares(self) -> bool:
        """Whether the lock holds ERC-4626 shares."""
        return self.token != self.asset

    @property
    def final_at(self) -> int:
        """The time after which no fill is possible."""
        return self.until + REQUEST_LIFE_S

    @property
    def escape_at(self) -> int:
        """The time from which the owner gets the lock back without keepers."""
        return self.until + ESCAPE_S

    def fee(self, amount: int) -> int:
        """Return the fee of a fill."""
        return fill_fee(amount, self.fee_ppm)

    def limit(self, now: int) -> int:
        """Return the most of the asset that keepers can claim from a lock that is made now."""
        premiums = ceil_div(self.premium * (self.until - now), DAY_S)
        return self.budget + self.fee(self.budget) + premiums

    def required_value(self, now: int) -> int:
        """Return the least value, in the asset, of a lock that is made now or later."""
        return ceil_div(self.limit(now) * PPM, SHARE_FLOOR_PPM if self.holds_shares else PPM)

    def fits(self, network: NetworkSpec) -> bool:
        """Return whether the asset and the debt token are one asset of the network, in one unit.

        The contract cannot check this, because it sees only one of the two chains.
        """
        funds, debt = (
            [
                (token.asset, token.decimals)
                for chain in network.chains
                if chain.id == chain_id and chain.contract("Standby") is not None
                for token in chain.tokens
                if token.address == address
            ]
            for chain_id, address in (
                (self.funding_chain, self.asset),
                (self.loan_chain, self.debt_token),
            )
        )
        return bool(funds) and funds == debt

    def fault(self, now: int) -> str:
        """Return why the contract would refuse to lock these terms now, or ""."""
        checks = {
            "the budget, the premium or the penalty is out of range": all(
                0 <= amount < MAX_AMOUNT for amount in (self.budget, self.premium, self.penalty)
            ),
            f"the smallest fill must be between 1/{MAX_FILLS} of the budget and all of it": (
                0 < self.minimum <= self.budget <= self.minimum * MAX_FILLS
            ),
            f"the trigger must be above 1, and the target above it and at most "
            f"{MAX_TARGET_PPM // PPM}": PPM < self.below_ppm < self.target_ppm <= MAX_TARGET_PPM,
            f"the fee must be at most {MAX_FEE_PPM / PPM:.0%}": 0 <= self.fee_ppm <= MAX_FEE_PPM,
            f"the window must be between {MIN_WINDOW_S} and {MAX_WINDOW_S} seconds": (
                MIN_WINDOW_S <= self.window <= MAX_WINDOW_S
            ),
            f"the order must end within the next {MAX_LIFETIME_S // DAY_S} days": (
                now < self.until <= now + MAX_LIFETIME_S
            ),
        }
        return next((text for text, holds in checks.items() if not holds), "")


@dataclass(frozen=True, slots=True)
class Lock:
    """The data of the event `Locked`.

    Args:
        terms: the order's terms.
        amount: the locked amount of the token.
        value: its value then, in the asset. For shares it is only their vault's own figure.
        limit: the most of the asset that all claims add up to.
        at: the time of the lock.
    """

    terms: StandbyTerms
    amount: int
    value: int
    limit: int
    at: int

    def encode(self) -> bytes:
        """Return the event's data."""
        return self.terms.encode() + _words(self.amount, self.value, self.limit, self.at)

    @classmethod
    def decode(cls, data: bytes) -> Lock:
        """Return the lock in an event's data.

        Raises:
            ValueError: the data is too short.
        """
        _require_words(data, _TERMS_WORDS + 4)
        return cls(StandbyTerms.decode(data), *map(int.from_bytes, _LOCK_NUMBERS.unpack_from(data)))


@dataclass(frozen=True, slots=True)
class LockBalance:
    """The result of `locks(order)`. The owner is zero if the order was never locked.

    Args:
        owner, token: as in the terms.
        remaining: the amount of the token that the lock still holds.
        claimed: the sum of all payees' claims, in the asset.
        unpaid: the part of it that waits for `pay_data`: shares, and what the token has refused.
        limit: the most that they can claim.
        max_shares: the most shares that are paid for `_SHARE_SCALE` of the asset; 0 without shares.
        escape_at: as in the terms.
        closed: whether the rest belongs to the owner.
    """

    owner: bytes
    token: bytes
    remaining: int
    claimed: int
    unpaid: int
    limit: int
    max_shares: int
    escape_at: int
    closed: bool

    @property
    def is_rest_unpaid(self) -> bool:
        """Whether it is closed, and holds more than the contract keeps for the unpaid claims."""
        kept = self.unpaid * self.max_shares // _SHARE_SCALE if self.max_shares else self.unpaid
        return self.closed and self.remaining > kept

    @classmethod
    def decode(cls, data: bytes) -> LockBalance:
        """Return the balance in a call's result.

        Raises:
            ValueError: the data is too short.
        """
        _require_words(data, 9)
        remaining, claimed, unpaid, limit, shares, escape_at = (
            unsigned(data, i) for i in range(2, 8)
        )
        owner, token, closed = address_at(data, 0), address_at(data, 1), bool(unsigned(data, 8))
        return cls(owner, token, remaining, claimed, unpaid, limit, shares, escape_at, closed)


@dataclass(frozen=True, slots=True)
class StandbyProgress:
    """An order's state on the loan's chain: the event `Updated`, or `progress(order)`.

    Args:
        requested_at: the time of the latest request.
        unfilled: the rest of that request, also if it has expired since.
        filled: the part of the budget that is spent.
        total: the amount that the lock owes for all fills, with their fees.
        missed_at: the time of the latest request that the contract found unfilled after its window.
        held: filled tokens that the venue refused. The next request repays with them.
        cancelled_at: the time of the cancellation, or 0.
    """

    requested_at: int = 0
    unfilled: int = 0
    filled: int = 0
    total: int = 0
    missed_at: int = 0
    held: int = 0
    cancelled_at: int = 0

    def encode(self, until: int) -> bytes:
        """Return the event's data, which ends with the terms' `until`."""
        return _words(*astuple(self), until)

    @classmethod
    def decode(cls, data: bytes) -> StandbyProgress:
        """Return the progress in an event's data or a call's result.

        Raises:
            ValueError: the data is too short.
        """
        _require_words(data, 7)
        return cls(*(unsigned(data, at) for at in range(7)))

    def open_amount(self, now: int) -> int:
        """Return the fillable part of the latest request, by the clock of the loan's chain."""
        return self.unfilled if now <= self.requested_at + REQUEST_LIFE_S else 0

    def last_miss(self, terms: StandbyTerms, now: int) -> int:
        """Return the time of the latest request that was not filled in its window, or 0."""
        is_late = self.unfilled and now > self.requested_at + terms.window
        return self.requested_at if is_late else self.missed_at

    def is_final(self, terms: StandbyTerms, now: int) -> bool:
        """Return whether no further fill is possible."""
        return bool(self.cancelled_at) or now > terms.final_at


def lock_data(terms: StandbyTerms, amount: int) -> bytes:
    """Return the call that locks an amount of the token. It needs the owner's allowance."""
    return selector("Standby", "lock") + terms.encode() + _words(amount)


def loan_data(terms: StandbyTerms) -> bytes:
    """Return the call whose three words are a loan's state as `request_amount` takes it.

    They are the health factor (10**18 is 1), the debt in the debt token, and the whole debt.
    """
    loan = _words(terms.venue, terms.borrower, terms.market, terms.debt_token)
    return selector("Standby", "read_loan") + loan


def request_data(terms: StandbyTerms) -> bytes:
    """Return the call that makes a request. Its result is the amount."""
    return selector("Standby", "request") + terms.encode()


def fill_data(terms: StandbyTerms, amount: int, payee: bytes) -> bytes:
    """Return the call that fills up to `amount`. It needs an allowance, and `FILL_GAS`."""
    return selector("Standby", "fill") + terms.encode() + _words(amount, payee)


def decode_fill(data: bytes) -> tuple[StandbyTerms, int] | None:
    """Return the terms and the amount in `fill_data`, or None for any other call."""
    if not data.startswith(selector("Standby", "fill")):
        return None
    return StandbyTerms.decode(data[4:]), unsigned(data[4:], _TERMS_WORDS)


def gas_of_fills(fills: int, max_pending: int) -> int:
    """Return the gas that a sender must be able to pay for fills that are due together.

    A node requires the balance for the whole gas limit of each pending transaction.
    """
    pending = min(fills, max_pending)
    return pending * FILL_GAS + (fills - pending) * TYPICAL_GAS


def cancel_data(terms: StandbyTerms) -> bytes:
    """Return the call that ends an order on the loan's chain."""
    return selector("Standby", "cancel") + terms.encode()


def escape_data(order: bytes) -> bytes:
    """Return the call that returns a lock without keepers."""
    return selector("Standby", "escape") + order


def pay_data(order: bytes, payee: bytes) -> bytes:
    """Return the call that pays out a payee's unpaid claims, or the rest to the owner."""
    return selector("Standby", "pay") + _words(order, payee)


def balance_data(order: bytes) -> bytes:
    """Return the call whose result is a `LockBalance`."""
    return selector("Standby", "locks") + order


def requests_data() -> bytes:
    """Return the call whose result is the number of requests that all orders have had."""
    return selector("Standby", "requests")


def progress_data(order: bytes) -> bytes:
    """Return the call whose result is a `StandbyProgress`."""
    return selector("Standby", "progress") + order
