"""Markets of Morpho Blue: failing oracles, and debts about as large as their collateral."""

from dataclasses import dataclass
from typing import Any

import pytest
from eth_abi.abi import encode

from keeper.chain.port import BlockRef, Call, Fees, Header, Simulation
from keeper.common.abi import decode_output, word
from keeper.common.hashing import keccak
from keeper.common.plan import Step, StepKind
from keeper.common.units import PPM, BlockNumber, ChainId, Timestamp, Wei
from keeper.venues.morpho_blue.calls import PRICE_SCALE, WAD
from keeper.venues.morpho_blue.section import MorphoSpec
from keeper.venues.morpho_blue.venue import MorphoVenue
from keeper.venues.swaps.collateral_sales import Sales
from keeper.venues.swaps.uniswap_v3 import Dex

CHAIN, AT = ChainId(1), BlockRef(ChainId(1), BlockNumber(1), bytes(32))
HEAD = Header(AT, bytes(32), Timestamp(1_000), b"", b"", Wei(1), 0, 0)
BLUE, ORACLE, PRICES, RATES = (bytes([number]) * 20 for number in range(1, 5))
LOAN, HELD, COIN, WHO = (bytes([number]) * 20 for number in range(5, 9))
MARKET, DEX = b"\x09" * 32, Dex(CHAIN, b"\x0a" * 20, b"\x0b" * 20)
LLTV = 86 * WAD // 100
OWED, COLLATERAL = 900 * 10**6, 1_000 * 10**6
CLOSE = (
    "address", "(address,address,address,address,uint256)", "address", "uint256", "uint256",
    "(address,bool,bytes)", "uint256",
)  # fmt: skip


def name_of(signature: str) -> bytes:
    return keccak(signature.encode())[:4]


@dataclass
class Chain:
    """One market with one borrower; without a price its oracle reverts."""

    price: int | None
    id = CHAIN

    async def head(self) -> Header:
        return HEAD

    async def block(self, block_hash: bytes) -> Header:
        return HEAD

    async def fees(self) -> Fees:
        return Fees(Wei(1), Wei(1))

    async def calls(self, calls: list[Call], at: BlockRef) -> tuple[Simulation, ...]:
        return tuple(self._one(call) for call in calls)

    def _one(self, call: Call) -> Simulation:
        if call.to == ORACLE:
            encoded_price = b"" if self.price is None else self.price.to_bytes(32, "big")
            return Simulation(self.price is not None, encoded_price)
        outputs = {
            name_of("idToMarketParams(bytes32)"): b"".join(map(word, (LOAN, HELD, ORACLE, RATES)))
            + LLTV.to_bytes(32, "big"),
            name_of("market(bytes32)"): encode(
                ["uint256"] * 6, [10**12, 10**18, OWED, OWED * 10**6, 1_000, 0]
            ),
            name_of("position(bytes32,address)"): encode(
                ["uint256"] * 3, [0, OWED * 10**6, COLLATERAL]
            ),
            name_of("getAssetPrice(address)"): (10**8).to_bytes(32, "big"),
            name_of("decimals()"): (6).to_bytes(32, "big"),
            name_of("version()"): (1).to_bytes(32, "big"),
        }
        return Simulation(True, outputs.get(call.data[:4], bytes(32)))


def venue_of(chain: Any) -> MorphoVenue:
    return MorphoVenue(chain, MorphoSpec(BLUE, PRICES, COIN, b"", DEX), Sales(DEX))


async def test_a_failing_oracle_makes_no_position_liquidatable() -> None:
    """No position can be liquidated there, so a repayment would be wasted."""
    for price, liquidatable in ((PRICE_SCALE, True), (None, False), (0, False)):
        chain: Any = Chain(price)
        venue = venue_of(chain)
        view = await venue.view([MARKET + WHO], HEAD)
        assert bool(view.tasks) == bool(venue.near) == liquidatable


@pytest.mark.parametrize(
    ("cover_ppm", "collateral"), [(1_000_400, False), (1_100_000, False), (999_000, True)]
)
async def test_all_collateral_is_seized_only_if_the_debt_exceeds_it(
    cover_ppm: int, collateral: bool
) -> None:
    """Morpho rejects a repayment of more debt shares than the borrower has."""
    probe = venue_of(Chain(OWED * PRICE_SCALE // COLLATERAL))
    (task,) = (await probe.view([MARKET + WHO], HEAD)).tasks
    due = OWED * (PPM + task.terms[0].bonus_ppm) // PPM * cover_ppm // PPM
    venue = venue_of(Chain(due * PRICE_SCALE // COLLATERAL))
    view = await venue.view([MARKET + WHO], HEAD)
    size = min(OWED, OWED * cover_ppm // PPM)
    args = (("account", view.tasks[0].account), ("size", size))
    atomic = venue.whole([Step("a", CHAIN, StepKind.LIQUIDATE, BLUE, args)])
    assert atomic is not None
    seized, shares = decode_output(CLOSE, atomic.call.data[4:])[3:5]
    assert (seized, shares) == ((COLLATERAL, 0) if collateral else (0, OWED * 10**6))
