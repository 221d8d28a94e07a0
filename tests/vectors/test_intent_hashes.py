"""ERC-7683 struct hashes match a wallet's, using type strings that are written out here."""

from typing import Any

import pytest
from eth_account.messages import encode_typed_data

from keeper.common.abi import word
from keeper.common.hashing import keccak, type_hash
from keeper.contracts import abi_type, artifact, order
from keeper.contracts.order import (
    GaslessOrder,
    OnchainOrder,
    OrderTerms,
    decode_order,
    resolve,
)
from keeper.contracts.records.intents import OPEN_TOPIC, RESOLVED

A, B = b"\xaa" * 20, b"\xbb" * 20
W = tuple(keccak(bytes([at])) for at in range(6))
ORDER = OrderTerms(A, 100, W[0], 90, W[1], W[2], 31_502, W[3])
TYPES: dict[str, str] = {
    # as specified in the ERC
    "GaslessCrossChainOrder": (
        "address originSettler,address user,uint256 nonce,uint256 originChainId,"
        "uint32 openDeadline,uint32 fillDeadline,bytes32 orderDataType,bytes orderData"
    ),
    "Order": (
        "address inputToken,uint256 inputAmount,bytes32 outputToken,uint256 outputAmount,"
        "bytes32 recipient,bytes32 vault,uint64 destinationChain,bytes32 destinationSettler"
    ),
}
DOMAIN = {"name": "Flowkeeper Intents", "version": "1", "chainId": 31_501}


def names(struct: str) -> list[str]:
    return [field.split(" ")[1] for field in TYPES[struct].split(",")]


def wallet_hashes(struct: str, values: tuple[Any, ...]) -> tuple[bytes, bytes]:
    """Return (struct hash, digest) computed by eth_account's encoder."""
    types = {
        name: [
            dict(zip(("type", "name"), field.split(" "), strict=True))
            for field in TYPES[name].split(",")
        ]
        for name in (struct,)
    }
    domain = {**DOMAIN, "verifyingContract": "0x" + A.hex()}
    message = encode_typed_data(domain, types, dict(zip(names(struct), values, strict=True)))
    digest = keccak(b"\x19" + message.version + message.header + message.body)
    return bytes(message.body), digest


def hexed(raw: bytes) -> str:
    return "0x" + raw.hex()


@pytest.mark.parametrize(
    ("name", "mine"),
    [
        ("GaslessCrossChainOrder", order.GASLESS_ORDER_TYPE),
        ("Order", order.ORDER),
    ],
)
def test_type_strings_match_the_standard(name: str, mine: str) -> None:
    assert mine == f"{name}({TYPES[name]})"


def test_a_signed_order_hashes_as_a_wallet_hashes_it() -> None:
    data = ORDER.encode()
    gasless = GaslessOrder(A, B, 7, 31_501, 1_000, 2_000, data)
    values = (hexed(A), hexed(B), 7, 31_501, 1_000, 2_000, type_hash(order.ORDER), data)
    assert (gasless.struct_hash(), gasless.digest()) == wallet_hashes(
        "GaslessCrossChainOrder", values
    )


def test_the_abi_matches_the_standard() -> None:
    signatures = {
        f"{e['name']}({','.join(abi_type(i) for i in e['inputs'])})"
        for e in artifact("Intents").abi
        if e["type"] in ("function", "event")
    }
    gasless = "(address,address,uint256,uint256,uint32,uint32,bytes32,bytes)"
    onchain = "(uint32,bytes32,bytes)"
    assert {
        f"open({onchain})",
        f"openFor({gasless},bytes,bytes)",
        f"resolve({onchain})",
        f"resolveFor({gasless},bytes)",
        "fill(bytes32,bytes,bytes)",
        f"Open(bytes32,{RESOLVED})",
    } <= signatures
    assert type_hash(f"Open(bytes32,{RESOLVED})") == OPEN_TOPIC


def test_order_data_round_trips_and_other_data_is_refused() -> None:
    assert decode_order(ORDER.encode()) == ORDER
    with pytest.raises(ValueError, match="not an Order"):
        decode_order(ORDER.encode()[:-32])
    foreign = OnchainOrder(2_000, ORDER.encode(), W[5])
    with pytest.raises(ValueError, match="unknown order data type 0x"):
        resolve(W[0], 1, A, user=B, nonce=0, order=foreign)
    assert word(A) == bytes(12) + A
