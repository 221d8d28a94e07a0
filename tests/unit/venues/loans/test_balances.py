"""The guard's own funds: an endpoint that hangs, and the value of gas."""

from types import SimpleNamespace

import trio

from keeper.chain.head_age import HeadAge
from keeper.common.chains.facts import FACTS, crash_fee
from keeper.common.formatting import CHAINS
from keeper.venues.loans import balances as module
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.gas_reserve import transfer_gas
from tests.support.manual_clock import ManualClock
from tests.support.protocols.stub_lenders import CHAIN, DOLLAR, KEEPER, USDC_TOKEN, WAD, StubChain


def tracking(monkeypatch, read):
    monkeypatch.setattr(module, "read", read)
    balances = Balances({CHAIN: StubChain()}, KEEPER)
    assert [balances.track(CHAIN, USDC_TOKEN) for _ in range(2)] == [True, False]
    return balances


async def test_a_chain_that_hangs_is_reported_after_20_seconds(autojump_clock, monkeypatch):
    async def read(*_, **__):
        await trio.sleep_forever()

    balances = tracking(monkeypatch, read)
    await balances.refresh(CHAIN)
    assert (trio.current_time(), balances.funds[CHAIN].error) == (20, "no answer within 20 s")


async def test_balances_are_read_more_often_while_a_rescue_is_near(autojump_clock, monkeypatch):
    times = []

    async def read(*_, **__):
        times.append(trio.current_time())
        results = [SimpleNamespace(ok=True, output=(7).to_bytes(32))]
        return SimpleNamespace(
            number=1, timestamp=1, base_fee=1, balances=[9], results=results, age=HeadAge()
        )

    balances = tracking(monkeypatch, read)
    for second in range(100):
        if second == 30:
            balances.poll_faster()
        await balances.refresh(CHAIN)
        await trio.sleep(1)
    assert times == [0, 27, 33, 39, 66, 93]
    assert (balances.funds[CHAIN].native, balances.funds[CHAIN].tokens) == (9, {USDC_TOKEN: 7})


def test_an_unknown_native_token_counts_at_the_highest_known_price():
    balances = Balances({CHAIN: None}, KEEPER, ManualClock())
    assert balances.gas_cost(CHAIN, 0, WAD) == 3_000 * 10**6
    balances.native_prices |= {1: 500 * DOLLAR, 2: 2_000 * DOLLAR}
    assert [balances.to_wei(chain, 1_000 * 10**6) for chain in (1, CHAIN)] == [2 * WAD, WAD // 2]
    assert balances.gas_cost(CHAIN, 0, 1) == 1, "a cost is rounded up"


def test_a_native_token_is_never_valued_at_the_price_of_another_one():
    base, polygon, ethereum = 8453, 137, 1
    balances = Balances({polygon: None}, KEEPER, ManualClock())
    balances.native_prices = {base: 2_000 * DOLLAR}
    assert balances.native_price(ethereum) == 2_000 * DOLLAR
    crash_wei = transfer_gas(balances.gas, polygon) * crash_fee(polygon, 0)
    assert balances.gas_cost(polygon, 0, crash_wei) < 10**6
    balances.native_prices = {polygon: DOLLAR // 5}
    assert balances.native_price(polygon) == DOLLAR // 5
    assert balances.native_price(ethereum) == 3_000 * DOLLAR
    plasma, unnamed = 9745, 80094
    balances.native_prices = {plasma: DOLLAR // 5, unnamed: DOLLAR}
    assert balances.native_price(ethereum) == 3_000 * DOLLAR


def test_the_native_token_of_every_named_chain_has_an_assumed_price():
    assert {token for _, token in CHAINS.values()} == module.ASSUMED_DOLLARS.keys()
    assert FACTS.keys() <= CHAINS.keys()
