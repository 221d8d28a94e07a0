"""The client sets, shows and checks stop losses and take profits at two real venues."""

import json
import time
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.errors import ConfigError
from keeper.contracts import topic
from keeper.devnet.chains import free_port
from keeper.trader import Client, RefusedError
from keeper.trader.account.triggers import TriggerPrices
from keeper.trader.intents.intent import IntentStore
from keeper.trader.protection import watch as protection
from keeper.trader.venue.perps import read_market
from tests.integration.trader.trigger_venues import E8, change, folder, net, run, said, stored
from tests.support.chains.trader_chains import HUB, KEY, OTHER_VENUE, VENUE
from tests.support.chains.trader_venues import client, keeper

__all__ = ["client", "folder", "keeper", "net", "run", "said"]
pytestmark = pytest.mark.anvil


def publish(keeper, dollars):
    for venue in (VENUE, OTHER_VENUE, VENUE, OTHER_VENUE):  # one round that jumps fires nothing
        keeper.publish(venue, dollars)


def test_a_shorts_stops_are_set_with_the_order_changed_shown_and_named_in_the_history(
    client, keeper, run
):
    order = f"account order ETH-USD 2 --short --chain {VENUE} --stop 3100 --take $2,500"
    assert "guarantees no price" in run(f"{order} --dry").stdout
    opened = run(f"{order} --json")
    assert "NOT CONFIRMED: no keeper reports that it watches" in opened.stderr
    receipt = client.connection.receipt(VENUE, json.loads(opened.stdout)["transaction"])
    assert [log.topics[0] for log in receipt.logs].count(topic("Perps", "TriggerSet")) == 2
    assert stored(client) == {(VENUE, "stop"): 3_100, (VENUE, "take"): 2_500}

    assert "removed the take profit" in run("account triggers eth-usd --take none").stdout
    run("account triggers ETH-USD --stop 3050 --take 2600")
    assert client.plan_triggers("ETH-USD", stop=3_050).steps == []
    assert "NOT CONFIRMED" in run("account show").stdout
    publish(keeper, 3_060)
    shown = json.loads(run("account show --json").stdout)
    take, stop = shown["positions"][0]["triggers"]
    assert (stop["kind"], stop["is_above"], stop["watcher"]) == ("stop", True, "unconfirmed")
    assert (take["problem"], stop["problem"][:10]) == ("", "is reached")

    keeper.fire(VENUE, slot=1)
    keeper.work()
    close, opening = client.history().entries
    assert (close.kind, close.trigger, close.size, opening.note) == ("close", "stop", 2 * E8, "")
    assert close.note == "by the stop loss of $3,050.00; this ended the take profit of $2,600.00"


def test_a_trigger_that_cannot_work_is_refused_before_anything_is_sent(client, keeper):
    with pytest.raises(RefusedError, match="no position in 'ETH-USD'"):
        client.plan_triggers("ETH-USD", stop=2_900)
    for terms, error, cause in (
        ({"stop": 3_000}, RefusedError, "stop loss of a long must be below"),
        ({"take": 2_999}, RefusedError, "take profit of a long must be above"),
        ({"stop": 2_900, "short": True}, RefusedError, "stop loss of a short must be above"),
        ({"take": "184467440737.09551616"}, ConfigError, r"below \$184 billion"),
        ({"stop": 0}, ConfigError, "neither a price in dollars nor none"),
        ({"stop": "none"}, ConfigError, "removes none"),
        ({"stop": 2_900, "close": True}, ConfigError, "only an opening"),
    ):
        with pytest.raises(error, match=cause):
            client.order("ETH-USD", 1, chain=VENUE, **terms)
    assert keeper.credits == []


def test_an_order_is_not_sent_if_the_price_reaches_its_stop_during_the_wait_for_credit(
    client, keeper, monkeypatch
):
    work = keeper.work
    monkeypatch.setattr(keeper, "work", lambda: (publish(keeper, 2_980), work()))
    with pytest.raises(RefusedError, match=r"\$2,980.00 has already reached the stop loss"):
        client.order("ETH-USD", 1, chain=VENUE, stop=2_990)
    assert client.show().venues[0].pending_orders == 0


def test_a_change_waits_for_pending_orders_and_spares_a_later_position(client, keeper, said):
    client.order("ETH-USD", 2, chain=VENUE, stop=2_900)
    client.order("ETH-USD", "0.1", chain=VENUE, wait=False)
    assert "stays, and applies to the position's new size" in str(said)
    assert change(client, stop=2_950).state == "completed"
    assert stored(client) == {(VENUE, "stop"): 2_950}

    reversal = client.plan_position("ETH-USD", -1)
    assert "has no stop loss" in str(reversal.cautions)
    late = client.plan_triggers("ETH-USD", stop=2_800)
    client.execute(reversal)
    assert "long was closed meanwhile" in client.execute(late).detail
    assert stored(client) == {}
    assert client.history().entries[1].note == "this ended the stop loss of $2,950.00"
    change(client, stop=3_500)
    keeper.liquidate(client.show().positions[0].chain, E8)
    assert client.history().entries[0].note == "this ended the stop loss of $3,500.00"


def test_a_stop_that_is_too_small_for_its_gas_is_shown_with_that_problem(client, said):
    client.order("ETH-USD", "0.004", chain=VENUE, stop=2_400, take=3_100)
    small = f"$2,400.00 for ETH-USD on chain {VENUE} is not watched: keepers fire no trigger"
    costly = f"$3,100.00 for ETH-USD on chain {VENUE} is not executed now: keepers pay at most 0.1"
    for text in (str(said), str(client.show().warnings)):
        assert small in text
        assert costly in text


@pytest.mark.parametrize(
    ("size", "waited_s", "is_counted"),
    [("0.004", 0, False), ("1", 0, True), ("1", 300, False)],
    ids=["too small for its gas", "just fired", "overdue"],
)
def test_a_preview_counts_a_fired_close_only_if_keepers_fill_it(
    client, keeper, size, waited_s, is_counted
):
    client.order("ETH-USD", size, chain=VENUE, take=3_010)
    for _ in range(2):
        keeper.publish(VENUE, 3_020)
    before = client.preview("ETH-USD", size, chain=OTHER_VENUE)
    keeper.fire(VENUE, slot=1)
    if waited_s:
        client.connection.request(VENUE, "evm_increaseTime", waited_s)
        keeper.publish(VENUE, 3_020)
    after = client.preview("ETH-USD", size, chain=OTHER_VENUE)
    assert f"this {'counts' if is_counted else 'does not count'} a trigger's" in str(after)
    assert len(after.pending) == is_counted
    assert (after.health_ppm == pytest.approx(before.health_ppm, rel=0.001)) != is_counted


def test_show_tells_how_far_a_stop_has_got(client, keeper, said):
    client.order("ETH-USD", 1, chain=VENUE, stop=2_950)

    def problem():
        return client.show().positions[0].triggers[0].problem

    keeper.publish(VENUE, 2_900)
    assert problem().startswith("was passed by a jump")
    keeper.publish(VENUE, 2_900)
    keeper.fire(VENUE)
    keeper.skip_orders(VENUE)
    assert problem() == "has fired, and its close waits for its price"
    keeper.price_by_feed(VENUE, 3_000)
    assert "run `keeper trade account fill`" in problem()
    with pytest.raises(RefusedError, match="is closing the position, so it would open"):
        client.order("ETH-USD", 1, chain=VENUE)
    market = read_market(client.connection, client.connection.chain(VENUE), "ETH-USD")
    with pytest.raises(RefusedError, match="pool cannot cover") as too_large:
        client.planner().trade(market, 10**14, 0, close=False)
    assert "at most" not in str(too_large.value), "no size would be accepted"
    with pytest.raises(RefusedError, match="order at most"):
        client.planner().trade(market, 10**14, 0, close=False, triggers=TriggerPrices(2_000 * E8))
    assert "has fired" in str(client.preview("ETH-USD", 1, chain=VENUE, close=True).trigger_notes)
    client.fill(chain=VENUE)
    client.order("ETH-USD", 1, chain=VENUE, stop=2_950)
    keeper.stop_market(VENUE)
    assert problem() == ""


@pytest.mark.parametrize("is_intent", [False, True])
def test_an_addition_is_not_sent_if_the_stop_is_filled_during_its_wait_for_credit(
    client, keeper, monkeypatch, is_intent
):
    client.order("ETH-USD", 1, chain=OTHER_VENUE, stop=2_990)
    keeper.publish(VENUE, 3_010)
    plan = client.plan_position("ETH-USD", 3)
    work = keeper.work

    def stop_and_work():
        monkeypatch.setattr(keeper, "work", work)
        publish(keeper, 2_990)
        keeper.fire(OTHER_VENUE)
        work()

    monkeypatch.setattr(keeper, "work", stop_and_work)
    if is_intent:
        assert "the triggers of ETH-USD have ended" in client.execute(plan).detail
    else:
        with pytest.raises(RefusedError, match="the triggers of ETH-USD have ended"):
            client.order("ETH-USD", 2, chain=OTHER_VENUE)
    assert client.show().positions == ()


def test_stops_in_two_markets_are_checked_against_a_joint_fall(client, said):
    client.order("ETH-USD", "1.5", chain=VENUE, stop=2_400)
    assert "LIQUIDATION" not in str(said)
    notes = client.preview("BTC-USD", "1.5", chain=VENUE, stop=2_400).trigger_notes
    assert "if all your markets move together, LIQUIDATION BEGINS" in str(notes)


def test_a_cancelled_first_opening_says_that_its_triggers_have_ended(client, keeper):

    def order_beyond_limit(stop):
        keeper.quotes[VENUE] = 3_100
        client.order("ETH-USD", 1, chain=VENUE, stop=stop)

    with pytest.raises(RefusedError, match="cancelled the order"):
        order_beyond_limit(2_900)
    note = "perps: beyond the price limit; this ended the stop loss of $2,900.00"
    assert client.history().entries[0].note == note
    client.order("ETH-USD", 1, chain=VENUE, stop=2_950)
    with pytest.raises(RefusedError, match=r"already open now has the stop loss of \$2,500"):
        order_beyond_limit(2_500)
    assert client.history().entries[0].note.endswith("$2,500.00, which it set, stays")


def test_an_interrupted_change_is_sent_once_and_works_while_another_chain_is_down(
    client, folder, monkeypatch
):
    client.order("ETH-USD", 1, chain=VENUE)
    without_hub = Client(folder, KEY, rpc={HUB: f"http://127.0.0.1:{free_port()}"})
    intent = without_hub.plan_triggers("ETH-USD", stop=2_900, chain=VENUE)
    assert "WERE NOT CHECKED" in str(intent.cautions)
    assert "LIQUIDATION" not in str(intent.cautions)
    save = IntentStore.save

    def failing_save(store, saved):
        if saved.steps[0].state == "sent":
            raise KeyboardInterrupt
        save(store, saved)

    with monkeypatch.context() as patch:
        patch.setattr(IntentStore, "save", failing_save)
        with pytest.raises(KeyboardInterrupt):
            without_hub.execute(intent)
    change(client, stop=2_950)
    assert client.execute(intent.id).state == "completed"
    assert stored(client) == {(VENUE, "stop"): 2_950}


def test_a_stop_near_liquidation_is_named_when_set_and_before_later_requests(client, said):
    client.order("ETH-USD", 3, chain=VENUE, stop=2_650)
    assert "LIQUIDATION" not in str(said)
    begins = client.show().positions[0].liquidation_price_e8 / E8
    for factor, text in (
        (1.021, ""),
        (1.019, "within 2 % of the stop"),
        (0.999, "before the stop"),
    ):
        cautions = client.plan_triggers("ETH-USD", stop=round(begins * factor, 2)).cautions
        found = [one for one in cautions if one.startswith("LIQUIDATION BEGINS AT $2,")]
        assert [text in one for one in found] == [True] * bool(text)
    assert "LIQUIDATION BEGINS" in str(client.plan_withdrawal(600, chain=HUB).cautions)
    assert "LIQUIDATION BEGINS" in str(client.preview("ETH-USD", 2, chain=VENUE).trigger_notes)
    client.withdraw(600, chain=HUB)
    assert "warning: LIQUIDATION BEGINS" in str(said)
    assert "LIQUIDATION BEGINS" in str(client.show().warnings)


def test_one_side_of_a_hedge_is_refused_if_the_other_would_be_liquidated(client):
    client.order("ETH-USD", 4, chain=VENUE)
    client.deposit(500, chain=HUB)
    client.order("ETH-USD", 4, chain=OTHER_VENUE, short=True)
    with pytest.raises(ConfigError, match="a long and a short"):
        client.plan_triggers("ETH-USD", take=3_100)
    near = client.plan_triggers("ETH-USD", take=3_100, chain=VENUE)
    assert f"the short on chain {OTHER_VENUE} has no stop loss at that price" in str(near.cautions)
    with pytest.raises(RefusedError, match=r"at the take profit .* liquidate the other side"):
        client.plan_triggers("ETH-USD", take=20_000, chain=VENUE)
    assert client.plan_triggers("ETH-USD", take=20_000, chain=VENUE, force=True).steps
    both = change(client, take=20_000, chain=VENUE, both_sides=True)
    assert stored(client) == {(VENUE, "take"): 20_000, (OTHER_VENUE, "stop"): 20_000}
    assert "if one venue's close is final before the other's" in str(both.cautions)
    assert "closes one side" not in str(both.cautions)
    assert change(client, stop="none", chain=OTHER_VENUE).state == "completed"
    assert "liquidate the other side" in str(client.show().warnings)
    assert "closes one side" in str(client.show().warnings)
    client.order("ETH-USD", 4, chain=OTHER_VENUE, close=True)
    with pytest.raises(RefusedError, match=r"liquidate the other side.*--force"):
        client.order("ETH-USD", 4, chain=OTHER_VENUE, short=True)
    assert client.preview("ETH-USD", 4, chain=OTHER_VENUE, short=True, stop=20_000).size


def test_a_trigger_and_a_flow_that_opens_refuse_each_other_unless_forced(
    client, run, folder, tmp_path
):
    client.order("ETH-USD", 1, chain=VENUE, stop=2_900)
    client.credit(500, chain=OTHER_VENUE)
    leg = {"payer": client.address, "token": "USDC", "market": "ETH-USD", "amount": E8}
    move = [leg | {"chain": VENUE}, leg | {"chain": OTHER_VENUE, "opens": "long"}]
    (tmp_path / "legs").write_text(json.dumps(move))
    draft = f"trade flow draft {tmp_path}/legs --out {tmp_path}/flow --within 5m --network {folder}"
    CliRunner().invoke(app, draft, catch_exceptions=False)
    with pytest.raises(RefusedError, match=f"ETH-USD on chain {VENUE} has a stop loss"):
        run(f"flow open {tmp_path}/flow")
    run(f"flow open {tmp_path}/flow --force")
    with pytest.raises(RefusedError, match=f"a flow is about to open .* chain {OTHER_VENUE}"):
        client.plan_triggers("ETH-USD", stop=2_950)
    assert client.plan_triggers("ETH-USD", stop=2_950, force=True).steps
    assert change(client, stop="none").state == "completed"


def test_a_protection_is_shown_as_this_computers_only_while_it_checks(client, monkeypatch):
    client.order("ETH-USD", 1, chain=VENUE)
    plan = client.plan_protection(stop=2_900)
    assert "keeper trade account triggers" in str(plan.notes)
    seen = []

    def look(_):
        seen.extend(client.show().positions[0].triggers)
        raise KeyboardInterrupt

    monkeypatch.setattr(protection, "time", SimpleNamespace(monotonic=time.monotonic, sleep=look))
    with pytest.raises(KeyboardInterrupt):
        client.execute(plan)
    assert [(one.kind, one.watcher) for one in seen] == [("stop", "this computer")]
    monkeypatch.setattr("keeper.trader.protection.trigger_watchers.GAP_S", -1)
    assert stored(client) == {}
