"""The modelled members' part in quotes: they report due orders, and send the voted prices.

Only a venue with an order delay of `QUOTE_S` gets quotes. Elsewhere, an order waits for the feed.
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from keeper.chain.index.observation import (
    MAX_ORDERS,
    ObservationBody,
    SeenBook,
    SeenOrder,
    SeenRound,
)
from keeper.contracts.quotes import QUOTE_S, DueTerms
from keeper.contracts.records.perps import DUE_TOPIC
from keeper.snapshot.decisions import Decision
from keeper.snapshot.quotes.rule import QUOTE_KIND

if TYPE_CHECKING:
    from tests.support.campaign.network import ModelledNetwork


class Quotes:
    def __init__(self, run: ModelledNetwork) -> None:
        self.run = run
        self.has_exchanges = True
        """Whether members read exchanges, which show the true prices without a spread."""
        self.voted: dict[tuple[int, bytes], Decision] = {}
        """(chain, account) → its newest quote."""
        self.venues = [
            at
            for at, chain in enumerate(run.chains)
            if run.network.contracts_on(chain.spec.id).quotes_orders
            and chain.env.call("Perps", "order_delay").value == QUOTE_S
        ]

    def due(self) -> list[SeenOrder]:
        """Return the due orders of the traders in `ordered`, the largest first."""
        run, orders = self.run, []
        for at, who in sorted(run.ordered):
            chain, account = run.chains[at], run.id(who)
            if at in self.venues and chain.env.call("Perps", "waiting", account).value:
                data = chain.table.get(chain.env.at["Perps"], DUE_TOPIC, account) or b""
                number, terms = int.from_bytes(data[:32]), data[32:]
                markets = chain.env.call("Perps", "markets").values[0]
                market = markets[DueTerms.decode(terms).market_index]
                orders.append(SeenOrder(chain.spec.id, account, number, terms, market))
        return sorted(orders, key=lambda order: -abs(DueTerms.decode(order.terms).size))

    def reported(self, body: ObservationBody) -> ObservationBody:
        """Return an observation with the due orders and their prices."""
        orders = sorted(self.due()[:MAX_ORDERS])
        wanted = {(order.chain, order.market) for order in orders}
        marks = sorted(self.run._marks().items()) if self.has_exchanges else ()
        books = [SeenBook(market, price_e8, price_e8) for market, price_e8 in marks]
        rounds = sorted(
            SeenRound(chain, market, seen.price_e8, seen.published_at)
            for chain, market in wanted
            for seen in self.run._readings(chain - 1)
            if seen.market == market
        )
        return replace(body, books=tuple(books), orders=tuple(orders), rounds=tuple(rounds))

    def note_view(self) -> None:
        """Remember the last view's quotes."""
        for decision in self.run.snapshot.decisions:
            if decision.kind == QUOTE_KIND and isinstance(account := decision.fields[0], bytes):
                self.voted[decision.chain - 1, account] = decision

    def fill(self, at: int, account: bytes, payee: bytes) -> str:
        """Send an account's newest quote with its votes; return why that failed, if it did."""
        run, quote = self.run, self.voted.get((at, account))
        if quote is None:
            return "no quote"
        (epoch, view, root, *_), proof = run.sealed[quote.leaf]
        run.send(at, "Snapshots", "ensure_votes", *run.council.votes(epoch, view, root))
        terms = quote.fields[3], epoch, view, proof
        if not (refused := run.send(at, "Perps", "fill_quoted", account, payee, *terms)):
            run.counts["quoted"] += 1
        if refused != "halted":
            del self.voted[at, account]
        return refused
