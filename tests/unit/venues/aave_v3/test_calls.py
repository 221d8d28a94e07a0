"""Venue adapters turn steps into calls and answers into numbers, and refuse other venues' steps."""

from dataclasses import replace

import pytest
from eth_abi.abi import encode

from keeper.chain.port import BlockRef, Log
from keeper.common.abi import calldata, decode_output
from keeper.common.hashing import keccak
from keeper.common.legs import Leg, LegKind
from keeper.common.plan import Step, StepKind
from keeper.common.units import BlockNumber, ChainId, symbol
from keeper.venues import uniswap_v3
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3.deferred_sales import DeferredSales
from keeper.venues.aave_v3.pool_state import Borrower, PoolState
from keeper.venues.aave_v3.rules import Rules, max_repay_value
from keeper.venues.aave_v3.tasks import TaskBuilder
from keeper.venues.perpetual_v2 import calls as perp_v2
from keeper.venues.tokens import decode_symbol

CHAIN = ChainId(10)
WETH, USDC, ETH = symbol("WETH"), symbol("USDC"), symbol("ETH-USD")
POOL, DATA, ORACLE, USER = b"\x01" * 20, b"\x02" * 20, b"\x03" * 20, b"\x04" * 20
TOKEN, DOLLAR, ROUTER, QUOTER = b"\x05" * 20, b"\x06" * 20, b"\x07" * 20, b"\x08" * 20
AAVE = aave_v3.AaveDeployment(
    CHAIN,
    POOL,
    DATA,
    ORACLE,
    (
        aave_v3.AaveReserve(USDC, DOLLAR, 6, 800_000, 40_000),
        aave_v3.AaveReserve(
            WETH, TOKEN, 18, 825_000, 50_000, 100_000, 3, QUOTER, flash_loans_enabled=True
        ),
    ),
)
PERP = perp_v2.PerpMarket(CHAIN, POOL, DATA, ORACLE, TOKEN, ETH)
DEX = uniswap_v3.Dex(CHAIN, ROUTER, QUOTER)
WAY = uniswap_v3.encode_path((TOKEN, DOLLAR), (500,))
AT = BlockRef(CHAIN, BlockNumber(1), b"\0" * 32)


def step(kind: StepKind, venue: bytes, **names: int | bytes) -> Step:
    return Step("one", CHAIN, kind, venue, tuple(sorted(names.items())))


def log(address: bytes, topics: tuple[bytes, ...], data: bytes) -> Log:
    return Log(AT, 0, b"\0" * 32, address, topics, data)


def test_signatures_keep_tuples_whole() -> None:
    data = calldata("f((address,uint24),bytes32[])", (TOKEN, 5), [b"\1" * 32])
    assert data[:4] == keccak(b"f((address,uint24),bytes32[])")[:4]
    assert data[4:] == encode(["(address,uint24)", "bytes32[]"], [(TOKEN, 5), [b"\1" * 32]])
    assert calldata("g()") == keccak(b"g()")[:4]


def test_an_output_of_the_wrong_size_is_refused() -> None:
    with pytest.raises(ValueError, match="3 bytes"):
        decode_output(("uint256",), b"abc")


def test_aave_reads_legs_and_terms() -> None:
    bits = 8_000 | 8_250 << 16 | 10_500 << 32 | 18 << 48 | 1 << 56 | 1 << 63 | 1_000 << 152
    shape = ["uint256"] * 6 + ["uint40", "uint16"] + ["address"] * 4 + ["uint128"] * 3

    def stored(bits: int) -> bytes:
        return encode(shape, [bits, 0, 0, 0, 0, 0, 0, 3, QUOTER, *[USER] * 3, 0, 0, 0])

    assert aave_v3.decode_reserve(WETH, TOKEN, stored(bits)) == AAVE.reserves[1]
    assert aave_v3.decode_reserve(WETH, TOKEN, stored(bits | 1 << 60)).blocked_reason == "is paused"
    with pytest.raises(ValueError, match="not a reserve"):
        aave_v3.decode_reserve(WETH, TOKEN, stored(0))
    holds = ["uint256"] * 7 + ["uint40", "bool"]
    data = [
        encode(holds, [0, 3, 4, 0, 0, 0, 0, 0, False]),
        encode(holds, [9, 0, 0, 0, 0, 0, 0, 0, True]),
    ]
    legs = aave_v3.decode_legs(AAVE, data)
    assert [(leg.market, leg.kind, leg.size) for leg in legs] == [
        (USDC, LegKind.DEBT, 7),
        (WETH, LegKind.COLLATERAL, 9),
    ]
    data[1] = encode(holds, [9, 0, 0, 0, 0, 0, 0, 0, False])
    assert len(aave_v3.decode_legs(AAVE, data)) == 1, (
        "a supply that is not enabled is not collateral"
    )


def test_aave_closes_half_of_everything_or_all() -> None:
    old, new, k = (
        Rules(has_grace_periods=False, has_liquid_emodes=False, forbids_dust=False),
        Rules(),
        1_000 * 10**8,
    )
    assert max_repay_value(new, 950_000, 30 * k, 20 * k, 20 * k) == 20 * k
    assert max_repay_value(new, 950_001, 30 * k, 20 * k, 20 * k) == 15 * k
    assert max_repay_value(new, 950_001, 30 * k, 10 * k, 20 * k) == 10 * k, "less than half of all"
    assert max_repay_value(new, 990_000, 3 * k, 2 * k - 1, 20 * k) == 2 * k - 1, "a small debt"
    assert max_repay_value(new, 990_000, 3 * k, 3 * k, 2 * k - 1) == 3 * k, "a small collateral"
    assert max_repay_value(old, 950_001, 30 * k, 20 * k, 20 * k) == 10 * k, "half of that debt"
    assert max_repay_value(old, 950_000, 30 * k, 20 * k, 20 * k) == 20 * k


def test_aaves_revision_and_a_users_reserves_are_decoded() -> None:
    zero_word = bytes(32)
    assert aave_v3.decode_rules([zero_word, b"", b""]) == Rules(
        has_liquid_emodes=False, forbids_dust=False
    )
    used = aave_v3.decode_user_configuration((0b01_10_00_11).to_bytes(32, "big"))
    assert (used.debts, used.collaterals, used.reserve_ids) == (0b1001, 0b0101, 0b1101)
    assert [reserve.asset for reserve in AAVE.with_reserves(used.reserve_ids).reserves] == [
        USDC,
        WETH,
    ]
    assert [reserve.asset for reserve in AAVE.with_reserves(0b1000).reserves] == [WETH]
    assert decode_symbol(encode(["string"], ["USDC"])) == "USDC"
    assert decode_symbol(b"MKR".ljust(32, b"\0")) == "MKR"
    assert decode_symbol(b"\xff" * 32) == ""


def test_an_atomic_liquidation_repays_at_most_the_flash_loan() -> None:
    """A call that needs more than the flash loan would be refused in every block."""
    debts = [Leg(CHAIN, POOL, asset, LegKind.DEBT, 10**20) for asset in (USDC, WETH)]
    standing = aave_v3.UserAccountData(10**12, 10**12, 900_000)
    recipient = Borrower(USER, standing, tuple(debts), {WETH: (825_000, 50_000)})
    lends = replace(AAVE.reserves[1], cash=10**18)
    state = PoolState(
        replace(AAVE, reserves=(AAVE.reserves[0], lends)),
        {USDC: 10**8, WETH: 2_000 * 10**8},
        {USDC: 10**12, WETH: 5 * 10**18},
    )
    atomic = TaskBuilder(state, DeferredSales(None, None), True, 1)
    task = atomic.task(b"t", recipient, atomic.debt_to_repay(recipient))
    assert (task.market, int(task.loan)) == (WETH, 10**18)
    assert 997 * 10**15 < task.max_size < 10**18, "the loan also covers interest until it is mined"
    steps = replace(atomic, atomic=False)
    task = steps.task(b"t", recipient, steps.debt_to_repay(recipient))
    assert (task.market, int(task.loan)) == (USDC, 0), "two transactions spend own funds"


def test_aave_liquidation_calldata() -> None:
    call = aave_v3.liquidate(
        AAVE, step(StepKind.LIQUIDATE, POOL, size=5, market=USDC, collateral=WETH), USER
    )
    assert call.to == POOL
    assert call.data[4:] == encode(
        ["address", "address", "address", "uint256", "bool"], [TOKEN, DOLLAR, USER, 5, False]
    )


@pytest.mark.parametrize(
    ("kind", "venue", "collateral"),
    [
        (StepKind.REDUCE, POOL, WETH),
        (StepKind.LIQUIDATE, DATA, WETH),
        (StepKind.LIQUIDATE, POOL, 7),
    ],
)
def test_aave_refuses_other_steps(kind: StepKind, venue: bytes, collateral: int | bytes) -> None:
    with pytest.raises(ValueError, match="one"):
        aave_v3.liquidate(AAVE, step(kind, venue, size=5, market=USDC, collateral=collateral), USER)
    with pytest.raises(KeyError):
        AAVE.reserve(ETH)


def test_an_aave_liquidation_event_is_decoded() -> None:
    topics = (
        aave_v3.LIQUIDATION_CALL,
        TOKEN.rjust(32, b"\0"),
        DOLLAR.rjust(32, b"\0"),
        USER.rjust(32, b"\0"),
    )
    data = encode(["uint256", "uint256", "address", "bool"], [5, 6, USER, False])
    assert aave_v3.decode_liquidation(AAVE, [log(POOL, topics, data)]) == aave_v3.AaveLiquidation(
        TOKEN, DOLLAR, USER, 5, 6
    )
    assert aave_v3.decode_liquidation(AAVE, [log(DATA, topics, data)]) is None


def test_depth_counts_the_whole_cost_and_never_falls() -> None:
    shape = ["uint256", "uint160[]", "uint32[]", "uint256"]
    brings = [1_990 * 10**6, 2 * 2_005 * 10**6, 4 * 1_960 * 10**6]
    sizes = [10**18, 2 * 10**18, 4 * 10**18, 8 * 10**18, 16 * 10**18]
    data = [encode(shape, [amount, [0], [0], 0]) for amount in brings]
    weth, usdc = uniswap_v3.Asset(TOKEN, 18, 2_000 * 10**8), uniswap_v3.Asset(DOLLAR, 6, 10**8)
    points = uniswap_v3.depth_curve(weth, usdc, sizes, [*map(uniswap_v3.quoted_amount, data), 0, 1])
    assert points == ((10**18, 5_000), (2 * 10**18, 5_000), (4 * 10**18, 20_000))


def test_the_best_path_has_one_or_two_pools() -> None:
    ways = uniswap_v3.candidate_paths(TOKEN, DOLLAR, (TOKEN, USER))
    assert len(ways) == 4 + 9
    assert WAY in ways
    assert {len(way) for way in ways} == {43, 66}
    assert uniswap_v3.best_path(ways[:3], [b"", b"\0" * 31 + b"\2", b"\0" * 31 + b"\1"]) == ways[1]
    assert uniswap_v3.best_path(ways[:2], [b"", b""]) == b"", "all are closed"


def test_a_path_of_three_pools_goes_through_both_hubs() -> None:
    path = uniswap_v3.encode_path((TOKEN, USER, POOL, DOLLAR), (100, 500, 3_000))
    assert path in uniswap_v3.candidate_paths(TOKEN, DOLLAR, (POOL, USER))


def test_swap_calldata_of_both_routers() -> None:
    call = uniswap_v3.swap(DEX, WAY, 9, 8, USER, 77)
    assert call.to == ROUTER
    old = encode(["(bytes,address,uint256,uint256,uint256)"], [(WAY, USER, 77, 9, 8)])
    assert call.data[4:] == old
    newer = uniswap_v3.swap(replace(DEX, is_router02=True), WAY, 9, 8, USER, 77)
    assert newer.data[:4] != call.data[:4]
    assert newer.data[4:] == encode(["(bytes,address,uint256,uint256)"], [(WAY, USER, 9, 8)])


def test_perp_numbers_and_signs() -> None:
    outputs = [encode(["int256"], [n]) for n in (7 * 10**18 + 1, 8 * 10**18 + 1, -5, 6 * 10**18)]
    trader = perp_v2.decode_trader(outputs)
    assert (trader.value, trader.requirement, trader.size) == (7_000_000, 8_000_001, -5)
    assert trader.is_liquidatable
    (leg,) = perp_v2.legs_of(PERP, trader)
    assert (leg.kind, leg.size, leg.quote) == (LegKind.PERP, -5, 6_000_000)
    ratios = [encode(["uint24"], [n]) for n in (62_500, 25_000)]
    assert perp_v2.decode_ratios(ratios) == perp_v2.PerpRatios(62_500, 12_500)
    liquidation = step(StepKind.LIQUIDATE, POOL, size=3)
    for position, size in ((5, 3), (-5, -3)):
        call = perp_v2.liquidate(PERP, liquidation, USER, position)
        assert call.data[4:] == encode(["address", "address", "int256"], [USER, TOKEN, size])
    with pytest.raises(ValueError, match="clearing"):
        perp_v2.liquidate(PERP, step(StepKind.SWAP, POOL, size=3), USER, 5)


def test_a_perp_liquidation_event_is_decoded() -> None:
    topics = (perp_v2.POSITION_LIQUIDATED, USER.rjust(32, b"\0"), TOKEN.rjust(32, b"\0"))
    data = encode(["uint256"] * 3 + ["address"], [10**18, 2, 4 * 10**16, USER])
    liquidation = perp_v2.find_liquidation(PERP, [log(POOL, topics, data)])
    assert liquidation == perp_v2.PerpLiquidation(USER, 10**6, 2, 40_000)
    assert liquidation.paid == 20_000


def test_malformed_logs_are_ignored() -> None:
    """An endpoint may return any log; the venue uses only those of the expected shape."""
    other = keccak(b"Other()")
    shapes: list[tuple[bytes, ...]] = [
        (),
        (other,),
        (aave_v3.BORROW_TOPIC,),
        (perp_v2.POSITION_CHANGED,),
    ]
    bad = [log(POOL, topics, b"") for topics in shapes]
    assert aave_v3.borrowers(bad) == ()
    assert perp_v2.traders(PERP, bad) == frozenset()
    assert aave_v3.decode_liquidation(AAVE, bad) is None
    assert perp_v2.find_liquidation(PERP, bad) is None
    user = b"\0" * 12 + USER
    good = log(POOL, (aave_v3.BORROW_TOPIC, b"\0" * 32, user), b"")
    assert aave_v3.borrowers([*bad, good]) == (USER,)
    traded = (perp_v2.POSITION_CHANGED, user, b"\0" * 12 + TOKEN)
    elsewhere = (perp_v2.POSITION_CHANGED, user, b"\0" * 12 + DOLLAR)
    assert perp_v2.traders(PERP, [log(POOL, traded, b""), *bad]) == {USER}
    assert perp_v2.traders(PERP, [log(POOL, elsewhere, b"")]) == frozenset()


def test_perp_explains_a_refusal_and_a_stale_feed() -> None:
    assert "provides liquidity" in perp_v2.refusal_text("execution reverted: CH_CLWTISO")
    assert perp_v2.refusal_text("CH_EAV") == "CH_EAV"
    assert perp_v2.refusal_text("") == "nothing can be closed"
    answer = b"".join(value.to_bytes(32, "big") for value in (1, 2_000 * 10**8, 0, 1_000, 1))
    assert perp_v2.decode_feed_price(answer, 1_000 + perp_v2.MAX_FEED_AGE_S) == 2_000 * 10**8
    with pytest.raises(ValueError, match="not been updated for 49 h"):
        perp_v2.decode_feed_price(answer, 1_000 + 49 * 3_600)
