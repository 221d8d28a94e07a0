from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
import trio

from keeper.common.condition import State
from keeper.common.timing.clock import CLOCK
from keeper.common.units import symbol
from keeper.devnet.services import stand_in_books
from keeper.network.books.service import Books, medians
from keeper.settings.sections import BOOK_EXCHANGES, Quotes
from tests.support.blocks import in_background
from tests.support.exchanges.memory_books import SETTINGS, memory_books
from tests.support.manual_clock import TrioClock

E8 = 10**8
ETH, ODD = symbol("ETH-USD"), symbol("ODD-USD")


@pytest.fixture(autouse=True)
def virtual_unix_time():
    with patch.object(CLOCK, "unix", TrioClock().unix):
        yield


@asynccontextmanager
async def reading(prices, markets=(ETH,), opened=None):
    books = Books(SETTINGS, markets)
    with memory_books(prices, opened):
        async with in_background(books.run):
            await trio.sleep(3.2)
            yield books


def alerts(books):
    return {row.subject: row.cause for row in books.conditions() if row.state is State.BAD}


def each(dollars):
    return {name: {"ETH": dollars * E8} for name in BOOK_EXCHANGES}


@pytest.mark.parametrize(
    ("middles", "spread"),
    [
        ([10, 11, 12, 13], (11, 12)),
        ([1, 11, 12, 13], (11, 12)),
        ([10, 11, 10**20], (11, 11)),
        ([10, 11], None),
    ],
)
def test_one_wrong_book_does_not_set_the_price(middles, spread):
    assert medians(middles) == spread


async def test_a_member_reports_the_worst_prices_of_four_seconds(autojump_clock):
    prices = {"ETH": 3_000 * E8}
    async with reading(prices) as books:
        assert books.prices() == ((ETH, 3_000 * E8, 3_000 * E8),)
        prices["ETH"] = 2_900 * E8
        await trio.sleep(3)
        assert books.prices() == ((ETH, 2_900 * E8, 3_000 * E8),)
        await trio.sleep(2)
        assert books.prices() == ((ETH, 2_900 * E8, 2_900 * E8),)


@pytest.mark.slow
@pytest.mark.parametrize("halted", ["coinbase", "bitstamp", "crypto.com"])
async def test_heartbeats_and_repeated_books_keep_no_price_alive(autojump_clock, halted):
    prices = each(3_000)
    async with reading(prices.__getitem__) as books:
        prices[halted]["ETH"] = 0  # Kraken is silent too, because its best prices stay
        await trio.sleep(2)
        assert books.prices() == ()
        assert not alerts(books)
        await trio.sleep(31)
        assert f"{halted}: its book is 33.2 s old" in alerts(books)["ETH-USD"]
        prices[halted]["ETH"] = 3_000 * E8
        await trio.sleep(3)
        assert books.prices()
        assert not alerts(books)


@pytest.mark.slow
async def test_connections_last_until_an_exchange_asks_for_a_new_one(autojump_clock):
    opened, prices = [], {"ETH": 3_000 * E8}
    with patch.object(stand_in_books.EXCHANGES["bitstamp"], "MAINTENANCE_S", 100):
        async with reading(prices, opened=opened) as books:
            for _ in range(150):
                prices["ETH"] += E8
                await trio.sleep(1)
                assert books.prices()
    assert sorted(opened) == sorted([*BOOK_EXCHANGES, "bitstamp"])


@pytest.mark.slow
async def test_an_unlisted_coin_disturbs_no_other_and_is_rarely_asked_for(autojump_clock):
    opened = []
    async with reading({"ETH": 3_000 * E8}, (ETH, ODD), opened) as books:
        await trio.sleep(600)
        assert [market for market, *_ in books.prices()] == [ETH]
        assert "kraken: it refuses the subscription: Currency pair" in alerts(books)["ODD-USD"]
    assert opened.count("kraken") <= 10


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error_s", "cause"), [(-5, "ahead of this machine's clock"), (60, "arrive 60 s late")]
)
async def test_a_wrong_clock_gives_no_price(autojump_clock, error_s, cause):
    exchanges = TrioClock(TrioClock.start_s - error_s)
    with patch.object(stand_in_books, "CLOCK", exchanges):
        async with reading({"ETH": 3_000 * E8}) as books:
            await trio.sleep(40)
            assert books.prices() == ()
            assert cause in alerts(books)["ETH-USD"]


async def test_a_member_without_exchanges_has_no_prices_and_no_alert():
    books = Books(Quotes(), [ETH])
    assert (books.prices(), alerts(books), books.readers) == ((), {}, {})


@pytest.mark.parametrize(
    ("names", "cause"),
    [(("kraken", "Kraken", "coinbase"), "needs 3 books"), (("binance",), "is not one of")],
)
def test_a_choice_that_gives_no_price_is_refused(names, cause):
    with pytest.raises(ValueError, match=cause):
        Quotes(names)
