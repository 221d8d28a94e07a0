"""Read the cross-chain orders opened on one chain, and the fills delivered there.

Open(orderId, resolvedOrder)                 origin: the input is locked (ERC-7683)
Closed(orderId, to, amount)                  origin: the input was paid to the filler or refunded
Rebated(orderId, user, amount)               origin: this part of the input went back to the user
Filled(orderId, dataHash, filler, payee)     destination: delivered as the origin data requires

The `Intents` contract, the settler, logs these events.
"""

from collections.abc import Iterator
from operator import itemgetter
from struct import Struct

import msgspec
from msgspec.structs import replace

from keeper.common.hashing import keccak, type_hash
from keeper.common.units import ChainId
from keeper.contracts.port import Records
from keeper.contracts.records.events import WORD_BYTES, address, rows
from keeper.settings.network import ChainSpec

_OUTPUT = "(bytes32,uint256,bytes32,uint256)"
RESOLVED = (
    f"(address,uint256,uint32,uint32,bytes32,{_OUTPUT}[],{_OUTPUT}[],(uint64,bytes32,bytes)[])"
)
"""ABI type of ERC-7683's ResolvedCrossChainOrder."""
OPEN_TOPIC = type_hash(f"Open(bytes32,{RESOLVED})")
CLOSED_TOPIC = type_hash("Closed(bytes32,address,uint256)")
FILLED_TOPIC = type_hash("Filled(bytes32,bytes32,address,bytes32)")
REBATED_TOPIC = type_hash("Rebated(bytes32,address,uint256)")
_LAYOUT = {0: 32, 6: 256, 7: 416, 8: 576, 9: 1, 14: 1, 19: 1, 20: 32, 23: 96, 24: 160}
"""Word index → offset or length in every `Open` event that the settler logs."""
_WORDS = Struct("32s" * 30)
_layout_of = itemgetter(*_LAYOUT)
_LAYOUT_WORDS = tuple(value.to_bytes(WORD_BYTES) for value in _LAYOUT.values())


class OpenOrder(msgspec.Struct, frozen=True, gc=False):
    """An order as its `Open` event describes it.

    A starting keeper builds one for every open order, and a struct is cheaper than a dataclass.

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
        order = decode_order(spec.id, order_id, data)
        if order is not None:
            yield replace(order, closed=True) if ended else order


def find_order(spec: ChainSpec, records: Records, order_id: bytes) -> OpenOrder | None:
    """Return an order of this chain, open or closed, or None if the records lack it."""
    contract = spec.contract("Intents")
    data = None if contract is None else records.get(contract, OPEN_TOPIC, order_id)
    if contract is None or data is None or (order := decode_order(spec.id, order_id, data)) is None:
        return None
    ended = records.get(contract, CLOSED_TOPIC, order_id) is not None
    return replace(order, closed=True) if ended else order


def decode_order(origin: ChainId, order_id: bytes, data: bytes) -> OpenOrder | None:
    """Return the decoded order, or None when the data is not the settler's.

    It reads fixed positions, because a general ABI decoder takes 15 times as long.
    """
    if len(data) != _WORDS.size:
        return None
    words = _WORDS.unpack(data)
    if words[5] != order_id or _layout_of(words) != _LAYOUT_WORDS:
        return None
    return OpenOrder(
        id=order_id,
        origin=origin,
        user=address(words[1]),
        destination=ChainId(int.from_bytes(words[21])),
        settler=words[22],
        data=data[WORD_BYTES * 25 :],
        fill_deadline=int.from_bytes(words[4]),
        token=words[10],
        amount=int.from_bytes(words[11]),
        input_token=address(words[15]),
        input_amount=int.from_bytes(words[16]),
        closed=False,
    )


def fills(spec: ChainSpec, records: Records) -> dict[tuple[bytes, bytes], bytes]:
    """Return (order id, data hash) → 32-byte payee of every fill delivered on a chain."""
    fill_rows = rows(records, spec.contract("Intents"), FILLED_TOPIC, topics=3, words=1)
    return {(order, data_hash): data[:32] for (order, data_hash, _), data in fill_rows}
