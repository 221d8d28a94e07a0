"""Margin accounts and hedged pairs under the whole guard service."""

import random
from decimal import Decimal

import pytest
import trio
from msgspec import structs

from keeper.common.units import USD
from keeper.guard.adapters.hyperliquid import HyperliquidVenue
from keeper.guard.adapters.hyperliquid_outcomes import HyperliquidOutcomes
from keeper.guard.adapters.hyperliquid_users import MAX_READS
from keeper.guard.dashboard.portfolio import portfolio_section
from keeper.guard.margin.venue import with_action
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from keeper.transactions.request import Mode
from keeper.venues.margin_account import MarginAccount, MarginHolding
from tests.support.exchanges.hyperliquid import now
from tests.support.guard.pairs import KEEPER, LONG, LONG_KEY, SHORT, PairEnv, alerts

pytestmark = pytest.mark.slow


@pytest.fixture
def env():
    made = PairEnv()
    yield made
    made.store.database.close()


def reasons(guard):
    return " ".join(status.protection.reason for status in guard.statuses())


def delta(env):
    return abs(env.size(LONG) + env.size(SHORT)) * env.exchange.markets["ETH"].mark


@pytest.mark.parametrize("mode", ["disabled", "unifiedAccount"])
async def test_a_cross_account_is_topped_up_without_any_key_of_its_owner(autojump_clock, env, mode):
    env.exchange.traders[SHORT].mode = mode
    env.exchange.deposit(SHORT, 10_000)
    env.exchange.open(SHORT, "ETH", -50)
    env.exchange.deposit(KEEPER, 20_000)
    env.guard(SHORT)
    async with env.running() as guard:
        await env.drift(2_000, 2_250)
        assert {rescue.state for rescue in guard.journal.rescues.values()} == {RescueState.DONE}
    assert env.size(SHORT) == -50
    assert len(env.sent("sendAsset")) == len(env.exchange.executed) > 1


async def test_an_account_outside_a_pair_is_never_reduced(autojump_clock, env):
    await env.open_pair()
    env.margin.replace_groups((), env.margin.groups())
    async with env.running() as guard:
        await env.drift(2_000, 2_130)
        assert "funds" in alerts(guard)
    assert not env.exchange.executed


async def test_shadow_mode_records_and_sends_nothing(autojump_clock, env):
    await env.open_pair(reserve=1_000)
    async with env.running(Mode.SHADOW) as guard:
        await env.drift(2_000, 2_140)
    assert {rescue.state for rescue in guard.journal.rescues.values()} == {RescueState.RECORDED}
    assert not env.exchange.executed


@pytest.mark.parametrize("end", [1_500, 2_500])
async def test_the_reserve_is_used_first_and_then_both_legs_are_reduced(autojump_clock, env, end):
    await env.open_pair(reserve=5_000)
    async with env.running() as guard:
        await env.drift(2_000, end)
        await trio.sleep(15)
        assert portfolio_section(guard)["pairs"][0]["standing"] == "matched"
    assert env.exchange.executed[0]["type"] == "sendAsset"
    assert 0 < env.size(LONG) < 50
    assert delta(env) <= 500
    assert not env.exchange.limited
    assert env.margin.groups()[0].matched_ppm == pytest.approx(
        int(env.size(LONG)) * 20_000, abs=20_000
    )


async def test_the_limit_of_reductions_holds(autojump_clock, env):
    await env.open_pair(max_reduce_ppm=200_000)
    async with env.running() as guard:
        await env.drift(2_000, 2_160)
        assert "limit of 20 % is used up" in reasons(guard)
    assert env.size(SHORT) == pytest.approx(-40, abs=Decimal("0.01"))


async def test_a_deleveraged_leg_is_matched_and_reported(autojump_clock, env):
    await env.open_pair()
    async with env.running() as guard:
        await trio.sleep(5)
        env.exchange.deleverage(SHORT, "ETH", 30)
        await trio.sleep(6)
        assert "delta" not in alerts(guard)
        assert "auto-deleveraging" in guard.liquidations[0].detail
    assert env.size(LONG) == 20


async def test_a_group_still_follows_after_a_change_of_mode(autojump_clock, env):
    await env.open_pair()
    async with env.running():
        await trio.sleep(5)
    for user in (LONG, SHORT):
        trader = env.exchange.traders[user]
        trader.mode, trader.cash["spot"] = "unifiedAccount", Decimal(10_000)
    await trio.sleep(300)
    async with env.running():
        await trio.sleep(5)
        env.exchange.deleverage(SHORT, "ETH", 30)
        await trio.sleep(15)
    assert env.size(LONG) == 20


async def test_the_partner_of_a_liquidated_leg_is_closed_even_after_a_restart(autojump_clock, env):
    await env.open_pair()
    env.exchange.set_mark("ETH", 2_400)
    async with env.running():
        await trio.sleep(20)
    assert (env.size(LONG), env.size(SHORT)) == (0, 0)


async def test_a_delta_from_before_a_restart_is_overdue_until_it_is_closed(autojump_clock, env):
    await env.open_pair()
    env.exchange.deleverage(SHORT, "ETH", 30)
    env.exchange.fill_fraction = Decimal(0)
    async with env.running() as guard:
        await trio.sleep(2)
        assert {status.protection.state for status in guard.statuses()} == {"overdue"}
        env.exchange.fill_fraction = Decimal(1)
        await trio.sleep(15)
        assert not alerts(guard) & {"overdue", "delta"}
    assert env.size(LONG) == 20


@pytest.mark.parametrize(("stopped_s", "is_reduced"), [(40, True), (90, False)])
async def test_a_move_during_a_short_stop_counts_as_a_swing(
    autojump_clock, env, stopped_s, is_reduced
):
    await env.open_pair()
    async with env.running():
        await trio.sleep(5)
    env.exchange.set_mark("ETH", 2_060)
    await trio.sleep(stopped_s)
    async with env.running():
        await trio.sleep(10)
    assert (env.size(LONG) < 50) is is_reduced


def swing_of(venue, prices):
    holdings = (
        MarginHolding(symbol, "ETH", Decimal(1), Decimal(price)) for symbol, price in prices.items()
    )
    return venue.observe(MarginAccount("hyperliquid", "cross", tuple(holdings), Decimal(1))).swing


async def test_the_premium_of_a_dated_future_is_no_swing(env):
    venue = HyperliquidVenue(env.context())
    assert swing_of(venue, {"ETH": 2_000, "ETH-270625": 2_100}) == 0
    assert swing_of(venue, {"ETH": 2_040, "ETH-270625": 2_142}) == pytest.approx(0.02)


@pytest.mark.parametrize(("gap_s", "swing"), [(50, 0.1), (70, 0), (360, 0), (86_400, 0)])
async def test_a_move_across_a_gap_in_the_readings_is_no_swing(autojump_clock, env, gap_s, swing):
    venue = HyperliquidVenue(env.context())
    swing_of(venue, {"ETH": 2_000})
    await trio.sleep(gap_s)
    assert swing_of(venue, {"ETH": 2_200}) == pytest.approx(swing)


async def test_a_leg_that_the_trader_increases_gets_an_alert_and_no_order(autojump_clock, env):
    await env.open_pair()
    async with env.running() as guard:
        env.exchange.trade(LONG, "ETH", Decimal(5), Decimal(2_000))
        await trio.sleep(60)
        assert "uneven" in alerts(guard)
        env.exchange.trade(SHORT, "ETH", Decimal(-5), Decimal(2_000))
        await trio.sleep(6)
        assert "uneven" not in alerts(guard)
    assert not env.exchange.executed


async def test_a_mismatch_with_the_venues_liquidation_price_is_named_and_followed(
    autojump_clock, env, monkeypatch
):
    await env.open_pair()
    honest = env.exchange.handle

    def handle(path, body):
        status, answer = honest(path, body)
        for row in answer["assetPositions"] if body.get("type") == "clearinghouseState" else ():
            row["position"]["liquidationPx"] = "2040.0"
        return status, answer

    monkeypatch.setattr(env.exchange, "handle", handle)
    async with env.running() as guard:
        await trio.sleep(20)
        advice = " ".join(status.planned.state.advice for status in guard.statuses())
        assert "the venue's liquidation price of ETH is 2,040.00, and ours is" in advice
    assert env.size(SHORT) > -50


async def test_an_expired_approval_is_named_with_its_remedy(autojump_clock, env):
    await env.open_pair()
    await env.approve(SHORT, days=0.001)
    async with env.running() as guard:
        await trio.sleep(100)
        assert (
            f"has expired; run `keeper guard key hyperliquid --account {SHORT} --renew`"
            in reasons(guard)
        )


@pytest.mark.parametrize("waited_s", [10, 13])
async def test_a_new_approval_is_noticed_within_two_readings(autojump_clock, env, waited_s):
    await env.open_pair()
    agent = next(key for key, row in env.exchange.agents.items() if row[0] == SHORT)
    approval = env.exchange.agents.pop(agent)
    async with env.running() as guard:
        await trio.sleep(waited_s)
        assert "is not approved" in reasons(guard)
        env.exchange.agents[agent] = approval
        await trio.sleep(6)
        assert "is not approved" not in reasons(guard)


async def test_missing_approvals_of_all_accounts_leave_room_for_their_readings(autojump_clock, env):
    for number in range(1, MAX_READS + 1):
        user = f"0x{number:040x}"
        env.exchange.deposit(user, 10_000)
        env.exchange.open(user, "ETH", 1)
        env.guard(user)
        await env.approve(user, days=0)
    async with env.running() as guard:
        await trio.sleep(200)
        assert not any(status.error for status in guard.statuses())
        assert all("has expired" in one.planned.state.advice for one in guard.statuses())
    assert not env.exchange.limited


async def test_a_refused_order_reveals_a_revoked_approval_at_once(autojump_clock, env):
    await env.open_pair()
    async with env.running() as guard:
        await trio.sleep(10)
        env.exchange.agents.clear()
        env.exchange.set_mark("ETH", 2_120)
        await trio.sleep(15)
        assert f"run `keeper guard key hyperliquid --account {SHORT} --renew`" in reasons(guard)
        assert "is not approved" in guard.hedging.statuses[0].cannot_reduce_reason


async def test_the_key_check_does_not_trust_an_approval_from_minutes_ago(autojump_clock, env):
    await env.open_pair()
    async with env.running() as guard:
        await trio.sleep(10)
        assert "against it" in reasons(guard)
        assert "fall" not in reasons(guard), "a short loses when prices rise"
    env.exchange.agents.clear()
    await trio.sleep(20)
    venue = HyperliquidVenue(env.context(), env.wire.client())
    assert [one.fatal for one in await venue.check_keys(guard.accounts)] == [True, True]


async def test_an_isolated_position_of_a_sub_account_gets_margin_in_two_steps(autojump_clock, env):
    env.exchange.deposit(LONG, 1)
    env.exchange.traders[SHORT].master = LONG
    env.exchange.open(SHORT, "ETH", -50, margin=6_000)
    env.exchange.deposit(KEEPER, 20_000)
    await env.approve(SHORT, master=LONG)
    env.guard(SHORT, "hyperliquid/ETH")
    async with env.running():
        await trio.sleep(30)
    assert [one["type"] for one in env.exchange.executed] == ["sendAsset", "updateIsolatedMargin"]
    assert env.exchange.traders[SHORT].positions["ETH"].margin > 10_000


async def test_a_hundred_accounts_stay_within_the_rate_limit_and_those_beyond_it_are_named(
    autojump_clock, env
):
    for number in range(1, 101):
        user = f"0x{number:040x}"
        env.exchange.deposit(user, 10_000)
        env.exchange.open(user, "ETH", 1)
        env.guard(user)
    async with env.running() as guard:
        await trio.sleep(330)
        errors = [status.error for status in guard.statuses() if status.error]
    assert len(errors) == 100 - MAX_READS
    assert all(f"fits {MAX_READS} standard accounts" in error for error in errors)
    assert not env.exchange.limited


async def test_profit_moves_only_when_configured_and_only_up_to_the_daily_cap(
    autojump_clock, env, tmp_path
):
    await env.open_pair()
    (tmp_path / "long.key").write_text(LONG_KEY.hex())
    (tmp_path / "long.key").chmod(0o600)
    allowed = {"daily_limit": 3_000, "destinations": {"hyperliquid": SHORT}, "key_file": "long.key"}
    env.home, env.section = tmp_path, {"testnet": True, "move_profit": allowed}
    env.exchange.deposit(LONG, 10_000)
    async with env.running():
        await env.drift(2_000, 2_150)
    transfers = env.sent("sendAsset")
    assert {one["destination"] for one in transfers} == {SHORT}
    assert 2_950 <= sum(Decimal(one["amount"]) for one in transfers) <= 3_000


async def test_profit_for_another_venue_is_withdrawn_once_to_the_listed_address(
    autojump_clock, env, tmp_path
):
    await env.open_pair()
    (pair,) = env.margin.groups()
    elsewhere = structs.replace(
        pair, legs=(pair.legs[0], structs.replace(pair.legs[1], venue="okx"))
    )
    env.margin.update_groups([elsewhere])
    (tmp_path / "long.key").write_text(LONG_KEY.hex())
    (tmp_path / "long.key").chmod(0o600)
    allowed = {"daily_limit": 50_000, "destinations": {"okx": KEEPER}, "key_file": "long.key"}
    env.home, env.section = tmp_path, {"testnet": True, "move_profit": allowed}
    env.exchange.deposit(LONG, 12_000)
    async with env.running() as guard:
        await trio.sleep(300)
        assert "rescuing" not in alerts(guard)
    (sent,) = env.exchange.executed
    assert (sent["type"], sent["destination"]) == ("withdraw3", KEEPER)
    assert env.exchange.cross(env.exchange.traders[LONG], "")[0] > 16_000


@pytest.mark.parametrize(
    ("dex", "phase"), [("", Phase.DONE), ("spot", Phase.FAILED), (None, Phase.IN_TRANSIT)]
)
async def test_a_deposit_counts_only_when_the_margin_account_shows_it(
    autojump_clock, env, dex, phase
):
    draft = Rescue(b"1", b"", RescueMethod.TRANSFER, 999 * USD, 0, "", int(now()), 40, fee=USD)
    rescue = with_action(draft, {"user": SHORT, "since_ms": 0, "standard": True})
    env.exchange.deposit(SHORT, 5_000)
    if dex is not None:
        env.exchange.deposit(SHORT, 999, dex)
    outcomes = HyperliquidOutcomes(env.wire.client(), None, now)
    progress = await outcomes.deposit_progress(RescueProgress(rescue, Phase.APPLIED, True))
    assert (progress.phase, progress.rescue.missing) == (phase, phase is Phase.FAILED)
    other = await outcomes.deposit_progress(
        RescueProgress(rescue.changed(id=b"2"), Phase.APPLIED, True)
    )
    assert other.phase is Phase.IN_TRANSIT


@pytest.mark.parametrize("seed", range(4))
async def test_kills_lost_answers_and_partial_fills_repeat_nothing_and_hide_no_delta(
    autojump_clock, env, seed
):
    rng, exchange = random.Random(seed), env.exchange
    await env.open_pair(reserve=4_000)
    killed = trio.Event()

    def lose(path, body):
        exchange.fill_fraction = Decimal(rng.choice(("1", "1", "0.4", "0")))
        if rng.random() < (0.25 if path == "/exchange" else 0.004):
            killed.set()
        return rng.choice(("", "", "request", "answer")) if path == "/exchange" else ""

    env.wire.lose = lose
    for price in range(2_040, 2_260, 10):
        exchange.set_mark("ETH", price)
        killed, open_since = trio.Event(), None
        async with env.running() as guard:
            for _ in range(600):
                await trio.sleep(0.04)
                if killed.is_set():
                    break
                open_since = (open_since or now()) if delta(env) > 500 else None
                if open_since and now() - open_since > 4:
                    assert alerts(guard) & {"delta", "unread"}
        await trio.sleep(3)
    env.wire.lose, exchange.fill_fraction = lambda *_: "", Decimal(1)
    async with env.running() as guard:
        await trio.sleep(120)
        assert not guard.journal.open()
    assert delta(env) <= 500
    assert -50 <= env.size(SHORT) <= 0 <= env.size(LONG) < 50
    rescues = env.store.rescues()
    paid = [
        one for one in rescues if one.method is RescueMethod.REPAY and one.state is RescueState.DONE
    ]
    assert [Decimal(one["amount"]) * USD for one in env.sent("sendAsset")] == [
        one.amount for one in paid
    ]
    ids = [one["orders"][0]["c"] for one in env.sent("order")]
    filled = [
        one
        for one in rescues
        if one.method is RescueMethod.UNWIND and one.state is RescueState.DONE
    ]
    assert sorted(ids) == sorted("0x" + one.id[:16].hex() for one in filled)


async def test_a_state_from_before_the_last_one_repeats_no_order(autojump_clock, env):
    await env.open_pair()
    env.set_mark("ETH", 2_110)
    state, old = env.exchange.state, env.exchange.state(SHORT, "")
    async with env.running():
        await trio.sleep(15)
        orders = len(env.sent("order"))
        env.exchange.state = lambda user, dex: old if user == SHORT else state(user, dex)
        await trio.sleep(9)
    assert len(env.sent("order")) == orders == 2
