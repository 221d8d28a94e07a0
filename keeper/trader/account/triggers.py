"""Describe, read and encode a position's stop loss and take profit, which its venue stores."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal

from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError
from keeper.common.formatting import rate_text
from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts.triggers import Side, Trigger, decode_trigger, last_order_number
from keeper.settings.network import ChainSpec
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection

TriggerKind = Literal["stop", "take"]
TRIGGER_NAMES = {"stop": "stop loss", "take": "take profit"}
MAX_READ_ORDERS = 16
"""An owner can queue up to eight orders, and flows and triggers add theirs."""
LOCAL_STOP = "`keeper trade intent protect --stop` watches the price from this computer"


@dataclass(frozen=True, slots=True)
class PositionTrigger:
    """A stop loss (`kind` "stop") or a take profit ("take"). It guarantees no price.

    Args:
        is_above: whether it fires at or above its price, and not at or below.
        share_ppm: the part of the position that it closes.
        is_fired: whether its close is among the account's pending orders.
        watcher: "keepers" if one of them reports that it fires this venue's triggers, or else
            "unconfirmed". It is "this computer" for a limit of a running protection.
        problem: why it may not close the position now, or an empty text.
    """

    chain: ChainId
    market: str
    kind: TriggerKind
    price_e8: int
    is_above: bool
    share_ppm: int = PPM
    is_fired: bool = False
    watcher: Literal["keepers", "unconfirmed", "this computer"] = "unconfirmed"
    problem: str = ""

    def __str__(self) -> str:
        share = "" if self.share_ppm == PPM else f"{rate_text(self.share_ppm)} of "
        name = trigger_text(self.kind, self.price_e8)
        return f"{name} for {share}{self.market} on chain {self.chain}"

    def is_reached(self, price_e8: int) -> bool:
        """Return whether a price is at or beyond it."""
        return price_e8 >= self.price_e8 if self.is_above else price_e8 <= self.price_e8


@dataclass(frozen=True, slots=True)
class TriggerPrices:
    """New prices of a position's triggers in 10**-8 USD. None keeps a trigger, and 0 removes it."""

    stop_e8: int | None = None
    take_e8: int | None = None

    def __iter__(self) -> Iterator[tuple[TriggerKind, int]]:
        if self.stop_e8 is not None:
            yield "stop", self.stop_e8
        if self.take_e8 is not None:
            yield "take", self.take_e8

    def __str__(self) -> str:
        return " and ".join(trigger_text(kind, price) for kind, price in self if price)

    @property
    def sets_any(self) -> bool:
        """Whether it has a price, and does not only keep or remove triggers."""
        return bool(self.stop_e8 or self.take_e8)

    @property
    def mirrored(self) -> TriggerPrices:
        """The triggers that close the opposite position at the same prices."""
        return TriggerPrices(stop_e8=self.take_e8, take_e8=self.stop_e8)


NO_TRIGGERS = TriggerPrices()


def trigger_text(kind: TriggerKind, price_e8: int = 0) -> str:
    """Return a trigger in words, with its price unless that is 0."""
    price = f" of {dollars(price_e8 // 100)}" if price_e8 else ""
    return f"the {TRIGGER_NAMES[kind]}{price}"


def side_of(kind: TriggerKind, size: int) -> Side:
    """Return the venue's side for a trigger of a position with a signed size."""
    return Side.of_stop_loss(size) if kind == "stop" else Side.of_take_profit(size)


def kind_of(side: Side, size: int) -> TriggerKind:
    """Return what a side's trigger is to a position with a signed size."""
    return "stop" if side is Side.of_stop_loss(size) else "take"


def has_triggers(connection: Connection, chain: ChainSpec) -> bool:
    """Return whether a chain's venue stores triggers."""
    return connection.spec.contracts_on(chain.id).has_triggers


def require_triggers(connection: Connection, chain: ChainSpec) -> None:
    """Raise `ConfigError` for a venue that stores no triggers."""
    if not has_triggers(connection, chain):
        raise ConfigError(
            "the venue is older than contract version 6, so it stores no stop loss or take profit",
            where=f"chain {chain.id}",
            remedy=f"{LOCAL_STOP}, and so does Protect on the page",
        )


def market_index(connection: Connection, chain: ChainSpec, market: str) -> int:
    """Return the place of a listed market, by which a venue stores its triggers."""
    (names,) = connection.read(chain.id, connection.address(chain, "Perps"), "Perps", "markets")
    return list(names).index(symbol(market))


def read_triggers(
    connection: Connection, chain: ChainSpec, account: bytes, market: str, index: int, size: int
) -> list[PositionTrigger]:
    """Read the triggers of a position in the market with an index. An older venue has none."""
    venue = connection.address(chain, "Perps")
    found = []
    for side in Side if has_triggers(connection, chain) else ():
        (word,) = connection.read(chain.id, venue, "Perps", "triggers", account, side.slot(index))
        if trigger := decode_trigger(side.slot(index), word):
            # A venue does not show its order counter, so any pending order of the market counts.
            is_fired = last_order_number(word) > 0 and has_order(connection, chain, account, market)
            found.append(replace(described(trigger, chain.id, market, size), is_fired=is_fired))
    return found


def has_order(connection: Connection, chain: ChainSpec, account: bytes, market: str) -> bool:
    """Return whether a venue with triggers has a pending order of an account in a market."""
    read = partial(connection.read, chain.id, connection.address(chain, "Perps"), "Perps")
    places = range(min(read("waiting", account)[0], MAX_READ_ORDERS))
    return any(read("pending_order", account, ahead)[0] == symbol(market) for ahead in places)


def position_triggers(
    connection: Connection, chain: ChainSpec, market: str
) -> tuple[int, list[PositionTrigger]]:
    """Read the signed size of the account's position in a listed market, and its triggers."""
    account = connection.account
    venue = connection.address(chain, "Perps")
    ((size, _, _),) = connection.read(chain.id, venue, "Perps", "position", account, symbol(market))
    index = market_index(connection, chain, market)
    return size, read_triggers(connection, chain, account, market, index, size)


def due_triggers(triggers: Sequence[PositionTrigger], price_e8: int) -> list[PositionTrigger]:
    """Return the triggers that have fired, or that a price reaches."""
    return [one for one in triggers if one.is_fired or (price_e8 > 0 and one.is_reached(price_e8))]


def refuse_ending(triggers: Sequence[PositionTrigger], market: str, price_e8: int) -> None:
    """Raise `RefusedError` unless a position's triggers will cover an order that adds to it.

    An order that is filled after a trigger's close opens a new position, which has no trigger.
    """
    due = due_triggers(triggers, price_e8)
    if due or not triggers:
        cause = (
            f"{due[0]} is closing the position" if due else f"the triggers of {market} have ended"
        )
        raise RefusedError(
            f"the order was not sent: {cause}, so it would open a position without a stop loss",
            remedy="see the account's history, and use `keeper trade account order --stop`",
        )


def described(trigger: Trigger, chain: ChainId, market: str, size: int) -> PositionTrigger:
    """Return a venue's trigger as that of a position with a signed size."""
    kind = kind_of(trigger.side, size)
    is_above = trigger.side is Side.ABOVE
    return PositionTrigger(chain, market, kind, trigger.price_e8, is_above, trigger.share_ppm)


def encoded(prices: TriggerPrices, index: int, size: int) -> list[Trigger]:
    """Return the triggers that close the whole of a position in the market with an index.

    Raises:
        ConfigError: a venue cannot store a price.
    """
    try:
        return [Trigger(index, side_of(kind, size), price) for kind, price in prices if price]
    except ValueError as error:
        raise ConfigError(str(error), remedy="give the price in dollars") from None


def refuse_reached(prices: TriggerPrices, chain: ChainId, size: int, price_e8: int) -> None:
    """Raise `RefusedError` if the venue's price would fire one of a position's new triggers."""
    for trigger in encoded(prices, 0, size):
        if price_e8 > 0 and trigger.is_reached(price_e8):
            kind = kind_of(trigger.side, size)
            raise RefusedError(
                f"the price of {dollars(price_e8 // 100)} has already reached"
                f" {trigger_text(kind, trigger.price_e8)}",
                where=f"chain {chain}",
                remedy=f"the {TRIGGER_NAMES[kind]} of a {'long' if size > 0 else 'short'} must be"
                f" {trigger.side.name.lower()} the price",
            )
