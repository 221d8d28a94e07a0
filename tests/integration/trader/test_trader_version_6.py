"""The client at venues of contract version 6, which queue orders and price them at the feed."""

from contextlib import suppress

import pytest

from keeper.common.units import symbol
from keeper.contracts import encode_call, topic
from keeper.trader import Client, RefusedError
from keeper.trader.account import order_queue
from keeper.trader.account.newest import read_venue
from keeper.trader.connection.session import ContractCall
from tests.integration.trader.trigger_venues import net, said
from tests.integration.trader.venue_steps import STALLED, finalize, let_pass, order, plan
from tests.support.chains.trader_chains import HUB, KEY, USD, VENUE, running_chains
from tests.support.chains.trader_venues import client, keeper

__all__ = ["client", "keeper", "net", "said"]
pytestmark = pytest.mark.anvil
E8 = 10**8


@pytest.fixture(scope="module")
def folder(anvil_binary, tmp_path_factory):
    directory = tmp_path_factory.mktemp("net")
    with running_chains(anvil_binary, directory, (HUB, VENUE), ("ETH-USD", "BTC-USD"), version=6):
        yield directory


def test_the_history_adds_up_and_says_nothing_of_quotes(client, keeper):
    assert client.preview("ETH-USD", 2, chain=VENUE).price_note == ""
    order(client, 2)
    with pytest.raises(RefusedError, match=r"cancelled the order.*worse than the order's limit"):
        order(client, 1, close=True, worst=3_100)
    order(client, 1, close=True)
    keeper.liquidate(VENUE, E8)
    entries = client.history().entries
    assert [(one.kind, one.fee_uusd, one.is_quoted) for one in entries] == [
        ("liquidation", 30 * USD, None),
        ("close", 1_600_000, None),
        ("cancelled", 0, None),
        ("open", 3_100_000, None),
    ]
    realised = client.contract(VENUE, "Perps").functions.realised(client.account).call()
    assert sum(one.realised_uusd - one.fee_uusd for one in entries) == realised


def test_the_least_credit_and_the_preview_cover_the_spread_of_a_quiet_feed(
    client, keeper, folder, tmp_path
):
    preview = client.preview("ETH-USD", 2, chain=VENUE)
    frugal = Client(folder, KEY, state_dir=tmp_path, check_margin=False)
    frugal.order("ETH-USD", 2, chain=VENUE, wait=False)
    keeper.skip_orders(VENUE)
    client.connection.request(VENUE, "evm_increaseTime", 45)
    finalize(client, VENUE)
    client.fill(chain=VENUE)
    assert [position.profit_uusd for position in client.show().positions] == [-30 * USD]
    assert "$30.00 more" in str(preview)


def test_the_client_at_once_ends_a_close_that_pays_keepers_nothing(
    client, keeper, said, monkeypatch
):
    order(client, 2)
    monkeypatch.setattr(keeper, "work", lambda: keeper.publish(VENUE, 2_800))
    with pytest.raises(RefusedError, match="worse than the order's limit"):
        order(client, 2, close=True, worst=2_940)
    assert "the venue cancels the order" in str(said)


def test_an_order_does_not_wait_if_the_credit_covers_the_pending_ones_too(client):
    client.credit(1_000, chain=VENUE)
    for size in (2, 1):
        order(client, size, wait=False)
    assert [trade.size for trade in client.show().pending] == [2 * E8, E8]


def test_an_order_whose_limit_is_passed_during_its_wait_is_not_sent(client, keeper, monkeypatch):
    work = keeper.work
    monkeypatch.setattr(keeper, "work", lambda: (keeper.publish(VENUE, 3_004), work()))
    with pytest.raises(RefusedError, match=r"not sent.* worse than the order's limit"):
        order(client, 1, worst=3_002)
    assert client.history().entries == ()


def test_a_stopped_market_is_named_before_a_close_and_beside_a_stop(client, keeper):
    order(client, 1, stop=2_900)
    keeper.stop_market(VENUE)
    assert "change any stop loss" in str(plan(client, "close", "100%")[0].cautions)
    assert client.show().positions[0].triggers[0].problem.startswith("may close late")
    assert "keepers have stopped ETH-USD" in str(client.plan_protection(stop=2_800).cautions)


def test_a_close_in_a_stopped_market_is_explained_until_it_is_cancelled(
    client, keeper, folder, monkeypatch
):
    client.order("ETH-USD", 2, chain=VENUE)
    assert not client.preview("ETH-USD", 2, chain=VENUE, close=True).warning
    keeper.stop_market(VENUE)
    assert "have stopped ETH-USD" in client.preview("ETH-USD", 2, chain=VENUE, close=True).warning
    assert "have stopped ETH-USD" in str(client.plan_position("ETH-USD", "0").notes)
    said, shown = [], []

    def publish_nothing():
        shown.extend(client.show().warnings)
        let_pass(client, 3 * 86_400 if STALLED in str(said) else 60)

    monkeypatch.setattr(keeper, "work", publish_nothing)
    monkeypatch.setattr(order_queue, "SELF_FILL_S", 0)
    closer = Client(folder, KEY, state_dir=client.state_dir, timeout=60, progress=said.append)
    with pytest.raises(RefusedError, match="cancelled the order: the market's feed gave no price"):
        closer.order("ETH-USD", 2, chain=VENUE, close=True)
    assert STALLED in str(shown)


@pytest.mark.parametrize("is_intent", [False, True])
def test_a_waiting_close_that_another_markets_order_cancels_is_sent_again(
    client, keeper, folder, said, monkeypatch, is_intent
):
    client.order("ETH-USD", 1, chain=VENUE)
    client.order("BTC-USD", 1, chain=VENUE, wait=False)
    link = keeper.link
    chain = link.chain(VENUE)

    def fill_after_a_minute():
        link.request(VENUE, "evm_increaseTime", 60)
        link.request(VENUE, "evm_mine")
        keeper.skip_orders(VENUE)
        data = encode_call("Perps", "fill", client.connection.account, b"\x01" * 32)
        with suppress(RefusedError):
            link.send(VENUE, [ContractCall(link.address(chain, "Perps"), data)], "")

    def work():
        (waiting,) = read_venue(link, chain, "waiting", client.connection.account)
        if "sending it again" not in str(said) and len(orders()) == 3:
            Client(folder, KEY, check_margin=False).order(
                "BTC-USD", 1, chain=VENUE, close=True, wait=False
            )
        elif len(orders()) == 5 and waiting == 1:
            keeper.publish(VENUE, 3_000)
        fill_after_a_minute()

    topics = topic("Perps", "Ordered"), client.connection.account
    orders = link.watch(VENUE, link.address(chain, "Perps"), topics, 0)
    fill_after_a_minute()
    keeper.stop_market(VENUE)
    monkeypatch.setattr(keeper, "work", work)
    if is_intent:
        assert client.execute(client.plan_position("ETH-USD", 0)).state == "completed"
    else:
        assert client.order("ETH-USD", 1, chain=VENUE, close=True).state == "filled"
    assert "has cancelled the waiting close of ETH-USD; sending it again" in str(said)
    assert [log.data[32:64] for log in orders()].count(symbol("ETH-USD")) == 3
    assert client.show().positions == ()
    assert "this close left the position open" in str(
        [one.note for one in client.history().entries]
    )
