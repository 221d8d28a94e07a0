"""Read the cross-chain orders opened on one chain, and the fills delivered there.

Open(orderId, resolvedOrder)                 origin: the input is locked (ERC-7683)
Closed(orderId, to, amount)                  origin: the input was paid to the filler or refunded
Filled(orderId, dataHash, filler, payee)     destination: delivered as the origin data requires

The `Intents` contract, the settler, logs these events. A record is the newest contract event of one
kind and key.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import lru_cache

from eth_abi.abi import decode
from eth_abi.exceptions import DecodingError

from keeper.common.hashing import keccak, type_hash
from keeper.common.units import ChainId
from keeper.contracts.port import Records
from keeper.contracts.records.events import address, rows
from keeper.settings.network import ChainSpec

_OUTPUT = "(bytes32,uint256,bytes32,uint256)"
RESOLVED = (
    f"(address,uint256,uint32,uint32,bytes32,{_OUTPUT}[],{_OUTPUT}[],(uint64,bytes32,bytes)[])"
)
"""ABI type of ERC-7683's ResolvedCrossChainOrder."""
OPEN_TOPIC = type_hash(f"Open(bytes32,{RESOLVED})")
CLOSED_TOPIC = type_hash("Closed(bytes32,address,uint256)")
FILLED_TOPIC = type_hash("Filled(bytes32,bytes32,address,bytes32)")
ORDER_CACHE_SIZE = 1 << 14
"""Cache size for decoded orders (2 kB each), because every view reads all open orders."""


@dataclass(frozen=True, slots=True)
class OpenOrder:
    """An order as its `Open` event describes it.

    Args:
        id: order id.
        origin: chain whose settler holds the input.
        user: the address that is refunded if the order is not filled.
        destination, settler: chain and 32-byte settler of the fill instruction.
        data: the fill instruction's origin data; its hash names the fill.
        fill_deadline: last second of a fill, by the destination's clock.
        token, amount: the output; the token is a 32-byte word.
        input_token, input_amount: the payment to the address that the filler names (its payee).
        closed: whether the input has been paid out.
    """

    id: bytes
    origin: ChainId
    user: bytes
    destination: ChainId
    settler: bytes
    data: bytes
    fill_deadline: int
    token: bytes
    amount: int
    input_token: bytes
    input_amount: int
    closed: bool

    @property
    def data_hash(self) -> bytes:
        """Identifies a fill of this order, together with the order's id."""
        return keccak(self.data)


def orders(spec: ChainSpec, records: Records, *, closed: bool = False) -> Iterator[OpenOrder]:
    """Yield the orders of a chain, sorted by id; closed ones only when asked for."""
    contract = spec.contract("Intents")
    if contract is None:
        return
    for (order_id,), data in rows(records, contract, OPEN_TOPIC, topics=1, words=1):
        ended = records.get(contract, CLOSED_TOPIC, order_id) is not None
        if ended and not closed:
            continue
        order = _order(spec.id, order_id, data)
        if order is not None:
            yield replace(order, closed=True) if ended else order


@lru_cache(maxsize=ORDER_CACHE_SIZE)
def _order(origin: ChainId, order_id: bytes, data: bytes) -> OpenOrder | None:
    """Return the decoded order, or None when the data is not the settler's."""
    try:
        ((user, _, _, deadline, resolved_id, spent, received, fills),) = decode([RESOLVED], data)
    except (DecodingError, OverflowError, ValueError):
        return None
    if resolved_id != order_id or not len(spent) == len(received) == len(fills) == 1:
        return None
    (token, amount, _, _), (input_token, locked, _, _) = spent[0], received[0]
    destination, settler, origin_data = fills[0]
    return OpenOrder(
        id=order_id,
        origin=origin,
        user=bytes.fromhex(user[2:]),
        destination=ChainId(destination),
        settler=settler,
        data=origin_data,
        fill_deadline=deadline,
        token=token,
        amount=amount,
        input_token=address(input_token),
        input_amount=locked,
        closed=False,
    )


def fills(spec: ChainSpec, records: Records) -> dict[tuple[bytes, bytes], bytes]:
    """Return (order id, data hash) → 32-byte payee of every fill delivered on a chain."""
    fill_rows = rows(records, spec.contract("Intents"), FILLED_TOPIC, topics=3, words=1)
    return {(order, data_hash): data[:32] for (order, data_hash, _), data in fill_rows}
