"""A hedge whose triggers fire apart, and a protection that cannot act, at two real venues."""

import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from keeper.chain.port import Fees
from keeper.common.amounts import dollars
from keeper.common.units import PPM, symbol
from keeper.contracts import encode_call
from keeper.contracts.records.perps import FEED_RETIRED_S
from keeper.contracts.triggers import gas_cap_uusd
from keeper.network.duties.due_calls.call import GasCap
from keeper.network.duties.due_calls.orders import FILL_GAS
from keeper.network.duties.due_calls.venue import over_cap
from keeper.trader import Client
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.statement import read_statement
from keeper.trader.account.unsent import announced
from keeper.trader.connection.session import ContractCall
from keeper.trader.history.unhedged import unhedged_warnings
from keeper.trader.protection import watch as protection
from keeper.trader.protection.closes import close_all
from keeper.trader.venue.perps import read_market
from keeper.trader.venue.trigger_limits import limit_of
from keeper.trader.venue.trigger_outlook import TriggerOutlook
from tests.integration.trader.bitcoin_account import (
    register_exit_key,
    with_bitcoin,
    with_bitcoin_cut,
)
from tests.integration.trader.keeper_answers import answers, sealed
from tests.integration.trader.trigger_venues import E8, change, folder, net, run, said, stored
from tests.integration.trader.venue_steps import finalize, sizes
from tests.support.chains.trader_chains import HUB, KEY, OTHER_VENUE, VENUE
from tests.support.chains.trader_venues import client, keeper

__all__ = ["answers", "client", "folder", "keeper", "net", "run", "said"]
pytestmark = pytest.mark.anvil


def pass_a_minute(client):
    """Give both venues one later time, because each published price advances only its own."""
    link = client.connection
    later = max(link.head(chain).timestamp for chain in (VENUE, OTHER_VENUE)) + 60
    for chain in (VENUE, OTHER_VENUE):
        link.request(chain, "evm_mine", later, decode=str)


def hedge(client, short=2):
    client.order("ETH-USD", 2, chain=VENUE)
    client.order("ETH-USD", short, chain=OTHER_VENUE, short=True)
    return change(client, stop=2_990, chain=VENUE, both_sides=True)


def touch(client, keeper, chain=VENUE, *, fills=True):
    """Let one venue's feed reach $2,990."""
    pass_a_minute(client)
    keeper.publish(chain, 2_990)
    keeper.fire(chain)
    keeper.work() if fills else keeper.skip_orders(chain)
    pass_a_minute(client)


def unhedged(client):
    return [text for text in client.show().warnings if "UNHEDGED" in text]


def watch(client, monkeypatch, plan, *actions, step_s=40):
    """Run a protection with an action after each check. Return each check's status, and titles."""
    left, statuses, titles, now = list(actions), [], [], [time.monotonic()]

    def sleep(_):
        running = client.status(plan.id)
        statuses.append((running.condition, running.detail))
        now[0] += step_s
        if not left:
            raise KeyboardInterrupt
        left.pop(0)()

    monkeypatch.setattr(protection, "time", SimpleNamespace(monotonic=lambda: now[0], sleep=sleep))
    with pytest.raises(KeyboardInterrupt):
        client.execute(plan, notify=lambda title, _: titles.append(title))
    return statuses, titles


def wait():
    pass


def switch_off(client, chain):
    """Make a venue's feed revert, as one does that its operator has retired."""
    link = client.connection
    (feed,) = (one for one in link.chain(chain).feeds if one.market == symbol("ETH-USD"))
    link.request(chain, "anvil_setCode", f"0x{feed.address.hex()}", "0x5f5ffd", decode=str)


def wind_down(client, chain):
    link = client.connection
    call = encode_call("Perps", "wind_down", link.account, symbol("ETH-USD"))
    link.send(chain, [ContractCall(link.address(link.chain(chain), "Perps"), call)], "")


def retire(client, keeper):
    """Let three days pass in which only the feed of `OTHER_VENUE` publishes."""
    link = client.connection
    later = max(link.head(chain.id).timestamp for chain in link.chains) + FEED_RETIRED_S + 60
    for chain in link.chains:
        link.request(chain.id, "evm_mine", later, decode=str)
    keeper.publish(OTHER_VENUE, 3_240)
    finalize(client, HUB, VENUE, OTHER_VENUE)


def test_any_machine_shows_that_one_side_has_closed_until_the_owner_acts(
    client, keeper, folder, tmp_path
):
    assert "ONE SIDE CAN CLOSE ALONE" in str(hedge(client).cautions)
    other = Client(folder, address=client.address, state_dir=tmp_path / "other")
    assert unhedged(other) == []
    touch(client, keeper)
    (warning,) = unhedged(other)
    assert f"the stop loss closed the ETH-USD long on chain {VENUE}" in warning
    assert f"2 of the short on chain {OTHER_VENUE}" in warning

    def stop_in_another_market():
        client.order("BTC-USD", "0.1", chain=OTHER_VENUE)
        assert client.execute(client.plan_triggers("BTC-USD", stop=2_000)).state == "completed"

    link = client.connection
    for remedy, left in (
        (lambda: client.order("ETH-USD", 2, chain=OTHER_VENUE, close=True), ""),
        (lambda: client.order("ETH-USD", "0.5", chain=OTHER_VENUE, close=True), "1.5 of the short"),
        (lambda: client.order("ETH-USD", 2, chain=VENUE), ""),
        (lambda: client.order("ETH-USD", "0.1", chain=OTHER_VENUE, short=True), ""),
        (lambda: change(client, stop=3_200), ""),
        (lambda: change(client, take="none"), ""),
        (stop_in_another_market, "2 of the short"),
    ):
        marks = {chain.id: link.request(chain.id, "evm_snapshot") for chain in link.chains}
        keeper._answered.clear()
        for chain in (VENUE, OTHER_VENUE):
            keeper.skip_orders(chain)
            keeper.skip_credits(chain)
        remedy()
        assert [left in text for text in unhedged(other)] == [True] * bool(left)
        for chain, mark in marks.items():
            link.request(chain, "evm_revert", mark)


def test_a_position_that_follows_a_stopped_one_is_no_side_of_a_hedge(client, keeper):
    client.order("ETH-USD", 1, chain=VENUE, stop=2_990)
    touch(client, keeper)
    client.order("ETH-USD", 1, chain=OTHER_VENUE, short=True)
    assert unhedged(client) == []


REDUCES = {"health": "1.1", "reduce": True}


@pytest.mark.parametrize(
    ("terms", "closes"),
    [({"close_other_side": True}, True), (REDUCES, True), (REDUCES, False)],
    ids=["alone", "with a level", "stored by 0.7.0"],
)
def test_a_protection_reports_the_open_side_and_closes_it(
    client, keeper, monkeypatch, terms, closes
):
    hedge(client, short=3)
    plan, held = client.plan_protection(**terms), []
    if not closes:
        del plan.steps[0].terms["closes_other_side"]
    statuses, titles = watch(
        client, monkeypatch, plan,
        lambda: touch(client, keeper), lambda: held.append(sizes(client)), wait,
    )  # fmt: skip
    assert held == [{OTHER_VENUE: -3 * E8}]  # one reading closes nothing
    assert ["UNHEDGED" in detail for _, detail in statuses] == [False, True, not closes, not closes]
    assert statuses[-1][0] == ("unconfirmed" if terms == REDUCES else "protected")  # no keepers
    assert titles == ["Hedge is open", *["Positions reduced"] * closes]
    assert "above the level" not in statuses[-1][1]
    for _, detail in statuses[2:]:  # also the outcome says why a healthy position was reduced
        assert ("this command has closed the other" in detail) is closes
    assert sizes(client) == {OTHER_VENUE: -E8 if closes else -3 * E8}


def test_a_stopped_feed_is_named_before_its_wind_down_and_the_open_side_after_it(client, keeper):
    client.order("ETH-USD", 2, chain=VENUE)
    client.order("ETH-USD", 2, chain=OTHER_VENUE, short=True)
    assert "STOPPED FEED" not in str(client.show().warnings)
    retire(client, keeper)
    (warning,) = (text for text in client.show().warnings if "STOPPED FEED" in text)
    assert "close the long there at its last price of $3,000.00 on 20" in warning
    assert "the short" not in warning
    assert warning in client.plan_protection(close_other_side=True).cautions
    wind_down(client, VENUE)
    assert f"the equity is then {dollars(client.show().equity_uusd)[:-2]}" in warning
    assert "a wind-down closed the ETH-USD long" in unhedged(client)[0]


@pytest.mark.parametrize("is_local", [False, True])
def test_the_other_side_stays_while_an_opening_is_still_to_come(
    client, keeper, monkeypatch, is_local
):
    hedge(client)
    touch(client, keeper)
    link, plan = client.connection, client.plan_protection(close_other_side=True)
    with ExitStack() as stack:
        if is_local:
            stack.enter_context(announced(link, VENUE, "ETH-USD", 2 * E8))
        else:
            call = encode_call("Perps", "request_credit", link.index, 500 * PPM)
            keeper.work = wait
            link.send(VENUE, [ContractCall(link.address(link.chain(VENUE), "Perps"), call)], "")
        statuses, _ = watch(client, monkeypatch, plan, wait, wait)
    assert ("a running command" if is_local else "a request for credit") in statuses[-1][1]
    assert "this command closes" not in statuses[-1][1]
    assert sizes(client) == {OTHER_VENUE: -2 * E8}


def test_a_plan_says_that_it_closes_a_side_which_is_already_open(client, keeper):
    hedge(client)
    touch(client, keeper)
    cautions = str(client.plan_protection(close_other_side=True).cautions)
    assert "this command closes that size in 30 s" in cautions
    assert "hedge it again" not in cautions


def test_the_other_side_is_left_to_its_own_fired_trigger(client, keeper, monkeypatch):
    hedge(client)
    touch(client, keeper)
    touch(client, keeper, OTHER_VENUE, fills=False)
    plan = client.plan_protection(close_other_side=True)
    assert "UNHEDGED" in str(plan.cautions)
    statuses, titles = watch(client, monkeypatch, plan, wait, wait, step_s=100)
    assert client.show().venues[1].pending_orders == 1
    assert "its own trigger has fired" in statuses[0][1]
    assert (statuses[0][0], statuses[-1][0]) == ("unconfirmed", "unprotected")
    assert "Account not protected" in titles


def test_events_that_lag_close_nothing_and_are_not_taken_for_an_intact_hedge(
    client, keeper, monkeypatch
):
    hedge(client)
    logs = AccountLogs(client.connection)
    old = {chain.id: logs.read(chain) for chain in client.connection.chains}
    touch(client, keeper)
    with monkeypatch.context() as patch:
        patch.setattr(AccountLogs, "read", lambda _, chain, first=None: old[chain.id])
        statuses, _ = watch(client, patch, client.plan_protection(close_other_side=True), wait)
    assert statuses[-1][0] == "unprotected"
    assert "unknown whether one side of a hedge" in statuses[-1][1]
    assert sizes(client) == {OTHER_VENUE: -2 * E8}


def test_a_change_is_mirrored_only_onto_a_trigger_at_the_same_price(client):
    hedge(client)
    change(client, take=3_600, chain=VENUE)
    change(client, stop=3_200, chain=OTHER_VENUE)
    for take in (3_500, "none"):
        changed = change(client, stop=2_900, take=take, chain=VENUE, both_sides=True)
        assert f"$3,200.00 for ETH-USD on chain {OTHER_VENUE} stays" in str(changed.notes)
    assert stored(client) == {
        (VENUE, "stop"): 2_900, (OTHER_VENUE, "take"): 2_900, (OTHER_VENUE, "stop"): 3_200,
    }  # fmt: skip
    change(client, stop="none", chain=VENUE, both_sides=True)
    assert stored(client) == {(OTHER_VENUE, "stop"): 3_200}


def test_the_shown_highest_gas_price_is_one_that_members_pay(client):
    client.order("ETH-USD", 1, chain=VENUE, stop=2_900)
    outlook = TriggerOutlook.of(read_statement(client.connection))
    most = limit_of(client.connection, outlook, outlook.triggers[0]).max_gas_price_wei
    cap = GasCap(gas_cap_uusd(2_900 * PPM), FILL_GAS)
    assert not over_cap(cap, Fees(most * 999 // 1_000, 0, 0), 10**18 // 3_000)


def test_a_protection_says_whenever_it_cannot_reduce_an_account_with_an_exit_key(
    client, folder, answers, monkeypatch, caplog
):
    client.order("ETH-USD", 1, chain=VENUE)
    register_exit_key(client)
    finalize(client, HUB, VENUE, OTHER_VENUE)
    silent = with_bitcoin(Client(folder, KEY))
    ended = silent.execute(silent.plan_protection("1.5", reduce=True, duration=0))
    assert (ended.state, "NOTHING IS REDUCED" in ended.detail) == ("failed", True)
    assert "NOTHING IS REDUCED" in caplog.text  # this program has no `progress` and no `notify`

    answer = with_bitcoin_cut(sealed(client))
    answers.update(first=answer, second=answer)
    owner = with_bitcoin(Client(folder, KEY, api=[f"{answers['url']}/{at}" for at in answers][1:]))
    plan = owner.plan_protection("1.5", reduce=True)
    statuses, titles = watch(
        owner, monkeypatch, plan, lambda: answers.update(second=answer | {"time": 1})
    )
    assert [condition for condition, _ in statuses] == ["protected", "unprotected"]
    assert titles == ["Account not protected"]


def test_a_protection_names_each_cause_that_keeps_it_from_acting(client, folder, monkeypatch):
    client.order("ETH-USD", 1, chain=VENUE)
    link = client.connection

    def check(owner, cause, condition, **terms):
        plan = owner.plan_protection(**terms)
        ((status,), titles) = watch(owner, monkeypatch, plan)
        assert (cause in str(plan.cautions), cause in status[1]) == (True, True)
        assert (status[0], len(titles)) == (condition, 1)

    check(Client(folder, address=client.address), "can only read", "unprotected", stop=2_800)
    in_browser = Client(folder, address=client.address, wallet=lambda *_: b"")
    assert "NOT AUTOMATIC" in str(in_browser.plan_protection(stop=2_800).cautions)
    assert "holds only $" in str(client.plan_protection("1.5", budget=10**6).cautions)
    for chain in link.chains:
        client.deposit(7_900 if chain.id == HUB else 10_000, chain=chain.id)
    token = client.web3(HUB).to_checksum_address(link.chain(HUB).tokens[0].address)
    mark = link.request(HUB, "evm_snapshot")
    client.deposit(100, chain=HUB)
    check(client, "no token that counts", "unprotected", health="1.5", budget=100)
    check(client, "no token that counts", "unconfirmed", health="1.5", budget=100, reduce=True)
    link.request(HUB, "evm_revert", mark)
    # This token reports a balance of 100 USDC for everyone, and refuses the selector of `transfer`.
    paused = "0x60003560e01c63a9059cbb14601c576305f5e10060005260206000f35b60006000fd"
    client.web3(HUB).provider.make_request("anvil_setCode", [token, paused])
    check(client, "USDC on chain 31501 refuses", "unprotected", health="1.5", budget=100)


def test_a_reduction_closes_two_markets_of_one_venue_in_turn(client):
    for market in ("ETH-USD", "BTC-USD"):
        client.order(market, 1, chain=VENUE)
    link = client.connection
    markets = [read_market(link, link.chain(VENUE), name) for name in ("ETH-USD", "BTC-USD")]
    assert close_all(link, [(market, 10**8) for market in markets]) == []
    assert client.show().positions == ()


def test_a_protection_says_when_its_budget_is_spent(client, monkeypatch):
    client.order("ETH-USD", 1, chain=VENUE)
    level = client.show().health_ppm / PPM
    plan = client.plan_protection(f"{level * 1.01:.2f}", budget=100)
    ((status,), titles) = watch(client, monkeypatch, plan)
    assert (status[0], "the budget is spent" in status[1]) == ("unconfirmed", True)
    assert sorted(titles) == ["Collateral deposited", "Protection is limited"]


def test_the_command_takes_keepers_and_the_option_for_a_hedge(net, run, answers):
    result = run(f"intent protect --close-other-side --api {answers['url']} --for 0 --yes")
    assert (result.exit_code, "close the other side" in result.stderr) == (0, True)


def test_a_feed_that_reverts_is_named_before_its_wind_down_and_the_open_side_after_it(
    client, keeper
):
    client.order("ETH-USD", 2, chain=VENUE)
    client.order("ETH-USD", 2, chain=OTHER_VENUE, short=True)
    switch_off(client, VENUE)
    (warning,) = (text for text in client.show().warnings if "STOPPED FEED" in text)
    assert "the long there at the price of the last trade, three days after" in warning
    assert "the short" not in warning
    assert warning in client.plan_protection(close_other_side=True).cautions
    wind_down(client, VENUE)  # this only starts the three days
    retire(client, keeper)
    assert warning in client.show().warnings
    wind_down(client, VENUE)
    assert "STOPPED FEED" not in str(client.show().warnings)
    assert "a wind-down closed the ETH-USD long" in unhedged(client)[0]


@pytest.mark.parametrize("is_liquidated", [False, True])
def test_a_forced_close_of_a_position_older_than_the_events_read_is_not_missed(
    client, keeper, monkeypatch, is_liquidated
):
    client.order("ETH-USD", 2, chain=VENUE)
    client.order("ETH-USD", 2, chain=OTHER_VENUE, short=True)
    client.connection.request(VENUE, "anvil_mine", 200, decode=str)
    if is_liquidated:
        pass_a_minute(client)
        keeper.liquidate(VENUE, E8)
    else:
        retire(client, keeper)
        wind_down(client, VENUE)
    statement = read_statement(client.connection)
    monkeypatch.setattr("keeper.trader.account.logs.LOG_SPAN", 64)
    monkeypatch.setattr("keeper.trader.account.logs.MAX_QUERIES", 2)
    logs = AccountLogs(client.connection)
    first, *_, last = (str(unhedged_warnings(logs, statement)) for _ in range(5))
    assert "unknown whether one side of a hedge" in first
    assert f"{1 if is_liquidated else 2} of the short" in last
