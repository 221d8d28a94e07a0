"""Find the paid deliveries that no auction awarded, such as early fills, and their keepers.

A chain shows only the address that a delivery pays, its payee. A keeper names its payee in each bid
for an order, so a delivery waits here until this node has seen such a bid.
"""

from collections.abc import Collection, Iterator, Mapping

import msgspec

from keeper.common.abi import word
from keeper.contracts.records.events import address_at, rows, unsigned
from keeper.contracts.records.intents import CLOSED_TOPIC, find_order
from keeper.network.live.income import Tables, delivery_entry
from keeper.settings.network import NetworkSpec
from keeper.snapshot.decisions import AgreedPrice
from keeper.snapshot.settlement.order_book import value_uusd
from policies.records.income import IncomeEntry

MAX_WAITING = 256
"""The deliveries kept for payees of no known keeper. Anyone can fill an order."""


class DirectFills(msgspec.Struct):
    """The stored payee of each keeper, and (payee, income) of the deliveries that wait."""

    payees: dict[bytes, bytes] = {}
    waiting: list[tuple[bytes, IncomeEntry]] = []

    def name_payees(self, payees: Mapping[bytes, bytes]) -> None:
        """Store keepers' payees. An address stays with the first keeper that has named it."""
        for keeper, payee in payees.items():
            if payee not in self.payees.values():
                self.payees[keeper] = payee

    def take_known(self) -> list[tuple[bytes, IncomeEntry]]:
        """Remove and return (keeper, income) of the deliveries whose keeper is known."""
        keepers = {payee: keeper for keeper, payee in self.payees.items()}
        known = [(keepers[payee], entry) for payee, entry in self.waiting if payee in keepers]
        unknown = [(payee, entry) for payee, entry in self.waiting if payee not in keepers]
        self.waiting = unknown[-MAX_WAITING:]
        return known


def paid_deliveries(
    network: NetworkSpec,
    tables: Tables,
    after: Mapping[int, int],
    prices: Mapping[bytes, AgreedPrice],
    without: Collection[bytes],
) -> Iterator[tuple[bytes, IncomeEntry]]:
    """Yield (payee, income) of the orders that were paid after each chain's block in `after`."""
    tokens = {
        (chain.id, word(token.address)): token for chain in network.chains for token in chain.tokens
    }
    for spec in network.chains:
        # Only a table that folds knows the blocks of its events.
        if not (spec.folds and spec.id in tables and spec.id in after):
            continue
        recent = tables[spec.id].since(after[spec.id])
        for (order_id,), data in rows(recent, spec.contract("Intents"), CLOSED_TOPIC, 1, 2):
            order = find_order(spec, recent, order_id)
            payee = address_at(data, 0)
            if order is None or order_id in without or payee == order.user:
                continue
            input_token = tokens.get((spec.id, word(order.input_token)))
            output_token = tokens.get((order.destination, order.token))
            if input_token and output_token:
                received = value_uusd(input_token, unsigned(data, 1), prices)
                paid = value_uusd(output_token, order.amount, prices)
                yield payee, delivery_entry(order_id, spec.id, received - paid, 0)
