"""What the guard lets others take of its funds, and how many blocks that costs."""

from dataclasses import dataclass, replace
from typing import Any

import pytest

from keeper.bridges.port import BridgeCall
from keeper.chain.port import BlockRef, Call, Header, Simulation
from keeper.common.abi import calldata
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei
from keeper.guard.decision import USD, GuardSettings
from keeper.guard.funding import GasPrices, GuardFunding
from keeper.guard.position import Position, TokenPosition
from keeper.guard.rescue import GuardedAccount

CHAIN = ChainId(1)
AT = BlockRef(CHAIN, BlockNumber(1_000), bytes(32))
POOL, USDC, ME, OWNER = (bytes([one]) * 20 for one in range(1, 5))
POSITION = Position(
    OWNER, AT, 1_100_000, (TokenPosition(USDC, "USDC", 6, 10_000 * USD, 10**8),), ()
)
WARD = GuardedAccount(OWNER, "aave", GuardSettings(1_250_000, 1_600_000, 10**12))


@dataclass
class Chain:
    """A token with a balance and an allowance; one of the old kind takes no new allowance."""

    allowed: int
    old: bool = False
    block_ms: int = 2_000
    id = CHAIN

    async def head(self) -> Header:
        return (await self.by_number([AT.number]))[0]

    async def by_number(self, numbers: list[int]) -> list[Header]:
        return [
            Header(
                replace(AT, number=BlockNumber(number)), bytes(32),
                Timestamp(number * self.block_ms // 1_000), b"", b"", Wei(1), 0, 0,
            )
            for number in numbers
        ]  # fmt: skip

    async def calls(self, calls: list[Call], at: BlockRef) -> tuple[Simulation, ...]:
        asks = calldata("allowance(address,address)", ME, POOL)
        told = (self.allowed if call.data == asks else 50_000 * USD for call in calls)
        return tuple(Simulation(True, one.to_bytes(32, "big")) for one in told)

    async def simulate(self, call: Call, at: BlockRef) -> Simulation:
        assert call.sender == ME
        return Simulation(not self.old, b"")


@dataclass
class Market:
    chain: Chain

    def repays(self, owner: bytes, token: bytes, amount: int) -> BridgeCall:
        return BridgeCall(CHAIN, POOL, b"repay")


@pytest.mark.parametrize(
    ("allowed", "old", "promised", "steps"),
    [
        (0, False, 0, [100]),
        (100, False, 0, []),
        (7, False, 0, [100]),
        (7, True, 0, [0, 100]),
        (0, False, 40, [140]),
        (100, False, 40, [140]),  # which is for the other rescue in part
    ],
)
async def test_an_approval_is_for_all_that_is_about_to_go_there(
    allowed: int, old: bool, promised: int, steps: list[int]
) -> None:
    chain: Any = Chain(allowed * USD, old)
    market: Any = Market(chain)
    others = {(CHAIN, USDC): promised * USD} if promised else {}
    purse = GuardFunding({CHAIN: chain}, (), ME)
    (ready,) = await purse.means(WARD, POSITION, market, None, b"", GasPrices({}, {}), others)
    *approvals, last = await ready.sends(100 * USD)
    assert last.data == b"repay"
    assert [int.from_bytes(one.data[-32:], "big") // USD for one in approvals] == steps


@pytest.mark.parametrize(("block_ms", "seconds"), [(12_000, 24), (2_000, 4), (250, 2), (10**6, 30)])
async def test_a_rescue_takes_as_long_as_the_blocks_of_its_chain(
    block_ms: int, seconds: int
) -> None:
    """On Ethereum a price can fall for two blocks until a repayment works."""
    chain: Any = Chain(0, block_ms=block_ms)
    market: Any = Market(chain)
    purse = GuardFunding({CHAIN: chain}, (), ME)
    (ready,) = await purse.means(WARD, POSITION, market, None, b"", GasPrices({}, {}), {})
    assert ready.means.seconds == seconds


async def test_a_debt_that_the_venue_takes_nothing_of_is_left_alone() -> None:
    """Another one of the same position can be repaid meanwhile."""
    (debt,) = POSITION.debts
    paused = replace(debt, symbol="USDT", token=POOL, shut="is paused")
    chain: Any = Chain(0)
    purse, market = GuardFunding({CHAIN: chain}, (), ME), Market(chain)
    both = replace(POSITION, debts=(paused, debt))
    ready = await purse.means(WARD, both, market, None, b"", GasPrices({}, {}), {})  # type: ignore[arg-type]  # a small market
    assert [one.means.rests for one in ready] == ["USDT is paused at the venue", ""]


def test_a_coin_without_a_price_is_the_dearest() -> None:
    costs = GasPrices({}, {ChainId(1): 3_000 * 10**8, ChainId(137): 20_000_000, ChainId(5): 0})
    assert costs.wei(ChainId(137), 300 * USD) == 1_500 * 10**18
    assert costs.wei(ChainId(1), 300 * USD) == costs.wei(ChainId(5), 300 * USD) == 10**17
    assert costs.coin(ChainId(5), 10**17) == 300 * USD
    assert GasPrices({}, {}).wei(ChainId(1), 300 * USD) == 10**17
