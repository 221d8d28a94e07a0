"""The priority fee, the daily limit on lost gas, and the choices that `venue add` shows."""

import time
from dataclasses import replace

import trio

from keeper.chain.port import Fees
from keeper.chain.preflight import Preflight
from keeper.common.storage.store import Store
from keeper.liquidator.execution import ActResult
from keeper.liquidator.price_pushes import sockets_of
from keeper.liquidator.reaction import EndpointTiming
from keeper.liquidator.speed import SIGNING_STATE_S, Haste, Hastener
from keeper.transactions.request import Status, TaskOutcome
from keeper.transactions.sessions.session import open_session
from keeper.venues.settings import Speed
from tests.support.protocols.stub_lenders import DOLLAR, GWEI, WAD, StubChain

HEAD, PRICE = StubChain().header, 2_000 * DOLLAR
STATE = Preflight(HEAD, Fees(GWEI, 0), 0, 0, (), (), balance=WAD)


def hastener(store, **settings):
    made = Hastener(store, "one", Speed(**settings))
    made.update(STATE)
    return made


async def test_a_tip_is_a_share_of_the_profit_that_the_balance_can_pay():
    fast = hastener(Store(":memory:"), tip_ppm=100_000)
    assert fast.tip(200 * 10**6, 500_000, PRICE, live=True).tip_per_gas() == 20 * GWEI
    fast.update(replace(STATE, balance=8_000))
    assert fast.tip(200 * 10**6, 500_000, PRICE, live=True).tip_wei == 1_000


def test_a_tip_is_spread_over_the_simulated_gas_if_that_is_more():
    haste = Haste(240_000 * GWEI, 240_000)
    assert [haste.tip_per_gas(gas) for gas in (100_000, 3_000_000)] == [GWEI, GWEI // 10]


def test_a_liquidation_that_succeeds_at_a_loss_counts_against_the_daily_limit():
    def lost(status, realised):
        outcome = TaskOutcome(b"a", status, fee=WAD // 100)
        return ActResult(b"a", (outcome,), (), 0, realised).lost_uusd(PRICE)

    assert [lost(Status.SUCCEEDED, realised) for realised in (5, -5)] == [0, 5]
    assert lost(Status.REVERTED, 0) == 20 * 10**6


async def test_unsimulated_transactions_stay_within_the_daily_limit(monkeypatch, autojump_clock):
    store = Store(":memory:")

    def is_unsimulated(task):  # each call has a new instance, as after a restart
        haste = hastener(store, lost_gas_usd=7).prepared(task, Haste(), HEAD, PRICE, WAD)
        return haste.assumed and not haste.needs_call

    assert [bool(is_unsimulated(task)) for task in (b"a", b"b", b"c")] == [True, True, False]
    fastest = hastener(store, lost_gas_usd=7)
    fastest.settle(b"a", 0)
    fastest.settle(b"b", 2 * 10**6)
    assert [bool(is_unsimulated(task)) for task in (b"c", b"d")] == [True, False]
    tomorrow = time.time() + 86_401
    monkeypatch.setattr(time, "time", lambda: tomorrow)
    assert fastest.lost_uusd == 0
    assert not fastest.prepared(b"e", Haste(), HEAD, PRICE, 10**15).assumed, "its fee cap is low"
    await trio.sleep(2 * SIGNING_STATE_S)
    assert not fastest.prepared(b"e", Haste(), HEAD, PRICE, WAD).assumed, "its nonce is too old"


def test_polling_buys_speed_with_calls_and_a_websocket_does_not():
    polled, pushed = (EndpointTiming(0.2, 0.05, push).choices() for push in (False, True))
    assert [row["reaction_ms"] for row in polled.values()] == [1_100, 150, 100]
    assert [row["reaction_ms"] for row in pushed.values()] == [100, 100, 50]
    assert polled["fast"]["calls_a_day"] > 10 * pushed["fastest"]["calls_a_day"]
    assert "poll_s" not in EndpointTiming(12, 0.05, False).choices()["fast"]["settings"]


def test_a_websocket_does_not_speed_up_an_auctioned_feed_and_a_lag_delays_every_feed():
    choices = EndpointTiming(0.2, 0.05, True).choices().values()
    assert [row["auctioned_reaction_ms"] for row in choices] == [1_100, 1_100, 1_050]
    lagging = EndpointTiming(0.2, 0.05, True, lag_s=2).choices()["fastest"]
    assert (lagging["reaction_ms"], lagging["auctioned_reaction_ms"]) == (2_050, 3_050)


async def test_the_nonce_is_read_again_only_after_an_act_that_was_sent(autojump_clock):
    fast = hastener(Store(":memory:"), tip_ppm=50_000)
    fast.settle(b"refused", 0, was_sent=False)
    assert not fast.is_due
    fast.settle(b"sent", 0)
    assert fast.is_due


async def test_a_command_recognises_an_endpoint_that_can_push(tmp_path):
    """Otherwise `venue add --speed fast` writes a `poll_s` that multiplies the RPC bill."""
    async with open_session({8453: [str(tmp_path / "node.ipc")]}) as session:
        assert len(sockets_of(session.chain(8453))) == 1
