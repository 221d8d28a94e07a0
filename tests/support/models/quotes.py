"""The quote rule at one venue, with observations that a test writes itself."""

from collections.abc import Iterable, Sequence
from dataclasses import fields, replace
from typing import Any

from keeper.chain.index.observation import (
    ObservationBody,
    SeenBook,
    SeenOrder,
    SeenPrice,
    SeenRound,
    decode,
    encode,
)
from keeper.common.units import symbol
from keeper.contracts.quotes import QUOTE_S
from keeper.network.deploy.creation import Arguments, Delays, NewMarket
from keeper.settings.network import Feed
from keeper.snapshot.decision_fields import QuoteFields, fields_of
from keeper.snapshot.decisions import AgreedPrice, AttachedObservation, Context, Decision
from keeper.snapshot.quotes.rule import QuoteRule
from tests.support.models.clearing import ClearingEnv
from tests.support.models.snapshots import CHAIN, GENESIS_MS, SPEC, setting

E8, ETH_USD = 10**8, symbol("ETH-USD")
PRICE_E8, THRESHOLD_PPM, HEARTBEAT_S = 1_000 * E8, 1_500, 1_200
VENUE, SNAPSHOTS = b"\x07" * 20, b"\x08" * 20
START = GENESIS_MS // 1000 + 10_000
_ARGUMENTS = Arguments(
    bytes(20), Delays(), True, (NewMarket(ETH_USD, PRICE_E8),), {}, order_delay_s=QUOTE_S
)
VENUE_SPEC = replace(
    SPEC.chains[0],
    contracts=(("Perps", VENUE), ("Snapshots", SNAPSHOTS)),
    feeds=(Feed(ETH_USD, b"\x09" * 20, HEARTBEAT_S, THRESHOLD_PPM),),
    arguments=_ARGUMENTS.publish(),
)
SETTING = replace(
    setting(),
    network=replace(SPEC, tick_ms=1_000, chains=(VENUE_SPEC,)),
    parameters=ClearingEnv().setting.parameters,
)
UNIT: int = 10 ** SETTING.parameters.margin.market_of[ETH_USD].decimals


def terms_of(dollars: int, due_at: int, limit_e8: int = 0, *, closes: bool = False) -> bytes:
    """Return the terms of an order of a signed value at `PRICE_E8`."""
    size = dollars * UNIT * E8 // PRICE_E8
    return (size << 168 | due_at + QUOTE_S << 122 | limit_e8 << 5 | closes).to_bytes(
        32, signed=True
    )


def due_order(owner: int, dollars: int, due_at: int = START, limit_e8: int = 0) -> SeenOrder:
    """Return an owner's first order."""
    return SeenOrder(CHAIN, owner.to_bytes(32), 1, terms_of(dollars, due_at, limit_e8), ETH_USD)


def book(bid_e8: int, ask_e8: int = 0) -> tuple[SeenBook, ...]:
    """Return a member's exchange prices; none for a bid of 0."""
    return (SeenBook(ETH_USD, bid_e8, ask_e8 or bid_e8),) if bid_e8 else ()


class QuoteModel:
    """The agreed state of four members. A test changes the feeds through the attributes."""

    def __init__(self) -> None:
        self.setting, self.state = SETTING, b""
        self.agreed = AgreedPrice(ETH_USD, PRICE_E8, stale=False)
        self.round = SeenRound(CHAIN, ETH_USD, PRICE_E8, START - 5)
        self.decisions: tuple[Decision, ...] = ()
        self.context = self._context(START, ())

    def body(self, orders: Iterable[SeenOrder], bid_e8: int = PRICE_E8) -> ObservationBody:
        """Return an honest member's observation."""
        return ObservationBody(
            0,
            prices=(SeenPrice(ETH_USD, self.round.price_e8, self.round.observed_at),),
            books=book(bid_e8),
            orders=tuple(sorted(orders)),
            rounds=(self.round,),
        )

    def view(self, now_s: int, bodies: Sequence[ObservationBody]) -> dict[SeenOrder, int]:
        """Derive one view, and return the price of each order that it quotes."""
        assert all(decode(encode(body)) == body for body in bodies), "consensus refuses it"
        self.context = self._context(now_s, bodies)
        self.state, self.decisions = QuoteRule().derive(self.context, self.state)
        quoted = (fields_of(decision, QuoteFields) for decision in self.decisions)
        return {SeenOrder(CHAIN, *quote[:3], ETH_USD): quote.price_e8 for quote in quoted}

    def quote(self, now_s: int, *orders: SeenOrder, bid_e8: int = PRICE_E8) -> list[int | None]:
        """Return the orders' prices in a view of four honest members."""
        prices = self.view(now_s, [self.body(orders, bid_e8)] * 4)
        return [prices.get(order) for order in orders]

    def _context(self, now_s: int, bodies: Sequence[ObservationBody]) -> Context:
        unused: dict[str, Any] = dict.fromkeys(field.name for field in fields(Context))
        used: dict[str, Any] = {
            "network": self.setting.network,
            "parameters": self.setting.parameters,
            "now_ms": now_s * 1000,
            "faults": self.setting.faults,
            "prices": {ETH_USD: self.agreed},
            "observed": tuple(AttachedObservation(at, b"", one) for at, one in enumerate(bodies)),
        }
        return Context(**unused | used)
