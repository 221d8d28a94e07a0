"""A plug-in that guards loans in the core pool of Venus.

Each token has its own market, a vToken, and the comptroller lists the markets that an account has
entered. health factor = Σ supplied · price · liquidation threshold / (Σ borrowed · price + VAI)

Source: `ComptrollerLens.sol` and `VToken.sol` of @venusprotocol/venus-protocol 10.3.0.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from types import MappingProxyType
from typing import Annotated

from keeper.bridges.port import BridgeCall
from keeper.chain.port import Call, Chain, Log
from keeper.common.abi import address, calldata, decode_output
from keeper.common.hashing import type_hash
from keeper.common.sections import Section, about
from keeper.common.units import NO_DEBT, PPM, ChainId
from keeper.venues.kinds import Kind, address_of
from keeper.venues.loans.market import LendingProtocol, read_outputs
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.tokens import decode_symbol

WAD = 10**18
USE_LIQUIDATION_THRESHOLD = 1
RELOAD_S = 3_600
"""Governance can replace the oracle, so its address is read again this often."""
READS_PER_MARKET = 4


class VenusSection(Section, frozen=True):
    """The core pool of Venus."""

    comptroller: Annotated[str, about("The Unitroller.")]
    native_market: Annotated[str, about("The vToken whose price is the native token's.")]


@dataclass(frozen=True)
class VenusSpec:
    """The parsed section."""

    comptroller: bytes
    native_market: bytes


def parse(chain: ChainId, section: VenusSection) -> VenusSpec:
    """Return the section's addresses, or raise `ValueError`."""
    return VenusSpec(address_of(section.comptroller), address_of(section.native_market))


def view(contract: bytes, signature: str, *arguments: object) -> Call:
    """Return the call of a view function."""
    return Call(contract, calldata(signature, *arguments))


def number(output: bytes) -> int:
    """Return a result. A failed call has no output and raises `ValueError`: it is not a zero."""
    return int(decode_output(("uint256",), output)[0])


def addresses(output: bytes) -> tuple[bytes, ...]:
    """Return a list of addresses."""
    return tuple(map(address, decode_output(("address[]",), output)[0]))


class VenusMarket:
    """The accounts of one comptroller."""

    liquidation_topic = type_hash("LiquidateBorrow(address,address,uint256,address,uint256)")
    dex, routes = None, MappingProxyType[str, object]({})  # the guard sells no collateral here

    def __init__(self, spec: VenusSpec, chain: Chain, market_id: bytes = b"") -> None:
        self.chain, self.contract, self.native_price = chain, spec.comptroller, 0
        self._native_market, self._loaded_s = spec.native_market, 0
        self._oracle = self._vai = b""
        self._entered: dict[bytes, tuple[bytes, ...]] = {}
        self._tokens: dict[bytes, TokenPosition] = {}

    async def refresh(self, owners: Sequence[bytes], now_s: int) -> bool:
        """Load the markets that each owner has entered, and their tokens."""
        if now_s - self._loaded_s < RELOAD_S and all(owner in self._entered for owner in owners):
            return False
        reads = [view(self.contract, "oracle()"), view(self.contract, "vaiController()")]
        reads += [view(self.contract, "getAssetsIn(address)", owner) for owner in owners]
        oracle, vai, *lists = await read_outputs(self.chain, reads)
        if not (oracle and vai):
            raise ValueError(f"0x{self.contract.hex()} does not answer as a comptroller of Venus")
        entered = dict(zip(owners, map(addresses, lists), strict=True))
        for market in {market for markets in entered.values() for market in markets}:
            if market not in self._tokens:
                self._tokens[market] = await self._token_of(market)
        self._oracle, self._vai = oracle[12:], vai[12:]
        self._entered, self._loaded_s = entered, now_s
        return True

    async def _token_of(self, market: bytes) -> TokenPosition:
        (underlying,) = await read_outputs(self.chain, [view(market, "underlying()")])
        if not underlying:
            reason = "is repaid in the native token"
            return TokenPosition(market, "BNB", 18, 0, 0, blocked_reason=reason, contract=market)
        token = underlying[12:]
        reads = [view(token, "symbol()"), view(token, "decimals()")]
        symbol, decimals = await read_outputs(self.chain, reads)
        return TokenPosition(token, decode_symbol(symbol), number(decimals), 0, 0, contract=market)

    def reads(self, owners: Sequence[bytes]) -> list[Call]:
        """Return the calls that the guard adds to its one request per reading."""
        pool, reads = self.contract, [self._price_read(self._native_market)]
        for owner in owners:
            reads.append(view(pool, "getAssetsIn(address)", owner))
            reads.append(view(self._vai, "getVAIRepayAmount(address)", owner))
            for market in self._entered[owner]:
                threshold = (owner, market, USE_LIQUIDATION_THRESHOLD)
                reads += [
                    view(market, "getAccountSnapshot(address)", owner),
                    self._price_read(market),
                    view(pool, "getEffectiveLtvFactor(address,address,uint8)", *threshold),
                    view(pool, "getEffectiveLiquidationIncentive(address,address)", owner, market),
                ]
        return reads

    def _price_read(self, market: bytes) -> Call:
        return view(self._oracle, "getUnderlyingPrice(address)", market)

    def positions(
        self, owners: Sequence[bytes], outputs: Sequence[bytes], block_time_s: int
    ) -> list[Position | str]:
        """Decode the outputs. An account that cannot be read gets the cause as its result."""
        rows = iter(outputs)
        self.native_price = int.from_bytes(next(rows), "big") // 10**10
        positions: list[Position | str] = []
        for owner in owners:
            own = list(islice(rows, 2 + READS_PER_MARKET * len(self._entered[owner])))
            try:
                positions.append(self._position(owner, iter(own)))
            except ValueError as error:
                positions.append(str(error))
        return positions

    def _position(self, owner: bytes, outputs: Iterator[bytes]) -> Position:
        if addresses(next(outputs)) != self._entered[owner]:
            del self._entered[owner]  # the guard calls `refresh`, and reads again at once
            raise ValueError("the account has entered or left a market")
        vai, debts, collaterals, penalty_ppm = next(outputs), [], [], 0
        if any(self._vai) and (minted := number(vai)):
            debts.append(TokenPosition(self._vai, "VAI", 18, minted, 10**8, 0, "is not supported"))
        for market in self._entered[owner]:
            snapshot, price, threshold, incentive = islice(outputs, READS_PER_MARKET)
            error, shares, owed, exchange_rate = decode_output(("uint256",) * 4, snapshot)
            token = self._tokens[market]
            if error or ((shares or owed) and not any(price)):
                raise ValueError(f"Venus reports no balance or no price of {token.symbol}")
            # The oracle's prices have 36 decimals, less those of the token.
            token = replace(token, price=int.from_bytes(price) * 10**token.decimals // 10**28)
            if owed:
                debts.append(replace(token, amount=owed))
            if shares:
                amount = shares * exchange_rate // WAD
                threshold_ppm = number(threshold) * PPM // WAD
                collaterals.append(replace(token, amount=amount, threshold_ppm=threshold_ppm))
                penalty_ppm = max(penalty_ppm, number(incentive) * PPM // WAD - PPM)
        debt = sum(part.value for part in debts)
        weighted = sum(part.value * part.threshold_ppm for part in collaterals)
        return Position(
            owner,
            self.chain.id,
            min(weighted // debt, NO_DEBT) if debt else NO_DEBT,
            tuple(sorted(debts, key=lambda part: -part.value)),
            tuple(sorted(collaterals, key=lambda part: -part.value)),
            penalty_ppm,
            protocol="Venus",
        )

    def repay(
        self, owner: bytes, debt: TokenPosition, units: int, below_ppm: int | None
    ) -> BridgeCall:
        """Return the call that repays a debt. The vToken takes no more than is owed."""
        data = calldata("repayBorrowBehalf(address,uint256)", owner, units)
        return BridgeCall(self.chain.id, debt.contract, data)

    def liquidated(self, log: Log) -> bytes:
        """Return the borrower of a `LiquidateBorrow` event."""
        return log.data[44:64]


async def tokens(spec: VenusSpec, chain: Chain, market_ids: Sequence[bytes]) -> list[bytes]:
    """Return the tokens of all markets, for `keeper wallet`."""
    (listed,) = await read_outputs(chain, [view(spec.comptroller, "getAllMarkets()")])
    reads = [view(market, "underlying()") for market in addresses(listed)]
    return [output[12:] for output in await read_outputs(chain, reads) if output]


KIND = Kind.declared(
    VenusSection,
    parse,
    open_venue=None,  # it has no liquidator
    about="the core pool of Venus, for the guard",
    lending=LendingProtocol(open=VenusMarket, tokens=tokens),
)
