"""List the open orders that a keeper of this network can fill, and build the calls that fill one.

These are cross-chain orders between the network's own ERC-7683 settlers (`Intents`), for tokens
that network.json names, into an address or one of its vaults. Any other order could make the filler
call unknown code. A fill names a payee, which receives the order's input on the origin chain.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache

from keeper.common.abi import calldata, word
from keeper.common.units import ChainId
from keeper.contracts.order import OrderTerms, decode_delivery
from keeper.contracts.port import Call, Tables
from keeper.contracts.records.events import address
from keeper.contracts.records.intents import OpenOrder
from keeper.contracts.records.vault import vaults
from keeper.settings.network import ChainSpec, NetworkSpec, Token

MAX_AMOUNT = (1 << 127) - 1
"""The largest amount that fits in the data that a policy receives."""
_delivery = lru_cache(maxsize=4_096)(decode_delivery)


@dataclass(frozen=True, slots=True)
class Deliverable:
    """An open order with its decoded terms, and the asset and decimals of its input and output."""

    open: OpenOrder
    order: OrderTerms
    input_asset: bytes
    output_asset: bytes
    settler: bytes
    decimals: tuple[int, int]

    def calls(self, payee: bytes) -> tuple[Call, Call]:
        """Return the approval and the fill that deliver the order from the sender's tokens."""
        chain, token = self.open.destination, address(self.order.output_token)
        approve = calldata("approve(address,uint256)", self.settler, self.order.output_amount)
        fill = calldata("fill(bytes32,bytes,bytes)", self.open.id, self.open.data, word(payee))
        return Call(chain, token, approve), Call(chain, self.settler, fill)


def deliverable_orders(
    network: NetworkSpec, tables: Tables, waiting: Iterable[OpenOrder]
) -> Iterator[Deliverable]:
    """Yield those of an order book's waiting orders that a keeper can fill, in the same order."""
    known_vaults: dict[ChainId, set[bytes]] = {}
    for order in waiting:
        origin, destination = network.chain(order.origin), network.chain(order.destination)
        if destination.id not in known_vaults:
            table = tables.get(destination.id)
            vault_specs = (destination,) if table is None else vaults(destination, table)
            known_vaults[destination.id] = {
                word(at) for vault_spec in vault_specs if (at := vault_spec.contract("Vault"))
            }
        if deliverable := _decoded(origin, destination, order, known_vaults[destination.id]):
            yield deliverable


def _decoded(
    origin: ChainSpec,
    destination: ChainSpec,
    open_order: OpenOrder,
    known_vaults: Collection[bytes],
) -> Deliverable | None:
    settler = destination.contract("Intents")
    try:
        token, amount, recipient, vault, deadline = _delivery(open_order.data)
    except ValueError:
        return None
    input_token = _token(origin, word(open_order.input_token))
    output_token = _token(destination, token)
    if (
        settler is None
        or input_token is None
        or output_token is None
        or open_order.settler != word(settler)
    ):
        return None
    if (token, amount, deadline) != (open_order.token, open_order.amount, open_order.fill_deadline):
        return None
    if not (0 < amount <= MAX_AMOUNT and open_order.input_amount <= MAX_AMOUNT and any(recipient)):
        return None
    if not (vault in known_vaults if any(vault) else recipient == word(address(recipient))):
        return None
    order = OrderTerms(
        input_token=open_order.input_token,
        input_amount=open_order.input_amount,
        output_token=token,
        output_amount=amount,
        recipient=recipient,
        vault=vault,
        destination_chain=destination.id,
        destination_settler=open_order.settler,
    )
    decimals = (input_token.decimals, output_token.decimals)
    return Deliverable(open_order, order, input_token.asset, output_token.asset, settler, decimals)


def _token(spec: ChainSpec, token: bytes) -> Token | None:
    return next((listed for listed in spec.tokens if word(listed.address) == token), None)
