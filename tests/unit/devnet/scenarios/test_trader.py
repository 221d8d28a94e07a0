"""The scenario `trader` finds a file's crash, and can tell a wrong award from a right one."""

import pytest
from eth_abi.abi import encode

from keeper.common.errors import ConfigError
from keeper.contracts.records import perps, vault
from keeper.devnet.scenarios import trader
from keeper.devnet.scenarios.trader_accounts import MARKET, TrueAccounts
from keeper.devnet.scenarios.trader_prices import crash_steps
from keeper.settings.parameters import Parameters

ACCOUNT, USD, E8 = b"\1" * 32, 10**6, 10**8


def steps_of(folder, closes, every_s=60, wick=0):
    rows = (
        f"{1_722_816_000 + every_s * number},{close},{close},{close - wick},{close}\n"
        for number, close in enumerate(closes)
    )
    (folder / "day.csv").write_text("time,open,high,low,close\n" + "".join(rows))
    return [step / E8 for step in crash_steps(folder / "day.csv")]


def test_the_replay_passes_through_the_lows_of_the_worst_minutes(tmp_path):
    steps = steps_of(tmp_path, [990, 980, 1000, 980, 960, 940, 920, 950], wick=5)
    assert steps[::6] == [1000, 975, 980, 955, 960, 935, 940, 915, 920]


def test_a_slower_fall_takes_more_minutes_and_seconds_are_joined(tmp_path):
    steps = steps_of(tmp_path, range(1_200, 1_000, -1), every_s=10)
    assert len(steps) == 9 * 12 + 1


def test_a_day_without_a_crash_is_refused(tmp_path):
    with pytest.raises(ConfigError, match=r"at most 1\.0 % in 15 minutes"):
        steps_of(tmp_path, [1000, 990, 1100])


def long_after_a_fall():
    """Return $10,000 with 20 ether from $3,000, which fall to $2,850 at 100 s."""
    accounts = TrueAccounts(trader.parameters(Parameters.devnet([1, 2])).margin, 1, 2, [ACCOUNT])
    accounts.prices += (0, 3_000 * E8), (100, 2_850 * E8)
    log(accounts, 0, vault.DEPOSITED_TOPIC, 10_000 * USD)
    log(accounts, 0, perps.POSITION_TOPIC, 20 * E8, -60_000 * USD, 0)
    return accounts


def log(accounts, time_s, topic, *words):
    accounts.add_event(time_s, (topic, ACCOUNT, MARKET), encode(["int256"] * len(words), words))


def test_an_award_is_wrong_from_fifteen_seconds_after_a_sufficient_deposit():
    accounts = long_after_a_fall()
    log(accounts, 110, vault.DEPOSITED_TOPIC, 10_000 * USD + accounts.answers(ACCOUNT)[0])
    verdicts = [accounts.was_healthy(ACCOUNT, award_s) for award_s in (99, 100, 124, 125)]
    assert verdicts == [True, False, False, True]
    assert accounts.answers(ACCOUNT) == (0, 0)


def test_a_reduction_counts_with_its_loss():
    accounts = long_after_a_fall()
    log(accounts, 110, perps.POSITION_TOPIC, 10 * E8, -30_000 * USD, 0)
    log(accounts, 110, perps.REALISED_TOPIC, -1_500 * USD)
    assert (accounts.was_healthy(ACCOUNT, 125), accounts.equity(ACCOUNT)) == (True, 7_000 * USD)
    accounts.prices.append((130, 2_000 * E8))
    assert (accounts.was_healthy(ACCOUNT, 130), accounts.equity(ACCOUNT)) == (False, -1_500 * USD)
