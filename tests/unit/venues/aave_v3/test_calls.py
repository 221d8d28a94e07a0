"""Aave v3 calls are built from steps, and the pool's outputs and events are decoded."""

from dataclasses import replace

import pytest
from eth_abi.abi import encode

from keeper.chain.port import BlockRef, Log
from keeper.common.hashing import keccak
from keeper.common.legs import Leg, LegKind
from keeper.common.plan import Step, StepKind
from keeper.common.units import BlockNumber, ChainId, symbol
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.aave_v3.deferred_sales import DeferredSales
from keeper.venues.aave_v3.pool_state import Borrower, PoolState
from keeper.venues.aave_v3.rules import PoolRules, max_repay_value
from keeper.venues.aave_v3.tasks import TaskBuilder
from keeper.venues.tokens import decode_symbol

CHAIN = ChainId(10)
WETH, USDC, ETH = symbol("WETH"), symbol("USDC"), symbol("ETH-USD")
POOL, DATA, ORACLE, USER = b"\x01" * 20, b"\x02" * 20, b"\x03" * 20, b"\x04" * 20
TOKEN, DOLLAR, QUOTER = b"\x05" * 20, b"\x06" * 20, b"\x08" * 20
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
AT = BlockRef(CHAIN, BlockNumber(1), b"\0" * 32)


def step(kind: StepKind, venue: bytes, **names: int | bytes) -> Step:
    return Step("one", CHAIN, kind, venue, tuple(sorted(names.items())))


def log(address: bytes, topics: tuple[bytes, ...], data: bytes) -> Log:
    return Log(AT, 0, b"\0" * 32, address, topics, data)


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


def test_the_close_factor_is_half_of_the_total_debt_or_all_of_it() -> None:
    old = PoolRules(has_grace_periods=False, has_liquid_emodes=False, forbids_dust=False)
    new = PoolRules()
    k = 1_000 * 10**8
    assert max_repay_value(new, 950_000, 30 * k, 20 * k, 20 * k) == 20 * k
    assert max_repay_value(new, 950_001, 30 * k, 20 * k, 20 * k) == 15 * k
    assert max_repay_value(new, 950_001, 30 * k, 10 * k, 20 * k) == 10 * k, "less than half of all"
    assert max_repay_value(new, 990_000, 3 * k, 2 * k - 1, 20 * k) == 2 * k - 1, "a small debt"
    assert max_repay_value(new, 990_000, 3 * k, 3 * k, 2 * k - 1) == 3 * k, "a small collateral"
    assert max_repay_value(old, 950_001, 30 * k, 20 * k, 20 * k) == 10 * k, "half of that debt"
    assert max_repay_value(old, 950_000, 30 * k, 20 * k, 20 * k) == 20 * k


def test_aaves_revision_and_a_users_reserves_are_decoded() -> None:
    zero_word = bytes(32)
    assert aave_v3.decode_rules([zero_word, b"", b""]) == PoolRules(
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
    atomic = TaskBuilder(state, DeferredSales(None, None, USER), True, 1, 1)
    task = atomic.task(b"t", recipient, state.market.reserve(*atomic.repayable(recipient)))
    assert (task.market, int(task.loan)) == (WETH, 10**18)
    assert 997 * 10**15 < task.max_size < 10**18, "the loan also covers interest until it is mined"
    steps = replace(atomic, atomic=False)
    debts = steps.repayable(recipient)
    task = steps.task(b"t", recipient, state.market.reserve(max(debts, key=debts.get)))
    assert (task.market, int(task.loan)) == (USDC, 0), (
        "a keeper that keeps the collateral spends own funds"
    )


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


def test_malformed_logs_are_ignored() -> None:
    """An endpoint may return any log; the venue uses only those of the expected shape."""
    other = keccak(b"Other()")
    shapes: list[tuple[bytes, ...]] = [
        (),
        (other,),
        (aave_v3.BORROW_TOPIC,),
    ]
    bad = [log(POOL, topics, b"") for topics in shapes]
    assert aave_v3.borrowers(bad) == ()
    assert aave_v3.decode_liquidation(AAVE, bad) is None
    user = b"\0" * 12 + USER
    good = log(POOL, (aave_v3.BORROW_TOPIC, b"\0" * 32, user), b"")
    assert aave_v3.borrowers([*bad, good]) == (USER,)
