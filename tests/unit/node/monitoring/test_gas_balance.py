"""Alerts for low gas balances and for a slow clock."""

import time
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Fees
from keeper.common.condition import State
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId, Wei
from keeper.node.monitoring.gas_balance import LIQUIDATOR_POLL_S, GasBalanceMonitor
from tests.support import conditions
from tests.support.manual_clock import TrioClock

BASE = ChainId(8453)


class Chain:
    """A chain whose head has timestamp 100, and where every account holds `wei`."""

    id = BASE

    def __init__(self, wei: int = 0) -> None:
        self.wei = wei

    async def head(self) -> Any:
        return SimpleNamespace(timestamp=100, ref=SimpleNamespace(number=1), base_fee=0)

    async def fees(self) -> Fees:
        return Fees(Wei(10**9), Wei(0))

    async def balances(self, accounts: tuple[bytes, ...]) -> tuple[int, ...]:
        return (self.wei,) * len(accounts)


async def alerts_after_a_poll(monitor: GasBalanceMonitor) -> list[tuple[str, str]]:
    with trio.move_on_after(1):
        await monitor.run()
    return [(alert.kind, alert.cause) for alert in conditions.alerts(monitor)]


async def test_a_slow_clock_is_reported_in_every_mode(autojump_clock: object) -> None:
    chains: Any = {BASE: Chain()}
    assert await alerts_after_a_poll(GasBalanceMonitor(chains, {}, clock=TrioClock(99))) == []
    assert await alerts_after_a_poll(GasBalanceMonitor(chains, {}, clock=TrioClock(79))) == [
        ("clock", "the local clock is 20 s behind the newest block of Base")
    ]


async def test_a_single_chain_in_the_future_is_named_as_a_possible_cause(autojump_clock):
    class Earlier(Chain):
        id = ChainId(1)

        async def head(self):
            return SimpleNamespace(timestamp=80, ref=SimpleNamespace(number=1), base_fee=0)

    ((_, cause),) = await alerts_after_a_poll(
        GasBalanceMonitor({BASE: Chain(), 1: Earlier()}, {}, clock=TrioClock(80))
    )
    assert "Base; no other chain confirms this" in cause


@pytest.mark.parametrize(
    ("wei", "found"),
    [
        (10**18, []),
        (10**16, [("little_gas", "0.01 ETH on Base, enough for 8 transactions")]),
        (0, [("gas", "0 ETH on Base, enough for no transaction")]),
    ],
)
async def test_gas_is_reported_in_the_chains_native_token(
    wei: int, found: list[tuple[str, str]], autojump_clock: object
) -> None:
    chains: Any = {BASE: Chain(wei)}
    alerts = await alerts_after_a_poll(
        GasBalanceMonitor(chains, {"urgent": b"\1" * 20}, clock=TrioClock(100))
    )
    account = "the operator account 0x" + "01" * 20
    assert alerts == [(kind, f"{account} has {cause}") for kind, cause in found]


async def test_a_liquidator_sees_a_withdrawal_and_a_refill_within_16_s(autojump_clock):
    chain = Chain(10**18)
    senders = {"urgent": b"\1" * 20}
    monitor = GasBalanceMonitor(
        {BASE: chain}, senders, clock=TrioClock(100), every_s=LIQUIDATOR_POLL_S
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(monitor.run)
        for wei, alerts in ((0, ["gas"]), (10**18, [])):
            await trio.sleep(3_601)
            chain.wei = wei
            await trio.sleep(16)
            assert [alert.kind for alert in conditions.alerts(monitor)] == alerts
        nursery.cancel_scope.cancel()


async def test_a_balance_pays_for_fewer_transactions_under_amsterdam(autojump_clock):
    class Forked(Chain):
        async def fees(self):
            return Fees(Wei(10**9), Wei(0), amsterdam=True)

    monitor = GasBalanceMonitor(
        {BASE: Forked(10**16)}, {"urgent": b"\1" * 20}, clock=TrioClock(100)
    )
    ((_, cause),) = await alerts_after_a_poll(monitor)
    assert cause.endswith("enough for 5 transactions")


async def test_a_balance_pays_for_fewer_transactions_after_an_expensive_one(autojump_clock):
    estimates = GasEstimates(lambda: {(BASE, "osaka/liquidation/"): [(time.time(), 2_500_000)]})
    chains, senders = {BASE: Chain(10**16)}, {"urgent": b"\1" * 20}
    monitor = GasBalanceMonitor(chains, senders, clock=TrioClock(100), estimates=estimates)
    ((_, cause),) = await alerts_after_a_poll(monitor)
    assert cause.endswith("enough for 2 transactions")


@pytest.mark.parametrize(("empty", "codes"), [("urgent", ["gas"]), ("housekeeping", [])])
async def test_an_empty_account_fails_the_readiness_only_if_a_duty_uses_it(
    autojump_clock, empty, codes
):
    class Mixed(Chain):
        async def balances(self, accounts):
            return tuple(0 if account == senders[empty] else 10**18 for account in accounts)

    senders = {"urgent": b"\1" * 20, "housekeeping": b"\2" * 20}
    monitor = GasBalanceMonitor({BASE: Mixed()}, senders, unused=["housekeeping"])
    assert [kind for kind, _ in await alerts_after_a_poll(monitor)] == ["gas"]
    assert [code for code, _ in conditions.health(monitor).reasons] == codes


async def test_a_balance_counts_only_while_it_can_be_read(autojump_clock):
    class Failing(Chain):
        is_failing = False

        async def balances(self, accounts):
            if self.is_failing:
                raise RemoteFault("node", Reason.RPC_ERROR, "eth_getBalance is not allowed")
            return await super().balances(accounts)

    def gas_state():
        return next(one.state for one in monitor.conditions() if one.kind == "gas")

    chain = Failing(10**18)
    monitor = GasBalanceMonitor({BASE: chain}, {"urgent": b"\1" * 20}, every_s=LIQUIDATOR_POLL_S)
    assert [code for code, _ in conditions.health(monitor).reasons] == ["starting"]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(monitor.run)
        await trio.sleep(1)
        chain.is_failing = True
        await trio.sleep(20)
        assert conditions.health(monitor).ready, "one failed read is no problem"
        await trio.sleep(10)
        assert "eth_getBalance" in dict(conditions.health(monitor).reasons)["chain"]
        assert gas_state() is State.UNKNOWN
        chain.is_failing = False
        await trio.sleep(11)
        assert (conditions.health(monitor).ready, gas_state()) == (True, State.OK)
        nursery.cancel_scope.cancel()


async def test_a_doubted_balance_is_read_within_15_s_and_no_more_often(autojump_clock):
    class Counted(Chain):
        reads = 0

        async def balances(self, accounts):
            self.reads += 1
            return await super().balances(accounts)

    chain = Counted(10**18)
    monitor = GasBalanceMonitor({BASE: chain}, {"urgent": b"\1" * 20})
    async with trio.open_nursery() as nursery:
        nursery.start_soon(monitor.run)
        await trio.sleep(121)
        assert chain.reads == 3
        for _ in range(20):
            monitor.doubt()
            await trio.sleep(3)
        assert chain.reads == 7
        chain.wei = 0
        monitor.doubt()
        await trio.sleep(15)
        assert not conditions.health(monitor).ready
        nursery.cancel_scope.cancel()


async def test_the_alert_names_each_empty_account_with_an_amount_that_ends_it(autojump_clock):
    chain, senders = Chain(0), {"urgent": b"\1" * 20, "settlement": b"\2" * 20}
    monitor = GasBalanceMonitor({BASE: chain}, senders, clock=TrioClock(100))
    await alerts_after_a_poll(monitor)
    (alert,) = conditions.alerts(monitor)
    assert [step.command for step in alert.remedies] == ["0x" + at.hex() for at in senders.values()]
    chain.wei = int(Decimal(alert.remedies[0].text.split()[1]) * 10**18)
    assert not await alerts_after_a_poll(monitor)
