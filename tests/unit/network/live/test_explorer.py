"""Any keeper finds a liquidation and explains its bids, and its event says what the chain did."""

import json

import pytest
import trio

from keeper.cli.common.plain_log import plain_renderer
from keeper.common.amounts import format_units
from keeper.common.formatting import short
from keeper.network.live import explorer, history
from keeper.network.live.history import AuctionHistory
from keeper.node.income.ledger import native_cost
from policies.records.auction import AuctionBid, AuctionRecord
from policies.records.income import Booked, IncomeKind
from tests.support.models.clearing import ETH, INSURANCE, NETWORK, UNIT, USD, A, B, trader
from tests.support.pages.dashboard import KEEPERS, ME, DashboardFixture, transaction_in

RIVAL, WALLET = KEEPERS[1], b"\x77" * 20


@pytest.fixture
def page(tmp_path, autojump_clock):
    """Return a keeper whose weakest account is a wallet's second, with $900 for 4 ether."""
    page, account = DashboardFixture(tmp_path, traders=1), NETWORK.account(WALLET, 1)
    page.env.deposit(account, A, 900 * USD)
    page.env.chains[B].set_position(account, ETH, 4 * UNIT, -8_000 * USD)
    page.view()
    return page


async def search(page, text, before=""):
    text = "0x" + text.hex() if isinstance(text, bytes) else text
    response = await page.routes()["/network/search"](f"q={text}&before={before}")
    return json.loads(response.body)


def terminal_line(entry) -> str:
    event = {"event": "income_booked", "timestamp": "", "cancelled": False, "net_uusd": 0}
    fields = {name: getattr(entry, name) for name in ("kind", "chain", "uusd", "gwei")}
    line = plain_renderer(None)(None, "info", event | fields | {"price_uusd": entry.price})
    return line.strip().partition(" Net so far")[0]


@pytest.mark.slow
async def test_a_wallet_finds_its_liquidation_on_a_keeper_that_did_not_win_it(page):
    page.liquidate(1_850, RIVAL)
    chain, account = page.env.chains[B], page.liquidated
    executed, at_s = transaction_in(B, chain.number), chain.timestamp
    closed = 4 * UNIT - chain.positions[account, ETH][0]
    loss = -chain.realised[account]
    page.collect()
    found = await search(page, WALLET)
    (auction,), (margin,) = found["auctions"], found["accounts"]
    (payment,) = auction["liquidation"].pop("payments")
    assert auction["liquidation"] == {
        "at_ms": 1000 * at_s,
        "transaction": "0x" + executed.hex(),
        "size": format_units(closed, 8),
        "price_e8": 1_850 * 10**8,
        "bonus_uusd": loss - 150 * USD * closed // UNIT,
        "bad_debt_uusd": 0,
    }
    assert (auction["stage"], payment["chain"], payment["uusd"]) == ("paid", f"chain {A}", loss)
    assert margin["equity_uusd"] == page.snapshots.account(account)["equity_uusd"]
    for name in (account, executed, payment["transaction"], auction["id"], auction["id"][2:14]):
        assert [one["id"] for one in (await search(page, name))["auctions"]] == [auction["id"]]
    assert found["since_ms"] < auction["at_ms"]
    assert page.event_log.last_for("0x" + account.hex())["text"] == (
        f"Keeper {short(RIVAL)} liquidated {short(account)}"
    )


@pytest.mark.slow
async def test_a_bad_debt_is_found_after_its_account_has_left_the_snapshot(page):
    page.liquidate(1_700, RIVAL)
    loss = -page.env.chains[B].realised[page.liquidated]
    page.env.deposit(INSURANCE, A, 10_000 * USD)
    page.env.fund_pools()
    for _ in range(3):
        page.collect()
    assert page.liquidated not in page.env.snapshot.legs
    found = await search(page, WALLET)
    (auction,), (margin,) = found["auctions"], found["accounts"]
    assert auction["liquidation"]["bad_debt_uusd"] == loss - 900 * USD > 0
    assert [payment["uusd"] for payment in auction["liquidation"]["payments"]] == [900 * USD]
    assert (margin["legs"], margin["equity_uusd"]) == ([], None)


@pytest.mark.slow
async def test_a_keeper_finds_its_lost_bid_with_the_reason(page):
    page.liquidate(1_850, RIVAL)
    (auction,) = (await search(page, ME))["auctions"]
    bids = {bytes.fromhex(bid["keeper"][2:]): bid for bid in auction["bids"]}
    assert (bids.keys(), auction["price_uusd"]) == (set(KEEPERS), bids[ME]["uusd"])
    assert bids[ME]["why"] == "Another keeper bid more."
    assert bids[RIVAL]["why"].startswith("It ranked first.")


def test_a_higher_bid_that_lost_has_the_cause_of_the_rules():
    bids = AuctionBid(ME, 284 * USD, 1, counted=False), AuctionBid(RIVAL, 156 * USD, 1)
    record = AuctionRecord(b"a", b"t", 3, 0, (RIVAL,), 0, bids, max_bid=300 * USD)
    assert explorer.bid_reason(record, ME).startswith("The rules set the bid aside")


@pytest.mark.slow
@pytest.mark.parametrize("closes", [True, False])
async def test_an_event_follows_the_effect_and_has_the_words_of_the_terminal(page, closes):
    award = page.award(1_850)
    if not closes:
        page.env.close(page.liquidated)  # the owner is faster
    page.execute(award)
    page.view()
    (event,) = page.event_log.with_prefix("execution ", 9)
    verb = "liquidated" if closes else "closed nothing of"
    assert event["text"] == f"Your keeper {verb} {short(page.liquidated)}"
    assert (event["state"] == "fine") is closes
    (income,) = page.event_log.income.own_entries(IncomeKind.LIQUIDATIONS)
    assert event["why"].startswith(terminal_line(income))
    row = page.live_page.sections()["auctions"][-1]
    assert (row["closed_nothing"], row["stage"] == "settled") == (not closes, not closes)


@pytest.mark.slow
async def test_a_penalty_is_an_event_once_it_has_left_the_bond(page):
    income = page.event_log.income
    income.book(native_cost(IncomeKind.PENALTIES, b"block", "", A, 10**16))
    income.value(lambda _: 3_000 * 10**8)
    (penalty,) = income.own_entries(IncomeKind.PENALTIES)
    for _ in range(2):
        page.parts.recorder.on_entry(Booked((penalty,)))
    (event,) = page.event_log.with_prefix("penalty ", 9)
    assert (event["text"] + ".", event["uusd"]) == (terminal_line(penalty), -30 * USD)


@pytest.mark.slow
async def test_a_deposits_transaction_finds_its_account(page):
    page.env.deposit(trader(0), A, USD)
    page.view()
    found = await search(page, transaction_in(A, page.env.chains[A].number))
    assert [one["id"] for one in found["accounts"]] == ["0x" + trader(0).hex()]


@pytest.mark.slow
async def test_old_auctions_come_in_pages_and_the_reach_follows_those_that_are_dropped(
    page, monkeypatch
):
    monkeypatch.setattr(history, "MAX_AUCTIONS", 2)
    monkeypatch.setattr(explorer, "PAGE_AUCTIONS", 1)
    page.liquidate(1_850)
    (dropped,) = (await search(page, ME))["auctions"]
    for price in (1_780, 1_600):
        page.liquidate(price)
    first = await search(page, ME)
    second = await search(page, ME, first["older"])
    assert first["auctions"][0]["view"] > second["auctions"][0]["view"] > dropped["view"]
    assert (second["older"], (await search(page, dropped["id"]))["auctions"]) == (None, [])
    assert AuctionHistory(page.store).since_ms == first["since_ms"] == dropped["at_ms"] + 1


@pytest.mark.slow
async def test_a_liquidation_in_missed_views_is_found_and_its_unseen_payment_is_not_denied(page):
    env, award = page.env, page.award(1_850, RIVAL)
    env.chains[B].table = env.chains[B].table.with_folded(bytes(32), 0)
    env.execute(award, RIVAL)
    for _ in range(6):
        for transfer in (one for one in env.view().decisions if one.kind == "Transfer"):
            env.bring(transfer)
    env.chains[B].table = env.chains[B].table.prune(env.chains[B].number)
    page.view()
    (auction,) = (await search(page, WALLET))["auctions"]
    assert (auction["stage"], auction["executor"]) == ("unknown", "0x" + RIVAL.hex())
    assert auction["liquidation"]["size"] != "0"


@pytest.mark.slow
async def test_missed_views_are_named(page):
    page.env.view()
    page.env.view()
    page.view()
    assert (await search(page, WALLET))["missed_views"] == 2
    assert page.live_page.sections()["ranking"]["missed_views"] == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "before"),
    [
        ("", ""),
        ("0x12", ""),
        ("<b>", ""),
        ("ab" * 33, ""),
        ("ab" * 20, "-1"),
        ("ab" * 20, "9" * 30),
    ],
)
async def test_a_bad_search_gets_a_clear_error(page, text, before):
    assert (await search(page, text, before))["error"].startswith("Give a wallet's address")


@pytest.mark.slow
async def test_searches_take_turns(page):
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(search, page, WALLET)
    assert trio.current_time() - began >= 49 * explorer.SEARCH_PAUSE_S
