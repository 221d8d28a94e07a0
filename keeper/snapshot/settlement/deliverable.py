"""The open orders that a keeper of this network can fill, and the calls that fill one.

These are orders between the network's own settlers, for tokens that its descriptor names, into an
address or one of its vaults. Any other order could make the filler call unknown code.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from functools import lru_cache

from keeper.common.abi import calldata, word
from keeper.common.units import ChainId
from keeper.contracts.order import Order, decode_delivery
from keeper.contracts.port import Call, Tables
from keeper.contracts.records.events import address
from keeper.contracts.records.intents import KEPT, OpenOrder, fills, orders
from keeper.contracts.records.vault import vaults
from keeper.settings.network import ChainSpec, NetworkSpec, Token

MAX_AMOUNT = (1 << 127) - 1
"""The largest amount that a policy's view can hold."""
_delivery = lru_cache(maxsize=KEPT)(decode_delivery)


@dataclass(frozen=True, slots=True)
class Deliverable:
    """An open order with its decoded terms, and the asset and decimals of its input and output."""

    open: OpenOrder
    order: Order
    given: bytes
    asked: bytes
    settler: bytes
    decimals: tuple[int, int]

    def calls(self, payee: bytes) -> tuple[Call, Call]:
        """Return the approval and the fill that deliver the order from the sender's tokens."""
        chain, token = self.open.destination, address(self.order.output_token)
        pull = calldata("approve(address,uint256)", self.settler, self.order.output_amount)
        fill = calldata("fill(bytes32,bytes,bytes)", self.open.id, self.open.data, word(payee))
        return Call(chain, token, pull), Call(chain, self.settler, fill)


def deliverable(network: NetworkSpec, tables: Tables) -> Iterator[Deliverable]:
    """Yield the open orders that are not filled yet and that a keeper can fill."""
    specs = {spec.id: spec for spec in network.chains}
    delivered: dict[ChainId, Collection[tuple[bytes, bytes]]] = {}
    known: dict[ChainId, set[bytes]] = {}
    for origin in network.chains:
        for order in orders(origin, tables[origin.id]) if origin.id in tables else ():
            there = specs.get(order.destination)
            if there is None or there.contract("Intents") is None:
                continue
            if there.id not in delivered:
                table = tables.get(there.id)
                delivered[there.id] = () if table is None else fills(there, table)
                every = (there,) if table is None else vaults(there, table)
                known[there.id] = {word(at) for one in every if (at := one.contract("Vault"))}
            if (order.id, order.data_hash) not in delivered[there.id] and (
                found := _decoded(origin, there, order, known[there.id])
            ):
                yield found


def _decoded(
    origin: ChainSpec, there: ChainSpec, one: OpenOrder, known_vaults: Collection[bytes]
) -> Deliverable | None:
    settler = there.contract("Intents")
    try:
        token, amount, recipient, into, deadline = _delivery(one.data)
    except ValueError:
        return None
    given, asked = _token(origin, word(one.input_token)), _token(there, token)
    if settler is None or given is None or asked is None or one.settler != word(settler):
        return None
    if (token, amount, deadline) != (one.token, one.amount, one.fill_deadline):
        return None
    if not (0 < amount <= MAX_AMOUNT and one.input_amount <= MAX_AMOUNT and any(recipient)):
        return None
    if not (into in known_vaults if any(into) else recipient == word(address(recipient))):
        return None
    order = Order(
        input_token=one.input_token,
        input_amount=one.input_amount,
        output_token=token,
        output_amount=amount,
        recipient=recipient,
        vault=into,
        destination_chain=there.id,
        destination_settler=one.settler,
    )
    decimals = (given.decimals, asked.decimals)
    return Deliverable(one, order, given.asset, asked.asset, settler, decimals)


def _token(spec: ChainSpec, token: bytes) -> Token | None:
    return next((one for one in spec.tokens if word(one.address) == token), None)
