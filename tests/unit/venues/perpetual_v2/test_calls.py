"""Perpetual Protocol v2 calls are built from steps, and its outputs and events are decoded."""

import pytest
from eth_abi.abi import encode

from keeper.chain.port import BlockRef, Log
from keeper.common.hashing import keccak
from keeper.common.legs import LegKind
from keeper.common.plan import Step, StepKind
from keeper.common.units import BlockNumber, ChainId, symbol
from keeper.venues.perpetual_v2 import calls as perp_v2

CHAIN = ChainId(10)
ETH = symbol("ETH-USD")
POOL, DATA, ORACLE, USER = b"\x01" * 20, b"\x02" * 20, b"\x03" * 20, b"\x04" * 20
TOKEN, DOLLAR = b"\x05" * 20, b"\x06" * 20
PERP = perp_v2.PerpMarket(CHAIN, POOL, DATA, ORACLE, TOKEN, ETH)
AT = BlockRef(CHAIN, BlockNumber(1), b"\0" * 32)


def step(kind: StepKind, venue: bytes, **names: int | bytes) -> Step:
    return Step("one", CHAIN, kind, venue, tuple(sorted(names.items())))


def log(address: bytes, topics: tuple[bytes, ...], data: bytes) -> Log:
    return Log(AT, 0, b"\0" * 32, address, topics, data)


def test_trader_values_are_decoded_and_a_liquidation_has_the_positions_sign() -> None:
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
        (perp_v2.POSITION_CHANGED,),
    ]
    bad = [log(POOL, topics, b"") for topics in shapes]
    assert perp_v2.traders(PERP, bad) == frozenset()
    assert perp_v2.find_liquidation(PERP, bad) is None
    user = b"\0" * 12 + USER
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
