"""Encode and decode the triggers of `Perps`, and the calls that set and fire them.

    slot    2 · the market's index in `Perps.markets` + side
    terms   share in ppm · 2^64 + price in 1e-8 USD; 0 if there is no trigger

A *trigger* closes a share of a position once the feed reaches its price. Venues have them from
contract version 6 on.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum

from keeper.common.abi import calldata
from keeper.common.hashing import keccak
from keeper.common.units import PPM
from keeper.contracts.records.events import unsigned

DUST_UUSD = 10 * PPM
"""Members fire no trigger that closes less, and fill no smaller order that is unpaid."""
GAS_LIMIT_PERCENT = 125
"""A member's gas limit as a share of a call's gas. The cap on its cost must cover the limit."""
_GAS_CAP_PPM = 5_000
_MAX_GAS_CAP_UUSD = 150 * PPM
_PRICE_BITS = 64
_TERMS_BITS = 96
_TRIGGER_LIMIT = 2**59 - 4
"""The price limit in the `Ordered` event of a trigger's order. Its lowest bit takes the side."""
_FIRE_SELECTOR = keccak(b"trigger(bytes32,uint256)")[:4]


class Side(IntEnum):
    """A trigger fires at or below its price, or at or above it."""

    BELOW = 0
    ABOVE = 1

    @classmethod
    def of_stop_loss(cls, size: int) -> Side:
        """Return the side of the stop loss of a position with this signed size."""
        return cls.BELOW if size > 0 else cls.ABOVE

    @classmethod
    def of_take_profit(cls, size: int) -> Side:
        """Return the side of the take profit of a position with this signed size."""
        return cls.of_stop_loss(-size)

    def slot(self, market_index: int) -> int:
        """Return the slot of this side's trigger in a market."""
        return 2 * market_index + self


@dataclass(frozen=True, slots=True)
class Trigger:
    """One of a position's two triggers. The share is measured at the fill.

    Raises:
        ValueError: the venue would refuse the price or the share.
    """

    market_index: int
    side: Side
    price_e8: int
    share_ppm: int = PPM

    def __post_init__(self) -> None:
        if not 0 < self.price_e8 < 2**_PRICE_BITS:
            raise ValueError("a trigger's price must be above 0 and below $184 billion")
        if not 0 < self.share_ppm <= PPM:
            raise ValueError("a trigger's share must be above 0 and at most 100 %")

    @property
    def slot(self) -> int:
        """The key under which the venue stores it for an account."""
        return self.side.slot(self.market_index)

    @property
    def terms(self) -> int:
        """The share and the price as one number."""
        return self.share_ppm << _PRICE_BITS | self.price_e8

    def is_reached(self, price_e8: int) -> bool:
        """Return whether a price reaches it. After a jump, the venue waits for a second round."""
        return price_e8 >= self.price_e8 if self.side is Side.ABOVE else price_e8 <= self.price_e8

    def closed_size(self, size: int) -> int:
        """Return the unsigned size that it closes of a position, rounded down as the venue does."""
        return abs(size) * self.share_ppm // PPM


def gas_cap_uusd(closed_uusd: int) -> int:
    """Return the most that a member pays to fire a trigger of this value, and again to fill it."""
    return min(closed_uusd * _GAS_CAP_PPM // PPM, _MAX_GAS_CAP_UUSD)


def decode_trigger(slot: int, word: int) -> Trigger | None:
    """Return the trigger in the terms of `TriggerSet` or in a result of `Perps.triggers`."""
    share_ppm, price_e8 = divmod(word % 2**_TERMS_BITS, 2**_PRICE_BITS)
    if not (price_e8 and 0 < share_ppm <= PPM):
        return None
    return Trigger(slot // 2, Side(slot % 2), price_e8, share_ppm)


def last_order_number(word: int) -> int:
    """Return the number of a trigger's last order from a result of `Perps.triggers`; 0 if none."""
    return word >> _TERMS_BITS


def ordering_side(ordered: bytes) -> Side | None:
    """Return the side of the trigger that placed an order, given the data of its `Ordered`."""
    limit = unsigned(ordered, 4)
    return Side(limit % 2) if limit // 2 == _TRIGGER_LIMIT // 2 else None


def set_call(index: int, trigger: Trigger) -> bytes:
    """Return the call that sets or replaces a trigger of the sender's account with this index."""
    return calldata("set_trigger(uint256,uint256,uint96)", index, trigger.slot, trigger.terms)


def remove_call(index: int, slot: int) -> bytes:
    """Return the call that removes a trigger of the sender's account with this index."""
    return calldata("set_trigger(uint256,uint256,uint96)", index, slot, 0)


def fire_call(account: bytes, slot: int) -> bytes:
    """Return the call that queues the close of a reached trigger. Anyone may send it."""
    return _FIRE_SELECTOR + account + slot.to_bytes(32)


def order_call(
    index: int,
    market: bytes,
    size: int,
    closes: bool,
    limit_e8: int,
    triggers: Iterable[Trigger] = (),
) -> bytes:
    """Return the call that places an order and sets triggers in its market.

    A side without a trigger keeps its present one. Without any, older venues accept the call too.
    """
    arguments = index, market, size, closes, limit_e8
    terms = {trigger.side: trigger.terms for trigger in triggers}
    if not terms:
        return calldata("order(uint256,bytes32,int256,bool,uint256)", *arguments)
    by_side = [terms.get(side, 0) for side in Side]
    return calldata("order(uint256,bytes32,int256,bool,uint256,uint96[2])", *arguments, by_side)
