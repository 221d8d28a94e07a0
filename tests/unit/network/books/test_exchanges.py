import json

import pytest

from keeper.network.books.exchanges import CHANNELS, ChannelError, ReconnectRequest, Top
from keeper.settings.sections import BOOK_EXCHANGES

AT = 1_700_000_000.25
ISO = "2023-11-14T22:13:20.250000000Z"
E8 = 10**8


def level2(number, kind, *changes):
    updates = [
        {
            "side": side,
            "event_time": "1970-01-01T00:00:00Z",
            "price_level": price,
            "new_quantity": size,
        }
        for side, price, size in changes
    ]
    event = {"type": kind, "product_id": "ETH-USD", "updates": updates}
    return {"channel": "l2_data", "timestamp": ISO, "sequence_num": number, "events": [event]}


BOOKS = {
    "coinbase": level2(
        0, "snapshot", ("bid", "2999", "1"), ("bid", "2999.99", "2"), ("offer", "3000.01", "3")
    ),
    "kraken": {
        "channel": "ticker",
        "type": "snapshot",
        "data": [{"symbol": "ETH/USD", "bid": 2999.99, "ask": 3000.01, "timestamp": ISO}],
    },
    "bitstamp": {
        "event": "data",
        "channel": "order_book_ethusd",
        "data": {
            "timestamp": "1700000000",
            "microtimestamp": "1700000000250000",
            "bids": [["2999.99", "1"], ["2999", "1"]],
            "asks": [["3000.01", "1"], ["3001", "1"]],
        },
    },
    "crypto.com": {
        "id": -1,
        "method": "subscribe",
        "code": 0,
        "result": {
            "channel": "book",
            "data": [
                {
                    "bids": [["2999.99", "1", "1"]],
                    "asks": [["3000.01", "1", "4"]],
                    "tt": 1_700_000_000_250,
                    "t": 1_700_000_009_000,
                }
            ],
        },
    },
}
HEARTBEATS = {
    "coinbase": {
        "channel": "heartbeats",
        "timestamp": "2023-11-14T23:00:00Z",
        "sequence_num": 1,
        "events": [{"heartbeat_counter": 3}],
    },
    "kraken": {"channel": "heartbeat"},
    "bitstamp": {"event": "bts:heartbeat", "channel": "", "data": {"status": "success"}},
    "crypto.com": {"id": 7, "method": "public/heartbeat", "code": 0},
}
REFUSALS = {
    "coinbase": {"type": "error", "message": "no such coin\x1b"},
    "kraken": {"method": "subscribe", "success": False, "error": "no such coin\x1b"},
    "bitstamp": {"event": "bts:error", "channel": "", "data": {"message": "no such coin"}},
    "crypto.com": {"id": 1, "method": "subscribe", "code": 40003, "message": "no such coin\x1b"},
}


def after(exchange, *messages):
    channel = CHANNELS[exchange]("ETH")
    for message in messages:
        channel.receive(json.dumps(message).encode())
    return channel


@pytest.mark.parametrize("exchange", BOOK_EXCHANGES)
def test_a_book_has_the_time_of_its_last_change_and_not_of_a_heartbeat(exchange):
    channel = after(exchange, BOOKS[exchange], HEARTBEATS[exchange])
    assert channel.top() == Top(299_999 * 10**6, 300_001 * 10**6, AT)


@pytest.mark.parametrize("exchange", BOOK_EXCHANGES)
def test_a_refusal_names_its_cause_without_control_characters(exchange):
    with pytest.raises(ChannelError, match="no such coin") as refusal:
        after(exchange, REFUSALS[exchange])
    assert "\x1b" not in str(refusal.value)


@pytest.mark.parametrize("exchange", BOOK_EXCHANGES)
def test_a_crossed_book_has_no_price(exchange):
    crossed = json.loads(json.dumps(BOOKS[exchange]).replace("3000.01", "2999.5"))
    assert after(exchange, crossed).top() is None


@pytest.mark.parametrize("exchange", BOOK_EXCHANGES)
@pytest.mark.parametrize("price", ["NaN", "1e400", "-1", "x"])
def test_a_price_that_is_no_number_gives_an_error_or_no_book(exchange, price):
    channel = CHANNELS[exchange]("ETH")
    try:
        channel.receive(json.dumps(BOOKS[exchange]).replace("3000.01", price).encode())
    except ValueError:
        return
    assert channel.top() is None


def test_coinbases_best_price_moves_to_the_next_level_when_one_is_emptied():
    emptied = level2(1, "update", ("bid", "2999.990", "0"))
    assert after("coinbase", BOOKS["coinbase"], emptied).top().bid_e8 == 2_999 * E8


def test_coinbases_next_snapshot_replaces_the_book():
    again = level2(1, "snapshot", ("bid", "10", "1"), ("offer", "11", "1"))
    assert after("coinbase", BOOKS["coinbase"], again).top()[:2] == (10 * E8, 11 * E8)


def test_a_lost_message_of_coinbase_ends_the_connection():
    with pytest.raises(ChannelError, match="message 1 was lost"):
        after("coinbase", BOOKS["coinbase"], level2(2, "update"))


def test_bitstamp_can_ask_for_a_new_connection():
    with pytest.raises(ReconnectRequest):
        after("bitstamp", {"event": "bts:request_reconnect", "channel": "", "data": ""})


def test_crypto_coms_heartbeat_is_answered_with_its_id():
    reply = after("crypto.com").receive(json.dumps(HEARTBEATS["crypto.com"]).encode())
    assert reply == {"id": 7, "method": "public/respond-heartbeat"}
