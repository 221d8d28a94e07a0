"""ERC-7683 orders: structs, their EIP-712 digest, and the IDs that the contract `Intents` assigns.

    GaslessCrossChainOrder  signed by the user, opened by anyone     openFor
    OnchainCrossChainOrder  opened by the user                       open
        └─ orderData: Order ─▶ ResolvedCrossChainOrder(orderId, FillInstruction(originData))
                                                         └─ fill(orderId, originData)

`Intents` is the settler: the contract that opens an order on one chain and accepts its fill on
another. The id is recomputed from the order's fields and never taken from an event, because another
ERC-7683 settler may emit an id that differs from the one that its `fill` expects. Addresses are 20
bytes and words are 32. Sources: ERC-7683 (draft), EIP-712, keeper/contracts/Intents.vy.
"""

from dataclasses import astuple, dataclass
from functools import lru_cache

from eth_abi.abi import decode, encode
from eth_abi.exceptions import DecodingError

from keeper.common.abi import word
from keeper.common.hashing import abi_hash, keccak, type_hash

GASLESS_ORDER_TYPE = (
    "GaslessCrossChainOrder(address originSettler,address user,uint256 nonce,uint256 originChainId,"
    "uint32 openDeadline,uint32 fillDeadline,bytes32 orderDataType,bytes orderData)"
)
ORDER = (
    "Order(address inputToken,uint256 inputAmount,bytes32 outputToken,uint256 outputAmount,"
    "bytes32 recipient,bytes32 vault,uint64 destinationChain,bytes32 destinationSettler)"
)
FILLED_TYPE = "Filled(bytes32 orderId,bytes32 dataHash,bytes32 payee)"
REBATED_TYPE = "FilledWithRebate(bytes32 orderId,bytes32 dataHash,bytes32 payee,uint256 rebate)"
UNFILLED_TYPE = "Unfilled(bytes32 orderId,bytes32 dataHash)"
DOMAIN_TYPE = "EIP712Domain(string name,string version,uint256 chainId,address verifyingContract)"
DOMAIN_NAME, DOMAIN_VERSION = "Flowkeeper Intents", "1"
NO_DEADLINE = 2**32 - 1
"""The `openDeadline` of an order that its user opened."""

_ORIGIN_DATA_TYPES = ("bytes32", "uint256", "bytes32", "bytes32", "uint32")


def _types(type_string: str) -> tuple[str, ...]:
    """Return the field types of a flat type string."""
    fields = type_string.partition("(")[2].rstrip(")").split(",")
    return tuple(field.split(" ")[0] for field in fields)


@dataclass(frozen=True, slots=True)
class OrderTerms:
    """An order's input, output and destination, with the fields of the order type."""

    input_token: bytes
    input_amount: int
    output_token: bytes
    output_amount: int
    recipient: bytes
    """32-byte word: an address, or a margin account if `vault` is set."""
    vault: bytes
    """32-byte word: the collateral contract to deposit into, or zero to pay the recipient."""
    destination_chain: int
    destination_settler: bytes

    def encode(self) -> bytes:
        """Return the order data of an ERC-7683 order."""
        return encode(_types(ORDER), astuple(self))

    def origin_data(self, fill_deadline: int) -> bytes:
        """Return the `originData` argument of `fill`."""
        values = (self.output_token, self.output_amount, self.recipient, self.vault)
        return encode(_ORIGIN_DATA_TYPES, (*values, fill_deadline))


def decode_order(data: bytes) -> OrderTerms:
    """Decode the `orderData` of an ERC-7683 order.

    Raises:
        ValueError: the data is not of this order type.
    """
    try:
        token, *rest = decode(_types(ORDER), data)
    except (DecodingError, OverflowError) as error:
        raise ValueError(f"order data of {len(data)} bytes is not an Order") from error
    return OrderTerms(bytes.fromhex(token[2:]), *rest)


@lru_cache(maxsize=1 << 14)  # a filler reads all open orders again in every view
def decode_delivery(data: bytes) -> tuple[bytes, int, bytes, bytes, int]:
    """Return (output token, amount, recipient, vault, fill deadline) of origin data.

    Raises:
        ValueError: the data does not have this settler's format.
    """
    try:
        token, amount, recipient, vault, deadline = decode(_ORIGIN_DATA_TYPES, data)
    except (DecodingError, OverflowError) as error:
        raise ValueError(f"origin data of {len(data)} bytes is not a delivery") from error
    return token, amount, recipient, vault, deadline


@dataclass(frozen=True, slots=True)
class OnchainOrder:
    """ERC-7683's `OnchainCrossChainOrder`: an order that its user opens."""

    fill_deadline: int
    order_data: bytes
    order_data_type: bytes = type_hash(ORDER)


@dataclass(frozen=True, slots=True)
class GaslessOrder:
    """ERC-7683's `GaslessCrossChainOrder`: an order that its user signs and anyone can open."""

    origin_settler: bytes
    user: bytes
    nonce: int
    origin_chain: int
    open_deadline: int
    fill_deadline: int
    order_data: bytes
    order_data_type: bytes = type_hash(ORDER)

    def struct_hash(self) -> bytes:
        """Return the EIP-712 hash."""
        return abi_hash(
            ("bytes32", *_types(GASLESS_ORDER_TYPE)[:-1], "bytes32"),
            (
                *(type_hash(GASLESS_ORDER_TYPE), self.origin_settler, self.user, self.nonce),
                *(self.origin_chain, self.open_deadline, self.fill_deadline),
                *(self.order_data_type, keccak(self.order_data)),
            ),
        )

    def digest(self) -> bytes:
        """Return the digest that the user signs, in the domain of the order's settler and chain."""
        domain = abi_hash(
            ("bytes32", "bytes32", "bytes32", "uint256", "address"),
            (
                *(type_hash(DOMAIN_TYPE), keccak(DOMAIN_NAME.encode())),
                *(keccak(DOMAIN_VERSION.encode()), self.origin_chain, self.origin_settler),
            ),
        )
        return keccak(b"\x19\x01" + domain + self.struct_hash())


@dataclass(frozen=True, slots=True)
class Output:
    """ERC-7683's `Output`. The token and the recipient are 32-byte words."""

    token: bytes
    amount: int
    recipient: bytes
    chain: int


@dataclass(frozen=True, slots=True)
class FillInstruction:
    """The chain, settler and origin data of a filler's call to `fill`."""

    destination_chain: int
    destination_settler: bytes
    origin_data: bytes


@dataclass(frozen=True, slots=True)
class ResolvedOrder:
    """ERC-7683's `ResolvedCrossChainOrder`: an order in the generic form that fillers read."""

    user: bytes
    origin_chain: int
    open_deadline: int
    fill_deadline: int
    order_id: bytes
    max_spent: tuple[Output, ...]
    min_received: tuple[Output, ...]
    fill_instructions: tuple[FillInstruction, ...]


def order_id(
    network: bytes,
    chain: int,
    settler: bytes,
    *,
    user: bytes,
    nonce: int,
    gasless: bool,
    fill_deadline: int,
    order_data: bytes,
) -> bytes:
    """Return the id that a settler gives an order when it is opened."""
    types = ("bytes32", "uint256", "address", "address", "uint256", "bool", "uint32", "bytes32")
    values = (network, chain, settler, user, nonce, gasless, fill_deadline, keccak(order_data))
    return abi_hash(types, values)


def resolve(
    network: bytes,
    chain: int,
    settler: bytes,
    *,
    user: bytes,
    nonce: int,
    order: OnchainOrder,
    open_deadline: int | None = None,
) -> ResolvedOrder:
    """Return the resolved order that the settler emits when the order is opened.

    Args:
        network: 32-byte id.
        chain: where it is opened.
        settler: contract that opens it.
        user: the address that provides the input.
        nonce: the user's count of orders opened, or the nonce of a signed order.
        order: deadline and order data.
        open_deadline: the deadline of a signed order; None for one that its user opens.

    Raises:
        ValueError: the order data is of another type.
    """
    if order.order_data_type != type_hash(ORDER):
        raise ValueError(f"unknown order data type 0x{order.order_data_type.hex()}")
    terms = decode_order(order.order_data)
    order_input = Output(word(terms.input_token), terms.input_amount, bytes(32), chain)
    order_output = Output(
        terms.output_token, terms.output_amount, terms.recipient, terms.destination_chain
    )
    instruction = FillInstruction(
        terms.destination_chain, terms.destination_settler, terms.origin_data(order.fill_deadline)
    )
    return ResolvedOrder(
        user=user,
        origin_chain=chain,
        open_deadline=NO_DEADLINE if open_deadline is None else open_deadline,
        fill_deadline=order.fill_deadline,
        order_id=order_id(
            network,
            chain,
            settler,
            user=user,
            nonce=nonce,
            gasless=open_deadline is not None,
            fill_deadline=order.fill_deadline,
            order_data=order.order_data,
        ),
        max_spent=(order_output,),
        min_received=(order_input,),
        fill_instructions=(instruction,),
    )


def filled_event(order: bytes, data_hash: bytes, payee: bytes, rebate: int = 0) -> bytes:
    """Return the hash that the committee attests for a filled order.

    `payee` is a 32-byte word, and `rebate` the part of the input that goes to the user instead.
    """
    if rebate:
        fields = (type_hash(REBATED_TYPE), order, data_hash, payee, rebate)
        return abi_hash((*("bytes32",) * 4, "uint256"), fields)
    values = (type_hash(FILLED_TYPE), order, data_hash, payee)
    return abi_hash(("bytes32",) * 4, values)


def unfilled_event(order: bytes, data_hash: bytes) -> bytes:
    """Return the hash that the committee attests if the deadline passed without a fill."""
    return abi_hash(("bytes32",) * 3, (type_hash(UNFILLED_TYPE), order, data_hash))
