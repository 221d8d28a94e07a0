"""A trader's client at two real venues, and the steps that move its orders, prices and time."""

import msgspec
import pytest

from keeper.trader import Client
from keeper.trader.page.forms import AnyForm
from tests.support.chains.trader_chains import KEY, OTHER_VENUE, VENUE
from tests.support.chains.trader_venues import served

ETH = 10**8
STALLED = f"an order in ETH-USD on chain {VENUE} waits for its feed's next round"


def plan(client, side, size):
    form = {"form": "trade", "market": "ETH-USD", "chain": str(VENUE), "side": side, "size": size}
    return msgspec.convert(form, AnyForm).plan(client)


def order(client, size, **terms):
    return client.order("ETH-USD", size, chain=VENUE, **terms)


@pytest.fixture
def net(folder, tmp_path):
    with served(folder, Client(folder, KEY, state_dir=tmp_path, timeout=60), 2_000) as both:
        yield both


def sizes(client):
    return {position.chain: position.size for position in client.show().positions}


def finalize(client, *chains):
    for chain in chains:
        client.connection.request(chain, "anvil_mine", 3, decode=str)


def publish(keeper, dollars):
    for venue in (VENUE, OTHER_VENUE):
        keeper.publish(venue, dollars)


def let_pass(client, seconds):
    client.connection.request(VENUE, "evm_increaseTime", seconds)
    finalize(client, VENUE)
