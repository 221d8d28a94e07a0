"""Outside signals reach a running policy, its record, and backtests that show only the past."""

import csv
import json
import time
from contextlib import closing
from functools import partial

import msgspec
import pytest
import trio

from keeper.cli.policy.app import app
from keeper.node.policy_runtime.signal_store import SignalStore
from policies.api import MAX_SIGNALS, Signal
from policies.data import signals as signal_files
from policies.records.folder import RecordFolder
from tests.support import commands
from tests.support.policies.home import running_policy, write_home
from tests.support.policies.views import market_view

POLICY = """
from policies.api import FillingPolicy, LiquidationPolicy, setting

class Mine(LiquidationPolicy, budget_ms=2000):
    share = setting(99, "The bid in percent.", ge=0, le=100)

    def bid(self, quote, view):
        fear = view.signal("fear")
        if fear is None or fear.value < 50:
            return f"{fear and (fear.value, fear.age_ms)}"
        return quote.profit * self.share // 100

class Clock(LiquidationPolicy):
    def bid(self, quote, view):
        minute = view.signal("count")
        assert (minute.value, minute.age_ms) == divmod(view.now_ms, 60_000)
        return "in time"

class Filler(FillingPolicy):
    def bid(self, quote, view):
        return 0 if view.signal("fear") else None
"""
START_S = 1_722_816_000


run = partial(commands.json_or_error, app=app)


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_home(tmp_path, "mine.py:Mine")
    (tmp_path / "mine.py").write_text(POLICY)
    prices = (f"{START_S + 60 * at},{2000 - 8 * at}\n" for at in range(40))
    (tmp_path / "eth.csv").write_text("time,price\n" + "".join(prices))
    (tmp_path / "fear.csv").write_text(f"time,fear\n{START_S},70\n")
    return tmp_path


async def test_a_signal_reaches_the_policy_survives_a_restart_and_is_replayed(home):
    async def decide(policy, number):
        view = msgspec.structs.replace(market_view(number), now_ms=(START_S + number) * 1000)
        return (await policy.decide(view)).decisions[0]

    with closing(RecordFolder(home / "records", {"keeper": "01" * 20})) as record:
        async with running_policy(home, record.append) as policy:
            assert (await decide(policy, 1)).why == "None"
            run("signal", "Fear=-1.5", "--at", "2024-08-05")
            assert (await decide(policy, 2)).why == "(-1.5, 2000)"
        async with running_policy(home, record.append) as policy:
            assert (await decide(policy, 3)).why == "(-1.5, 3000)"
            assert run("signal", "fear=70")[0]["value"] == 70
            assert (await decide(policy, 4)).price > 0
            (home / "signals.json").write_text("{")
            assert (await decide(policy, 5)).why == "None"
    replay = ("replay", "records", "--policy", "mine.py:Mine")
    replayed = await trio.to_thread.run_sync(run, *replay)
    assert (replayed["views"], replayed["same"], replayed["reworded"]) == (5, True, 0)
    report = await trio.to_thread.run_sync(run, "check", "mine.py:Mine", "--record", "records")
    assert report["ok"]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (["a=nan"], "finite"),
        (["a=1,5"], "NAME=NUMBER"),
        (["x" * 33 + "=1"], "1 to 32"),
        (["a=2", "--at", "2024-01-01"], "newer value"),
        (["a=2", "--at", int(time.time()) + 86_400], "future"),
        (["b="], "no signal b"),
    ],
)
def test_a_bad_value_is_refused_and_changes_nothing(home, arguments, error):
    run("signal", "a=1")
    assert error in run("signal", *arguments)
    assert [(row["name"], row["value"]) for row in run("signal")] == [("a", 1)]


def test_a_home_holds_a_bounded_number_of_signals(home):
    store = SignalStore(home)
    for number in range(MAX_SIGNALS):
        store.put(f"s{number}", number)
    assert "at most 64" in run("signal", "more=1")
    assert len(run("signal", "s0=", "more=1")) == MAX_SIGNALS


def test_a_backtest_shows_the_newest_past_value(home):
    minutes = reversed(range(START_S // 60 - 5, START_S // 60 + 60))
    (home / "clock.csv").write_text("time,count\n" + "".join(f"{60 * at},{at}\n" for at in minutes))
    options = "--policy", "mine.py:Clock", "--signals", "clock.csv", "--export", "out.csv"
    assert (
        "the signals `count` from 2024-08-04 23:55" in run("backtest", "eth.csv", *options)["world"]
    )
    with (home / "out-decisions.csv").open() as file:
        assert any("in time" in row for row in csv.reader(file))


def test_compare_and_sweep_take_signals_only_with_real_dates(home):
    policies = "mine.py:Mine", "observer"
    options = "--signals", "fear.csv", "--worlds", 2, "--jobs", 1, "--rivals", "one"
    assert "needs --prices" in run("compare", *policies, *options)
    run("compare", *policies, *options, "--prices", "eth.csv", "--out", "worlds.csv")
    with (home / "worlds.csv").open() as file:
        assert [int(row["profit"]) > 0 for row in csv.DictReader(file)] == [
            True,
            True,
            False,
            False,
        ]
    search = "--policy", "mine.py:Mine", "--set", "share=90,99", "--prices", "eth.csv"
    run("sweep", *search, *options, "--out", "runs.csv")
    with (home / "runs.csv").open() as file:
        assert [int(row["net"]) > 0 for row in csv.DictReader(file)] == [True] * 4


def test_a_filler_on_orders_reads_signals(home):
    orders = (f"{START_S + at},base,arbitrum,1000,5\n" for at in (-7_200, 7_200))
    (home / "orders.csv").write_text("time,origin,destination,amount,fee\n" + "".join(orders))
    options = "--policy", "mine.py:Filler", "--against", "none", "--signals", "fear.csv"
    assert "needs --orders" in run("backtest", *options)
    mine, built_in = run("backtest", *options, "--orders", "orders.csv")["policies"]
    assert (mine["filled"], built_in["filled"]) == (1, 2)


@pytest.mark.parametrize(
    "text",
    [
        "time,funding rate,fear\n2024-08-05,-0.5,\n2024-08-05T00:01,,70\n",
        "My signals\n\nDatum;Funding Rate;FEAR;\n05.08.2024 00:01;;70\n\n05.08.2024;-0,5\n",
        f"name\ttimestamp\tvalue\nfear\t{START_S + 60}\t70\nfunding_rate\t{START_S}000\t-.5\n",
        json.dumps(
            [
                {"time": START_S, "funding_rate": -0.5, "fear": None},
                {"time": START_S + 60, "fear": 70},
            ]
        ),
    ],
)
def test_files_as_people_save_them_read_alike(tmp_path, text):
    (file := tmp_path / "signals.txt").write_text(text)
    history, start_ms = signal_files.read_signals(file), START_S * 1000
    assert history.signals_at(start_ms - 1) == ()
    assert history.signals_at(start_ms + 59_999) == (Signal("funding_rate", -0.5, 59_999),)
    assert history.signals_at(start_ms + 60_000)[0] == Signal("fear", 70, 0)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("a,b\n1,2\n", "with a `time`"),
        ("date,time,a\n2024-08-05,12:00,1\n", "several columns of times"),
        ("time,a\n2024-08-05,high\n", "row 2: a is not a number"),
        ("time,a\n2024-08-05,1\n2024-08-05,2\n", "row 3: a has two values"),
        ("time,a\n2024-08-05,1e999\n", "finite"),
        ("time,a\n", "no values"),
        ("time,a\n" + "2024-08-05,1\n" * 4, "more than 3 values"),
    ],
)
def test_a_bad_file_is_refused_with_its_cause(tmp_path, monkeypatch, text, error):
    monkeypatch.setattr(signal_files, "MAX_VALUES", 3)
    (file := tmp_path / "signals.csv").write_text(text)
    with pytest.raises(ValueError, match=error):
        signal_files.read_signals(file)


@pytest.mark.parametrize(
    "header", ["open_time,x,close", "time,close_time,close", "date,hour,f", "time,open,close"]
)
def test_a_file_that_dates_values_by_the_start_of_their_period_is_refused(tmp_path, header):
    (file := tmp_path / "signals.csv").write_text(f"{header}\n2024-08-05,23,1\n")
    with pytest.raises(ValueError, match=r"before the values were known|several columns of times"):
        signal_files.read_signals(file)
