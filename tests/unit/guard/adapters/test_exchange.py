"""The guard on an exchange behind ccxt: sources of margin, key checks, and sending at most once."""

from contextlib import closing

import pytest

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.store import Store
from keeper.guard.adapters.exchange import ExchangeVenue
from keeper.guard.margin.store import MarginStore
from keeper.guard.margin.venue import VenueContext, action_of
from keeper.guard.port import Phase
from keeper.guard.rescue import GuardedAccount, GuardSettings, Rescue, RescueMethod
from keeper.venues.exchanges import ExchangeRefusal
from tests.support.stub_exchange import ETH, PEPE, StubClient, position

NOW_S = 1_700_000_000
SETTINGS = GuardSettings(0, 0, 10**12)
CROSS, USDC_CROSS, ISOLATED = (
    GuardedAccount(bytes(20), f"binance{n}", SETTINGS) for n in ("", "/USDC:cross", "/ETHUSDT")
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
        yield lambda live=True, **more: ExchangeVenue(
            VenueContext("binance", section | more, tmp_path, live, *rest), client
        )


async def prepared(venue, method=RescueMethod.REPAY, source="transfer USDT", account=CROSS):
    await venue.read([account], (), urgent=False)
    draft = Rescue(b"\x01" * 32, account.key, method, 1_000_129_999, 0, "", NOW_S, 3, source=source)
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


def answering(client, answer):
    """Let the exchange return or raise `answer`."""

    async def call(method, *arguments):
        client.calls.append((method, *arguments))
        if isinstance(answer, Exception):
            raise answer
        return answer

    client.call = call


async def progress_of(venue, rescue):
    return (await venue.read([CROSS], [rescue], urgent=False)).progress[rescue.id]


@pytest.mark.parametrize(("kind", "usable"), [("binance", True), ("bybit", False)])
async def test_an_isolated_position_gets_margin_from_the_cross_account(start, client, kind, usable):
    client.positions = [position(marginMode="isolated")]
    venue = start(kind=kind)
    reading = await venue.read([ISOLATED], (), urgent=False)
    (source,) = reading.accounts[ISOLATED.key].sources
    assert (source.id, not source.unusable) == ("margin USDT", usable)
    assert reading.reserves[source.reserve].value == 900 * 10**6
    rescue = await prepared(venue, source=source.id, account=ISOLATED)
    assert action_of(rescue)["calls"] == [["add_margin", ETH, "1000.12"]]
    assert rescue.reserve == source.reserve


async def test_a_long_in_thousands_is_sold_in_contracts_at_their_price(start, client):
    pepe = position(symbol=PEPE, side="long", contracts=10**6, markPrice=0.01)
    client.positions = [pepe]
    rescue = await prepared(start(kind="okx"), RescueMethod.UNWIND, "reduce PEPE", USDC_CROSS)
    ((*order, options),) = action_of(rescue)["calls"]
    assert order == ["create_order", PEPE, "limit", "sell", 100_013, 0.0095]
    assert (options["marginMode"], float(action_of(rescue)["value"])) == ("cross", 0.01)


@pytest.mark.parametrize("kind", ["binance", "bybit"])
@pytest.mark.parametrize(
    ("status", "filled", "phase", "amount"),
    [
        ("closed", 0.2, Phase.DONE, 400 * 10**6),
        ("canceled", None, Phase.FAILED, 1_000_129_999),
        ("open", 0.2, Phase.SENDING, 1_000_129_999),
    ],
)
async def test_an_order_counts_with_its_filled_amount(
    start, client, kind, status, filled, phase, amount
):
    rescue = await prepared(start(kind=kind), RescueMethod.UNWIND, "reduce ETH")
    order = {"id": 9, "clientOrderId": "01" * 16, "status": status, "filled": filled}
    others = [order | {"clientOrderId": digits * 16, "filled": 5} for digits in ("00", "02")]
    answering(client, [*others, order] if kind == "bybit" else order)
    progress = await progress_of(start(kind=kind), rescue)
    assert (progress.phase, progress.rescue.amount) == (phase, amount)
    assert progress.debited is (phase is Phase.DONE)


@pytest.mark.parametrize(
    ("method", "source", "missing"),
    [(RescueMethod.REPAY, "transfer USDT", True), (RescueMethod.UNWIND, "reduce ETH", False)],
)
async def test_an_unconfirmed_action_fails_after_40_seconds_and_a_transfer_stays_counted(
    start, client, method, source, missing
):
    rescue = await prepared(start(), method, source)
    answering(client, ExchangeRefusal("binance", Reason.ENDPOINT_DOWN, "no such order"))
    assert (await progress_of(start(), rescue.changed(began_s=NOW_S - 39))).phase is Phase.SENDING
    progress = await progress_of(start(), rescue.changed(began_s=NOW_S - 40))
    assert (progress.phase, progress.rescue.missing) == (Phase.FAILED, missing)


async def test_a_refusal_ends_an_action_at_once_with_its_cause(start, client):
    venue = start()
    rescue = await prepared(venue)
    answering(client, ExchangeRefusal("binance", Reason.ENDPOINT_DOWN, "no funds"))
    await venue.execute(rescue)
    progress = await progress_of(venue, rescue)
    assert (progress.phase, progress.detail, progress.rescue.missing) == (
        Phase.FAILED,
        "no funds",
        False,
    )


@pytest.mark.parametrize(
    ("kind", "wallets", "more"),
    [
        ("binance", ("linear", "spot"), {}),
        ("bybit", ("unified", "funding"), {"accountType": "FUND"}),
    ],
)
async def test_profit_is_withdrawn_only_to_the_configured_address(
    start, client, kind, wallets, more
):
    client.permission, address = True, "0x" + "12" * 20
    client.positions.append(position(symbol=PEPE))
    venue = start(kind=kind, move_profit={"daily_limit": 5, "destinations": {"other": address}})
    reading = await venue.read([CROSS, USDC_CROSS], (), urgent=False)
    usdt, usdc = (
        reading.accounts[account.key].withdrawals["other"] for account in (CROSS, USDC_CROSS)
    )
    assert (usdt.source.unusable, usdc.source.unusable) == ("only USDC is withdrawn", "")
    rescue = await prepared(venue, RescueMethod.TRANSFER, usdc.source.id, USDC_CROSS)
    await venue.execute(rescue)
    assert client.calls == [
        ("transfer", "USDC", "1000.12", *wallets),
        ("withdraw", "USDC", "1000.12", address, {"network": "ARBITRUM", **more}),
    ]
    progress = await progress_of(venue, rescue)
    assert (progress.phase, progress.rescue.delivered) == (Phase.IN_TRANSIT, True)
    assert (
        await progress_of(venue, progress.rescue.changed(began_s=NOW_S - 360))
    ).phase is Phase.DONE


@pytest.mark.parametrize(("refused", "counted"), [("transfer", False), ("withdraw", True)])
async def test_a_refused_withdrawal_counts_if_its_margin_left_the_account(
    start, client, refused, counted
):
    async def call(method, *arguments):
        if method == refused:
            raise ExchangeRefusal("binance", Reason.ENDPOINT_DOWN, "not allowed")

    client.permission, client.call = True, call
    client.positions.append(position(symbol=PEPE))
    venue = start(move_profit={"daily_limit": 5, "destinations": {"other": "0x" + "12" * 20}})
    rescue = await prepared(venue, RescueMethod.TRANSFER, "profit binance other", USDC_CROSS)
    await venue.execute(rescue)
    progress = await progress_of(venue, rescue)
    assert (progress.phase, progress.rescue.missing) == (Phase.FAILED, counted)
    assert ("deposit wallet" in progress.detail) is counted
