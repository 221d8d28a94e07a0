"""Compute a task's profit from its receipts alone.

    Σ ERC-20 Transfer to us − Σ from us − Σ gas paid      each valued at an agreed price

A reverted transaction has no logs and still pays gas. A token without a price is reported, never
counted as zero. Values are in µUSD; gains are rounded down and costs up.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from keeper.chain.port import Receipt
from keeper.common.hashing import type_hash
from keeper.common.units import PRICE_DECIMALS, QUOTE_DECIMALS, ChainId, ceil_div

TRANSFER = type_hash("Transfer(address,address,uint256)")
NATIVE = b""
NATIVE_TRANSFER_LOG_ADDRESS = b"\xff" * 19 + b"\xfe"
"""The address that logs native token transfers since the Amsterdam fork (EIP-7708)."""

Coin = tuple[ChainId, bytes]
"""(chain, token contract), or (chain, NATIVE)."""


@dataclass(frozen=True, slots=True)
class Price:
    """The price of one whole token (10**decimals units), in 10**-8 dollars."""

    price_e8: int
    decimals: int


@dataclass(frozen=True, slots=True)
class Profit:
    """The profit of a task.

    Args:
        net: token → units, including gas, sorted and without zero entries.
        usd_e6: the value of all priced tokens in µUSD.
        unpriced: tokens in `net` without a price. If there are any, the total value is unknown.
    """

    net: tuple[tuple[Coin, int], ...]
    usd_e6: int
    unpriced: tuple[Coin, ...]


def net_flows(receipts: Iterable[Receipt], holder: bytes) -> dict[Coin, int]:
    """Return the net amount of each token that `holder` received, including gas."""
    net: dict[Coin, int] = {}
    topic = holder.rjust(32, b"\0")
    for receipt in receipts:
        chain = receipt.block.chain
        native = (chain, NATIVE)
        net[native] = net.get(native, 0) - receipt.fee
        for log in receipt.logs:
            if len(log.topics) != 3 or log.topics[0] != TRANSFER or len(log.data) != 32:
                continue
            amount = int.from_bytes(log.data, "big")
            sign = (log.topics[2] == topic) - (log.topics[1] == topic)
            coin = native if log.address == NATIVE_TRANSFER_LOG_ADDRESS else (chain, log.address)
            net[coin] = net.get(coin, 0) + sign * amount
    return {coin: units for coin, units in net.items() if units}


def profit(receipts: Iterable[Receipt], holder: bytes, prices: Mapping[Coin, Price]) -> Profit:
    """Return the profit of `holder` from these receipts."""
    net = sorted(net_flows(receipts, holder).items())
    total, unpriced = 0, []
    for coin, units in net:
        price = prices.get(coin)
        if price is None:
            unpriced.append(coin)
            continue
        scale = 10 ** (price.decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
        total += (
            units * price.price_e8 // scale
            if units > 0
            else -ceil_div(-units * price.price_e8, scale)
        )
    return Profit(tuple(net), total, tuple(unpriced))
