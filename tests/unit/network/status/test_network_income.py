"""Payouts are booked once they have arrived, and RPC calls at the configured price."""

from types import SimpleNamespace

from keeper.common.store import Store
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.network.status.network_income import NetworkIncome
from keeper.node.dashboard.earnings import Earnings
from keeper.node.dashboard.event_log import EarningKind, EventLog
from keeper.snapshot.competition.payout import PayoutRule
from tests.support.clearing_model import NETWORK, USD, A, ClearingEnv
from tests.support.manual_clock import ManualClock


def keeper(tmp_path, env, price=0, clock=None):
    log = EventLog(Store(tmp_path / "keeper.db"))
    chain, index = SimpleNamespace(calls_a_day=48_000), SimpleNamespace(newest=None)
    parts = SimpleNamespace(
        network=NETWORK,
        keys=SimpleNamespace(address=env.addresses[0]),
        watchers={A: SimpleNamespace(chain=chain, index=index)},
        random_bytes=bytes,
    )
    config = SimpleNamespace(chains={A: SimpleNamespace(usd_per_million_calls=price)})
    clock = clock or ManualClock()
    return NetworkIncome(
        parts, config, log, lambda: SimpleNamespace(newest=env.snapshot), clock
    ), log


def test_a_payout_is_booked_when_it_arrives_and_not_when_it_expires(tmp_path):
    env = ClearingEnv(rules=(PayoutRule(),))
    income, log = keeper(tmp_path, env)
    env.deposit(system_account(NETWORK, SystemAccount.COMMITTEE), A, 40 * USD)
    ticks = env.parameters.competition.reward_ticks
    for decision in env.view(skip=ticks).decisions:
        income.on_transfer(decision)
    income.poll()
    env.chains[A].elapse(2 * env.parameters.clearing.transfer_blocks)
    again = env.view(skip=ticks).decisions
    income.poll()
    assert log.earned() == []
    for decision in again:
        income.on_transfer(decision)
        env.bring(decision)
    env.view()
    income.poll()
    assert log.earned() == [("member_rewards", 1, 10 * USD)]


def test_rpc_calls_are_booked_every_hour(tmp_path):
    income, log = keeper(tmp_path, ClearingEnv(), price=10, clock=(clock := ManualClock()))
    for now in (0, 3_599, 3_600):
        clock.elapsed_s = now
        income.poll()
    assert log.earned() == [("rpc_calls", 1, -20_000)]
    assert "48,000 RPC calls a day, about $14.40 a month" in income.rpc_text()


def test_the_page_subtracts_gas_and_rpc_calls_from_the_income(tmp_path):
    income, log = keeper(tmp_path, ClearingEnv(), price=10, clock=(clock := ManualClock()))
    log.record_earning(b"payout", EarningKind.MEMBER_REWARDS, 10 * USD)
    for now in (0, 3_600):
        clock.elapsed_s = now
        income.poll()
    ledger = SimpleNamespace(fees=lambda: {A: (4, 1_000_000)})  # gwei, worth $3
    page = Earnings(log, ledger, SimpleNamespace(balances={}), lambda _: 3_000 * 10**8).section()
    assert {row["what"]: row["uusd"] for row in page["flow"]} == {
        "Member rewards": 10 * USD,
        "RPC calls, at the configured price": -20_000,
        "Gas for everything else": -3 * USD,
        "After costs": 6_980_000,
    }
