"""The guard on an exchange behind ccxt: sources of margin, key checks, and sending at most once."""

from contextlib import closing

import pytest

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.store import Store
from keeper.guard.adapters.exchange import ExchangeVenue
from keeper.guard.margin.store import MarginStore
from keeper.guard.margin.venue import VenueContext
from keeper.guard.port import Phase
from keeper.guard.rescue import GuardedAccount, GuardSettings, Rescue, RescueMethod
from tests.support.stub_exchange import ETH, PEPE, StubClient, position

NOW_S = 1_700_000_000
SETTINGS = GuardSettings(0, 0, 10**12)
CROSS, USDC_CROSS = (
    GuardedAccount(bytes(20), f"binance{n}", SETTINGS) for n in ("", "/USDC:cross")
)


@pytest.fixture
def client():
    return StubClient()


@pytest.fixture
def start(client, tmp_path):
    """Return a function that opens the venue as a new process would."""
    section = {"kind": "binance", "api_key_file": "key"}
    with closing(Store(":memory:")) as store:
        rest = MarginStore(store), None, bytes, str, lambda: NOW_S
        yield lambda live=True: ExchangeVenue(
            VenueContext("binance", section, tmp_path, live, *rest), client
        )


async def prepared(venue, method=RescueMethod.REPAY, source="transfer USDT"):
    await venue.read([CROSS], (), urgent=False)
    draft = Rescue(b"\x01" * 32, CROSS.key, method, 1_000_129_999, 0, "", NOW_S, 3, source=source)
    return (await venue.prepare([draft]))[0]


async def test_the_funding_wallet_of_the_settlement_currency_is_the_reserve(start, client):
    client.positions.append(position(symbol=PEPE))
    reading = await start().read([CROSS, USDC_CROSS], (), urgent=False)
    amounts = {name: reserve.value for name, reserve in reading.reserves.items()}
    assert amounts == {"binance:transfer:USDT": 1_234_500_000, "binance:transfer:USDC": 0}
    assert [source.unusable for source in reading.accounts[CROSS.key].sources] == [""]


@pytest.mark.parametrize(
    ("permission", "reason"),
    [
        (True, "the API key can withdraw; remove that permission"),
        (RemoteFault("binance", Reason.ENDPOINT_DOWN, "down"), "the API key cannot be checked"),
    ],
)
async def test_a_key_that_may_be_able_to_withdraw_is_not_used(start, client, permission, reason):
    client.permission = permission
    reading = (await start().read([CROSS], (), urgent=False)).accounts[CROSS.key]
    assert reading.sources[0].unusable.startswith(reason)


async def test_a_transfer_is_rounded_down_to_cents_and_sent_once(start, client):
    venue = start()
    rescue = await prepared(venue)
    assert rescue.reserve == "binance:transfer:USDT"
    for process in (venue, venue, start()):
        await process.execute(rescue)
    assert client.calls == [("transfer", "USDT", "1000.12", "spot", "linear")]
    reading = await venue.read([CROSS], [rescue], urgent=False)
    assert reading.progress[rescue.id].phase is Phase.DONE


async def test_nothing_is_sent_outside_live_mode(start, client):
    venue = start(live=False)
    await venue.execute(await prepared(venue))
    assert client.calls == []


async def test_a_reduction_is_a_limited_reduce_only_order_that_takes_no_reserve(start, client):
    venue = start()
    rescue = await prepared(venue, RescueMethod.UNWIND, "reduce ETH")
    await venue.execute(rescue)
    options = {"reduceOnly": True, "timeInForce": "IOC", "clientOrderId": "01" * 16}
    assert client.calls == [("create_order", ETH, "limit", "buy", 0.5, 2_100, options)]
    assert rescue.reserve == ""
