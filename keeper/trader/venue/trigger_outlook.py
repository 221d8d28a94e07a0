"""Find what happens to an account when the price reaches its triggers. Nothing is read.

The price moves in each direction, with everything of the same underlying in proportion. The
triggers close their positions in the order in which that move reaches them.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import groupby, permutations

from keeper.common.amounts import dollars
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ChainId, symbol
from keeper.flows.deleverage import Closes, Reducer
from keeper.margin.engine import Engine
from keeper.margin.liquidation_price import engine_at, liquidation_price
from keeper.margin.marks import Unpriced
from keeper.trader.account.closing import closed_legs, hedge_warning
from keeper.trader.account.markets import Market
from keeper.trader.account.statement import Missing, Statement
from keeper.trader.account.triggers import (
    TRIGGER_NAMES,
    PositionTrigger,
    TriggerPrices,
    described,
    encoded,
)

NEAR_LIQUIDATION_PPM = 20_000
"""A stop loss can be filled a minute after its price, and a crash moves this far meanwhile."""


@dataclass(frozen=True, slots=True)
class TriggerDanger:
    """A way in which keepers can liquidate the account in spite of a trigger, or because of it.

    With `is_one_sided`, the cause is that the trigger closes only one side of a hedge.
    """

    text: str
    is_one_sided: bool = False


@dataclass(frozen=True, slots=True)
class TriggerOutlook:
    """An account's positions and triggers, as they are or as they would be after some changes.

    With `is_partial`, the statement lacks some chains.
    """

    statement: Statement
    triggers: tuple[PositionTrigger, ...]
    fees_ppm: Mapping[tuple[ChainId, bytes], int]
    is_partial: bool = False

    @classmethod
    def of(cls, statement: Statement) -> TriggerOutlook:
        """Return the outlook with the triggers that the venues store now."""
        triggers = tuple(one for held in statement.state.positions for one in held.triggers)
        return cls(statement, triggers, statement.newest.fees_ppm)

    @property
    def is_known(self) -> bool:
        """Whether the margin is known, without which no danger is found."""
        is_whole = not self.is_partial and Missing.COINS not in self.statement.unknown
        return is_whole and self.statement.margin() is not None

    def size_at(self, market: Market) -> int:
        """Return the signed size of the position at one venue."""
        key = market.chain.id, symbol(market.name), LegKind.PERP
        legs = self.statement.legs
        return sum(leg.size for leg in legs if (leg.chain, leg.market, leg.kind) == key)

    def triggers_at(self, market: Market) -> list[PositionTrigger]:
        """Return the triggers of the position at one venue."""
        place = market.chain.id, market.name
        return [one for one in self.triggers if (one.chain, one.market) == place]

    def after_trade(self, market: Market, change: int) -> TriggerOutlook:
        """Return the outlook after a fill at the present price. A full close ends its triggers."""
        statement = self.statement
        name = symbol(market.name)
        empty = Leg(market.chain.id, market.chain.contract("Perps") or b"", name, LegKind.PERP, 0)
        legs = {leg.key: leg for leg in statement.legs}
        held = legs.get(empty.key, empty)
        if held.size and statement.margin():
            held = statement.engine.with_funding(held)
        cost = market.notional(change) * (1 if change > 0 else -1) + market.fees(change)
        legs[held.key] = replace(held, size=held.size + change, quote=held.quote - cost)
        ended = [] if held.size + change else self.triggers_at(market)
        return replace(
            self,
            statement=replace(statement, legs=tuple(legs.values())),
            triggers=tuple(one for one in self.triggers if one not in ended),
            fees_ppm={**self.fees_ppm, (market.chain.id, name): market.fee_ppm},
        )

    def with_prices(self, market: Market, size: int, prices: TriggerPrices) -> TriggerOutlook:
        """Return the outlook with new triggers for a position with a signed size."""
        replaced = [one for one in self.triggers_at(market) if one.kind in dict(prices)]
        kept = [one for one in self.triggers if one not in replaced]
        new = [described(at, market.chain.id, market.name, size) for at in encoded(prices, 0, size)]
        return replace(self, triggers=(*kept, *new))

    def closed_uusd(self, trigger: PositionTrigger) -> int:
        """Return the value that a trigger closes at its own price."""
        decimals = self.statement.engine.parameters.market_of[symbol(trigger.market)].decimals
        size = sum(closed for _, closed in _closes(self.statement.legs, [trigger]))
        return int(size * trigger.price_e8 // 10 ** (decimals + 2))

    def open_sides(self) -> list[str]:
        """Name each side of a hedge that stays open when a trigger closes the other side."""
        texts = []
        positions = [leg for leg in self.statement.legs if leg.kind is LegKind.PERP and leg.size]
        for trigger in self.triggers:
            level = _level(trigger)
            covered = {one.chain for one in self.triggers if _level(one) == level}
            is_long = trigger.is_above == (trigger.kind == "take")
            other_name = TRIGGER_NAMES["take" if trigger.kind == "stop" else "stop"]
            texts += [
                f"{trigger} closes one side of a hedge: the {'short' if is_long else 'long'} on"
                f" chain {leg.chain} has no {other_name} at that price"
                for leg in positions
                if leg.market == symbol(trigger.market)
                and (leg.size > 0) != is_long
                and leg.chain not in covered
            ]
        return texts

    def paired_sides(self, markets: Collection[str]) -> list[str]:
        """Caution at each price at which both sides of a hedge in some markets have a trigger."""
        return [
            f"ONE SIDE CAN CLOSE ALONE: each venue has its own feed, so {stop} can fire without"
            f" the take profit on chain {take.chain}, or the reverse, and leave the other side"
            " unhedged. `keeper trade intent protect --close-other-side` closes it while it runs"
            for stop, take in permutations(self.triggers, 2)
            if (stop.kind, take.kind) == ("stop", "take")
            and _level(stop) == _level(take)
            and stop.market in markets
        ]

    def dangers(self) -> list[TriggerDanger]:
        """Return the dangers at the triggers' prices; none unless the margin `is_known`."""
        dangers = list[TriggerDanger]()
        if self.triggers and self.is_known:
            for _, path in groupby(sorted(self.triggers, key=self._order), key=self._direction):
                with suppress(Unpriced):
                    dangers += self._along(list(path))
            if not dangers:
                with suppress(Unpriced):
                    dangers += filter(None, map(self._in_joint_move, (False, True)))
        return dangers

    def _in_joint_move(self, is_above: bool) -> TriggerDanger | None:
        """Return the first stop loss that comes too late if all held markets move alike."""
        marks = self.statement.engine.marks
        legs: Sequence[Leg] = self.statement.legs
        held = [leg.market for leg in legs if leg.kind is LegKind.PERP and leg.size]
        names = {marks.parameters.market_of[name].underlying: name for name in held}.values()

        def moved(ratio_ppm: int) -> Engine:
            engine = self.statement.engine
            for name in names:
                engine = engine_at(engine.marks, name, marks.prices[name] * ratio_ppm // PPM)
            return engine

        path = [one for one in self.triggers if one.is_above == is_above and len(names) > 1]
        for trigger in sorted(path, key=self._ratio_ppm, reverse=not is_above):
            ratio_ppm = self._ratio_ppm(trigger)
            beyond = moved(_just_beyond(ratio_ppm, trigger))
            if trigger.kind == "stop" and not beyond.margin(beyond.rows(legs)).healthy:
                return TriggerDanger(
                    f"if all your markets move together, LIQUIDATION BEGINS before {trigger}, or"
                    " within 2 % of it"
                )
            legs = closed_legs(moved(ratio_ppm), legs, _closes(legs, [trigger]), self.fees_ppm)
        return None

    def _ratio_ppm(self, trigger: PositionTrigger) -> int:
        return trigger.price_e8 * PPM // self.statement.engine.marks.prices[symbol(trigger.market)]

    def _direction(self, trigger: PositionTrigger) -> tuple[object, bool]:
        market = self.statement.engine.parameters.market_of[symbol(trigger.market)]
        return market.underlying, trigger.is_above

    def _order(self, trigger: PositionTrigger) -> tuple[object, int, object]:
        ratio = self._ratio_ppm(trigger)
        return self._direction(trigger), ratio if trigger.is_above else -ratio, _level(trigger)

    def _along(self, path: Sequence[PositionTrigger]) -> Iterator[TriggerDanger]:
        """Yield the dangers of the triggers that one move of the price reaches in turn."""
        marks = self.statement.engine.marks
        legs: Sequence[Leg] = self.statement.legs
        for _, level in groupby(path, key=_level):
            reached = list(level)
            first = min(reached, key=lambda one: one.kind != "stop")
            name = symbol(first.market)
            is_due = first.is_reached(marks.prices[name])
            engine = engine_at(marks, name, marks.prices[name] if is_due else first.price_e8)
            if first.kind == "stop" and (text := _near_liquidation(engine, legs, first)):
                yield TriggerDanger(text)
            closes = _closes(legs, reached)
            if text := hedge_warning(Reducer(engine, legs, self.fees_ppm), closes):
                is_one_sided = len({leg.size > 0 for leg, _ in closes}) == 1
                cause = "" if is_one_sided else ", if one venue's close is final before the other's"
                yield TriggerDanger(f"at {first}, {text}{cause}", is_one_sided)
            legs = closed_legs(engine, legs, closes, self.fees_ppm)


def _level(trigger: PositionTrigger) -> tuple[str, bool, int]:
    return trigger.market, trigger.is_above, trigger.price_e8


def _closes(legs: Sequence[Leg], triggers: Sequence[PositionTrigger]) -> Closes:
    shares = {(one.chain, symbol(one.market)): one.share_ppm for one in triggers}
    return tuple(
        (leg, abs(leg.size) * shares[leg.chain, leg.market] // PPM)
        for leg in legs
        if leg.kind is LegKind.PERP and leg.size and (leg.chain, leg.market) in shares
    )


def _just_beyond(price: int, stop: PositionTrigger) -> int:
    """Return the farthest liquidation price that is still near a stop loss at a price."""
    divisor = PPM - NEAR_LIQUIDATION_PPM if stop.is_above else PPM + NEAR_LIQUIDATION_PPM
    return price * PPM // divisor


def _near_liquidation(engine: Engine, legs: Sequence[Leg], stop: PositionTrigger) -> str:
    """Return a warning if liquidation begins before a stop loss, or just after it."""

    def is_safe(moved: Engine) -> bool:
        return moved.margin(moved.rows(legs)).healthy

    name = symbol(stop.market)
    if is_safe(engine_at(engine.marks, name, _just_beyond(engine.marks.prices[name], stop))):
        return ""
    price = liquidation_price(engine.marks, name, is_safe) or stop.price_e8
    begins = f"LIQUIDATION BEGINS AT {dollars(price // 100)}"
    if is_safe(engine):
        return f"{begins}, within 2 % of {stop}, whose close may come too late"
    return f"{begins}, before {stop}"
