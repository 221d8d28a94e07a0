"""Find out why an exchange account's holdings have shrunk, from the venue's list of fills.

The list is requested after a loss of size or any change of a leg's coins, until it accounts for
that. While coins are missing, it is also requested periodically, because coins that return and are
sold between two readings leave the size unchanged. The results are stored, so that a restarted
keeper and a command know them too.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from decimal import Decimal

import msgspec

from keeper.common.errors import RemoteFault
from keeper.common.schedule import Schedule
from keeper.common.timing.clock import CLOCK, Instant
from keeper.guard.history import DAY_S
from keeper.guard.margin.rule import RECENT_S
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.store import MarginStore
from keeper.guard.port import ForcedFill, LiquidationEvent
from keeper.venues.margin_account import ZERO, MarginHolding, price_text
from keeper.venues.trading import Fill, FillCause, TradingReader

STORED_S = 3_600
"""How often an unchanged record is stored, which shortens the list that a restart requests."""
RELIST_S = 15
"""How often the fills of coins are listed while some are missing."""
GIVE_UP_S = 3_600
"""How long a request that fails is repeated."""
MAX_FORCED = 2_000
"""The forced fills that are kept for an account. Deleveraging can have hundreds."""
_CAUSES = {
    FillCause.LIQUIDATION: "a liquidation",
    FillCause.DELEVERAGING: "auto-deleveraging",
    FillCause.DELISTING: "the settlement of its market",
}
_PRESUMED = "presumed "


class _Record(msgspec.Struct):
    """The holdings whose loss of size is explained, and the newest forced fills."""

    holdings: dict[str, MarginHolding] = {}
    forced: list[ForcedFill] = []
    traded: dict[str, tuple[Decimal, int]] = {}
    """By the name of a coin, the sum of its fills, and the millisecond up to which they count."""


@dataclass(slots=True)
class _Loss:
    """A holding as it was before a loss of size. `since_s` is the unix time of that reading."""

    before: MarginHolding
    since_s: float
    seen: Instant
    was_endangered: bool = False
    is_listed: bool = False
    look_ups: Schedule = field(default_factory=Schedule)


def _name(holding: MarginHolding) -> str:
    return f"{holding.kind} {holding.symbol} {holding.side}"


def _is_part(holding: MarginHolding, legs: Sequence[MarginHolding]) -> bool:
    return any((holding.underlying, holding.kind) == (leg.underlying, leg.kind) for leg in legs)


class AccountFills:
    """The fills of one account. Only a running keeper, which `stores`, updates its record."""

    def __init__(self, key: bytes, store: MarginStore, clock: Callable[[], float]) -> None:
        self._key, self._store, self._clock = key, store, clock
        self._name = f"holdings {key.hex()}"
        stored = store.cached_response(self._name)
        self._record = msgspec.convert(stored[1], _Record) if stored else _Record()
        self._read_s, self._is_stored = stored[0] if stored else clock(), stored is not None
        self._saves = Schedule()
        self._saves.start(abs(clock() - self._read_s))
        self._losses: dict[str, _Loss] = {}
        self._relists = Schedule()
        self._now: dict[str, MarginHolding] = dict(self._record.holdings)
        self._was_endangered = self._has_read = self.stores = False
        self.events: list[LiquidationEvent] = []
        self.prices: dict[str, Decimal] = {}
        """By client order id, the average price of the orders in the last lists."""

    @property
    def forced(self) -> tuple[ForcedFill, ...]:
        """The newest forced fills."""
        return tuple(self._record.forced)

    @property
    def traded(self) -> dict[str, Decimal]:
        """By underlying, the sum of the coins' fills, if they were listed since the last change."""
        return {
            self._now[name].underlying: size
            for name, (size, _) in self._record.traded.items()
            if name in self._now and (name not in self._losses or self._losses[name].is_listed)
        }

    def holding(self, leg: MarginHolding) -> MarginHolding | None:
        """Return a leg's largest holding, which may have been closed."""
        found = (held for held in self._now.values() if _is_part(held, [leg]))
        return max(found, key=lambda held: abs(held.value), default=None)

    def relist(self, legs: Sequence[MarginHolding]) -> None:
        """Make the fills of some legs' coins due periodically. Call it before `observe`."""
        if legs and self._relists.start_if_due(RELIST_S):
            for name, held in self._now.items():
                if _is_part(held, legs):
                    unchanged = _Loss(held, self._read_s, CLOCK.now(), is_listed=self._has_read)
                    self._losses.setdefault(name, unchanged).look_ups = Schedule()

    def observe(self, state: MarginState, legs: Sequence[MarginHolding], *, ordered: bool) -> bool:
        """Take a reading; return whether it shows a new loss of size without an order of the guard.

        `legs` have the sizes that their groups record. Other coins are not watched.
        """
        held = {
            _name(holding): holding
            for holding in state.account.holdings
            if holding.kind == "perp" or _is_part(holding, legs)
        }
        is_new, now_s = False, self._clock()
        for leg in (leg for leg in legs if leg.kind == "perp" and not self._is_stored):
            parts = [holding for holding in held.values() if _is_part(holding, [leg])]
            if (lost := leg.size - sum(part.size for part in parts)) * leg.size > 0:
                before = replace(parts[0], size=parts[0].size + lost) if parts else leg
                self._now[_name(before)], self._read_s = before, now_s - DAY_S
        for name in (name for name in held if held[name].kind == "spot"):
            self._record.traded.setdefault(name, (ZERO, int(now_s * 1000) - 1))
        for name, before in self._now.items():
            size = held[name].size if name in held else ZERO
            # While the keeper was stopped, growth may have hidden a loss. Cents are interest.
            has_changed = not self._has_read and size != before.size
            has_changed |= before.kind == "spot" and (size - before.size) * before.price >= 1
            if has_changed or (before.size and size / before.size < 1):
                is_new |= not ordered
                loss = self._losses.setdefault(name, _Loss(before, self._read_s, CLOCK.now()))
                loss.seen, loss.was_endangered = CLOCK.now(), self._was_endangered and not ordered
                loss.is_listed = False
                if not ordered:
                    loss.look_ups = Schedule()
            if name in self._losses or _is_part(before, legs):
                held.setdefault(name, replace(before, size=ZERO))
        self._now, self._read_s, self._has_read = held, now_s, True
        self._was_endangered = state.health_ppm < state.rule.unwind_below_ppm
        self._save()
        return is_new

    def _save(self, *, changed: bool = False) -> None:
        held = self._now | {name: loss.before for name, loss in self._losses.items()}
        old = self._record.holdings
        sizes = [{name: holding.size for name, holding in side.items()} for side in (held, old)]
        changed |= sizes[0] != sizes[1] or self._saves.is_due(STORED_S)
        if changed and (self.stores or not self._is_stored):
            self._record.holdings, self._is_stored = held, True
            self._saves.start()
            since_s = min([self._read_s, *(loss.since_s for loss in self._losses.values())])
            self._store.cache_response(self._name, since_s, self._record)

    @property
    def is_due(self) -> bool:
        """Whether `look_up` has anything to ask for."""
        return any(loss.look_ups.is_due() for loss in self._losses.values())

    async def look_up(self, reader: TradingReader | None) -> None:
        """Read the fills of the holdings that have shrunk."""
        for name, loss in list(self._losses.items()):
            if not loss.look_ups.is_due():
                continue
            loss.look_ups.fail("the loss is not explained yet")
            since_ms = int((min(loss.since_s, self._clock()) - RECENT_S) * 1000)
            try:
                fills = await reader.fills(loss.before, since_ms) if reader else None
            except RemoteFault:
                fills = None
            lost = loss.before.size - (self._now[name].size if name in self._now else ZERO)
            known = self.forced, self.traded
            if fills is None:
                self._presume(loss, lost)
                is_done = reader is None or CLOCK.age_s(loss.seen) > GIVE_UP_S
            else:
                self._take(loss, fills)
                new = (fill.size for fill in fills if fill.time_ms >= (loss.since_s - 1) * 1000)
                rest = lost + sum(new, ZERO)
                is_done = not rest if loss.before.kind == "spot" else rest * loss.before.size <= 0
                is_done |= CLOCK.age_s(loss.seen) > RECENT_S
            if is_done:
                del self._losses[name]
            self._save(changed=(self.forced, self.traded) != known)

    def _presume(self, loss: _Loss, lost: Decimal) -> None:
        """Without a list of fills, take a loss of size near liquidation for a liquidation."""
        held = loss.before
        if loss.was_endangered and held.kind == "perp" and lost * held.size > 0:
            loss.was_endangered, name = False, f"{_PRESUMED}{held.symbol} {loss.since_s:.0f}"
            seen_s = int(self._clock() - CLOCK.age_s(loss.seen))
            self._add([ForcedFill(name, held.underlying, abs(lost), seen_s)], name)
            detail = f"{abs(lost).normalize():f} {held.underlying} was closed near liquidation"
            self.events.append(LiquidationEvent(self._key, name, detail, certain=False))

    def _add(self, fills: list[ForcedFill], replaced: str) -> None:
        kept = [fill for fill in self._record.forced if fill.id != replaced]
        self._record.forced = (kept + fills)[-MAX_FORCED:]

    def _take(self, loss: _Loss, fills: list[Fill]) -> None:
        held, known = loss.before, {fill.id for fill in self._record.forced}
        if held.kind == "spot":
            total, until_ms = self._record.traded.get(_name(held), (ZERO, 0))
            total += sum(fill.size for fill in fills if fill.time_ms > until_ms)
            last_ms = max([until_ms, *(fill.time_ms for fill in fills)])
            self._record.traded[_name(held)] = total, last_ms
            loss.is_listed = last_ms == until_ms  # a new fill can be later than the reading
        for client_id in {fill.client_id for fill in fills if fill.client_id}:
            own = [fill for fill in fills if fill.client_id == client_id]
            if size := sum(fill.size for fill in own):
                self.prices[client_id] = sum((one.size * one.price for one in own), ZERO) / size
        new = [
            fill
            for fill in fills
            if fill.forced and fill.size * held.size < 0 and f"{held.symbol} {fill.id}" not in known
        ]
        if not new:
            return
        forced = [
            ForcedFill(
                f"{held.symbol} {fill.id}", held.underlying, abs(fill.size), fill.time_ms // 1000,
                held.kind == "spot",
            )
            for fill in new
        ]  # fmt: skip
        self._add(forced, f"{_PRESUMED}{held.symbol} {loss.since_s:.0f}")
        new = [fill for fill in new if fill.cause is not FillCause.TRIGGER]
        if not new:  # the owner's stop order is no liquidation
            return
        size = abs(sum((fill.size for fill in new), ZERO)).normalize()
        causes = " and ".join(dict.fromkeys(_CAUSES[fill.cause] for fill in new))
        detail = f"{size:f} {held.underlying} was closed at {price_text(new[-1].price)} by {causes}"
        self.events.append(
            LiquidationEvent(self._key, f"{self._key[:8].hex()} {forced[0].id}", detail)
        )
