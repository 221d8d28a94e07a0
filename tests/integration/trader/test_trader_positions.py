"""The client's credit, orders, withdrawals and position intents at two real venues."""

import json
import time
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import ConfigError, FlowkeeperError, UnreachableError
from keeper.common.timing.clock import CLOCK
from keeper.contracts import encode_call
from keeper.devnet.chains import free_port
from keeper.node.api.status import StatusRoutes
from keeper.snapshot.queries.objects import PoolStatus, SealedPools
from keeper.trader import Client, RefusedError
from keeper.trader.account import final_state, order_queue
from keeper.trader.account.statement import read_statement
from keeper.trader.connection import session as connection
from keeper.trader.plans.account import AccountPlanner
from keeper.trader.protection import watch as protection
from keeper.trader.venue import perps
from keeper.trader.venue.feed_checks import close_warning
from keeper.transactions.sessions import session_sender
from keeper.transactions.sessions.notes import PendingTransactions
from keeper.web.server import Server
from tests.integration.trader.venue_steps import (
    ETH,
    STALLED,
    finalize,
    let_pass,
    net,
    publish,
    sizes,
)
from tests.support.chains.trader_chains import HUB, KEY, OTHER_VENUE, USD, VENUE
from tests.support.chains.trader_venues import client, folder, keeper
from tests.support.chains.two_market_venue import terms as trigger_terms
from tests.support.servers.alert_receiver import Receiver

__all__ = ["client", "folder", "keeper", "net"]
pytestmark = pytest.mark.anvil


def test_an_order_gets_its_credit_and_a_withdrawal_gives_it_back(client, keeper):
    trade = client.order("ETH-USD", 2, chain=VENUE)
    assert (trade.state, trade.size, trade.price_e8) == ("filled", 2 * ETH, 3_000 * ETH)
    assert keeper.credits == [(VENUE, 423_100_000)]  # 5 % + 0.05 % + 2 % of $6,000, and $0.10
    with pytest.raises(RefusedError, match=r"open positions need some .* at most 1,3\d\d\."):
        client.withdraw(1_900, chain=HUB)
    with pytest.raises(RefusedError, match="more collateral"):
        client.order("ETH-USD", 20, chain=VENUE)
    with pytest.raises(RefusedError, match=r"accept \$2,985.00, which is 0.50 % below"):
        client.order("ETH-USD", 1, chain=VENUE, close=True, worst=3_100)
    client.order("ETH-USD", 2, chain=VENUE, close=True)
    with pytest.raises(RefusedError, match=r"unsettled losses and fees need .* at most 1,99"):
        client.withdraw(2_000, chain=HUB)
    paid = client.withdraw("all", chain=HUB)
    # The fees of $6.20 stay, and a reserve of $3 until the close is final.
    assert paid.amount == pytest.approx(1_990_800_000, abs=USD // 10)
    state = client.show()
    assert (len(keeper.credits), state.venues[0].credit_uusd) == (1, 0)
    assert state.balances[0].wallet == 8_000 * USD + paid.amount


@pytest.mark.parametrize(("is_short", "price"), [(False, 3_070), (True, 2_930)])
def test_an_opening_is_not_filled_beyond_two_percent_by_default(client, keeper, is_short, price):
    client.order("ETH-USD", 1, chain=VENUE, short=is_short, wait=False)
    keeper.quotes[VENUE] = price
    keeper.work()
    assert not client.show().positions
    (entry,) = client.history().entries
    assert (entry.kind, entry.fee_uusd) == ("cancelled", 100_000 + 10 * price)  # and 0.1 bp


def test_show_has_the_previewed_prices_and_a_history_that_adds_up(
    client, keeper, folder, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(client.state_dir))
    assert [event.text for event in client.show().in_flight] == ["2,000 USDC added to the account"]
    assert client.preview("ETH-USD", 20, chain=VENUE).missing_collateral_uusd > 0
    finalize(client, HUB)
    preview = client.preview("ETH-USD", 2, chain=VENUE)
    client.order("ETH-USD", 2, chain=VENUE)
    state = client.show()
    (position,) = state.positions
    assert (position.entry_price_e8, position.fees_uusd) == (3_000 * ETH, 2 * preview.fees_uusd)
    assert position.liquidation_price_e8 == pytest.approx(preview.liquidation_price_e8, rel=1e-5)
    assert (state.keepers_health_ppm, state.in_flight[-1].kind) == (None, "trade")
    assert client.preview("ETH-USD", "0.1", chain=VENUE).wait_s < preview.wait_s
    publish(keeper, 2_900)
    keeper.quotes[VENUE] = 2_870
    with pytest.raises(RefusedError, match=r"cancelled the order.*worse than the order's limit"):
        client.order("ETH-USD", 1, chain=VENUE, close=True, worst=2_880)
    client.order("ETH-USD", "0.5", chain=VENUE, close=True)
    keeper.liquidate(VENUE, ETH)
    finalize(client, VENUE)
    show = ["trade", "account", "show", client.address, "--network", str(folder)]
    text, raw = (CliRunner().invoke(app, show + more).stdout for more in ([], ["--json"]))
    shown = json.loads(raw)
    assert (shown["keepers_health_ppm"], shown["in_flight"]) == (shown["health_ppm"], [])
    assert shown["positions"][0]["net_profit_uusd"] == pytest.approx(-51.675 * USD, abs=1_000)
    entries = shown["history"]["entries"]
    assert [(entry["kind"], entry["size"], entry["fee_uusd"]) for entry in entries] == [
        ("liquidation", -ETH, 29 * USD),
        ("close", -ETH // 2, 825_000),
        ("cancelled", 0, 100_000),
        ("open", 2 * ETH, 3_100_000),
    ]
    assert [entry["is_quoted"] for entry in entries] == [None, True, True, True]
    assert entries[0]["price_e8"] == pytest.approx(2_900 * ETH, abs=1_000)
    realised = client.contract(VENUE, "Perps").functions.realised(client.account).call()
    assert sum(entry["realised_uusd"] - entry["fee_uusd"] for entry in entries) == realised
    assert "$29.00" in text
    assert ",close,ETH-USD,-0.50000000,2900.00000000,0.825000," in client.history().csv()


def test_a_contract_wallet_deposits_only_once_it_exists_on_every_chain(client, folder, tmp_path):
    link, sent = client.connection, Mock(side_effect=KeyboardInterrupt)

    def owner(**options):
        return Client(folder, address=client.address, wallet=sent, state_dir=tmp_path, **options)

    def create_wallet(chain):
        link.request(chain, "anvil_setCode", client.address, "0x00", decode=str)

    create_wallet(HUB)
    create_wallet(VENUE)
    for attempt in (
        lambda: owner().deposit(1, chain=HUB),
        lambda: AccountPlanner(owner().connection, True).deposit(
            link.chain(HUB), link.token(link.chain(HUB), "USDC"), USD
        ),
        lambda: owner().plan_delivery(100, chain=VENUE, source=HUB, to=client.account),
    ):
        with pytest.raises(RefusedError, match=f"does not exist on .*{OTHER_VENUE}.*collateral"):
            attempt()
    create_wallet(OTHER_VENUE)
    cut_off = owner(rpc={OTHER_VENUE: f"http://127.0.0.1:{free_port()}"})
    with pytest.raises(UnreachableError, match=r"the contract wallet .* may not exist there"):
        cut_off.deposit(1, chain=VENUE)
    assert not sent.called
    for depositor, chain in ((owner(), VENUE), (cut_off, HUB)):  # the hub has collateral already
        with pytest.raises(KeyboardInterrupt):
            depositor.deposit(1, chain=chain)


def test_spare_credit_covers_a_fall_and_is_given_back_for_another_venue(client, keeper):
    client.order("ETH-USD", 4, chain=VENUE)
    publish(keeper, 2_985)
    client.order("ETH-USD", "0.4", chain=VENUE)
    assert len(keeper.credits) == 1
    client.order("ETH-USD", 4, chain=VENUE, close=True)
    # A credit's margin grows with the age of the final block, and these chains mine on demand.
    finalize(client, HUB, VENUE, OTHER_VENUE)
    client.order("ETH-USD", 5, chain=OTHER_VENUE)
    finalize(client, VENUE, OTHER_VENUE)
    state = client.show()
    assert state.free_collateral_uusd >= 0
    assert state.venues[0].credit_uusd < 100 * USD


def test_the_preview_covers_the_spread_of_an_order_that_gets_no_quote(client, keeper):
    preview = client.preview("ETH-USD", 2, chain=VENUE)
    client.order("ETH-USD", 2, chain=VENUE, wait=False)
    keeper.price_by_feed(VENUE, 3_000)
    client.fill(chain=VENUE)
    assert [position.profit_uusd for position in client.show().positions] == [-30 * USD]
    assert "$30.00 more" in str(preview)
    (entry,) = client.history().entries
    assert (entry.is_quoted, entry.fee_uusd, entry.realised_uusd) == (False, 3_015_000, 0)
    assert "at $3,015.00 (not quoted)" in str(entry)


@pytest.mark.long
def test_credit_is_requested_again_if_the_price_falls_meanwhile(client, keeper, monkeypatch):
    client.order("ETH-USD", 2, chain=VENUE)
    work = keeper.work
    monkeypatch.setattr(keeper, "work", lambda: (publish(keeper, 2_850), work()))
    assert client.order("ETH-USD", 1, chain=VENUE).state == "filled"
    assert len(keeper.credits) == 3


def test_a_position_is_held_at_the_cheapest_venue(client, keeper):
    keeper.publish(VENUE, 3_010)
    for size, expected in (
        ("1", {OTHER_VENUE: ETH}),
        ("0.25", {OTHER_VENUE: ETH // 4}),
        ("-0.5", {VENUE: -ETH // 2}),  # the higher price is better for a seller
    ):
        assert client.execute(client.plan_position("ETH-USD", size)).state == "completed"
        assert sizes(client) == expected
    assert client.plan_position("ETH-USD", "-0.5").steps == []
    plan = client.plan_position("ETH-USD", 0, slippage=1)
    keeper.prices[VENUE] = 3_100
    failed = client.execute(plan)
    assert failed.state == "failed"
    assert "worse than the order's limit" in failed.detail


def test_protection_spends_its_budget_then_reduces_and_reports_failure(client, keeper):
    client.order("ETH-USD", 4, chain=VENUE)
    publish(keeper, 2_700)
    assert client.show().health_ppm < 1_600_000

    def protect(health, **options):
        return client.execute(client.plan_protection(health, duration=0, **options))

    assert protect("1.6", target=2, budget=1_000).state == "completed"
    assert 2_000_000 <= client.show().health_ppm < 2_010_000
    before = sum(balance.wallet for balance in client.show().balances)
    failed = protect(3, budget=10)
    assert failed.state == "failed"
    assert "budget or the wallet is exhausted" in failed.detail
    assert sum(balance.wallet for balance in client.show().balances) == before - 10 * USD
    assert protect(3, reduce=True).state == "completed"
    assert 2 * ETH < sizes(client)[VENUE] < 2.4 * ETH  # from a health of 2 to one of 3.6


def between_rounds(monkeypatch, *actions):
    left = list(actions)
    clock = SimpleNamespace(monotonic=time.monotonic, sleep=lambda _: left.pop(0)())
    monkeypatch.setattr(protection, "time", clock)


@pytest.mark.filterwarnings("ignore:'imghdr' is deprecated:DeprecationWarning")
def test_a_take_profit_closes_a_short_and_notifies(client, keeper, folder, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(client.state_dir))
    client.order("ETH-USD", 2, chain=VENUE, short=True)
    with pytest.raises(ConfigError, match=r"already reached the stop loss of \$2,900"):
        client.plan_protection(stop=2_900)
    between_rounds(monkeypatch, lambda: publish(keeper, 2_900))
    with Receiver() as receiver:
        line = f"trade intent protect --stop 5000 --take $2,900 -y --notify {receiver.url}"
        files = ["--network", str(folder), "--key", str(folder / "key")]
        done = CliRunner().invoke(app, line.split() + files, catch_exceptions=False)
    assert "LIQUIDATION BEGINS AT $3," in done.stderr
    assert "completed: ETH-USD was closed after the take profit of $2,900.00" in done.stdout
    assert [title for _, title in receiver.came] == ["Position closed", "The command has ended"]
    assert sizes(client) == {}


def test_a_stop_loss_closes_while_another_chain_is_down(client, keeper, monkeypatch):
    client.order("ETH-USD", 2, chain=VENUE)
    endpoints = client.connection.endpoints
    urls = endpoints[HUB]

    def fall():
        endpoints[HUB] = ()
        keeper.publish(VENUE, 2_790)
        keeper.publish(OTHER_VENUE, 2_791)

    def recover():
        endpoints[HUB] = urls
        assert sizes(client) == {}

    between_rounds(monkeypatch, fall, recover)
    assert "after the stop loss" in client.execute(client.plan_protection(stop=2_800)).detail


@pytest.mark.long
def test_a_filled_stop_loss_spares_the_next_position_while_events_are_unread(
    client, keeper, monkeypatch
):
    client.order("ETH-USD", 2, chain=VENUE)
    plan = client.plan_protection(stop=2_800)
    publish(keeper, 2_790)
    monkeypatch.setattr(protection.AccountLiquidations, "check", Mock(side_effect=["unread", ""]))
    between_rounds(monkeypatch, lambda: client.order("ETH-USD", 1, chain=VENUE))
    assert (client.execute(plan).state, sizes(client)) == ("completed", {VENUE: ETH})


@pytest.mark.parametrize("is_replaced", [True, pytest.param(False, marks=pytest.mark.long)])
def test_an_interrupted_stop_loss_closes_only_its_own_position(
    client, keeper, monkeypatch, is_replaced
):
    client.order("ETH-USD", 2, chain=VENUE)
    plan = client.plan_protection(stop=2_800)
    publish(keeper, 2_790)
    with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
        patch.setattr(protection.perps, "place_order", Mock(side_effect=KeyboardInterrupt))
        client.execute(plan)
    client.order("ETH-USD", 2 if is_replaced else 1, chain=VENUE, close=True)
    if is_replaced:
        client.order("ETH-USD", 2, chain=VENUE)
    assert ("later position" in client.execute(plan.id).detail) == is_replaced
    assert sizes(client) == ({VENUE: 2 * ETH} if is_replaced else {})


def test_a_protection_needs_gas_where_it_would_act(client):
    client.order("ETH-USD", 2, chain=VENUE)
    client.connection.request(VENUE, "anvil_setBalance", client.address, "0x1", decode=str)
    plan, cause = client.plan_protection(stop=2_800, duration=0), f"for gas on chain {VENUE}"
    assert cause in str(plan)
    ended = client.execute(plan)
    assert (ended.state, cause in ended.detail) == ("failed", True)
    assert cause not in str(client.plan_protection("1.5", budget=100))


def test_an_order_warns_that_it_needs_the_collateral_of_an_open_withdrawal(client):
    client.withdraw(1_900, chain=HUB, wait=False)
    assert "A WITHDRAWAL IS OPEN" in str(client.preview("ETH-USD", 2, chain=VENUE))
    assert "A WITHDRAWAL IS OPEN" in str(client.plan_position("ETH-USD", 2))
    client.withdraw(100, chain=HUB, wait=False)
    assert not client.preview("ETH-USD", 2, chain=VENUE).warning


def test_a_liquidation_during_an_interruption_fails_the_protection(client, keeper, monkeypatch):
    titles = []
    client.order("ETH-USD", 2, chain=VENUE)
    plan = client.plan_protection(stop=2_800)
    between_rounds(monkeypatch, Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        client.execute(plan)
    keeper.liquidate(VENUE, ETH)
    publish(keeper, 2_790)
    ended = client.execute(plan.id, notify=lambda title, _: titles.append(title))
    assert (ended.state, titles) == ("failed", ["Account liquidated", "Position closed"])
    assert ended.detail.startswith("LIQUIDATED (liquidation: 1 ETH-USD on chain 31502")
    assert "closed after the stop loss" in ended.detail


@pytest.mark.long
def test_a_stop_loss_outlasts_a_false_price_a_missing_position_and_an_unfilled_order(
    client, keeper, monkeypatch
):
    empty = protection.read_statement(client.connection)
    client.order("ETH-USD", 2, chain=VENUE)
    true = protection.read_statement(client.connection)
    cheap = [replace(position, price_e8=ETH) for position in true.state.positions]
    readings = [replace(true, state=replace(true.state, positions=cheap)), true, empty, empty]
    read = protection.read_statement
    monkeypatch.setattr(
        protection,
        "read_statement",
        lambda *given, **options: readings.pop(0) if readings else read(*given, **options),
    )

    def fall():
        assert sizes(client) == {VENUE: 2 * ETH}
        client.order("ETH-USD", 1, chain=VENUE, close=True, wait=False)
        keeper.price_by_feed(VENUE, 2_700)
        publish(keeper, 2_700)

    between_rounds(monkeypatch, Mock(), fall, Mock())
    assert "after the stop loss" in client.execute(client.plan_protection(stop=2_800)).detail
    assert sizes(client) == {}


@pytest.mark.parametrize("terms", [{"stop": 2_800}, {"health": 1.5, "reduce": True}], ids=str)
def test_a_wrong_feed_on_another_chain_makes_protection_close_nothing(client, keeper, terms):
    client.order("ETH-USD", 2, chain=VENUE)
    intent = client.plan_protection(**terms, duration="1s")
    keeper.publish(VENUE, 3_000)
    keeper.publish(OTHER_VENUE, 2_100)
    with suppress(RefusedError):
        client.execute(intent)
    assert sizes(client) == {VENUE: 2 * ETH}
    for text in (intent.detail, str(client.show().warnings)):
        assert "the feeds of ETH-USD disagree: $2,100" in text


def test_a_close_at_a_far_worse_feed_needs_a_price_limit(client, keeper):
    client.order("ETH-USD", 2, chain=VENUE)
    keeper.publish(OTHER_VENUE, 3_000)
    connection = client.connection
    outdated = close_warning(connection, connection.chain(VENUE), "ETH-USD", 2_900 * 10**8)
    assert outdated == "", "the price has risen at every feed since the plan"
    keeper.publish(VENUE, 2_730)
    with pytest.raises(RefusedError, match=r"would close ETH-USD at \$2,730"):
        client.order("ETH-USD", 1, chain=VENUE, close=True)
    assert "FEEDS DISAGREE" in str(client.plan_position("ETH-USD", 0).notes)
    client.order("ETH-USD", 1, chain=VENUE, close=True, worst=2_700)
    keeper.publish(OTHER_VENUE, 2_000)
    client.order("ETH-USD", 1, chain=VENUE, close=True)
    assert sizes(client) == {}


def test_a_flow_locks_no_leg_if_a_later_one_would_fail(client, folder, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    client.credit(500, chain=VENUE)  # for ten minutes
    payer = {"payer": client.address, "token": "USDC"}
    payment = payer | {"chain": HUB, "amount": 5_000 * USD, "receiver": "0x" + "22" * 20}
    opening = payer | {"chain": VENUE, "market": "ETH-USD", "amount": ETH, "opens": "long"}

    def lock(within, *legs):
        (tmp_path / "legs").write_text(json.dumps(legs))
        for line in (
            f"draft {tmp_path}/legs --out {tmp_path}/flow --within {within}",
            f"open {tmp_path}/flow --key {folder}/key --unused-receiver",
        ):
            CliRunner().invoke(app, f"trade flow {line} --network {folder}", catch_exceptions=False)

    for within, legs, cause in (
        ("15m", [opening], "credit ends at .* UTC, and must outlast the flow's deadline of"),
        ("5m", [payment], "its legs need 10,000,000,000"),
    ):
        with pytest.raises(RefusedError, match=f"nothing was sent, because leg 1 .*{cause}"):
            lock(within, payment, *legs)
    lock("5m", payment, opening)
    assert client.show().balances[0].wallet == 3_000 * USD


def hedge(client, keeper, dollars):
    """Open a long and a short of 4 ETH at two venues, and move the price."""
    client.deposit(500, chain=HUB)
    client.order("ETH-USD", 4, chain=VENUE)
    client.order("ETH-USD", 4, chain=OTHER_VENUE, short=True)
    publish(keeper, dollars)


def test_a_hedge_is_closed_only_in_steps_that_one_side_alone_can_bear(client, keeper):
    client.order("ETH-USD", 4, chain=VENUE)
    client.deposit(500, chain=HUB)
    client.order("ETH-USD", 4, chain=OTHER_VENUE, short=True)
    publish(keeper, 20_000)
    with pytest.raises(RefusedError, match="liquidate the other side"):
        client.plan_position("ETH-USD", 4)

    def protect():
        detail = client.execute(client.plan_protection(9, duration=0, reduce=True)).detail
        assert "until earlier deposits and trades are final" in detail
        assert sum(sizes(client).values()) == 0
        return sizes(client)[VENUE]

    assert protect() == 4 * ETH
    finalize(client, VENUE, OTHER_VENUE)
    assert protect() == 4 * ETH
    finalize(client, HUB)
    assert 3 * ETH < protect() == protect() < 4 * ETH
    lines = []
    client.connection.progress = lines.append
    client.order("ETH-USD", 3, chain=OTHER_VENUE, close=True, wait=False)
    assert "liquidate the other side" in lines[0]


def test_hold_closes_a_hedge_in_rounds_that_keepers_see_as_healthy(client, keeper, monkeypatch):
    hedge(client, keeper, 11_000)
    finalize(client, HUB, VENUE, OTHER_VENUE)
    plan = client.plan_position("ETH-USD", 0)
    work, place = keeper.work, perps.place_order
    healths = []

    def previewed(link, market, size, **terms):
        preview = client.preview("ETH-USD", f"{size / ETH:.8f}", chain=market.chain.id, close=True)
        healths.append(preview.health_ppm)
        return place(link, market, size, **terms)

    assert client.preview("ETH-USD", 4, chain=VENUE, close=True).health_ppm < USD
    monkeypatch.setattr(perps, "place_order", previewed)
    monkeypatch.setattr(keeper, "work", lambda: (finalize(client, VENUE, OTHER_VENUE), work()))
    with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
        patch.setattr(perps, "wait_for_fill", Mock(side_effect=KeyboardInterrupt))
        client.execute(plan)
    (step,) = client.execute(plan.id).steps
    assert (step.state, sizes(client)) == ("done", {})
    assert step.result["rounds"] == step.terms["rounds"] == len(healths) // 2 > 1
    assert min(healths[:-1]) > USD
    assert healths[-1] is None  # the other side's last close is pending


def test_a_credit_stays_while_positions_use_it_and_ends_with_the_last_close(client):
    client.order("ETH-USD", 2, chain=VENUE)
    assert client.credit(0, chain=VENUE).limit_uusd == 315 * USD  # 5 % of $6,000, and 5 % of that
    venue = client.connection.address(client.connection.chain(VENUE), "Perps")
    with pytest.raises(RefusedError, match="within its credit"):
        client.connection.call(
            VENUE, venue, encode_call("Perps", "flag", client.connection.account)
        )
    client.order("ETH-USD", 1, chain=VENUE, close=True)
    assert client.show().venues[0].credit_uusd == 315 * USD
    finalize(client, HUB, VENUE)
    client.execute(client.plan_position("ETH-USD", 0))
    assert client.show().venues[0].credit_uusd == 0
    # Keepers count the credit until its end is final, so a large order elsewhere is told to wait.
    small, large = (client.preview("ETH-USD", size, chain=OTHER_VENUE) for size in (1, "5.5"))
    assert (large.missing_collateral_uusd, large.wait_s > small.wait_s) == (0, True)
    assert list(read_statement(client.connection).sealed.credits.values()) == [315 * USD]


@pytest.mark.parametrize(
    ("lowest", "title", "outcome", "state"),
    [
        (2_900, "Gap in the watch", "the price reached no limit meanwhile", "completed"),
        (2_750, "Price limit missed", "stop loss of $2,800.00 meanwhile: $2,750.00", "failed"),
    ],
)
def test_a_protection_reports_its_sleep_and_a_stop_that_it_missed(
    client, keeper, monkeypatch, lowest, title, outcome, state
):
    notices, slept = [], []
    client.order("ETH-USD", 2, chain=VENUE)
    plan, unix = client.plan_protection(stop=2_800, duration=100), CLOCK.unix
    monkeypatch.setattr(CLOCK, "unix", lambda: unix() + sum(slept))
    monkeypatch.setattr(protection, "STALE_S", 600)

    def suspend():
        publish(keeper, lowest)
        publish(keeper, 3_000)
        slept.append(80)

    between_rounds(monkeypatch, suspend, lambda: slept.append(20))
    ended = client.execute(plan, notify=lambda *notice: notices.append(notice))
    assert [sent for sent, _ in notices] == [title]
    assert (outcome in notices[0][1], outcome in ended.detail) == (True, True)
    assert (ended.state, ended.condition, sizes(client)) == (state, "unconfirmed", {VENUE: 2 * ETH})


def test_a_close_counts_only_on_final_deposits_and_trades(client, keeper):
    hedge(client, keeper, 20_000)
    finalize(client, HUB, VENUE, OTHER_VENUE)
    client.deposit(7_000, chain=HUB)
    assert [step.action for step in client.plan_position("ETH-USD", 0).steps] == ["unwind"]
    finalize(client, HUB)
    assert len(client.plan_position("ETH-USD", 0).steps) == 2
    publish(keeper, 60_000)
    client.order("ETH-USD", 4, chain=OTHER_VENUE, close=True)
    lines = []
    client.connection.progress = lines.append
    client.order("ETH-USD", 4, chain=VENUE, close=True, wait=False)
    assert "liquidate the other side; wait until" in lines[0]


def test_a_realised_loss_counts_while_it_is_not_final(client, keeper):
    client.order("ETH-USD", 4, chain=VENUE)
    publish(keeper, 2_700)
    finalize(client, VENUE)  # the opening fee is then omitted from both readings
    before = client.show().equity_uusd
    client.order("ETH-USD", 2, chain=VENUE, close=True)
    after = client.show().equity_uusd
    assert before - 5 * USD < after < before


@pytest.mark.long
def test_protection_is_not_confirmed_before_keepers_see_its_deposit(client, keeper, folder):
    spec = client.connection.spec  # keepers count no reports on contracts of version 4
    chains = tuple(replace(chain, version=4) for chain in spec.chains)
    client.connection.spec = replace(spec, chains=chains)
    client.order("ETH-USD", 4, chain=VENUE)
    finalize(client, HUB, VENUE)

    def protect(price):
        publish(keeper, price)
        return client.execute(client.plan_protection("1.6", target=4, budget=5_000, duration=0))

    assert protect(2_700).detail.startswith("NOT CONFIRMED: keepers see a health of 1.")
    failed = protect(2_600)
    assert failed.state == "failed"
    assert "can liquidate the account" in failed.detail
    older, newest = client.show(), Client(folder, address=client.address).show()
    assert older.keepers_health_ppm < USD < newest.keepers_health_ppm == newest.health_ppm
    assert older.positions[0].liquidation_price_e8 > 2_600 * ETH
    finalize(client, HUB, VENUE, OTHER_VENUE)
    assert "keepers see" not in protect(2_600).detail


def prune(monkeypatch):
    call = connection.Connection.call

    def pruned(link, chain, to, data, block="latest"):
        if block != "latest":
            raise UnreachableError("missing trie node")
        return call(link, chain, to, data)

    monkeypatch.setattr(connection.Connection, "call", pruned)


def test_an_endpoint_without_the_final_state_gives_the_same_figures(
    client, keeper, folder, monkeypatch
):

    def figures():
        fresh = Client(folder, address=client.address, state_dir=client.state_dir)
        state, preview = fresh.show(), fresh.preview("ETH-USD", 5, chain=VENUE)
        return state, preview.missing_collateral_uusd, preview.wait_s

    def compare():
        expected = figures()
        with monkeypatch.context() as patch:
            prune(patch)
            assert figures() == expected

    client.order("ETH-USD", 4, chain=VENUE)
    compare()
    publish(keeper, 2_800)
    finalize(client, HUB, VENUE)
    client.order("ETH-USD", 4, chain=VENUE, close=True)
    client.deposit(100, chain=HUB)
    compare()
    finalize(client, HUB, VENUE)
    prune(monkeypatch)
    assert sum(balance.deposited for balance in client.show().balances) == 2_100 * USD
    with pytest.raises(RefusedError, match="unsettled losses are unknown"):
        client.withdraw("all", chain=HUB, wait=False)


@pytest.mark.long
def test_an_unreadable_final_state_is_reported(client, monkeypatch):
    client.order("ETH-USD", 2, chain=VENUE)
    client.order("ETH-USD", 1, chain=VENUE, close=True)

    def protect():
        return client.execute(client.plan_protection("1.1", budget=1, duration=0)).detail

    prune(monkeypatch)
    monkeypatch.setattr(final_state, "MAX_QUERIES", 0)
    monkeypatch.setattr(final_state, "_PREVIOUS", {})
    assert protect().startswith("NOT CONFIRMED: the health that keepers see is unknown")
    assert client.show().unread_chains == (VENUE,)
    finalize(client, HUB, VENUE)
    assert "keepers see" not in protect()


def test_protection_does_not_reduce_again_while_its_order_is_not_mined(client, monkeypatch):
    client.order("ETH-USD", 4, chain=VENUE)
    link = client.connection
    link.request(VENUE, "evm_setAutomine", False, decode=str)
    monkeypatch.setattr(session_sender, "WAIT_S", 0)
    link.timeout_s = 0
    try:
        for health, cause in ((4, "not mined"), (5, "earlier orders are still pending")):
            plan = client.plan_protection(health, duration=0, reduce=True)
            assert cause in client.execute(plan).detail
        assert len(link.pending.calls()) == 1
    finally:
        link.request(VENUE, "evm_setAutomine", True, decode=str)
        link.request(VENUE, "evm_mine", decode=str)


@pytest.mark.parametrize("was_sent", [True, False])
@pytest.mark.parametrize("action", ["open a long", "request a withdrawal"])
def test_a_step_that_is_interrupted_at_its_transaction_takes_effect_once(
    client, monkeypatch, action, was_sent
):
    transact, is_trade = connection.Connection._transact, action == "open a long"

    def interrupted(link, chain, calls, description):
        if not description.startswith(action):
            return transact(link, chain, calls, description)
        if was_sent:
            with monkeypatch.context() as patch:  # an interrupted sender leaves its note
                patch.setattr(PendingTransactions, "drop", lambda *_: None)
                transact(link, chain, calls, description)
        raise KeyboardInterrupt

    plan = client.plan_position("ETH-USD", 1) if is_trade else client.plan_withdrawal(50, chain=HUB)
    with monkeypatch.context() as patch:
        patch.setattr(connection.Connection, "_transact", interrupted)
        with pytest.raises(KeyboardInterrupt):
            client.execute(plan)
    connection.time.sleep(0)  # the keeper fills the order or pays the withdrawal
    assert client.execute(plan.id).state == "completed"
    assert client.connection.pending.calls() == []
    outcome = sum(sizes(client).values()), client.show().balances[0].wallet
    assert outcome == ((ETH, 8_000 * USD) if is_trade else (0, 8_050 * USD))


async def test_a_trader_sees_the_rate_after_its_order_and_opens_where_it_is_lowest(net, folder):
    client, port = net[0], free_port()
    url, curve = f"http://127.0.0.1:{port}", (800_000, 120_000, 600_000)
    pools = [
        PoolStatus(VENUE, 3_750 * USD, 0, 0, 0, *curve).json(),
        PoolStatus(OTHER_VENUE, 30_000 * USD, 0, 0, 0, *curve).json(),
    ]
    answer = SealedPools("0x" + client.connection.spec.id.hex(), int(time.time()), pools).json()

    def run(line):
        arguments = ["trade", *line.split(), "--network", str(folder), "--api", url]
        return CliRunner().invoke(app, arguments, catch_exceptions=False).stdout

    def look():
        quote = json.loads(run(f"account order ETH-USD 2 --chain {VENUE} --quote --json"))
        assert (quote["borrowing_rate_ppm"], quote["note"]) == (120_000, "")
        yearly = 6_000 * (120_000 + quote["funding_rate_ppm"])
        assert quote["daily_uusd"] == pytest.approx(yearly / 365, abs=1)
        assert "60.00 %" in run("pool rates")
        informed = Client(folder, address=client.address, api=[url])
        plan = informed.plan_position("ETH-USD", 2)
        assert [step.chain for step in plan.steps] == [OTHER_VENUE]
        assert "a borrowing fee of 1.50 % a year" in plan.notes[-1]
        pools[0]["target_rate_ppm"] = 400_000
        assert informed.quote("ETH-USD", 2, chain=VENUE).borrowing_rate_ppm == 400_000
        assert f"chain {VENUE} is rising to 40.00 %" in run("pool rates")
        for part, key, value, cause in (
            (pools[0], "kink_ppm", 0, "impossible rates"),
            (answer, "time", 0, "s old"),
            (answer, "network", "0x", "another network"),
            (answer, "pools", None, "Expected `array`"),
        ):
            part[key] = value
            estimate = informed.quote("ETH-USD", 2, chain=VENUE)  # from the pool's credit
            assert (estimate.borrowing_rate_ppm, cause in estimate.note) == (450, True)
            with pytest.raises(UnreachableError, match=cause):
                informed.pools()

    routes = StatusRoutes("live", None, None, (), lambda: SimpleNamespace(pools=lambda _: answer))
    server = Server("127.0.0.1", port, routes.routes())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.serve, await server.listen(""))
        await trio.to_thread.run_sync(look)
        nursery.cancel_scope.cancel()


def test_a_close_that_times_out_without_a_quote_names_that_cause(
    client, keeper, folder, monkeypatch
):
    client.order("ETH-USD", 2, chain=VENUE)
    pauses = []
    monkeypatch.setattr(keeper, "work", lambda: pauses.append(let_pass(client, 60)))
    monkeypatch.setattr(connection.time, "monotonic", lambda: 60 * len(pauses))
    monkeypatch.setattr(order_queue, "SELF_FILL_S", 0)
    closer = Client(folder, KEY, state_dir=client.state_dir, timeout=200)
    with pytest.raises(FlowkeeperError, match=f"timed out .* {STALLED}"):
        closer.order("ETH-USD", 2, chain=VENUE, close=True)


def test_protection_deposits_and_warns_while_its_close_is_stalled(client, keeper, monkeypatch):
    client.order("ETH-USD", 2, chain=VENUE)
    intent = client.plan_protection(health=9, budget=100, stop=2_900, duration="1s")
    publish(keeper, 2_850)
    monkeypatch.setattr(keeper, "work", lambda: let_pass(client, 60))
    monkeypatch.setattr(order_queue, "SELF_FILL_S", 0)
    assert client.execute(intent).state == "failed"
    assert STALLED in intent.detail
    assert "deposited $100.00" in intent.detail
    assert client.show().venues[0].pending_orders == 1


def test_a_stalled_order_does_not_prevent_a_reduction_at_another_venue(client, keeper):
    client.order("ETH-USD", "0.1", chain=VENUE)
    client.order("ETH-USD", 2, chain=OTHER_VENUE)
    client.order("ETH-USD", "0.1", chain=VENUE, close=True, wait=False)
    keeper.skip_orders(VENUE)
    keeper.let_pass(100)
    assert STALLED in str(client.show().warnings)
    client.execute(client.plan_protection(health=12, reduce=True, duration="1s"))
    assert sizes(client)[OTHER_VENUE] < 2 * ETH
    assert client.show().venues[0].pending_orders == 1


def queue_trigger(client, keeper):
    """Open a long with a stop loss, whose order somebody else then queues."""
    client.order("ETH-USD", 2, chain=VENUE)
    link = client.connection
    data = encode_call("Perps", "set_trigger", 0, 0, trigger_terms(3_000))
    link.send(VENUE, [connection.ContractCall(link.address(link.chain(VENUE), "Perps"), data)], "")
    keeper.fire(VENUE)


def test_a_triggers_order_is_shown_as_a_close(client, keeper):
    queue_trigger(client, keeper)
    texts = [one.text for one in client.show().in_flight]
    assert "an unfilled order to close 2 ETH-USD, by the stop loss" in texts
    keeper.work()
    newest = client.history().entries[0]
    assert (newest.kind, newest.size, newest.fee_uusd) == ("close", -2 * ETH, 3_100_000)


def test_a_triggers_order_that_keepers_skip_blocks_no_withdrawal(client, keeper):
    queue_trigger(client, keeper)
    keeper.skip_orders(VENUE)
    keeper.liquidate(VENUE, 2 * ETH)
    keeper.price_by_feed(VENUE, 3_000)
    assert client.withdraw("all", chain=HUB).amount > 1_900 * USD
    assert "(perps: the position changed): it had ended" in client.history().entries[0].note


@pytest.mark.parametrize("filler", ["keepers", "client", "nobody"])
def test_protection_waits_for_the_close_of_a_stop_that_keepers_fired(
    client, keeper, monkeypatch, filler
):
    client.order("ETH-USD", 2, chain=VENUE, stop=2_900)
    intent = client.plan_protection(stop=2_900, duration="1s")
    for _ in range(2):  # the venue fires after a jump only at its second round
        publish(keeper, 2_890)
    keeper.fire(VENUE)
    lines = []
    titles = []

    def progress(line):
        lines.append(line)
        if "is closing" not in line:
            return
        if filler == "nobody":
            monkeypatch.setattr("keeper.trader.protection.fired_stops.OVERDUE_S", -3_600)
        elif filler == "keepers":
            keeper.work()
        else:
            keeper.price_by_feed(VENUE, 2_890)

    client.connection.progress = progress
    with suppress(RefusedError):
        client.execute(intent, notify=lambda title, _: titles.append(title))
    assert any("is closing" in line and "NOT PROTECTED" not in line for line in lines)
    is_overdue = filler == "nobody"
    assert ("NOT PROTECTED" in str(lines)) == is_overdue
    assert ("Account not protected" in titles) == is_overdue
    assert bool(sizes(client)) == is_overdue
