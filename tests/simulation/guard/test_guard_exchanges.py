"""Groups with legs on Binance, Bybit and OKX, under the whole guard service."""

import json
from contextlib import suppress
from copy import deepcopy
from decimal import Decimal
from email.utils import formatdate
from itertools import pairwise, product

import msgspec
import pytest
import trio
from msgspec import structs

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import USD
from keeper.devnet.exchanges.ledger import CoinListing
from keeper.devnet.exchanges.okx import StandInOkx
from keeper.devnet.hyperliquid import ledger
from keeper.guard.adapters import exchange_order_tests
from keeper.guard.dashboard.alerts import AccountConditions, remedy_of
from keeper.guard.dashboard.portfolio import carry_conditions, portfolio_section
from keeper.guard.dashboard.sections import GuardDashboard
from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from keeper.guard.port import Phase
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.node.dashboard.event_log import EventLog
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.conditions import alerts_of
from keeper.transactions.request import Mode
from tests.support.exchanges import hyperliquid
from tests.support.exchanges.binance import StandInBinance
from tests.support.exchanges.bybit import StandInBybit
from tests.support.exchanges.hyperliquid import now
from tests.support.guard import pairs as guard_pairs
from tests.support.guard.pairs import SHORT, PairEnv, alerts

pytestmark = pytest.mark.slow

KINDS = StandInBinance, StandInBybit, StandInOkx
each_exchange = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.kind)


OFFSET = "outside the group offset it"
ISOLATED = {StandInBinance: "/ETHUSDT", StandInOkx: "/ETH-USDT-SWAP"}


@pytest.fixture
def env(tmp_path):
    made = PairEnv()
    made.home = tmp_path
    made.exchange.markets["HYPE"] = ledger.Listing(2, 10, Decimal(50))
    yield made
    made.store.database.close()


def long_at(env, kind, cash=50_000, size=50, coin="ETH", name="", **position):
    """Open and guard a long, and return the exchange and the leg."""
    exchange = kind(now)
    exchange.cash = Decimal(cash)
    exchange.open(coin, size, **position)
    env.others.append(exchange)
    account = env.guard(SHORT, kind.kind + name, limit=20_000)
    return exchange, GroupLeg(account.key, account.venue, Decimal(size))


async def hedge(env, *longs, margin=50_000, coin="ETH", one_sided=False):
    """Open the matching short on Hyperliquid, and declare the group."""
    size = -sum(leg.size * leg.ratio for leg in longs)
    env.exchange.deposit(SHORT, margin)
    env.exchange.open(SHORT, coin, size)
    await env.approve(SHORT)
    short = GroupLeg(env.guard(SHORT).key, "hyperliquid", size)
    return declare(env, *longs, short, coin=coin, one_sided=one_sided)


async def pair_at(env, kind, cash=50_000, **short):
    """Hedge a long of 50 ETH at an exchange, and return that exchange."""
    exchange, leg = long_at(env, kind, cash)
    await hedge(env, leg, **short)
    return exchange


async def isolated_pair(env, kind, limit):
    """Hedge an isolated long with little margin and no free cash, and return its exchange."""
    exchange, long = long_at(env, kind, 0, name=ISOLATED[kind], margin=4_000)
    env.guard(SHORT, long.venue, limit=limit)
    await hedge(env, long)
    return exchange


def coins_at(env, venue):
    """Guard an account, and return its 50 ETH as a leg."""
    return GroupLeg(env.guard(SHORT, venue).key, venue, Decimal(50), spot=True)


def declare(env, *legs, coin="ETH", one_sided=False):
    group = HedgeGroup(
        b"g", coin, legs, 500 * USD, one_sided=one_sided, always_wait=not one_sided, grace_s=0
    )
    env.margin.replace_groups([group], ())
    return group


def status_at(guard, venue):
    return next(status for status in guard.statuses() if status.account.venue.startswith(venue))


def is_positions(request):
    return request.path.endswith(("positionRisk", "position/list", "account/positions"))


def freeze_positions(exchange):
    """Let an exchange repeat its first list of positions."""
    first = {}
    exchange.alter = lambda request, body: (
        first.setdefault("list", body) if is_positions(request) else body
    )


def rename_in_answers(exchange, old, new):
    exchange.alter = lambda _, body: json.loads(json.dumps(body).replace(old, new))


def change_totals(exchange, change):
    """Apply a function to the totals in each answer about the balance of Bybit or OKX."""

    def alter(request, body):
        if request.path.endswith(("account/balance", "wallet-balance")):
            change((body.get("data") or body["result"]["list"])[0])
        return body

    exchange.alter = alter


def is_order(request):
    return request.method == "POST" and request.path.endswith(("/order", "order/create"))


def in_dollars(exchange, usdt):
    return usdt if exchange.kind == "binance" else usdt * exchange.usdt_price


def matched(env, *exchanges):
    return abs(env.size(SHORT) + sum(exchange.size("ETH") for exchange in exchanges)) < 0.25


@each_exchange
async def test_a_follower_stays_inside_the_price_band_while_the_price_rises(
    autojump_clock, env, kind
):
    exchange = await pair_at(env, kind, margin=10_000)

    def rise(request):
        exchange.listings["ETH"].mark += is_order(request)

    exchange.intercept = rise
    async with env.running() as guard:
        await trio.sleep(5)
        env.set_mark("ETH", 2_100)
        await trio.sleep(15)
        assert "delta" not in alerts(guard)
    assert (exchange.refusals, matched(env, exchange)) == ([], True)
    assert exchange.size("ETH") < 30


@each_exchange
async def test_the_other_leg_follows_each_fill_without_waiting_for_the_next_poll(
    autojump_clock, env, kind
):
    exchange = await pair_at(env, kind, 4_000)
    async with env.running() as guard:
        await trio.sleep(5)
        for price in (1_960, 1_950, 1_940):
            before = exchange.size("ETH")
            env.set_mark("ETH", price)
            with trio.fail_after(30):
                while exchange.size("ETH") == before:
                    guard.wake("hyperliquid")  # its last reading is then less than a second old
                    await trio.sleep(0.1)
            await trio.sleep(0.7)
            assert matched(env, exchange)


async def test_a_long_in_the_second_bracket_is_reduced_in_a_slow_fall(autojump_clock, env):
    exchange, leg = long_at(env, StandInBinance, 5_000, 1_000, "HYPE")
    await hedge(env, leg, margin=25_000, coin="HYPE")
    async with env.running() as guard:
        for step in range(11):
            env.set_mark("HYPE", 50 - Decimal(step) / 2)
            await trio.sleep(4)
            assert not status_at(guard, "binance").planned.state.account.mismatch
        await trio.sleep(10)
        assert "USDT in the spot wallet" in str(
            remedy_of(status_at(guard, "binance"), "", live=True)
        )
    assert not exchange.liquidated


@pytest.mark.parametrize(
    ("kind", "pooled"), [*((kind, False) for kind in KINDS), (StandInOkx, True)]
)
async def test_a_mark_that_moves_between_two_requests_does_not_stop_reductions(
    autojump_clock, env, kind, pooled
):
    exchange, leg = long_at(env, kind, 3_300)
    exchange.pooled |= pooled
    await hedge(env, leg)

    def fall(request):
        if request.path.endswith(("v3/account", "balance")):
            exchange.set_mark("ETH", exchange.price("ETH") - 3)

    exchange.intercept = fall
    async with env.running() as guard:
        await trio.sleep(60)
        assert not status_at(guard, kind.kind).planned.state.account.mismatch
    assert not exchange.liquidated
    assert exchange.size("ETH") < 50


@each_exchange
@pytest.mark.parametrize("portfolio", [False, True])
async def test_a_pair_on_other_collateral_is_left_alone(autojump_clock, env, kind, portfolio):
    exchange, leg = long_at(env, kind, 0)
    exchange.pooled, exchange.portfolio, exchange.coins["USDC"] = True, portfolio, Decimal(200_000)
    await hedge(env, leg)
    async with env.running() as guard:
        await env.drift(2_000, 1_900, 1)
        await trio.sleep(4)
        account = status_at(guard, kind.kind).planned.state.account
    equity = in_dollars(exchange, 195_000)
    assert (account.equity, account.distance, account.mismatch) == (equity, None, "")
    assert (account.margin_ratio is not None) == portfolio
    assert not exchange.log + env.exchange.executed


@each_exchange
@pytest.mark.parametrize("empty_s", [1, 60])
async def test_an_empty_list_of_positions_closes_nothing(autojump_clock, env, kind, empty_s):
    exchange = await pair_at(env, kind)
    empty = {"bybit": {"retCode": 0, "result": {"list": []}}, "okx": {"code": "0", "data": []}}
    began = []

    def outage(request):
        if is_positions(request):
            began.append(now())
            if now() < began[0] + empty_s:
                return 200, {}, empty.get(kind.kind, [])
            return (503, {}, None) if now() < began[0] + 15 else None
        return None

    async with env.running():
        await trio.sleep(5)
        exchange.intercept = outage
        await trio.sleep(empty_s + 25)
    assert not env.exchange.executed


async def test_one_reading_without_a_position_closes_nothing_even_if_it_is_consistent(
    autojump_clock, env
):
    exchange = await pair_at(env, StandInBinance)
    async with env.running():
        await trio.sleep(5)
        positions, exchange.positions = exchange.positions, {}
        await trio.sleep(3)
        exchange.intercept = lambda _: (503, {}, None)
        await trio.sleep(20)
        exchange.positions, exchange.intercept = positions, lambda _: None
        await trio.sleep(10)
    assert not env.exchange.executed


async def test_positions_from_before_a_fill_do_not_repeat_the_order(autojump_clock, env):
    exchange = await pair_at(env, StandInBinance)
    freeze_positions(exchange)
    async with env.running():
        env.exchange.deleverage(SHORT, "ETH", 10)
        await trio.sleep(40)
    assert exchange.size("ETH") == 40


@each_exchange
@pytest.mark.parametrize("listed", [True, False])
async def test_a_newly_listed_coin_does_not_stop_top_ups(autojump_clock, env, kind, listed):
    exchange, leg = long_at(env, kind, 10_000)
    exchange.wallet["USDT"] = Decimal(20_000)
    await hedge(env, leg)
    async with env.running() as guard:
        await trio.sleep(5)
        exchange.listings["NEW"] = CoinListing(Decimal(1), Decimal("0.0001"), Decimal(1))
        exchange.open("NEW", 100)
        if not listed:
            exchange.intercept = lambda request: (
                (503, {}, None) if "nstruments" in request.path or "Info" in request.path else None
            )
        await trio.sleep(7)
        status = status_at(guard, kind.kind)
        assert status.protection.state == "protected"
        assert status.planned.state.account.size_of("NEW") == 100
        await env.drift(2_000, 1_800, 2)
    assert (exchange.liquidated, exchange.size("ETH")) == (False, 50)


@each_exchange
@pytest.mark.parametrize("one_sided", [False, True])
async def test_a_read_only_key_protects_nothing_and_holds_back_the_other_side(
    autojump_clock, env, kind, one_sided
):
    exchange, leg = long_at(env, kind, 20_000)
    exchange.wallet["USDT"], exchange.rights = Decimal(20_000), set()
    await hedge(env, leg, margin=10_000, one_sided=one_sided)
    async with env.running() as guard:
        await trio.sleep(5)
        env.set_mark("ETH", 2_100)
        await trio.sleep(10)
        assert status_at(guard, kind.kind).protection.state != "protected"
        assert "the API key cannot trade" in status_at(guard, "hyperliquid").protection.reason
    assert (bool(env.exchange.executed), exchange.refusals) == (one_sided, [])


async def test_a_refused_test_order_holds_back_the_other_side_until_one_passes(autojump_clock, env):
    exchange = await pair_at(env, StandInBinance, margin=10_000)
    refusal = 400, {}, {"code": -4400, "msg": "Trading is restricted."}
    exchange.intercept = lambda request: refusal if request.path.endswith("test") else None
    async with env.running() as guard:
        env.set_mark("ETH", 2_100)
        await trio.sleep(20)
        assert "Trading is restricted" in status_at(guard, "hyperliquid").protection.reason
        assert not env.exchange.executed
        exchange.intercept = lambda _: None
        await trio.sleep(25)
    assert exchange.size("ETH") < 50
    assert matched(env, exchange)


@pytest.mark.parametrize("refuses", [False, True])
async def test_okxs_portfolio_margin_must_accept_a_reduce_only_order_before_a_reduction(
    autojump_clock, env, refuses
):
    exchange, leg = long_at(env, StandInOkx)
    exchange.pooled = exchange.portfolio = True
    await hedge(env, leg, margin=10_000)
    refusal = 200, {}, {"code": "51205", "msg": "Reduce Only is not available.", "data": []}
    if refuses:
        exchange.intercept = lambda request: refusal if "reduceOnly" in request.fields else None
    async with env.running() as guard:
        env.set_mark("ETH", 2_100)
        await trio.sleep(20)
        assert matched(env, exchange)
        reason = status_at(guard, "hyperliquid").protection.reason
    assert ("Reduce Only is not available" in reason, exchange.size("ETH") == 50) == (refuses,) * 2


@pytest.mark.parametrize(("status", "code"), [(200, "51037"), (200, "51008"), (429, "50011")])
async def test_a_refusal_that_only_okxs_precheck_gets_delays_no_reduction(
    autojump_clock, env, status, code
):
    """Short of margin, an account takes only IOC orders. The precheck has its own rate limit."""
    exchange, leg = long_at(env, StandInOkx, cash=10_000)
    exchange.pooled = exchange.portfolio = True
    await hedge(env, leg)
    refusal = status, {"retry-after": "60"}, {"code": code, "msg": "Refused.", "data": []}
    exchange.intercept = lambda request: refusal if "precheck" in request.path else None
    env.set_mark("ETH", 1_850)
    async with env.running():
        await trio.sleep(20)
    assert exchange.size("ETH") < 40
    assert matched(env, exchange)


@pytest.mark.parametrize(
    ("limit", "lacked", "cause"),
    [
        ("key_lacks", "ETH", "50123"),
        ("key_lacks", "ETH-USDT-SWAP", "50124"),
        ("key_lacks", "ETH-USDT", "50124"),
        ("region_lacks", "ETH-USDT", "does not offer ETH-USDT"),
    ],
)
async def test_a_market_that_okx_withholds_holds_back_the_other_side_from_the_first_reading(
    autojump_clock, env, limit, lacked, cause
):
    """OKX lists the permission to trade for such a key too."""
    spot = lacked == "ETH-USDT"
    exchange, leg = long_at(env, StandInOkx, name="/spot" * spot)
    exchange.coins["ETH"] = Decimal(50 * spot)
    setattr(exchange, limit, {lacked})
    await hedge(env, structs.replace(leg, spot=spot), margin=10_000)
    env.set_mark("ETH", 2_110)
    for mode in (Mode.LIVE, Mode.SHADOW):  # the second has only the stored result, as a command
        async with env.running(mode) as guard:
            await trio.sleep(7)
            assert cause in status_at(guard, "hyperliquid").protection.reason
    async with env.running():
        await trio.sleep(5)
        assert env.size(SHORT) == -50
        setattr(exchange, limit, set())
        await trio.sleep(16)
    left = exchange.coins["ETH"] if spot else exchange.size("ETH")
    assert left < 50
    assert abs(left + env.size(SHORT)) < 0.25


async def test_a_refusal_stops_reductions_for_a_minute_after_it_was_given(autojump_clock, env):
    exchange, leg = long_at(env, StandInOkx)
    exchange.key_lacks = {"ETH"}
    await hedge(env, leg, margin=10_000)
    env.set_mark("ETH", 2_110)
    async with env.running():
        await trio.sleep(5)
        exchange.intercept = lambda _: (503, {}, None)
        await trio.sleep(65)  # after this outage, the first reading waits for a new test
        exchange.intercept = lambda _: None
        await trio.sleep(5)
        exchange.key_lacks = set()
        exchange.intercept = lambda request: (503, {}, None) if "cancel" in request.path else None
        await trio.sleep(50)
        assert env.size(SHORT) == -50
        await trio.sleep(15)
    assert exchange.size("ETH") < 50
    assert matched(env, exchange)


@pytest.mark.parametrize(
    ("before", "spot"), [("silent", False), ("silent", True), ("refused", False), ("passed", False)]
)
async def test_a_group_is_degraded_until_an_order_test_passes(
    autojump_clock, env, monkeypatch, before, spot
):
    for name, seconds in (("PASSED_S", 6), ("PASS_VALID_S", 12), ("REFUSAL_S", 12)):
        monkeypatch.setattr(exchange_order_tests, name, seconds)
    exchange, leg = long_at(env, StandInOkx, name="/spot" * spot)
    exchange.coins["ETH"] = Decimal(50 * spot)
    exchange.key_lacks = {"ETH"} if before == "refused" else set()
    await hedge(env, structs.replace(leg, spot=spot))
    if before != "silent":
        async with env.running():
            await trio.sleep(2)
    exchange.intercept = lambda request: (503, {}, None) if "cancel" in request.path else None
    cause = "50123" if before == "refused" else "no order test has passed"
    async with env.running() as guard:
        await trio.sleep(16)
        for status in guard.statuses():
            assert status.protection.state == "degraded"
            assert cause in status.protection.reason
    async with env.running(Mode.SHADOW) as guard:  # it has only the stored result, as a command
        await trio.sleep(2)
        assert cause in guard.hedging.statuses[0].cannot_reduce_reason
    async with env.running() as guard:
        await trio.sleep(2)
        assert alerts(guard) == {"degraded"}
        exchange.intercept, exchange.key_lacks = lambda _: None, set()
        await trio.sleep(15)
        assert not alerts(guard)


async def test_the_other_leg_does_not_wait_for_hyperliquids_list_of_fills(autojump_clock, env):
    exchange = await pair_at(env, StandInOkx, margin=10_000)
    post, asked = env.wire.transport, trio.Event()

    async def without_fills(request):
        if b"userFillsByTime" in request.body:
            asked.set()
            await trio.sleep(7)
        return await post(request)

    env.wire.transport = without_fills
    async with env.running():
        await trio.sleep(5)
        env.set_mark("ETH", 2_100)
        with trio.fail_after(30):
            await asked.wait()
        await trio.sleep(1)
        assert env.size(SHORT) > -50
        assert matched(env, exchange)


@pytest.mark.parametrize("kind", [StandInBinance, StandInOkx], ids=lambda kind: kind.kind)
async def test_tests_without_an_answer_delay_only_the_first_reading(
    autojump_clock, env, kind, monkeypatch
):
    exchange, leg = long_at(env, kind)
    exchange.pooled = exchange.portfolio = kind is StandInOkx
    await hedge(env, leg)
    wire, read_at, tested_at = guard_pairs.wire_to(exchange), [now()], []

    async def send(request):
        if request.method == "POST":
            tested_at.append(now())
            await trio.sleep(6)
            raise RemoteFault(kind.kind, Reason.ENDPOINT_DOWN, "no answer")
        if "position" in request.target:
            read_at.append(now())
        return await wire(request)

    monkeypatch.setattr(guard_pairs, "wire_to", lambda _: send)
    async with env.running():
        await trio.sleep(30)
    assert max(later - earlier for earlier, later in pairwise([*read_at, now()])) < 3.1
    assert len(set(tested_at)) == 2


@each_exchange
async def test_keys_are_checked_for_withdrawals_and_expiry(autojump_clock, env, kind):
    exchange, _ = long_at(env, kind)
    venue = env.exchange_venue(exchange)
    assert [check.remedy for check in await venue.check_keys(())] == [""]
    exchange.key_expires_s = int(now()) + 86_400
    assert ("end on" in (await venue.check_keys(()))[0].text) == (kind is not StandInOkx)
    exchange.rights.add("withdraw")
    assert (await venue.check_keys(()))[0].fatal
    (reading,) = (
        await venue.read(env.store.guarded_accounts(), (), urgent=False)
    ).accounts.values()
    assert all("can withdraw" in each.unusable for each in (*reading.sources, *reading.reductions))


async def test_a_side_of_two_exchanges_is_matched_as_a_whole(autojump_clock, env):
    (binance, first), (bybit, second) = long_at(env, StandInBinance), long_at(env, StandInBybit)
    await hedge(env, first, second, margin=100_000)
    async with env.running():
        await trio.sleep(5)
        bybit.close("ETH", 25)
        await trio.sleep(20)
        assert env.size(SHORT) == -75
        env.exchange.deleverage(SHORT, "ETH", 65)
        await trio.sleep(30)
    assert (binance.size("ETH"), bybit.size("ETH")) == (0, 10)


@each_exchange
@pytest.mark.parametrize("stopped", ["long", "short", "both"])
async def test_a_stop_order_is_followed_at_once_and_is_no_liquidation(
    autojump_clock, env, kind, stopped
):
    exchange, leg = long_at(env, kind)
    group = await hedge(env, leg)
    env.margin.update_groups([structs.replace(group, grace_s=None)])
    async with env.running() as guard:
        await trio.sleep(5)
        if stopped != "short":
            exchange.stop_out("ETH", 20)
        if stopped != "long":
            env.exchange.stop_out(SHORT, "ETH", 20)
        await trio.sleep(15)
        assert (exchange.size("ETH"), env.size(SHORT)) == (30, -30)
        exchange.close("ETH", 10)
        await trio.sleep(200)
        assert env.size(SHORT) == -30, "the owner's own trade still waits"
        assert not guard.liquidations


async def test_a_group_whose_sides_were_both_reversed_still_follows(autojump_clock, env):
    exchange = await pair_at(env, StandInOkx)
    async with env.running():
        await trio.sleep(5)
        exchange.open("ETH", -50)
        env.exchange.open(SHORT, "ETH", 50)
        await trio.sleep(10)
        exchange.close("ETH", 20)
        await trio.sleep(20)
    assert env.size(SHORT) == 30


async def test_a_leg_in_another_asset_follows_by_its_ratio(autojump_clock, env):
    exchange, leg = long_at(env, StandInBinance, size=2_000, coin="HYPE")
    await hedge(env, GroupLeg(leg.account, leg.venue, leg.size, "HYPE", Decimal("0.025")))
    async with env.running():
        env.exchange.deleverage(SHORT, "ETH", 10)
        await trio.sleep(20)
    assert exchange.size("HYPE") == 1_600


@each_exchange
async def test_coins_are_sold_when_their_short_is_reduced(autojump_clock, env, kind):
    exchange = kind(now)
    balances = exchange.wallet if kind is StandInBinance else exchange.coins
    balances["ETH"], exchange.pooled = Decimal(50), False
    env.others.append(exchange)
    await hedge(env, coins_at(env, f"{kind.kind}/spot"), margin=10_000)
    async with env.running() as guard:
        await trio.sleep(5)
        assert {status.protection.state for status in guard.statuses()} == {"protected"}
        env.set_mark("ETH", 2_100)
        await trio.sleep(15)
    assert 0 < balances["ETH"] < 50
    assert abs(balances["ETH"] + env.size(SHORT)) < 0.01


@pytest.mark.parametrize(
    ("mode", "venue"),
    [("disabled", "/spot"), ("unifiedAccount", "/spot"), ("portfolioMargin", "")],
)
async def test_coins_on_hyperliquid_follow_their_short(autojump_clock, env, mode, venue):
    trader = env.exchange.traders[SHORT]
    trader.mode, trader.ether = mode, Decimal(50)
    await hedge(env, coins_at(env, f"hyperliquid{venue}"))
    async with env.running():
        await trio.sleep(5)
        env.exchange.deleverage(SHORT, "ETH", 20)
        await trio.sleep(20)
    assert trader.ether == 30


async def coins_at_binance(env):
    """Hedge 50 ETH of Binance's spot wallet, and return the wallet."""
    env.others.append(exchange := StandInBinance(now))
    exchange.wallet["ETH"], exchange.wallet["LDETH"] = Decimal(50), Decimal(0)
    await hedge(env, coins_at(env, "binance/spot"))
    return exchange.wallet


@pytest.mark.parametrize("moved", [50, 20])
async def test_coins_that_binance_moves_to_earn_keep_their_short(autojump_clock, env, moved):
    wallet = await coins_at_binance(env)
    async with env.running() as guard:
        await trio.sleep(5)
        wallet["ETH"], wallet["LDETH"] = Decimal(50 - moved), moved * Decimal("0.96")
        await trio.sleep(20)
        assert env.size(SHORT) == -50
        protection = status_at(guard, "binance").protection
        assert (protection.state, OFFSET in protection.reason) == ("degraded", True)
        env.exchange.deleverage(SHORT, "ETH", 50)
        await trio.sleep(10)
        assert "delta" in alerts(guard)
        assert wallet["ETH"] == 0


@pytest.mark.parametrize("moved", [50, 20])
async def test_coins_in_earn_do_not_shrink_with_another_leg_of_their_side(
    autojump_clock, env, moved
):
    exchange, long = long_at(env, StandInBinance)
    exchange.wallet["ETH"] = Decimal(50)
    await hedge(env, long, coins_at(env, "binance/spot"))
    async with env.running():
        await trio.sleep(4)
        exchange.wallet["ETH"], exchange.wallet["LDETH"] = Decimal(50 - moved), Decimal(moved)
        exchange.close("ETH", 50)
        await trio.sleep(35)
    assert env.size(SHORT) == -50


async def test_a_rest_in_the_wallet_does_not_hide_coins_that_became_collateral(autojump_clock, env):
    wallet = await coins_at_binance(env)
    (exchange,) = env.others
    exchange.pooled = True
    async with env.running() as guard:
        await trio.sleep(5)
        wallet["ETH"], exchange.coins["ETH"] = Decimal("0.001"), Decimal("49.999")
        await trio.sleep(20)
        assert env.size(SHORT) == -50
        assert OFFSET in status_at(guard, "binance").protection.reason


@pytest.mark.parametrize("venue", ["binance/spot", "binance", "hyperliquid/spot", "hyperliquid"])
async def test_an_empty_list_of_balances_is_no_sale(autojump_clock, env, monkeypatch, venue):
    env.others.append(exchange := StandInBinance(now))
    exchange.portfolio = exchange.pooled = venue == "binance"
    exchange.wallet["ETH"] = exchange.coins["ETH"] = Decimal(50 * ("binance" in venue))
    trader = env.exchange.traders[SHORT]
    trader.ether = Decimal(50)
    if venue == "hyperliquid":
        trader.mode = "portfolioMargin"
    leg = coins_at(env, venue)
    await hedge(env, leg)
    empty = {"/api/v3/account": (200, {}, {"balances": []}), "/papi/v1/balance": (200, {}, [])}
    async with env.running() as guard:
        await trio.sleep(5)
        exchange.intercept = lambda request: empty.get(request.path)
        spot_state = env.exchange.spot_state
        monkeypatch.setattr(
            env.exchange, "spot_state", lambda *a: spot_state(*a) | {"balances": []}
        )
        await trio.sleep(40)
        assert env.size(SHORT) == -50
        protection = guard.status_of(leg.account).protection
        assert protection.state != "protected"
        assert "no balance" in protection.reason


def emptied(value, key):
    if isinstance(value, dict):
        return {name: [] if name == key else emptied(part, key) for name, part in value.items()}
    return [emptied(part, key) for part in value] if isinstance(value, list) else value


@pytest.mark.parametrize(
    ("kind", "name", "key"),
    [
        (StandInBinance, "", "assets"),
        (StandInBybit, "", "coin"),
        (StandInBybit, "/spot", "coin"),
        (StandInOkx, "", "details"),
        (StandInOkx, "/spot", "details"),
    ],
)
async def test_an_empty_list_within_a_balance_is_no_sale(autojump_clock, env, kind, name, key):
    env.others.append(exchange := kind(now))
    exchange.pooled, exchange.coins["ETH"] = not name, Decimal(50)
    leg = coins_at(env, kind.kind + name)
    await hedge(env, leg)
    async with env.running() as guard:
        await trio.sleep(5)
        exchange.alter = lambda _, body: emptied(body, key)
        await trio.sleep(35)
        assert env.size(SHORT) == -50
        assert guard.status_of(leg.account).protection.state != "protected"


@pytest.mark.parametrize("kind", [StandInBybit, StandInOkx])
async def test_a_loan_does_not_make_an_empty_list_of_positions_credible(autojump_clock, env, kind):
    exchange, leg = long_at(env, kind)
    exchange.pooled = exchange.portfolio = True
    await hedge(env, leg)

    def change(request, body):
        if request.path.endswith("wallet-balance"):
            body["result"]["list"][0]["coin"][0]["borrowAmount"] = "100"
        elif request.path.endswith("account/balance"):
            body["data"][0]["details"][0]["liab"] = "100"
        return emptied(emptied(body, "list"), "data") if is_positions(request) else body

    env.set_mark("ETH", 1_999)
    async with env.running():
        await trio.sleep(5)
        exchange.alter = change
        await trio.sleep(20)
    assert env.size(SHORT) == -50


async def test_coins_that_were_in_earn_before_do_not_hold_back_a_forced_fill(autojump_clock, env):
    exchange, leg = long_at(env, StandInBinance)
    exchange.wallet["LDETH"] = Decimal(100)
    await hedge(env, leg)
    async with env.running():
        await trio.sleep(5)
        exchange.deleverage("ETH", 20)
        await trio.sleep(8)
    assert env.size(SHORT) == -30


@pytest.mark.parametrize("kind", [StandInBybit, StandInOkx])
async def test_collateral_is_a_leg_only_where_it_was_declared(autojump_clock, env, kind):
    exchange, short = long_at(env, kind, 0, -50)
    exchange.pooled, exchange.coins["ETH"] = True, Decimal(50)
    declare(env, GroupLeg(short.account, short.venue, Decimal(50), spot=True), short)
    async with env.running() as guard:
        await trio.sleep(10)
        account = status_at(guard, kind.kind).planned.state.account
        equity = in_dollars(exchange, 95_000)
        assert (account.size_of("ETH"), account.equity, account.mismatch) == (0, equity, "")
        assert account.distance > 10
        exchange.close("ETH", 20)
        await trio.sleep(20)
    assert exchange.log == [("sell", "ETH", 20)]


@each_exchange
async def test_in_hedge_mode_the_net_position_is_the_leg(autojump_clock, env, kind):
    exchange, leg = long_at(env, kind, size=60, side="long")
    exchange.open("ETH", -10, side="short")
    await hedge(env, GroupLeg(leg.account, leg.venue, Decimal(50)))
    async with env.running() as guard:
        env.exchange.deleverage(SHORT, "ETH", 20)
        await trio.sleep(20)
        assert not status_at(guard, kind.kind).planned.state.account.mismatch
    assert [held.size for held in exchange.positions.values()] == [40, -10]


@pytest.mark.parametrize("kind", [StandInBinance, StandInOkx, None])
@pytest.mark.parametrize("returns", [True, False])
async def test_an_isolated_leg_gets_its_released_margin_back_or_is_reduced_once(
    autojump_clock, env, kind, returns
):
    if kind is None:
        exchange, long = long_at(env, StandInBinance)
        env.exchange.open(SHORT, "ETH", -50, margin=6_000)
        await env.approve(SHORT)
        account = env.guard(SHORT, "hyperliquid/ETH", limit=100)
        declare(env, long, GroupLeg(account.key, account.venue, Decimal(-50)))
        env.wire.lose = lambda _, body: (
            "request" * (not returns and "ntli" in body.get("action", ()))
        )
    else:
        exchange, long = long_at(env, kind, 0, name=ISOLATED[kind], margin=4_000)
        account = env.guard(SHORT, long.venue, limit=100)
        await hedge(env, long)
        refusal = 403, {}, None
        exchange.intercept = lambda request: (
            refusal if not returns and "margin" in request.path.lower() else None
        )
    async with env.running() as guard:
        await trio.sleep(5)
        env.set_mark("ETH", 2_020 if kind is None else 1_980)
        await trio.sleep(60)
        planned = guard.status_of(account.key).planned
    assert 24 < exchange.size("ETH") < 50
    assert matched(env, exchange)
    assert (planned.state.health_ppm >= planned.state.rule.unwind_below_ppm) == returns
    assert planned.usage.spent <= 100 * USD


@pytest.mark.parametrize(("headers", "most"), [({}, 6), ({"retry-after": "29"}, 2)])
async def test_requests_pause_at_the_rate_limit(autojump_clock, env, headers, most):
    exchange = await pair_at(env, StandInBinance)
    async with env.running() as guard:
        await trio.sleep(5)
        before, limited = exchange.requests, (429, headers, {"code": -1003, "msg": "Too many."})
        exchange.intercept = lambda _: limited
        await trio.sleep(30)
        assert exchange.requests - before < most
        assert "rate limit" in status_at(guard, "binance").protection.reason
        exchange.intercept = lambda _: None
        await trio.sleep(30)
        assert status_at(guard, "binance").protection.state == "protected"


async def test_the_wallets_rate_limit_does_not_delay_the_other_legs_order(autojump_clock, env):
    exchange = await pair_at(env, StandInBybit, 10_000)
    limited = trio.Event()

    def limit_wallet(request):
        if request.path.endswith("query-account-coins-balance"):
            limited.set()
            return 429, {"retry-after": "15"}, None
        return None

    async with env.running():
        await trio.sleep(5)
        exchange.intercept = limit_wallet
        await limited.wait()
        await trio.sleep(1)
        env.set_mark("ETH", 1_840)
        await trio.sleep(22)
        assert exchange.size("ETH") < 40
        assert matched(env, exchange)


@each_exchange
async def test_a_refused_top_up_is_not_charged_and_is_soon_repeated(autojump_clock, env, kind):
    exchange, leg = long_at(env, kind, 6_000)
    exchange.wallet["USDT"], replies = Decimal(20_000), [(429, {}, None)]
    await hedge(env, leg)
    exchange.intercept = lambda request: (
        replies.pop() if replies and request.path.endswith("transfer") else None
    )
    async with env.running() as guard:
        await trio.sleep(5)
        env.set_mark("ETH", 1_985)
        await trio.sleep(18)
        ((_, _, amount),) = exchange.log
        assert status_at(guard, kind.kind).planned.usage.spent == pytest.approx(
            amount * USD, abs=USD
        )


@each_exchange
async def test_the_exchanges_clock_is_adopted(autojump_clock, env, kind):
    exchange, _ = long_at(env, kind)
    exchange.clock = lambda: now() - 45
    async with env.running() as guard:
        await trio.sleep(10)
        assert status_at(guard, kind.kind).planned.state.account.size_of("ETH") == 50


@pytest.mark.parametrize(("kind", "mode"), [(StandInBybit, "ISOLATED_MARGIN"), (StandInOkx, "7")])
async def test_an_unknown_mode_is_refused_by_name(autojump_clock, env, kind, mode):
    exchange, _ = long_at(env, kind)
    exchange.mode = mode
    async with env.running() as guard:
        await trio.sleep(2)
        assert f"{mode} is not supported" in status_at(guard, kind.kind).error


async def test_shadow_mode_sends_not_even_a_test_order(autojump_clock, env):
    exchange = await pair_at(env, StandInBinance, 3_000)
    methods = set()
    exchange.intercept = lambda request: methods.add(request.method)
    async with env.running(Mode.SHADOW) as guard:
        await trio.sleep(10)
    assert (methods, bool(guard.journal.rescues)) == ({"GET"}, True)


async def prepared(env, venue, source, method, dollars):
    (account,) = env.store.guarded_accounts()
    await venue.read([account], (), urgent=False)
    draft = Rescue(b"\xab" * 32, account.key, method, dollars * USD, 0, "", int(now()), 3)
    (rescue,) = await venue.prepare([draft.changed(source=source)])
    return rescue


async def progress_of(env, venue, rescue):
    reading = await venue.read(env.store.guarded_accounts(), [rescue], urgent=False)
    return reading.progress[rescue.id]


@each_exchange
async def test_an_order_is_looked_up_after_a_restart_and_never_repeated(autojump_clock, env, kind):
    exchange, _ = long_at(env, kind, size=10**7, coin="1000PEPE")
    venue = env.exchange_venue(exchange)
    rescue = await prepared(env, venue, "reduce PEPE", RescueMethod.UNWIND, 20_000)
    for process in (venue, venue, restarted := env.exchange_venue(exchange)):
        await process.execute(rescue)
    progress = await progress_of(env, restarted, rescue)
    assert (progress.phase, progress.rescue.amount) == (Phase.DONE, 20_000 * USD)
    assert exchange.log == [("sell", "1000PEPE", 2 * 10**6)]


@pytest.mark.parametrize(
    ("source", "method"),
    [("transfer USDT", RescueMethod.REPAY), ("reduce ETH", RescueMethod.UNWIND)],
)
async def test_an_unconfirmed_action_expires_with_an_unknown_outcome(
    autojump_clock, env, source, method
):
    exchange, _ = long_at(env, StandInBinance)
    rescue = await prepared(env, env.exchange_venue(exchange), source, method, 1_000)
    venue = env.exchange_venue(exchange)
    assert (await progress_of(env, venue, rescue)).phase is Phase.SENDING
    await trio.sleep(12)
    progress = await progress_of(env, venue, rescue)
    assert (progress.phase, progress.rescue.missing) == (Phase.FAILED, True)


@each_exchange
@pytest.mark.parametrize("allowed", [True, False])
async def test_profit_goes_to_the_listed_address_and_counts_once_it_left(
    autojump_clock, env, kind, allowed
):
    exchange, _ = long_at(env, kind)
    exchange.coins["USDC"] = Decimal(500)
    exchange.rights |= {"withdraw"} if allowed else set()
    venue = env.exchange_venue(
        exchange, move_profit={"daily_limit": 500, "destinations": {"x": SHORT}}
    )
    rescue = await prepared(env, venue, f"profit {kind.kind} x", RescueMethod.TRANSFER, 400)
    await venue.execute(rescue)
    progress = await progress_of(env, venue, rescue)
    assert (progress.phase, progress.rescue.missing) == (
        (Phase.IN_TRANSIT, False) if allowed else (Phase.FAILED, True)
    )
    transfer, *withdrawals = exchange.log
    assert (transfer, len(withdrawals)) == (("transfer", "USDC", -400), allowed)
    assert all("ARBI" in to.upper() and SHORT in to for _, to, _ in withdrawals)


@pytest.mark.parametrize(
    ("position", "cause"),
    [({}, "it takes USDT"), ({"name": "/ETHUSDT", "margin": 10_000}, "an isolated position")],
)
async def test_a_leg_that_cannot_use_deposited_usdc_says_so(autojump_clock, env, position, cause):
    _, leg = long_at(env, StandInBinance, **position)
    async with env.running() as guard:
        await trio.sleep(5)
        assert cause in guard.hedging.reading(leg.account).profit_obstacle


async def test_a_group_is_closed_in_slices_across_kills_with_a_bounded_delta(autojump_clock, env):
    (binance, first) = long_at(env, StandInBinance)
    (okx, second) = long_at(env, StandInOkx, size=10)
    env.margin.set_slice(await hedge(env, first, second), 15_000 * USD)
    largest = 0
    for _ in range(20):
        async with env.running():
            for _ in range(53):
                await trio.sleep(0.2)
                net = env.size(SHORT) + binance.size("ETH") + okx.size("ETH")
                largest = max(largest, abs(net) * 2_000)
        if not env.margin.groups():
            break
    assert 0 < largest <= 15_000
    assert (env.size(SHORT), binance.positions, okx.positions) == (0, {}, {})
    assert (env.margin.groups(), env.margin.slices()) == ([], {})


@each_exchange
async def test_a_carry_that_stays_negative_raises_an_alert(autojump_clock, env, kind, monkeypatch):
    monkeypatch.setattr("keeper.guard.margin.carry.SAMPLE_S", 10)
    monkeypatch.setattr("keeper.guard.margin.carry.CHECK_S", 10)
    exchange, leg = long_at(env, kind)
    exchange.listings["ETH"].funding = Decimal("0.0002")
    exchange.positions["ETH", ""].funding = Decimal(-40)
    env.margin.update_groups([structs.replace(await hedge(env, leg), carry_alert_s=20)])
    async with env.running() as guard:
        await trio.sleep(15)
        section = portfolio_section(guard)
        assert [row["rate"] for row in section["funding"]] == ["-21.9%", "+11.0%"]
        assert section["funding"][0]["accrued"].startswith("-$40")
        assert [yearly for _, yearly in section["carry"][0]["line"]] == [-10_950 * USD]
        assert not alerts_of(carry_conditions(guard))
        await trio.sleep(22)
        assert [alert.kind for alert in alerts_of(carry_conditions(guard))] == ["carry"]
        exchange.listings["ETH"].funding = Decimal(0)
        await trio.sleep(11)
        assert not alerts_of(carry_conditions(guard))


async def test_closing_waits_while_a_leg_cannot_follow(autojump_clock, env):
    exchange, leg = long_at(env, StandInBybit)
    exchange.listings["ETH"].halted = True
    env.margin.set_slice(await hedge(env, leg), 15_000 * USD)
    async with env.running() as guard:
        await trio.sleep(20)
        assert "in the state Closed" in guard.hedging.statuses[0].cannot_reduce_reason
    assert not env.exchange.executed


@pytest.mark.parametrize(
    ("kind", "name", "old", "new"),
    [
        (StandInBinance, "/USDC:cross", "ETHUSDT", "ETHUSDC"),
        (StandInOkx, "", "ETH-USDT-SWAP", "ETH-USD_UM-SWAP"),
    ],
)
async def test_a_pair_of_format_version_3_still_finds_its_legs(
    autojump_clock, env, kind, name, old, new
):
    exchange, leg = long_at(env, kind, name=name)
    exchange.pooled = True
    rename_in_answers(exchange, old, new)
    legs = [
        {"account": leg.account, "venue": leg.venue, "size": leg.size}
        for leg in (await hedge(env, leg)).legs
    ]
    record = {
        "id": b"g", "underlying": "ETH", "legs": legs, "band": 500 * USD, "max_reduce_ppm": 10**6,
        "matched_ppm": 10**6, "peak_ppm": 10**6, "reduced_ppm": 0,
    }  # fmt: skip
    with env.store.database.durable() as rows:
        rows.execute("UPDATE guard_pair SET body = ?", (msgspec.msgpack.encode(record),))
    async with env.running() as guard:
        await trio.sleep(15)
        assert not env.exchange.executed
        assert status_at(guard, kind.kind).planned.state.account.size_of("ETH") == 50
    assert [group.one_sided for group in env.margin.groups()] == [True]


@pytest.mark.parametrize("kind", [StandInBybit, StandInOkx, None])
async def test_coins_that_become_collateral_still_hedge_their_short(autojump_clock, env, kind):
    if kind is None:
        trader = env.exchange.traders[SHORT]
        trader.mode, trader.ether = "unifiedAccount", Decimal(50)
    else:
        exchange = kind(now)
        exchange.coins["ETH"], exchange.pooled = Decimal(50), False
        env.others.append(exchange)
    leg = coins_at(env, f"{kind.kind if kind else 'hyperliquid'}/spot")
    await hedge(env, leg)
    if kind is None:
        trader.mode = "portfolioMargin"
    else:
        exchange.pooled = True
    async with env.running() as guard:
        await trio.sleep(20)
        assert not env.exchange.executed
        assert OFFSET in guard.status_of(leg.account).protection.reason


@pytest.mark.parametrize("held", ["collateral", "dex", "binance"])
async def test_a_leg_that_vanishes_with_a_change_of_mode_causes_no_order(autojump_clock, env, held):
    trader, exchange = env.exchange.traders[SHORT], StandInBinance(now)
    account = env.guard(SHORT, "binance" if held == "binance" else "hyperliquid")
    leg = GroupLeg(account.key, account.venue, Decimal(50), spot=True)
    if held == "binance":
        exchange.portfolio = exchange.pooled = True
        exchange.coins["ETH"] = Decimal(50)
        env.others.append(exchange)
    elif held == "dex":
        trader.mode = "unifiedAccount"
        env.exchange.open(SHORT, "xyz:TSLA", 250)
        leg = GroupLeg(account.key, account.venue, Decimal(250), "xyz:TSLA", Decimal("0.2"))
    else:
        trader.mode, trader.ether = "portfolioMargin", Decimal(50)
    await hedge(env, leg, one_sided=False)
    async with env.running():
        await trio.sleep(5)
    exchange.portfolio = exchange.pooled = False
    exchange.wallet["ETH"] = exchange.coins.pop("ETH", Decimal(0))
    trader.mode, trader.cash[""] = "disabled", Decimal(10_000)
    await trio.sleep(300)
    async with env.running() as guard:
        await trio.sleep(15)
        assert "uneven" in alerts(guard)
        assert OFFSET in guard.status_of(account.key).protection.reason
        env.set_mark("ETH", 2_130)
        await trio.sleep(10)
    assert not env.sent("order")


@pytest.mark.parametrize("one_sided", [False, True])
async def test_a_leg_that_waits_for_the_other_venue_raises_a_critical_alert(
    autojump_clock, env, one_sided
):
    exchange = await pair_at(env, StandInBinance, margin=10_000, one_sided=one_sided)

    def notices():
        raised = AccountConditions().step(0, guard.statuses(), "", live=True)
        return [alert for alert in alerts_of(raised) if "`--one-sided`" in alert.cause]

    async with env.running() as guard:
        await trio.sleep(5)
        exchange.intercept = lambda _: (503, {}, None)
        await trio.sleep(20)
        assert not notices()
        env.set_mark("ETH", 2_140)
        await trio.sleep(15)
        assert bool(env.exchange.executed) == ("delta" in alerts(guard)) == one_sided
        assert len(notices()) == (not one_sided)
        for alert in notices():
            assert (alert.kind, alert.definition.urgency) == ("overdue", Urgency.ACT)
            assert "near liquidation, and its reduction waits" in alert.cause
            assert "binance could not follow" in alert.cause
        exchange.intercept = lambda _: None
        await trio.sleep(30)
        assert not notices()
    assert matched(env, exchange)
    assert env.size(SHORT) > -45


@pytest.mark.parametrize("size", [50, -50])
async def test_a_limit_at_bybit_stays_short_of_the_liquidation_price(autojump_clock, env, size):
    exchange, _ = long_at(env, StandInBybit, 2_900, size)
    exchange.band = Decimal("0.1")
    venue = env.exchange_venue(exchange)
    await venue.execute(await prepared(env, venue, "reduce ETH", RescueMethod.UNWIND, 20_000))
    assert (exchange.refusals, abs(exchange.size("ETH"))) == ([], 40)


@pytest.mark.parametrize(
    ("code", "status", "missing"),
    [(0, "FAILED", False), (0, "PENDING", True), (0, "STATUS_UNKNOWN", True), (131201, "", True)],
)
async def test_a_transfer_at_bybit_is_done_only_if_its_status_says_so(
    autojump_clock, env, code, status, missing
):
    exchange, _ = long_at(env, StandInBybit)
    reply = 200, {}, {"retCode": code, "result": {"transferId": "1", "status": status}}
    exchange.intercept = lambda request: reply if request.method == "POST" else None
    venue = env.exchange_venue(exchange)
    rescue = await prepared(env, venue, "transfer USDT", RescueMethod.REPAY, 1_000)
    with suppress(RemoteFault):
        await venue.execute(rescue)
    await trio.sleep(12)
    progress = await progress_of(env, venue, rescue)
    assert (progress.phase, progress.rescue.missing) == (Phase.FAILED, missing)


async def test_an_outage_of_binances_spot_api_does_not_stop_top_ups(autojump_clock, env):
    exchange, _ = long_at(env, StandInBinance, 6_000)
    exchange.wallet["USDT"], exchange.wallet["ETH"] = Decimal(20_000), Decimal(1)
    spot = env.guard(SHORT, "binance/spot")
    async with env.running() as guard:
        await trio.sleep(5)
        exchange.intercept = lambda request: (
            (503, {}, None) if request.path.endswith("ticker/price") else None
        )
        env.set_mark("ETH", 1_975)
        await trio.sleep(20)
        assert "503" in guard.status_of(spot.key).error
    assert [entry[0] for entry in exchange.log] == ["transfer"]


@pytest.mark.parametrize(("cash", "state"), [(4_000, "degraded"), (20_000, "protected")])
async def test_a_danger_that_the_venues_price_denies_is_reported(autojump_clock, env, cash, state):
    exchange, _ = long_at(env, StandInBinance, cash)
    exchange.wallet["USDT"], exchange.liquidation_price = Decimal(20_000), lambda _: Decimal(0)
    async with env.running() as guard:
        await trio.sleep(10)
        assert status_at(guard, "binance").protection.state == state
        assert bool(alerts(guard)) == (state == "degraded")
    assert not exchange.log


@pytest.mark.parametrize("closed", [50, 20])
async def test_a_usdc_position_still_hedges_after_multi_assets_mode_ends(
    autojump_clock, env, closed
):
    exchange, leg = long_at(env, StandInBinance)
    exchange.pooled = False
    rename_in_answers(exchange, "USDT", "USDC")
    await hedge(env, leg)
    async with env.running() as guard:
        await trio.sleep(20)
        assert not env.exchange.executed
        protection = status_at(guard, "binance").protection
        assert protection.state == "degraded"
        assert OFFSET in protection.reason
        exchange.close("ETH", closed)
        await trio.sleep(20)
    assert env.size(SHORT) == closed - 50


@pytest.mark.parametrize("fee", ["0.0005", "0.0001"])
async def test_okxs_liquidation_fee_is_margin_and_a_lower_one_is_no_mismatch(
    autojump_clock, env, fee
):
    exchange, _ = long_at(env, StandInOkx, 200_000, -50)
    exchange.liquidation_fee = Decimal(fee)
    async with env.running() as guard:
        await trio.sleep(2)
        account = status_at(guard, "okx").planned.state.account
    assert (account.maintenance, account.mismatch) == (450, "")


@pytest.mark.parametrize(
    "fields",
    [
        {"eq": "54000", "stgyEq": "50000"},
        {"eq": "54000", "smtSyncEq": "50000", "cashBal": "4000"},
        {"eq": "54000", "spotCopyTradingEq": "50000", "cashBal": "4000"},
        {"eq": "4000", "smtSyncEq": "50000", "cashBal": "4000"},
        {"eq": "54900", "smtSyncEq": "50000", "cashBal": "4000"}
        | {"isoEq": "900", "upl": "-100", "isoUpl": "-100", "ordFrozen": "1"},
    ],
)
async def test_the_funds_of_okxs_bots_and_copy_trading_are_no_margin(autojump_clock, env, fields):
    exchange, _ = long_at(env, StandInOkx, 4_000)
    exchange.pooled, exchange.liquidation_price = False, lambda _: None
    change_totals(exchange, lambda totals: totals["details"][0].update(fields))
    async with env.running() as guard:
        await trio.sleep(2)
        status = status_at(guard, "okx")
    assert status.planned.state.account.equity == 4_000
    assert status.protection.endangered


@pytest.mark.parametrize(("field", "own"), [("stgyEq", 0), ("stgyEq", 5), ("spotCopyTradingEq", 5)])
async def test_the_coins_of_okxs_bots_and_copy_trading_are_no_collateral(
    autojump_clock, env, field, own
):
    exchange, _ = long_at(env, StandInOkx, 3_000 - own * 500, size=-100)
    exchange.pooled, exchange.coins["ETH"] = True, Decimal(own)
    row = {"eq": "100", "cashBal": str(own), field: str(100 - own)}
    row |= {"eqUsd": "200000", "disEq": "190000"}
    change_totals(exchange, lambda totals: totals["details"][1].update(row))
    async with env.running() as guard:
        await trio.sleep(2)
        status = status_at(guard, "okx")
    account = status.planned.state.account
    assert account.distance < Decimal("0.05")
    assert status.protection.endangered
    assert [holding.size for holding in account.holdings] == [-100, 100]


async def test_bybits_equity_is_in_dollars_while_usdt_is_below_its_peg(autojump_clock, env):
    exchange, _ = long_at(env, StandInBybit, 60_000)
    exchange.set_mark("ETH", 1_000)

    def depeg(totals):
        totals |= {"totalMarginBalance": "9500", "totalPerpUPL": "-47500"}
        totals["coin"][0]["usdValue"] = "9500"

    change_totals(exchange, depeg)
    async with env.running() as guard:
        await trio.sleep(2)
        assert status_at(guard, "bybit").planned.state.account.equity == 9_500


async def test_a_leg_is_not_reduced_again_until_a_refused_follower_has_filled(autojump_clock, env):
    exchange = await pair_at(env, StandInOkx, margin=10_000)
    refusal = 200, {}, {"code": "1", "msg": "", "data": [{"sCode": "51008", "sMsg": "refused"}]}
    exchange.intercept = lambda request: refusal if is_order(request) else None
    async with env.running() as guard:
        await trio.sleep(5)
        env.set_mark("ETH", 2_060)
        await trio.sleep(15)
        assert (short := env.size(SHORT)) > -50
        env.set_mark("ETH", 2_140)
        await trio.sleep(90)
        assert env.size(SHORT) == short
        assert "its reduction waits" in status_at(guard, "hyperliquid").protection.reason
        exchange.intercept = lambda _: None
        await trio.sleep(40)
    assert env.size(SHORT) > short
    assert matched(env, exchange)


@pytest.mark.parametrize("reserve", [0, 10_000])
async def test_a_leg_is_reduced_as_soon_as_its_partner_can_follow_unless_it_is_safe_by_then(
    autojump_clock, env, reserve
):
    exchange = await pair_at(env, StandInBinance, margin=4_500)
    exchange.intercept = lambda _: (503, {}, None)
    async with env.running() as guard:
        await trio.sleep(9)
        env.exchange.deposit(SHORT, reserve)
        await trio.sleep(4)
        assert not env.exchange.executed
        exchange.intercept = lambda _: None
        while guard.hedging.statuses[0].cannot_reduce_reason:  # noqa: ASYNC110 mock clock
            await trio.sleep(0.1)
        await trio.sleep(1.5)
        assert bool(env.exchange.executed) == (not reserve)
        await trio.sleep(4.5)
        assert matched(env, exchange)


@each_exchange
@pytest.mark.parametrize("portfolio", [False, True])
async def test_a_loss_that_is_realised_between_two_requests_is_counted_once(
    autojump_clock, env, kind, portfolio
):
    exchange, leg = long_at(env, kind, 30_000)
    exchange.pooled, exchange.portfolio = exchange.pooled or portfolio, portfolio
    env.set_mark("ETH", 1_600)
    await hedge(env, leg)

    def close_half(request):
        if request.path.lower().endswith(("3/account", "um/account", "balance")):
            exchange.close("ETH", exchange.size("ETH") - 25)

    async with env.running() as guard:
        await trio.sleep(4)
        exchange.intercept = close_half
        await trio.sleep(6)
        assert status_at(guard, kind.kind).planned.state.account.size_of("ETH") == 25
    assert (exchange.size("ETH"), exchange.log) == (25, [])


@each_exchange
async def test_repeated_answers_cause_no_order_and_the_pair_is_not_shown_as_matched(
    autojump_clock, env, kind
):
    exchange = await pair_at(env, kind, 2_500)
    handle, first, replays = exchange.handle, {}, []

    def cached(method, target, *rest):
        key, answer = (target.partition("?")[0], "USDC" in target), handle(method, target, *rest)
        return first[key] if first.setdefault(key, answer) and replays else answer

    exchange.handle = cached
    async with env.running() as guard:
        await trio.sleep(15)
        size = exchange.size("ETH")
        assert size < 50
        replays.append(True)
        await trio.sleep(20)
        assert "s old" in status_at(guard, kind.kind).error
        assert portfolio_section(guard)["pairs"][0]["standing"] == "degraded"
        replays.clear()
        await trio.sleep(5)
        assert not status_at(guard, kind.kind).error
    assert exchange.size("ETH") == size


async def test_a_restart_while_binances_wallet_apis_hang_still_reduces_at_the_usual_pace(
    autojump_clock, env, monkeypatch
):
    exchange = await pair_at(env, StandInBinance, 5_000)
    async with env.running():
        await trio.sleep(2)
    send, asked = guard_pairs.wire_to(exchange), []

    async def hanging(request):
        if "/fapi/" not in request.target:
            await trio.sleep(6)
            raise RemoteFault("binance", Reason.ENDPOINT_DOWN, "no answer")
        asked.extend([now()] * ("positionRisk" in request.target))
        return await send(request)

    monkeypatch.setattr(guard_pairs, "wire_to", lambda _: hanging)
    env.set_mark("ETH", 1_950)
    async with env.running():
        await trio.sleep(55)
    assert exchange.size("ETH") < 50
    assert max(later - at for at, later in pairwise(asked[1:])) < 3.5


@pytest.mark.parametrize(("local_error_s", "steps_s"), [(0, (0, -30)), (20, (0, 3_600, 0))])
async def test_dates_that_advance_from_an_earlier_time_are_accepted(
    autojump_clock, env, local_error_s, steps_s
):
    exchange, _ = long_at(env, StandInBinance)
    exchange.clock = lambda: now() - local_error_s
    handle, step_s = exchange.handle, 0

    def dated(*request):
        status, _, answer = handle(*request)
        return status, {"date": formatdate(exchange.clock() + step_s, usegmt=True)}, answer

    exchange.handle = dated
    async with env.running() as guard:
        for next_step_s in steps_s:
            step_s = next_step_s
            await trio.sleep(4)
        for _ in range(30):
            await trio.sleep(1)
            assert not status_at(guard, "binance").error


async def test_an_accepted_order_is_not_repeated_while_its_status_and_the_positions_lag(
    autojump_clock, env
):
    exchange = await pair_at(env, StandInBinance)
    freeze_positions(exchange)

    def lag(request):
        if request.method == "GET" and request.path.endswith("/order"):
            return 400, {}, {"code": -2013, "msg": "Order does not exist."}
        return None

    exchange.intercept = lag
    async with env.running():
        env.exchange.deleverage(SHORT, "ETH", 10)
        await trio.sleep(70)
    assert exchange.size("ETH") == 40


@pytest.mark.parametrize("failing_path", ["", "/order"], ids=["exchange", "look-up"])
async def test_an_order_found_unfilled_after_an_outage_is_repeated_at_once(
    autojump_clock, env, failing_path
):
    exchange = await pair_at(env, StandInBinance)
    accepted_at = []

    def outage(request):
        if is_order(request) and not accepted_at:
            accepted_at.append(trio.current_time())
            return 200, {}, {"orderId": 1, "status": "NEW"}
        if accepted_at and trio.current_time() < accepted_at[0] + 15:
            return (503, {}, {}) if request.path.endswith(failing_path) else None
        if (
            request.method == "GET"
            and request.path.endswith("/order")
            and exchange.size("ETH") == 50
        ):
            return 200, {}, {"status": "EXPIRED", "executedQty": "0"}
        return None

    exchange.intercept, events = outage, EventLog(Store(":memory:"))
    async with env.running() as guard:
        dashboard = GuardDashboard(guard, events)
        env.exchange.deleverage(SHORT, "ETH", 10)
        for second in range(50):
            await trio.sleep(1)
            dashboard.poll(second)
    assert accepted_at
    texts = [event["text"] for event in events.newest(9)]
    endings = ("is not confirmed", "failed", "position closed")
    counts = [sum(text.endswith(end) for text in texts) for end in endings]
    assert counts == [bool(failing_path), 1, 1]
    assert exchange.size("ETH") == 40
    assert sorted(order.state.name for order in env.store.rescues()) == ["DONE", "FAILED"]


async def test_released_margin_is_added_back_after_a_lost_answer_and_an_outage(autojump_clock, env):
    exchange = await isolated_pair(env, StandInBinance, limit=100)
    handle, ordered_at, paths = exchange.handle, [], []

    def outage(method, target, *request):
        if ordered_at and trio.current_time() < ordered_at[0] + 15:
            return 503, {}, {}
        answer, path = handle(method, target, *request), target.partition("?")[0]
        paths.extend([path] * (method == "POST" and not path.endswith("/test")))
        if exchange.size("ETH") < 50 and not ordered_at:
            ordered_at.append(trio.current_time())
            return 503, {}, {}
        return answer

    exchange.handle = outage
    async with env.running():
        await trio.sleep(5)
        env.set_mark("ETH", 1_980)
        await trio.sleep(40)
    assert paths.count("/fapi/v1/order") == 1
    assert paths[-1] == "/fapi/v1/positionMargin"


def delay_readings(exchange, seconds):
    """Let positions and balances show each action only after some time."""
    handle, history = exchange.handle, []

    def delayed(method, *request):
        current = exchange.cash, exchange.positions
        if method == "POST":
            history.append((now(), deepcopy(current)))
            return handle(method, *request)
        shown = next((state for at, state in history if at > now() - seconds), current)
        exchange.cash, exchange.positions = shown
        answer = handle(method, *request)
        exchange.cash, exchange.positions = current
        return answer

    exchange.handle = delayed


async def two_groups(env, delay_s):
    """Hedge ETH and HYPE in one account at Binance, whose readings are late."""
    exchange, leg = long_at(env, StandInBinance, 6_000)
    group = await hedge(env, leg, margin=100_000)
    exchange.open("HYPE", 1_000)
    env.exchange.open(SHORT, "HYPE", -1_000)
    legs = tuple(structs.replace(leg, size=leg.size * 20) for leg in group.legs)
    env.margin.replace_groups([HedgeGroup(b"h", "HYPE", legs, 500 * USD)], ())
    delay_readings(exchange, delay_s)
    return exchange


async def test_a_reading_that_lacks_a_fill_reduces_another_group_only_to_match_it(
    autojump_clock, env
):
    exchange = await two_groups(env, delay_s=25)
    async with env.running():
        await trio.sleep(5)
        env.set_mark("ETH", 1_980)
        await trio.sleep(8)
        env.exchange.deleverage(SHORT, "HYPE", 100)
        await trio.sleep(15)
        assert exchange.size("HYPE") == 900
        await trio.sleep(30)
    assert [coin for _, coin, _ in exchange.log] == ["ETH", "HYPE"]
    assert matched(env, exchange)


@pytest.mark.parametrize("kind", ISOLATED)
async def test_an_isolated_leg_is_reduced_again_only_after_its_returned_margin_shows(
    autojump_clock, env, kind
):
    exchange = await isolated_pair(env, kind, limit=0)
    delay_readings(exchange, 0.5)
    async with env.running():
        await trio.sleep(5)
        for mark in (1_980, 1_965):
            exchange.log.clear()
            env.set_mark("ETH", mark)
            await trio.sleep(20)
            assert [action for action, *_ in exchange.log] == ["sell", "margin"]


async def test_margin_that_is_returned_after_a_long_outage_is_awaited_too(autojump_clock, env):
    exchange = await isolated_pair(env, StandInBinance, limit=0)
    delay_readings(exchange, 0.5)
    handle, ends_at = exchange.handle, trio.current_time() + 150

    def outage(*request):
        is_down = exchange.size("ETH") < 50 and trio.current_time() < ends_at
        return (503, {}, {}) if is_down else handle(*request)

    exchange.handle = outage
    async with env.running():
        await trio.sleep(5)
        env.set_mark("ETH", 1_980)
        await trio.sleep(175)
    assert [action for action, *_ in exchange.log] == ["sell", "margin"]


async def test_a_leg_whose_margin_was_mostly_not_free_is_reduced_again_once_its_distance_halves(
    autojump_clock, env
):
    exchange = await isolated_pair(env, StandInBinance, limit=0)
    handle = exchange.handle

    def withdraw_released_margin(*request):
        answer = handle(*request)
        if len(exchange.log) == 1:
            exchange.cash = min(exchange.cash, Decimal(10))
        return answer

    exchange.handle = withdraw_released_margin
    async with env.running() as guard:
        await trio.sleep(5)
        env.set_mark("ETH", 1_980)
        await trio.sleep(30)
        assert [action for action, *_ in exchange.log] == ["sell", "margin"]
        assert status_at(guard, "binance").protection.is_failing
        env.set_mark("ETH", 1_945)
        await trio.sleep(10)
        assert [action for action, *_ in exchange.log][:3] == ["sell", "margin", "sell"]


async def test_another_group_is_reduced_if_the_distance_halves_while_a_fill_does_not_show(
    autojump_clock, env
):
    exchange = await two_groups(env, delay_s=80)
    async with env.running():
        await trio.sleep(5)
        env.set_mark("ETH", 1_980)
        await trio.sleep(8)
        env.set_mark("ETH", 1_920)
        await trio.sleep(15)
    assert [coin for _, coin, _ in exchange.log] == ["ETH", "HYPE"]


@pytest.mark.parametrize(
    ("usdt_price", "cash", "has_limits"),
    [("0.99", 0, True), ("1.005", 0, True), ("0.99", 99, False)],
)
async def test_a_sale_at_bybit_is_priced_in_usdt(autojump_clock, env, usdt_price, cash, has_limits):
    exchange, leg = long_at(env, StandInBybit, cash)
    exchange.positions.clear()
    exchange.coins["ETH"], exchange.usdt_price = Decimal(50), Decimal(usdt_price)
    if not has_limits:
        exchange.intercept = lambda request: (503, {}, None) if "limit" in request.path else None
    await hedge(env, structs.replace(leg, spot=True))
    env.exchange.deleverage(SHORT, "ETH", 10)
    async with env.running():
        await trio.sleep(12)
    assert (exchange.coins["ETH"], exchange.refusals) == (40, [])


@each_exchange
@pytest.mark.parametrize("skew_s", [-20, -2, 6])
async def test_a_small_clock_skew_neither_stops_an_order_nor_prolongs_it(
    autojump_clock, env, kind, skew_s
):
    exchange = await pair_at(env, kind, margin=10_000)
    exchange.clock = env.exchange._clock = lambda: now() + skew_s
    valid_s = []
    exchange.intercept = lambda request: valid_s.append(
        int(request.headers.get("exptime", 0)) / 1000 - exchange.clock()
    )
    env.set_mark("ETH", 2_110)
    async with env.running():
        await trio.sleep(8)
    assert exchange.size("ETH") < 50
    assert matched(env, exchange)
    assert max(valid_s) < 7


@pytest.mark.parametrize("takes_orders", [False, True])
async def test_an_untested_follower_must_fill_one_slice_before_more_is_reduced(
    autojump_clock, env, takes_orders
):
    exchange = await pair_at(env, StandInOkx, margin=10_000)

    def fail(request):
        fails = request.method == "POST" and not (takes_orders and is_order(request))
        return (503, {}, None) if fails else None

    exchange.intercept = fail
    async with env.running():
        await trio.sleep(5)
        env.set_mark("ETH", 2_100)
        if not takes_orders:
            await trio.sleep(30)
            assert env.size(SHORT) == Decimal("-47.5")
            takes_orders = True
            await trio.sleep(20)
        await trio.sleep(10)
    assert exchange.size("ETH") < 30
    assert matched(env, exchange)


async def test_a_market_that_bybits_pre_check_bars_holds_back_the_other_side(autojump_clock, env):
    exchange = await pair_at(env, StandInBybit, margin=10_000)
    refusal = 200, {}, {"retCode": 10029, "retMsg": "The symbol is not on the list."}
    exchange.intercept = lambda request: refusal if request.method == "POST" else None
    env.set_mark("ETH", 2_110)
    async with env.running() as guard:
        await trio.sleep(7)
        assert "10029" in status_at(guard, "hyperliquid").protection.reason
    assert env.size(SHORT) == -50


async def within(seconds, condition):
    with trio.fail_after(seconds):
        while not condition():  # noqa: ASYNC110 the stand-ins raise no events
            await trio.sleep(0.5)


async def long_in_mode(env, kind, mode, spot):
    """Guard 50 ETH, and return the leg and a function for its size. No `kind` is Hyperliquid."""
    if kind is None:
        owner = SHORT if spot and mode != "portfolioMargin" else guard_pairs.LONG
        trader = env.exchange.traders[owner]
        trader.mode, trader.ether = mode, Decimal(50 * spot)
        if not spot:
            env.exchange.deposit(owner, 50_000)
            env.exchange.open(owner, "ETH", 50)
        await env.approve(owner)
        account = env.guard(owner, "hyperliquid" + "/spot" * (owner == SHORT))
        leg = GroupLeg(account.key, account.venue, Decimal(50), spot=spot)
        return leg, lambda: trader.ether if spot else env.size(owner)
    pooled, in_wallet = mode in ("pooled", "portfolio"), kind is StandInBinance
    if mode == "isolated":
        exchange, leg = long_at(env, kind, 80_000, name=ISOLATED[kind], margin=40_000)
    else:
        exchange, leg = long_at(env, kind, name="/spot" * (spot and (in_wallet or not pooled)))
    exchange.pooled, exchange.portfolio = pooled, mode == "portfolio"
    exchange.coins["ETH"] = Decimal(pooled)
    if not spot:
        return leg, lambda: exchange.size("ETH")
    balances = exchange.wallet if in_wallet else exchange.coins
    balances["ETH"] = Decimal(50)
    return structs.replace(leg, spot=True), lambda: balances["ETH"]


@pytest.mark.parametrize(
    "latency_s", [*(pytest.param(s, marks=pytest.mark.long) for s in (1, 2.5)), 5]
)
@pytest.mark.parametrize(
    ("kind", "mode", "spot"),
    [
        *product(KINDS, ("single", "pooled", "portfolio"), (False, True)),
        *product((StandInBinance, StandInOkx), ["isolated"], [False]),
        *product([None], ("disabled", "unifiedAccount", "portfolioMargin"), (False, True)),
    ],
)
async def test_slow_venues_reduce_and_match(
    autojump_clock, env, monkeypatch, kind, mode, spot, latency_s
):
    for wires in (guard_pairs, hyperliquid):
        monkeypatch.setattr(wires, "LATENCY_S", latency_s)
    leg, size = await long_in_mode(env, kind, mode, spot)
    await hedge(env, leg, margin=5_800)
    async with env.running() as guard:
        await trio.sleep(55)  # the mode and the wallet become due during the reduction
        assert not any(status.error for status in guard.statuses())
        env.set_mark("ETH", 2_036)
        await within(3 + 3 * latency_s, lambda: env.size(SHORT) != -50)
        await within(5 + 7 * latency_s, lambda: abs(size() + env.size(SHORT)) < 0.25)
        await within(5 + 12 * latency_s, lambda: not guard.journal.open())
        assert {rescue.state.value for rescue in guard.journal.rescues.values()} == {"done"}
    assert abs(size() + env.size(SHORT)) < 0.25 < size() < 30
    assert not {rule for each in env.others for rule in each.refusals} & {"timestamp", "deadline"}


@pytest.mark.parametrize(("symbol", "namesakes"), [("", "0.001"), ("UETH", "100")])
async def test_a_namesake_token_neither_prices_a_leg_nor_counts(
    autojump_clock, env, symbol, namesakes
):
    leg, size = await long_in_mode(env, None, "disabled", True)
    await hedge(env, leg.with_baseline(symbol=symbol))
    handle = env.exchange.handle

    def with_namesake(path, body):
        status, answer = deepcopy(handle(path, body))
        if body.get("type") == "spotClearinghouseState":
            row = {"coin": "ETH", "token": 26, "total": namesakes, "hold": "0"}
            answer["balances"].insert(0, row)
        elif body.get("type") == "spotMeta":
            answer["tokens"].append({"index": 26, "szDecimals": 0, "name": "ETH"})
            answer["universe"].append({"name": "@20", "index": 20, "tokens": [26, 0]})
        elif body.get("type") == "allMids":
            answer["@20"] = "66"
        return status, answer

    env.exchange.handle = with_namesake
    async with env.running() as guard:
        for closed in (7, 43):
            env.exchange.deleverage(SHORT, "ETH", closed)
            await trio.sleep(25)
            assert size() == -env.size(SHORT)
        assert len(guard.journal.rescues) == 2


async def test_closing_leaves_coins_below_one_lot(autojump_clock, env):
    leg, size = await long_in_mode(env, None, "disabled", True)
    env.margin.set_slice(await hedge(env, leg), 200_000 * USD)
    env.exchange.traders[SHORT].ether += Decimal("0.4")
    handle = env.exchange.handle

    def with_whole_lots(path, body):
        status, answer = deepcopy(handle(path, body))
        for token in answer["tokens"] if body.get("type") == "spotMeta" else ():
            token["szDecimals"] = 0
        return status, answer

    env.exchange.handle = with_whole_lots
    async with env.running():
        await trio.sleep(40)
    assert (size(), env.size(SHORT), env.margin.groups()) == (Decimal("0.4"), 0, [])


async def test_a_rate_limit_is_not_taken_for_portfolio_margin_pro(autojump_clock, env):
    exchange, _ = long_at(env, StandInBinance)
    exchange.pooled = exchange.portfolio = True
    exchange.intercept = lambda request: {
        "/fapi/v1/accountConfig": (200, {}, {"multiAssetsMargin": True}),
        "/papi/v1/account": (429, {}, None),
    }.get(request.path)
    with pytest.raises(RemoteFault, match="rate limit"):
        await env.exchange_venue(exchange).account_names(b"")
