"""Read positions on GMX v2. Every position is a margin account of its own.

The Reader contract computes the remaining and the required collateral, with fees and price impact,
at the prices of GMX's oracle service. Liquidation prices assume that fees and impact stay the same.
The ABI and the addresses are those of the npm package @gmx-io/sdk 1.4.0.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from typing import Any

from eth_abi.abi import encode

from keeper.chain.concurrent import gather
from keeper.chain.port import Call, Chain
from keeper.chain.reads import read
from keeper.common.abi import calldata, decode_output
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.venues.margin_account import MarginAccount, MarginHolding
from keeper.venues.public_api import PublicApi
from keeper.venues.underlyings import traded_asset, underlying_of

MAX_POSITIONS = 100
"""Bounds the gas of one read. An account with more is reported as unreadable."""
READ_ONLY = "GMX is read only; add collateral or reduce the position yourself"
_GAS_LIMIT, _USD_DECIMALS = 20_000_000, 30
MARKET = "(address,address,address,address)"
"""The market token, the index token, the long token and the short token."""
POSITIONS = f"((address,address,address),(uint256,uint256,uint256,int256{',uint256' * 6}),(bool))[]"
GET_POSITIONS = "getAccountPositions(address,address,uint256,uint256)"
GET_MARKET = "getMarket(address,address)"
_PRICES = "((uint256,uint256),(uint256,uint256),(uint256,uint256))"
IS_LIQUIDATABLE = f"isPositionLiquidatable(address,address,bytes32,{MARKET},{_PRICES},bool,bool)"
IS_LIQUIDATABLE_OUTPUT = ("bool", "string", "(int256,int256,int256)")
"""The verdict, its reason, and the remaining collateral followed by two required minimums."""


@dataclass(frozen=True, slots=True)
class GmxDeployment:
    """The contracts on one chain, and the URL of their oracle service."""

    chain: int
    reader: str
    data_store: str
    referrals: str
    url: str


DEPLOYMENTS = {
    "gmx@arbitrum": GmxDeployment(
        42161,
        "0x470fbC46bcC0f16532691Df360A07d8Bf5ee0789",
        "0xFD70de6b91282D8017aA4E741e9Ae325CAb992d8",
        "0xe6fab3f0c7199b0d34d7fbe83394fc0e0d06e99d",
        "https://arbitrum-api.gmxinfra.io",
    ),
    "gmx@avalanche": GmxDeployment(
        43114,
        "0x62Cb8740E6986B29dC671B2EB596676f60590A5B",
        "0x2F0b22339414ADeD7D5F06f9D604c7fF5b2fe3f6",
        "0x827ed045002ecdabeb6e2b0d1604cf5fc3d322f8",
        "https://avalanche-api.gmxinfra.io",
    ),
}


@dataclass(frozen=True, slots=True)
class _Token:
    """`prices` are (min, max) of its smallest unit, in 10**-30 dollars."""

    symbol: str
    decimals: int
    prices: tuple[int, int]

    def holding(self, units: int, kind: str) -> MarginHolding:
        underlying, multiple = (traded_asset if kind == "perp" else underlying_of)(self.symbol)
        size = Decimal(units).scaleb(-self.decimals) * multiple
        price = Decimal(sum(self.prices)).scaleb(self.decimals - _USD_DECIMALS) / 2 / multiple
        return MarginHolding(self.symbol, underlying, size, price, kind)


async def _tokens(oracle: PublicApi) -> dict[str, _Token]:
    listed, tickers = await gather(
        [partial(oracle.get, "/tokens", may_be_cached=True), partial(oracle.get, "/prices/tickers")]
    )
    for response in (listed, tickers):
        if response.status != 200:
            raise response.fault()
    try:
        by_address = {row["address"].lower(): row for row in listed.json()["tokens"]}
        return {
            address: _Token(
                str(by_address[address]["symbol"]),
                int(by_address[address]["decimals"]),
                (int(row["minPrice"]), int(row["maxPrice"])),
            )
            for row in tickers.json()
            if (address := row["tokenAddress"].lower()) in by_address
        }
    except (LookupError, TypeError, ValueError, AttributeError) as error:
        detail = "unknown format of prices"
        raise RemoteFault(listed.origin, Reason.MALFORMED, detail) from error


async def read_positions(
    chain: Chain, gmx: GmxDeployment, venue: str, owner: bytes, oracle: PublicApi
) -> list[MarginAccount]:
    """Return an owner's positions, in three round trips.

    Raises:
        RemoteFault: the chain or the oracle service cannot be read.
        ValueError: the Reader fails, or a price is missing.
    """

    async def call(signature: str, rows: Sequence[Sequence[object]]) -> list[bytes]:
        reader = bytes.fromhex(gmx.reader[2:])
        calls = [Call(reader, calldata(signature, gmx.data_store, *row)) for row in rows]
        results = (await read(chain, calls, gas=_GAS_LIMIT)).results
        if not all(result.ok and result.output for result in results):
            raise ValueError(f"{signature.partition('(')[0]} of GMX's Reader {gmx.reader} failed")
        return [result.output for result in results]

    (listed,) = await call(GET_POSITIONS, [(owner, 0, MAX_POSITIONS + 1)])
    (positions,) = decode_output((POSITIONS,), listed)
    if len(positions) > MAX_POSITIONS:
        raise ValueError(f"the account has more than {MAX_POSITIONS} positions")
    if not positions:
        return []
    outputs: list[bytes] = []

    async def read_markets() -> Any:
        try:
            outputs.extend(await call(GET_MARKET, [(row[0][1],) for row in positions]))
        except ValueError as error:
            raise RemoteFault(venue, Reason.MALFORMED, str(error)) from error

    jobs: list[Any] = [partial(_tokens, oracle), read_markets]
    tokens: dict[str, _Token] = (await gather(jobs))[0]
    markets = [decode_output((MARKET,), output)[0] for output in outputs]
    rows = []
    for (addresses, _, (long,)), market in zip(positions, markets, strict=True):
        if missing := [token for token in market[1:] if token.lower() not in tokens]:
            raise ValueError(f"GMX's oracle service has no price of {missing[0]}")
        key = keccak(encode(("address", "address", "address", "bool"), (*addresses, long)))
        prices = tuple(tokens[token.lower()].prices for token in market[1:])
        # The flags apply the minimum collateral in USD, and select the rules for a liquidation.
        rows.append((gmx.referrals, key, market, prices, True, True))
    return [
        _account(venue, position, market, decode_output(IS_LIQUIDATABLE_OUTPUT, output)[2], tokens)
        for position, market, output in zip(
            positions, markets, await call(IS_LIQUIDATABLE, rows), strict=True
        )
    ]


def _account(
    venue: str,
    position: Any,
    market: Any,
    collateral_usd: Sequence[int],
    tokens: Mapping[str, _Token],
) -> MarginAccount:
    (_, _, collateral_token), (_, size, amount, *_), (long,) = position
    perp = tokens[market[1].lower()].holding(size if long else -size, "perp")
    collateral = tokens[collateral_token.lower()].holding(amount, "collateral")
    remaining, *required = (Decimal(usd).scaleb(-_USD_DECIMALS) for usd in collateral_usd)
    name = (
        f"{perp.symbol}-{'long' if long else 'short'}-{collateral.symbol}-{market[0][2:6].lower()}"
    )
    return MarginAccount(venue, name, (perp, collateral), remaining, max(required), isolated=True)
