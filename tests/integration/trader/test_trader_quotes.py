"""The client's previews and own fills with the quotes of keepers, at real venues."""

import csv
import json
import time

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.contracts import encode_call
from keeper.contracts.quotes import QUOTE_S
from keeper.settings.waits import EXCHANGE_QUOTE_S, FEED_QUOTE_S
from keeper.snapshot.queries.objects import AccountQuote, NetworkQuotes, QuotedMarket
from keeper.trader import RefusedError
from keeper.trader.account import order_queue
from keeper.trader.account.keepers import quotes as keeper_quotes
from keeper.trader.connection.session import ContractCall
from tests.integration.trader.keeper_answers import answers
from tests.integration.trader.venue_steps import ETH, net, sizes
from tests.support.anvil import anvil_binary
from tests.support.chains.trader_chains import OTHER_VENUE, USD, VENUE
from tests.support.chains.trader_venues import folder

__all__ = ["answers", "anvil_binary", "folder", "net"]
pytestmark = pytest.mark.anvil


def served(client, quote=None, age_s=0, **changes):
    """Return a keeper's answer. Buyers have just traded $1,000,000, which costs the next 10 bp."""
    row = QuotedMarket(VENUE, "ETH-USD", True, 3_009 * ETH, 3_010 * ETH, 10**6 * USD, 0, 10**15)
    network = "0x" + client.connection.spec.id.hex()
    answer = NetworkQuotes(network, 0, [row.json() | changes], quote).json()
    return answer | {"time": lambda: int(time.time()) - age_s}


def voted_quote(client, keeper, dollars):
    """Return the quote of the due order, which the keeper does not send."""
    number, terms, votes = keeper.quote(VENUE, dollars * ETH)
    data = encode_call("Snapshots", "ensure_votes", *votes)
    return AccountQuote(
        client.account, number, "0x" + terms.hex(), dollars * ETH, 0, *votes[:2], [], data.hex()
    ).json()


@pytest.fixture
def asking(net, answers, monkeypatch):
    """Return a client that asks two keepers, and reuses no answer."""
    monkeypatch.setattr(keeper_quotes, "REUSE_S", 0)
    client, _ = net
    client.api = [f"{answers['url']}/{name}" for name in ("first", "second")]
    return client


def test_an_opening_that_the_exchanges_price_would_end_is_not_sent(asking, answers):
    answers["second"] = served(asking, bid_e8=2_900 * ETH, ask_e8=2_901 * ETH)
    with pytest.raises(RefusedError, match="has already reached"):
        asking.order("ETH-USD", 1, chain=VENUE, stop=2_950)
    with pytest.raises(RefusedError, match=r"beyond the limit of \$2,940"):
        asking.order("ETH-USD", 1, chain=VENUE, short=True)
    with pytest.raises(RefusedError, match="too tight"):
        asking.preview("ETH-USD", 1, chain=VENUE, worst=2_950)
    assert not asking.show().pending


def test_a_preview_has_the_exchanges_price_its_impact_and_their_wait(asking, answers, folder):
    asking.credit(1_000, chain=VENUE)
    at_feed = asking.preview("ETH-USD", 2, chain=VENUE)
    answers["second"] = served(asking)
    long, short = (
        asking.preview("ETH-USD", 2, chain=VENUE, short=is_it) for is_it in (False, True)
    )
    # The impact is 1 bp for each $100,000 of the side's last minute, and of half of the order.
    assert long.expected_price_e8 == pytest.approx(3_010 * ETH * (1 + 1_003_010e-9), abs=1)
    assert short.expected_price_e8 == pytest.approx(3_009 * ETH * (1 - 3_009e-9), abs=1)
    assert long.impact_uusd == pytest.approx(6_020 * USD * 1_003_010e-9, abs=1)
    assert (long.wait_s, long.spread_uusd, long.price_note) == (EXCHANGE_QUOTE_S, 0, "")
    assert long.liquidation_price_e8 > at_feed.liquidation_price_e8
    # The chains' gas prices decide which venue a plan takes, so both need a quote.
    markets = answers["second"]["markets"]
    markets.append(markets[0] | {"chain": OTHER_VENUE})
    assert asking.plan_position("ETH-USD", "-0.1").expected_s < FEED_QUOTE_S
    line = f"trade account order ETH-USD 2 --chain {VENUE} --dry --api {asking.api[1]}"
    files = ["--network", str(folder), "--key", str(folder / "key")]
    text, raw = (
        CliRunner().invoke(app, [*line.split(), *files, *more]) for more in ([], ["--json"])
    )
    assert "takes about 5 s" in text.stdout
    assert "is $3,013.02, from the exchanges, with an impact of $6.04" in " ".join(
        text.stdout.split()
    )
    assert json.loads(raw.stdout)["price_source"] == "exchanges"


def test_a_preview_without_usable_exchange_prices_has_the_feeds_price_and_wait(asking, answers):
    asking.credit(1_000, chain=VENUE)
    for answer, cause in (
        (served(asking, has_exchanges=False, bid_e8=None, ask_e8=None), ""),
        (served(asking, depth_uusd=0), "unusable"),
        (served(asking) | {"network": "0x"}, "another network"),
        (served(asking) | {"markets": None}, "unusable"),
        (None, "HTTP 404"),
    ):
        answers["first"] = answer
        preview = asking.preview("ETH-USD", 2, chain=VENUE)
        assert (preview.price_source, preview.expected_price_e8) == ("feed", None)
        assert (preview.wait_s, preview.spread_uusd) == (FEED_QUOTE_S, 30 * USD)
        assert cause in preview.price_note if cause else not preview.price_note
    for answer, cause in (
        (served(asking, age_s=100), "consensus may have halted"),
        (served(asking, bid_e8=None, ask_e8=None), "too far from the feeds"),
    ):
        answers["first"] = answer
        preview = asking.preview("ETH-USD", 2, chain=VENUE)
        assert ("NO QUOTE NOW" in str(preview), cause in str(preview)) == (True, True)
        assert preview.wait_s > QUOTE_S
        assert (preview.expected_price_e8, "its price is unknown" in str(preview)) == (None, True)


@pytest.mark.parametrize("is_stored", [False, True])
def test_the_client_sends_a_quote_that_members_leave(asking, net, answers, monkeypatch, is_stored):
    _, keeper = net
    asking.credit(1_000, chain=VENUE)
    monkeypatch.setattr(order_queue, "ASK_S", 0)
    monkeypatch.setattr(order_queue, "MEMBERS_TURNS_S", 0)

    def vote_without_sending():
        quote = voted_quote(asking, keeper, 3_001)
        answers["first"] = served(asking, quote | {"price_e8": 2_000 * ETH})
        answers["second"] = served(asking, quote)
        if is_stored:
            snapshots = keeper.link.chain(VENUE).contract("Snapshots")
            keeper.link.send(VENUE, [ContractCall(snapshots, bytes.fromhex(quote["votes"]))], "")

    monkeypatch.setattr(keeper, "work", vote_without_sending)
    assert asking.order("ETH-USD", 2, chain=VENUE).price_e8 == 3_001 * ETH
    (entry,) = asking.history().entries
    assert (entry.is_quoted, entry.fee_uusd) == (True, 3_001_000)  # it has kept the fill fee
    rows = csv.DictReader(asking.history().csv().splitlines())
    assert [row["pricing"] for row in rows if row["kind"] == "open"] == ["quoted"]


def test_a_keeper_cannot_make_the_owner_pay_for_a_quote_that_fails(asking, net, answers):
    _, keeper = net
    asking.order("ETH-USD", 1, chain=VENUE, wait=False)
    earlier = voted_quote(asking, keeper, 3_000)
    keeper.work()
    keeper.let_pass(2)
    asking.order("ETH-USD", 1, chain=VENUE, close=True, wait=False)
    quote = voted_quote(asking, keeper, 2_999)
    funds = asking.connection.gas_balance(VENUE)
    for wrong in (
        earlier,
        quote | {"price_e8": 4_000 * ETH},
        quote | {"votes": earlier["votes"]},
        quote | {"votes": quote["votes"][:-8] + "00" * 4},
        quote | {"account": "0x" + "11" * 32},
        quote | {"proof": 7},
    ):
        answers["first"] = served(asking, wrong)
        with pytest.raises(RefusedError, match="has no price yet"):
            asking.fill(chain=VENUE)
    assert asking.connection.gas_balance(VENUE) == funds
    answers["first"] = served(asking, quote)
    asking.fill(chain=VENUE)
    assert sizes(asking) == {}
