"""The orders of a group: their cause, the net delta, their price, and the danger to a leg."""

from decimal import Decimal
from unittest.mock import AsyncMock

import pytest
import trio
from msgspec import structs

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import USD
from keeper.devnet.exchanges.ledger import CoinListing
from keeper.devnet.hyperliquid.ledger import Listing
from keeper.guard.margin.group_status import CostLimit
from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from keeper.venues.exchanges.trading import ExchangeTrading
from tests.support.exchanges.binance import StandInBinance
from tests.support.exchanges.bybit import StandInBybit
from tests.support.exchanges.hyperliquid import now
from tests.support.guard.owner_lives import Life
from tests.support.guard.pairs import LONG, SHORT, PairEnv, alerts

pytestmark = pytest.mark.slow


@pytest.fixture
def env(tmp_path):
    made = PairEnv()
    made.home, made.others = tmp_path, [StandInBinance(now)]
    yield made
    made.store.database.close()


def leg_at(env, venue, size, **fields):
    return GroupLeg(env.guard(SHORT, venue).key, venue, Decimal(size), **fields)


async def hedge(env, long, coin="ETH", **options):
    env.exchange.deposit(SHORT, 60_000)
    env.exchange.open(SHORT, coin, -long.size)
    await env.approve(SHORT)
    legs = long, leg_at(env, "hyperliquid", -long.size)
    group = HedgeGroup(
        coin.encode(), coin, legs, 500 * USD, one_sided=False, **{"grace_s": 0} | options
    )
    env.margin.replace_groups([group], ())


async def test_depegged_coins_are_sold_only_once_their_price_is_back(autojump_clock, env):
    binance = await staked_coins(env)
    async with env.running() as guard:
        binance.set_mark("WBETH", 1_500)
        env.exchange.deleverage(SHORT, "ETH", 20)
        await trio.sleep(15)
        assert "25% below" in guard.hedging.statuses[0].text
        assert not binance.log
        binance.set_mark("WBETH", 2_000)
        await trio.sleep(15)
    assert binance.wallet["WBETH"] == 30


@pytest.mark.parametrize("moved", [50, 46, 30])
async def test_only_the_part_of_a_short_that_did_not_move_is_followed(autojump_clock, env, moved):
    env.others.append(bybit := StandInBybit(now))
    bybit.cash = Decimal(60_000)
    bybit.open("ETH", -moved)
    env.guard(SHORT, "bybit")
    binance = await coins_on_binance(env)
    async with env.running() as guard:
        await trio.sleep(4)
        env.exchange.trade(SHORT, "ETH", Decimal(50), Decimal(2_000))
        await trio.sleep(25)
        assert "enlarge your net delta" in guard.hedging.statuses[0].text
    assert binance.wallet["ETH"] == moved


async def test_a_small_move_is_seen_beside_large_holdings(autojump_clock, env):
    binance = await long_on_binance(env)
    binance.wallet["ETH"] = Decimal(10_000)
    env.guard(LONG)
    env.exchange.deposit(LONG, 60_000)
    async with env.running():
        await trio.sleep(4)
        env.exchange.trade(LONG, "ETH", Decimal(-20), Decimal(2_000))
        env.exchange.trade(SHORT, "ETH", Decimal(20), Decimal(2_000))
        await trio.sleep(15)
    assert not binance.log


async def test_earned_coins_are_a_warning(autojump_clock, env):
    env.others[0].wallet["ETH"] = Decimal("50.3")
    await hedge(env, leg_at(env, "binance/spot", 50, spot=True))
    async with env.running() as guard:
        await trio.sleep(30)
        assert {status.protection.state for status in guard.statuses()} == {"degraded"}
        assert alerts(guard) == {"uneven"}
        env.others[0].wallet["ETH"] -= 40
        await trio.sleep(4)
        assert alerts(guard) == {"delta"}, "the warning hides no change that an order will follow"


async def test_a_rebuilt_group_may_be_reduced_by_its_share_again(autojump_clock, env):
    (binance,) = env.others
    await hedge(env, leg_at(env, "binance", 50), max_reduce_ppm=200_000)
    for _ in range(2):
        binance.open("ETH", 50)
        env.exchange.open(SHORT, "ETH", -50)
        binance.cash = Decimal(60_000)
        async with env.running():
            await trio.sleep(5)
            binance.cash = Decimal(2_000)
            await trio.sleep(12)
        assert round(binance.size("ETH")) == 40
        await trio.sleep(200)


@pytest.mark.parametrize("always_wait", [False, True])
async def test_a_leg_near_liquidation_does_not_wait_unless_told_to(
    autojump_clock, env, always_wait
):
    binance = await long_on_binance(env, 1_400, always_wait=always_wait)
    env.wire.lose = lambda *_: "request"
    async with env.running():
        await trio.sleep(15)
    assert 25 < binance.size("ETH") <= 50
    assert (binance.size("ETH") == 50) is always_wait


async def test_a_short_that_the_accounts_coins_hedge_is_reduced_last(autojump_clock, env):
    env.others[:] = [bybit := StandInBybit(now)]
    bybit.cash, bybit.coins["ETH"] = Decimal(-86_000), Decimal(50)
    bybit.open("ETH", -50)
    bybit.open("HYPE", 800)
    env.exchange.markets["HYPE"] = Listing(2, 10, Decimal(50))
    legs = leg_at(env, "bybit", 50, spot=True), leg_at(env, "bybit", -50)
    env.margin.replace_groups([HedgeGroup(b"e", "ETH", legs, 500 * USD)], ())
    await hedge(env, leg_at(env, "bybit", 800), "HYPE")
    async with env.running():
        for step in range(22):
            env.set_mark("HYPE", 50 - Decimal(step) / 2)
            await trio.sleep(4)
    assert (bybit.size("ETH"), bybit.size("HYPE") < 800) == (-50, True)


async def long_on_binance(env, cash=50_000, **options):
    (binance,) = env.others
    binance.cash = Decimal(cash)
    binance.open("ETH", 50)
    await hedge(env, leg_at(env, "binance", 50), **options)
    return binance


def reasons(guard):
    return " ".join(f"{row.protection.state}: {row.protection.reason}" for row in guard.statuses())


@pytest.mark.parametrize("grace_s", [40, None])
async def test_the_owners_change_waits_and_a_forced_fill_does_not(autojump_clock, env, grace_s):
    binance = await long_on_binance(env, grace_s=grace_s)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.close("ETH", 10)
        await trio.sleep(5)
        assert "delta" in alerts(guard)
        binance.deleverage("ETH", 15)
        await trio.sleep(6)
        assert env.size(SHORT) == -35
        assert "by auto-deleveraging" in guard.liquidations[0].detail
    async with env.running() as guard:  # a restart neither ends nor prolongs the grace period
        await trio.sleep(25)
        assert env.size(SHORT) == -35
        await trio.sleep(12)
    assert env.size(SHORT) == (-25 if grace_s else -35)


async def test_a_liquidation_while_the_keeper_was_stopped_is_reported_and_followed(
    autojump_clock, env
):
    binance = await long_on_binance(env, cash=10_000, grace_s=None)
    async with env.running():
        await trio.sleep(4)
    env.set_mark("ETH", 1_780)
    await trio.sleep(3_600)
    async with env.running() as guard:
        await trio.sleep(8)
        assert "by a liquidation" in guard.liquidations[0].detail
    assert (binance.size("ETH"), env.size(SHORT)) == (0, 0)


async def test_a_depegged_leg_is_not_sold_after_its_partner_is_gone(autojump_clock, env):
    binance = await staked_coins(env)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.set_mark("WBETH", 1_900)
        await trio.sleep(7)
        assert "degraded" in reasons(guard)
        env.exchange.deleverage(SHORT, "ETH", 50)
        await trio.sleep(15)
    assert not binance.log


async def staked_coins(env, price=2_000):
    (binance,) = env.others
    binance.listings["WBETH"] = CoinListing(Decimal(price), Decimal("0.01"), Decimal("0.0001"))
    binance.wallet["WBETH"] = Decimal(50)
    await hedge(env, leg_at(env, "binance/spot", 50, asset="WBETH", spot=True))
    return binance


async def test_the_return_of_a_peg_does_not_widen_the_limit(autojump_clock, env):
    binance = await staked_coins(env)
    async with env.running():
        await trio.sleep(4)
        binance.set_mark("WBETH", 1_700)
        env.exchange.deleverage(SHORT, "ETH", 50)
        for price in (1_700, 1_910, 1_990):
            binance.set_mark("WBETH", price)
            await trio.sleep(8)
    assert {round(fill.price, -1) for fill in binance.fills} == {1_990}


async def coins_on_binance(env, **options):
    env.others[0].wallet["ETH"] = Decimal(50)
    await hedge(env, leg_at(env, "binance/spot", 50, spot=True), **options)
    return env.others[0]


@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize(
    ("trades", "withdrawn", "short"), [([-40], 0, -10), ([], 40, -50), ([-30, 30], 10, -50)]
)
async def test_only_coins_that_were_sold_are_followed(
    autojump_clock, env, trades, withdrawn, short, is_stopped
):
    binance = await coins_on_binance(env)
    async with env.running():
        await trio.sleep(4)
        for size in trades:
            binance.trade_coins("ETH", Decimal(size))
        binance.wallet["ETH"] -= withdrawn
        await trio.sleep(0 if is_stopped else 15)
    await trio.sleep(3_600)
    async with env.running() as guard:
        await trio.sleep(15)
        assert ("delta" in alerts(guard)) is bool(withdrawn)
    assert env.size(SHORT) == short


@pytest.mark.parametrize(("closure", "short"), [("deleverage", 0), ("close", -50)])
async def test_a_leg_that_was_closed_before_the_first_reading_has_its_cause(
    autojump_clock, env, closure, short
):
    getattr(await long_on_binance(env, grace_s=900), closure)("ETH", 50)
    async with env.running():
        await trio.sleep(20)
    assert env.size(SHORT) == short


async def test_a_sale_that_goes_on_between_two_requests_is_no_withdrawal(autojump_clock, env):
    binance, rest = await coins_on_binance(env), [Decimal(-10)]

    def fill_the_rest(request):
        if request.path.endswith("myTrades") and rest:
            binance.trade_coins("ETH", rest.pop())

    binance.intercept = fill_the_rest
    async with env.running():
        await trio.sleep(4)
        binance.trade_coins("ETH", Decimal(-10))
        await trio.sleep(25)
    assert (rest, env.size(SHORT)) == ([], -30)


@pytest.mark.parametrize("filled", ["1", "0.8"])
async def test_a_sale_from_a_grown_side_waits_for_one_grace_period(autojump_clock, env, filled):
    binance = await long_on_binance(env, grace_s=30)
    env.exchange.fill_fraction = Decimal(filled)
    async with env.running():
        binance.open("ETH", 60)
        await trio.sleep(15)
        binance.close("ETH", 30)
        await trio.sleep(29)
        assert env.size(SHORT) == -50
        await trio.sleep(25)
    assert round(env.size(SHORT)) == -30


async def stopped_at_the_first_reading_of_a_long(env, size):
    binance = await long_on_binance(env, grace_s=15)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.open("ETH", size)
        while not alerts(guard):  # noqa: ASYNC110
            await trio.sleep(1)
    return binance


@pytest.mark.parametrize("long_closed", [4, 1, 0])
async def test_growth_just_before_a_stop_counts_when_the_owner_then_reduces_both_sides(
    autojump_clock, env, long_closed
):
    binance = await stopped_at_the_first_reading_of_a_long(env, 60)
    if long_closed:
        binance.close("ETH", long_closed)
    env.exchange.trade(SHORT, "ETH", Decimal(4), Decimal(2_000))
    async with env.running():
        await trio.sleep(60)
    assert (round(binance.size("ETH")), env.size(SHORT)) == (56, -46)


async def test_one_false_reading_of_growth_does_not_hold_back_a_later_order(autojump_clock, env):
    binance = await stopped_at_the_first_reading_of_a_long(env, 100)
    binance.open("ETH", 50)
    env.exchange.trade(SHORT, "ETH", Decimal(10), Decimal(2_000))
    async with env.running():
        await trio.sleep(60)
    assert (round(binance.size("ETH")), env.size(SHORT)) == (40, -40)


async def test_a_withdrawal_keeps_its_size_beside_a_reduction_of_the_short(autojump_clock, env):
    binance = await coins_on_binance(env, grace_s=15)
    async with env.running():
        await trio.sleep(4)
        env.exchange.trade(SHORT, "ETH", Decimal(-30), Decimal(2_000))
        await trio.sleep(20)
    env.exchange.trade(SHORT, "ETH", Decimal(18), Decimal(2_000))
    binance.wallet["ETH"] -= 20
    async with env.running() as guard:
        await trio.sleep(40)
        env.exchange.deleverage(SHORT, "ETH", 25)
        await trio.sleep(120)
        assert "+13 ETH ($26,000) is unhedged" in guard.hedging.statuses[0].text


async def test_a_forced_fill_does_not_end_the_alert_about_a_withdrawal(autojump_clock, env):
    binance = await coins_on_binance(env)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.wallet["ETH"] -= 20
        env.exchange.deleverage(SHORT, "ETH", 20)
        await trio.sleep(35)
        assert ("delta" in alerts(guard), binance.log) == (True, [])
        binance.wallet["ETH"] += 20
        await trio.sleep(15)
        assert (alerts(guard), binance.log) == ({"uneven"}, [])
        env.exchange.trade(SHORT, "ETH", Decimal(-20), Decimal(2_000))
        await trio.sleep(8)
        assert not alerts(guard)


@pytest.mark.parametrize("trades", [[(0, -40)], [(20, -40)], [(0, -40), (0, 45)]])
async def test_a_fill_beside_a_withdrawal_explains_no_later_change(autojump_clock, env, trades):
    binance = await coins_on_binance(env, grace_s=None)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.wallet["ETH"] -= 20
        await trio.sleep(8)
        env.exchange.deleverage(SHORT, "ETH", 40)
        await trio.sleep(15)
        assert binance.wallet["ETH"] == 10
        for coins, short in trades:
            if coins:
                binance.trade_coins("ETH", Decimal(coins))
            env.exchange.trade(SHORT, "ETH", Decimal(short), Decimal(2_000))
            sizes = binance.wallet["ETH"], env.size(SHORT)
            await trio.sleep(15)
            assert (binance.wallet["ETH"], env.size(SHORT)) == sizes
            assert alerts(guard) & {"delta", "uneven"}


async def test_coins_that_arrive_before_they_leave_are_not_withdrawn(autojump_clock, env):
    binance = await coins_on_binance(env)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.wallet["LDETH"] += 6
        await trio.sleep(10)
        binance.wallet["ETH"] -= 6
        await trio.sleep(10)
        assert "withdrawn" not in guard.hedging.statuses[0].text
        binance.wallet["ETH"] -= 4
        await trio.sleep(10)
        assert "While you hold the 4 ETH" in guard.hedging.statuses[0].remedies[1].text


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_coins_that_return_and_are_sold_between_two_readings_end_the_alert(
    autojump_clock, env, is_stopped
):
    binance = await coins_on_binance(env)

    def return_and_sell():
        binance.wallet["ETH"] += 20
        binance.trade_coins("ETH", Decimal(-20))

    async with env.running() as guard:
        await trio.sleep(4)
        binance.wallet["ETH"] -= 20
        env.exchange.deleverage(SHORT, "ETH", 20)
        await trio.sleep(200)
        assert "delta" in alerts(guard)
        if not is_stopped:
            return_and_sell()
            await trio.sleep(25)
            assert (alerts(guard), binance.log) == (set(), [])
            return
    await trio.sleep(600)
    return_and_sell()
    await trio.sleep(600)
    async with env.running() as guard:
        await trio.sleep(25)
        assert (alerts(guard), binance.log) == (set(), [])


async def test_a_perpetual_that_offsets_withdrawn_coins_does_not_undo_their_withdrawal(
    autojump_clock, env
):
    binance = await coins_on_binance(env)
    env.exchange.deposit(LONG, 60_000)
    env.guard(LONG)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.wallet["ETH"] -= 20
        for size in (20, -20):
            await trio.sleep(30)
            env.exchange.trade(LONG, "ETH", Decimal(size), Decimal(2_000))
        await trio.sleep(40)
        assert (env.size(SHORT), "delta" in alerts(guard)) == (-50, True)


@pytest.mark.parametrize("withdrawn", [20, 40, 50])
async def test_a_sale_is_confirmed_only_while_the_sides_match(autojump_clock, env, withdrawn):
    binance = await coins_on_binance(env)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.wallet["ETH"] -= withdrawn
        await trio.sleep(10)
        env.exchange.deleverage(SHORT, "ETH", 20)
        await trio.sleep(15)
        (status,) = guard.hedging.statuses
        assert status.remedies[2].command == f"keeper guard confirm {status.group.id.hex()}"
        assert "declare" not in str(status.remedies)
        if withdrawn > 20:
            with pytest.raises(ValueError, match="do not match"):
                env.confirm_sale(status)
            env.exchange.trade(SHORT, "ETH", Decimal(withdrawn - 20), Decimal(2_000))
            await trio.sleep(15)
        assert "delta" in alerts(guard)
        env.confirm_sale(*guard.hedging.statuses)
        await trio.sleep(30)
        assert (alerts(guard), env.size(SHORT), binance.log) == (set(), withdrawn - 50, [])


async def test_a_confirmed_sale_does_not_cover_a_later_withdrawal(autojump_clock, env):
    binance = await coins_on_binance(env)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.wallet["ETH"] -= 2
        env.exchange.deleverage(SHORT, "ETH", 2)
        await trio.sleep(30)
    env.confirm_sale(*guard.hedging.statuses)
    binance.wallet["ETH"] -= 20
    env.exchange.trade(SHORT, "ETH", Decimal(20), Decimal(2_000))
    async with env.running() as guard:
        await trio.sleep(30)
        assert ("delta" in alerts(guard), guard.hedging.statuses[0].withdrawn) == (True, 20)


@pytest.mark.parametrize("pause_s", [0, 30])
async def test_closing_the_short_of_withdrawn_coins_does_not_end_their_alert(
    autojump_clock, env, pause_s
):
    binance = await coins_on_binance(env)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.wallet["ETH"] -= 20
        await trio.sleep(pause_s)
        env.exchange.trade(SHORT, "ETH", Decimal(20), Decimal(2_000))
        await trio.sleep(60)
        assert "+20 ETH ($40,000) is unhedged" in guard.hedging.statuses[0].text
        env.confirm_sale(*guard.hedging.statuses)
        await trio.sleep(15)
        assert (alerts(guard), env.size(SHORT), binance.log) == (set(), -30, [])


async def test_unequal_sides_get_no_advice_to_match_after_a_withdrawal(autojump_clock, env):
    binance = await coins_on_binance(env)
    binance.wallet["ETH"] = Decimal(100)
    (group,) = env.margin.groups()
    legs = leg_at(env, "binance/spot", 100, spot=True), group.legs[1]
    env.margin.update_groups([structs.replace(group, legs=legs)])
    async with env.running() as guard:
        await trio.sleep(4)
        binance.wallet["ETH"] -= 10
        await trio.sleep(15)
        advice = str(guard.hedging.statuses[0].remedies)
        assert ("While you hold" in advice, "match" in advice) == (True, False)


async def test_coins_that_leave_through_earn_are_not_followed(autojump_clock, env):
    binance = await coins_on_binance(env)
    async with env.running() as guard:
        for spot, earn in ((50, 0), (30, 20), (30, 0)):
            binance.wallet |= {"ETH": Decimal(spot), "LDETH": Decimal(earn)}
            await trio.sleep(15)
        assert "delta" in alerts(guard)
    assert env.size(SHORT) == -50


async def test_equal_legs_do_not_hide_a_changed_net_size(autojump_clock, env):
    binance = await coins_on_binance(env, grace_s=900)
    async with env.running() as guard:
        await trio.sleep(4)
        env.exchange.trade(SHORT, "ETH", Decimal(20), Decimal(2_000))
        binance.wallet |= {"ETH": Decimal(30), "LDETH": Decimal(20)}
        await trio.sleep(30)
        assert (alerts(guard), guard.hedging.statuses[0].delta) == ({"uneven"}, 40_000 * USD)
        binance.wallet["LDETH"] = Decimal(0)
        await trio.sleep(8)
        assert not alerts(guard)


async def test_later_positions_in_the_accounts_of_a_closed_pair_are_no_hedge(autojump_clock, env):
    binance = await coins_on_binance(env)
    async with env.running() as guard:
        await trio.sleep(4)
        for coins, short in ((-50, 50), (30, -10), (0, 10)):
            binance.trade_coins("ETH", Decimal(coins))
            env.exchange.trade(SHORT, "ETH", Decimal(short), Decimal(2_000))
            await trio.sleep(15)
        assert "delta" in alerts(guard)
    assert binance.wallet["ETH"] == 30


async def test_a_discount_at_the_declaration_is_forgotten_once_the_peg_is_back(autojump_clock, env):
    binance = await staked_coins(env, 1_820)
    async with env.running():
        for price in (1_820, 2_000, 1_800):
            binance.set_mark("WBETH", price)
            await trio.sleep(25)
        env.exchange.deleverage(SHORT, "ETH", 20)
        await trio.sleep(10)
    assert not binance.log


async def test_staked_coins_offset_a_leg_during_a_depeg(autojump_clock, env):
    binance = await coins_on_binance(env)
    binance.listings["WBETH"] = CoinListing(Decimal(2_160), Decimal("0.01"), Decimal("0.0001"))
    async with env.running():
        await trio.sleep(4)
        binance.wallet |= {"ETH": Decimal(0), "WBETH": Decimal("46.3")}
        binance.set_mark("WBETH", 1_296)
        await trio.sleep(20)
    assert env.size(SHORT) == -50


async def test_the_funding_wallet_is_read_again_before_a_change_is_followed(autojump_clock, env):
    env.others[:] = [bybit := StandInBybit(now)]
    bybit.cash, bybit.coins["ETH"] = Decimal(1_000), Decimal(50)
    await hedge(env, leg_at(env, "bybit", 50, spot=True))
    async with env.running():
        await trio.sleep(4)
        bybit.coins["ETH"], bybit.wallet["ETH"] = Decimal(0), Decimal(50)
        await trio.sleep(20)
    assert env.size(SHORT) == -50


async def test_an_unreadable_account_delays_following_only_for_a_while(autojump_clock, env):
    binance = await long_on_binance(env)
    env.others.append(bybit := StandInBybit(now))
    bybit.down = True
    env.guard(SHORT, "bybit")
    async with env.running() as guard:
        await trio.sleep(4)
        binance.close("ETH", 20)
        await trio.sleep(20)
        assert "may have moved to bybit" in reasons(guard)
        await trio.sleep(120)
    assert env.size(SHORT) == -30


async def test_the_partner_of_a_liquidated_leg_is_closed_once_their_prices_agree(
    autojump_clock, env
):
    binance = await long_on_binance(env, cash=10_000)
    async with env.running():
        await trio.sleep(4)
        binance.premium = Decimal("-0.08")
        env.set_mark("ETH", 1_780)
        await trio.sleep(10)
        assert env.size(SHORT) == -50
        binance.premium = Decimal(0)
        await trio.sleep(10)
    assert env.size(SHORT) == 0


@pytest.mark.parametrize(
    ("price", "before_s"), [(1_600, 0), (1_740, 0), (1_880, 0), (1_600, 10), (1_880, 10)]
)
async def test_a_cheap_perpetual_waits_for_the_book_of_its_closed_partner(
    autojump_clock, env, price, before_s
):
    binance = await long_on_binance(env, cash=90_000)
    async with env.running():
        await trio.sleep(4)
        binance.set_mark("ETH", price)
        await trio.sleep(before_s)
        env.exchange.deleverage(SHORT, "ETH", 50)
        await trio.sleep(135 if before_s else 15)
    assert not binance.log


async def test_a_small_gap_that_fits_the_cost_limit_does_not_stop_a_closing(autojump_clock, env):
    binance = await staked_coins(env)
    async with env.running():
        await trio.sleep(4)
        binance.set_mark("WBETH", 1_993)
        env.margin.set_slice(*env.margin.groups(), 10_000 * USD, CostLimit(800 * USD, int(now())))
    async with env.running():
        await trio.sleep(70)
    assert not env.margin.groups()


async def test_a_high_cost_limit_widens_the_price_limit(autojump_clock, env):
    binance = await long_on_binance(env)
    binance.slippage = Decimal("0.025")
    env.margin.set_slice(*env.margin.groups(), 25_000 * USD, CostLimit(10_000 * USD, int(now())))
    async with env.running():
        await trio.sleep(40)
    assert not env.margin.groups()


async def test_the_price_of_a_leg_that_is_gone_expires(autojump_clock, env):
    binance = await long_on_binance(env)
    async with env.running():
        await trio.sleep(4)
        binance.set_mark("ETH", 1_900)
        await trio.sleep(7)
        binance.depth = ()
        binance.delist("ETH")
        await trio.sleep(135)
    assert env.size(SHORT) == 0


async def test_a_falling_price_of_one_leg_counts_against_the_cost_limit(autojump_clock, env):
    binance = await staked_coins(env)
    env.margin.set_slice(*env.margin.groups(), 10_000 * USD, CostLimit(800 * USD, int(now())))
    async with env.running() as guard:
        for _ in range(60):
            await trio.sleep(1)
            binance.set_mark("WBETH", round(1_960 + binance.wallet["WBETH"] * Decimal("0.8"), 2))
        assert "closing waits" in reasons(guard)
    left = binance.wallet["USDT"] + binance.wallet["WBETH"] * 2_000
    assert 0 < 160_000 - left - env.exchange.traders[SHORT].cash[""] <= 800
    assert abs(binance.wallet["WBETH"] + env.size(SHORT)) < 0.25


async def test_a_follower_takes_only_what_rests_near_the_best_price(autojump_clock, env):
    binance = await long_on_binance(env)
    binance.depth = (("0.001", 8), ("0.015", 10), ("0.04", 100))
    async with env.running():
        await trio.sleep(4)
        env.exchange.deleverage(SHORT, "ETH", 30)
        await trio.sleep(20)
    assert binance.size("ETH") == 20
    assert min(fill.price for fill in binance.fills if fill.client_id) > 1_990


@pytest.mark.parametrize(("cash", "is_reduced"), [(2_900, False), (1_400, True)])
async def test_only_an_imminent_liquidation_pays_more_than_the_cost_limit(
    autojump_clock, env, cash, is_reduced
):
    binance = await long_on_binance(env, cash)
    env.exchange.set_mark("ETH", 2_300)  # the long is 13 % below the other leg
    async with env.running():
        await trio.sleep(12)
    assert (binance.size("ETH") < 50, binance.size("ETH") > 25) == (is_reduced, True)


@pytest.mark.parametrize("has_books", [True, False])
@pytest.mark.parametrize(
    ("long_cost", "short_cost"), [("0", "0"), ("0.015", "0.015"), ("0.015", "0"), ("0", "0.015")]
)
async def test_closing_stays_within_its_cost_limit_or_stops_matched(
    autojump_clock, env, long_cost, short_cost, has_books
):
    binance = await long_on_binance(env)
    binance.slippage, env.exchange.slippage = Decimal(long_cost), Decimal(short_cost)
    if not has_books:
        binance.intercept = lambda request: (400, {}, {}) if "depth" in request.path else None
        env.wire.lose = lambda _, body: "request" * (body.get("type") == "l2Book")
    (group,) = env.margin.groups()
    env.margin.set_slice(group, 20_000 * USD, CostLimit(1_000 * USD, int(now())))
    async with env.running() as guard:
        await trio.sleep(70)
        if env.margin.groups():
            assert "closing waits" in reasons(guard)
            assert "cost limit" in reasons(guard)
    assert bool(env.margin.groups()) == (long_cost != "0" or short_cost != "0")
    assert abs(binance.size("ETH") + env.size(SHORT)) < 0.25
    assert 110_000 - binance.cash - env.exchange.traders[SHORT].cash[""] <= 1_000


@pytest.mark.parametrize("has_moved", [False, True])
async def test_a_transfer_without_an_answer_counts_only_if_it_moved_funds(
    autojump_clock, env, has_moved
):
    (binance,) = env.others
    binance.cash, binance.wallet["USDT"] = Decimal(4_400), Decimal(50_000)
    binance.open("ETH", 50)
    account, handle = env.guard(SHORT, "binance", 5_000), binance.handle

    def without_answer(method, target, headers, body):
        if method != "POST" or "asset/transfer" not in target:
            return handle(method, target, headers, body)
        if has_moved:
            handle(method, target, headers, body)
        return 503, {}, None

    binance.handle = without_answer
    async with env.running() as guard:
        await trio.sleep(25)
        binance.handle = handle
        await trio.sleep(60)
        spent = guard.status_of(account.key).planned.usage.spent / USD
        assert not any(rescue.missing for rescue in guard.journal.rescues.values())
    assert spent == pytest.approx(float(50_000 - binance.wallet["USDT"]), abs=0.1)
    assert spent > 3_000


@pytest.mark.parametrize(
    ("risk", "text"),
    [
        ("order", "open orders hold 50 ETH"),
        ("rank", "among the first for auto-deleveraging"),
        ("delisting", "is settled by its venue at"),
    ],
)
async def test_a_risk_that_the_venue_reports_is_in_the_state(autojump_clock, env, risk, text):
    binance = await long_on_binance(env)
    if risk == "order":
        binance.rest("ETH", 50, 3_000)
    elif risk == "rank":
        binance.positions["ETH", ""].rank = Decimal(1)
    else:
        binance.listings["ETH"].delisting_s = int(now()) + 86_400
    async with env.running() as guard:
        await trio.sleep(7)
        states = {status.protection.state for status in guard.statuses()}
        assert states == {"unprotected" if risk == "order" else "degraded"}
        assert ("can be reduced" in reasons(guard)) is (risk != "order")
        assert text in reasons(guard)
        env.exchange.trade(SHORT, "ETH", Decimal(-1), Decimal(2_000))
        await trio.sleep(4)
        assert "it has grown" in reasons(guard)
        assert text in reasons(guard)


async def test_a_risk_that_cannot_be_read_is_in_the_state(autojump_clock, env, monkeypatch):
    await long_on_binance(env)
    fault = RemoteFault("binance", Reason.REFUSED, "no such method")
    with monkeypatch.context() as refusing:
        refusing.setattr(ExchangeTrading, "closure_risk", AsyncMock(side_effect=fault))
        async with env.running() as guard:
            await trio.sleep(70)
            assert "cannot be checked" not in reasons(guard)
            await trio.sleep(70)
            assert "cannot be checked for a delisting" in reasons(guard)
            assert "no such method" in reasons(guard)
            refusing.undo()
            await trio.sleep(70)
            assert "cannot be checked" not in reasons(guard)


async def test_bybits_whole_price_band_is_used(autojump_clock, env):
    env.others[:] = [bybit := StandInBybit(now)]
    bybit.cash, bybit.slippage = Decimal(3_000), Decimal("0.009")
    bybit.open("ETH", 50)
    await hedge(env, leg_at(env, "bybit", 50))
    async with env.running():
        await trio.sleep(8)
    assert bybit.size("ETH") < 50


async def test_a_reduction_of_unequal_sides_is_reported_as_an_open_delta(autojump_clock, env):
    binance = await coins_on_binance(env)
    binance.wallet["ETH"] = Decimal(10)
    legs = leg_at(env, "binance/spot", 10, spot=True), leg_at(env, "hyperliquid", -50)
    env.margin.replace_groups([HedgeGroup(b"new", "ETH", legs, 100 * USD)], env.margin.groups())
    async with env.running() as guard:
        await trio.sleep(8)
        assert not alerts(guard)
        env.exchange.deleverage(SHORT, "ETH", 10)
        await trio.sleep(15)
        assert binance.wallet["ETH"] == 8, "the orders keep the ratio"
        assert (alerts(guard), guard.hedging.statuses[0].delta) == ({"uneven"}, 16_000 * USD)
        assert "adapt it to their present net size" in guard.hedging.statuses[0].remedies[0].text


async def test_withdrawn_coins_hide_no_danger_and_lead_to_no_declaration(autojump_clock, env):
    binance = await coins_on_binance(env, max_reduce_ppm=0)
    async with env.running() as guard:
        await trio.sleep(4)
        binance.wallet["ETH"] -= 1
        await trio.sleep(35)
        env.exchange.traders[SHORT].cash[""] = Decimal(4_000)
        await trio.sleep(10)
        assert alerts(guard) >= {"delta", "floor"}
        said = str([status.protection for status in guard.statuses()])
        assert "declare" not in said
        assert "unpair" not in said


@pytest.mark.parametrize(("limit_ppm", "left"), [(0, 500), (200, Decimal("499.9"))])
async def test_orders_inside_the_band_do_not_renew_the_limit(autojump_clock, env, limit_ppm, left):
    env.others[0].wallet["ETH"] = Decimal(500)
    await hedge(env, leg_at(env, "binance/spot", 500, spot=True), max_reduce_ppm=limit_ppm)
    env.exchange.traders[SHORT].cash[""] = Decimal(200_000)
    env.set_mark("ETH", 2_300)
    async with env.running():
        await trio.sleep(40)
    assert -env.size(SHORT) == pytest.approx(left, abs=Decimal("0.001"))


@pytest.mark.parametrize(
    "seed",
    [
        0, 4, 6, 9, 1031, 4096, 4138, 8115, 8116, 8400, 8456, 8589, 8603, 8646, 8685, 8696, 8936,
        10794295279,
    ],
)  # fmt: skip
async def test_no_order_is_uncalled_for_in_an_owners_life(autojump_clock, env, seed):
    verdict = await Life(seed, env.home).live()
    assert verdict.uncalled + verdict.silent + verdict.hidden + verdict.advice_failed == []


async def test_the_judge_of_a_life_notices_a_guard_without_a_grace_period(autojump_clock, env):
    assert (await Life(0, env.home, grace_s=0).live()).uncalled
