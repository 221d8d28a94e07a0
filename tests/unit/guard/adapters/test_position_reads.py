"""The guard reads an Aave position, including debts that cannot be repaid at the moment."""

from typing import Any

import pytest
import trio
from eth_abi.abi import encode

from keeper.chain.port import BlockRef, Call, Header, Simulation
from keeper.common.abi import word
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei
from keeper.venues.aave_v3.calls import ACTIVE, PAUSED, AaveDeployment
from keeper.venues.loans.aave_v3 import CACHE_S, RELOAD_RETRY_S, AaveMarket
from keeper.venues.loans.market import read_outputs, read_position
from keeper.venues.loans.morpho_blue import MorphoMarket
from keeper.venues.morpho_blue.section import MorphoSpec
from tests.unit.venues.morpho_blue import stub_market

CHAIN = ChainId(1)
AT = BlockRef(CHAIN, BlockNumber(1), bytes(32))
POOL, DATA, ORACLE, USDC, WETH, SHARE, OWNER = (bytes([number]) * 20 for number in range(1, 8))
NOW_S = 1_000
TERMS = 8_000 | 8_300 << 16 | 10_500 << 32 | 6 << 48
STORED = ["uint256"] * 6 + ["uint40", "uint16"] + ["address"] * 4 + ["uint128"] * 3


def selector_of(signature: str) -> bytes:
    return keccak(signature.encode())[:4]


class Chain:
    """A pool with two reserves. The account owes USDC and has WETH as collateral."""

    id = CHAIN

    def __init__(self, bits: int, grace_s: int) -> None:
        self.bits, self.grace_s = {USDC: bits, WETH: ACTIVE}, grace_s
        self.debt, self.requests = 3, 0

    async def head(self) -> Header:
        return Header(AT, bytes(32), Timestamp(NOW_S), b"", b"", Wei(1), 0, 0)

    async def calls(self, calls: list[Call], at: BlockRef) -> tuple[Simulation, ...]:
        self.requests += 1
        return tuple(Simulation(bool(outputs := self._output(call)), outputs) for call in calls)

    def _output(self, call: Call) -> bytes:
        token = call.data[16:36]
        place = int(token == WETH)
        if call.data[:4] == selector_of("getReservesList()"):
            return encode(["address[]"], [[USDC, WETH]])
        if call.data[:4] == selector_of("getReserveData(address)"):
            row = [TERMS | ACTIVE, 0, 0, 0, 0, 0, 0, place, *[SHARE] * 4, 0, 0, 0]
            return encode(STORED, row)
        if call.data[:4] == selector_of("symbol()"):
            return encode(["string"], ["USDC" if call.to == USDC else "WETH"])
        if call.data[:4] == selector_of("getUserAccountData(address)"):
            totals = [5 * 10**8, self.debt * 10**8, 0, 8_300, 0, 11 * 10**17]
            return encode(["uint256"] * 6, totals)
        if call.data[:4] == selector_of("getUserReserveData(address,address)"):
            collateral, owed = (5 * 10**6, 0) if place else (0, self.debt * 10**6)
            return encode(["uint256"] * 9, [collateral, 0, owed, 0, 0, 0, 0, 0, place])
        outputs = {
            selector_of("getUserConfiguration(address)"): 0b1001,
            selector_of("getUserEMode(address)"): 0,
            selector_of("getAssetPrice(address)"): 10**8,
            selector_of("getConfiguration(address)"): TERMS | self.bits.get(token, 0),
            selector_of("getLiquidationGracePeriod(address)"): self.grace_s,
            selector_of("balanceOf(address)"): 10**12,
        }
        number = outputs.get(call.data[:4])
        return b"" if number is None else number.to_bytes(32, "big")


@pytest.mark.parametrize(
    ("bits", "grace_s", "shut"),
    [
        (ACTIVE, 0, ""),
        (ACTIVE | PAUSED, 0, "is paused"),
        (0, 0, "is not active"),
        (ACTIVE, NOW_S + 60, ""),  # a grace period blocks only liquidations
    ],
)
async def test_a_debt_that_cannot_be_repaid_is_marked(bits: int, grace_s: int, shut: str) -> None:
    chain: Any = Chain(bits, grace_s)
    market = AaveMarket(chain, AaveDeployment(CHAIN, POOL, DATA, ORACLE), (), word(WETH))
    loan = await read_position(market, OWNER)
    assert loan.health_ppm == 1_100_000
    (debt,), (collateral,) = loan.debts, loan.collaterals
    assert (debt.symbol, debt.amount, debt.blocked_reason) == ("USDC", 3 * 10**6, shut)
    assert collateral.symbol == "WETH"
    assert collateral.threshold_ppm == 830_000
    assert collateral.blocked_reason == ""


async def test_holdings_are_cached_until_the_pool_reports_other_totals() -> None:
    chain: Any = Chain(ACTIVE, 0)
    market = AaveMarket(chain, AaveDeployment(CHAIN, POOL, DATA, ORACLE), (), word(WETH))
    await read_position(market, OWNER)
    chain.requests = 0
    await read_position(market, OWNER)
    assert chain.requests == 1
    chain.debt = 4
    assert (await read_position(market, OWNER)).debt == 4 * 10**6


async def test_a_reading_is_decoded_at_any_point_of_the_hourly_reload() -> None:
    chain: Any = Chain(ACTIVE, 0)
    market = AaveMarket(chain, AaveDeployment(CHAIN, POOL, DATA, ORACLE), (), word(WETH))
    position = await read_position(market, OWNER)
    outputs, decoded = await read_outputs(chain, market.reads([OWNER])), []
    calls = chain.calls

    async def decode_first(*arguments: Any) -> Any:
        decoded.extend(market.positions([OWNER], outputs, NOW_S))
        return await calls(*arguments)

    chain.calls = decode_first
    assert await market.refresh([OWNER], NOW_S + CACHE_S)
    assert len(decoded) >= 2
    assert set(decoded) == {position}


@pytest.mark.parametrize("price", [None, 0])
async def test_a_morpho_position_without_a_price_is_an_error_and_not_a_danger(price: Any) -> None:
    chain: Any = stub_market.Chain(price)
    spec = MorphoSpec(stub_market.BLUE, stub_market.PRICES, stub_market.COIN, b"", stub_market.DEX)
    with pytest.raises(ValueError, match="no price"):
        await read_position(MorphoMarket(chain, spec, stub_market.MARKET), stub_market.WHO)


@pytest.mark.parametrize("delay_s", [0, 3_600])
async def test_a_failed_hourly_reload_leaves_the_cache_in_use(
    autojump_clock: Any, delay_s: int
) -> None:
    chain: Any = Chain(ACTIVE, 0)
    market = AaveMarket(chain, AaveDeployment(CHAIN, POOL, DATA, ORACLE), (), word(WETH))
    position, calls = await read_position(market, OWNER), chain.calls

    async def fail(*_: Any) -> None:
        await trio.sleep(delay_s)
        raise RemoteFault("endpoint", Reason.MALFORMED)

    chain.calls = fail
    with trio.fail_after(10):
        assert not await market.refresh([OWNER], NOW_S + CACHE_S)
    chain.calls = calls
    assert not await market.refresh([OWNER], NOW_S + CACHE_S + 1)
    outputs = await read_outputs(chain, market.reads([OWNER]))
    assert market.positions([OWNER], outputs, NOW_S) == [position]
    assert await market.refresh([OWNER], NOW_S + CACHE_S + RELOAD_RETRY_S)
