"""The adapter for Binance, Bybit and OKX, with real ccxt against loopback servers."""

from decimal import Decimal

import pytest

from keeper.common.errors import RemoteFault
from keeper.devnet.hyperliquid.server import serve
from keeper.guard.adapters.exchange import ExchangeVenue
from keeper.guard.formatting import USD
from keeper.guard.port import Phase
from keeper.guard.rescue import Rescue
from tests.support.cached_packages import CCXT, installed
from tests.support.exchange_servers import CentralExchange
from tests.support.guard_pairs import SHORT, PairEnv
from tests.support.hyperliquid import now

pytestmark = [
    pytest.mark.xdist_group("ccxt"),
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
]


@pytest.fixture(params=["binance", "bybit", "okx"])
def stage(request, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(installed("ccxt", "--no-deps", CCXT))
    kind, env = request.param, PairEnv()
    exchange, key = CentralExchange(kind), tmp_path / "api.toml"
    key.write_text('api_key = "a"\nsecret = "b"\npassword = "c"\n')
    key.chmod(0o600)

    def started(**section):
        env.section |= section
        venue = ExchangeVenue(env.context(name=kind))
        venue._client.api.enableRateLimit = False
        return venue

    with serve(exchange.handle) as url:
        env.section = {"kind": kind, "url": url, "api_key_file": str(key)}
        yield exchange, started, env.guard(SHORT, kind)
    env.store.database.close()


async def read(venue, account, *rescues):
    reading = await venue.read([account], rescues, urgent=False)
    return reading.accounts[account.key], reading


async def prepared(venue, account, source, dollars):
    draft = Rescue(
        b"\xab" * 32,
        account.key,
        source.method,
        dollars * USD,
        0,
        "",
        int(now()),
        3,
        source=source.id,
    )
    (rescue,) = await venue.prepare([draft])
    assert isinstance(rescue, Rescue), rescue
    return rescue


async def test_a_cross_account_is_read_and_topped_up_from_the_funding_wallet(stage):
    exchange, started, account = stage
    exchange.wallet, venue = Decimal(3_000), started()
    status, reading = await read(venue, account)
    margin, (source,) = status.state.account, status.sources
    assert (margin.size_of("ETH"), margin.equity, margin.mismatch) == (-50, 5_000, "")
    assert round(margin.liquidation_price(margin.holdings[0])) == 2_079
    assert (source.unusable, reading.reserves[source.reserve].value) == ("", 3_000 * USD)
    rescue = await prepared(venue, account, source, 1_000)
    await venue.execute(rescue)
    status, reading = await read(venue, account, rescue)
    assert (reading.progress[rescue.id].phase, status.state.account.equity) == (Phase.DONE, 6_000)


async def test_an_order_whose_answer_is_lost_is_looked_up_and_never_repeated(stage):
    exchange, started, account = stage
    exchange.loses_answers, venue = True, started()
    status, _ = await read(venue, account)
    rescue = await prepared(venue, account, status.reductions[0], 20_000)
    with pytest.raises(RemoteFault):
        await venue.execute(rescue)
    await venue.execute(rescue)
    restarted = started()
    await restarted.execute(rescue)
    status, reading = await read(restarted, account, rescue)
    progress = reading.progress[rescue.id]
    assert (progress.phase, progress.rescue.amount) == (Phase.DONE, 20_000 * USD)
    assert (len(exchange.writes), status.state.account.size_of("ETH")) == (1, -40)


async def test_a_key_that_can_withdraw_is_refused(stage):
    exchange, started, account = stage
    exchange.can_withdraw, venue = True, started()
    (check,) = await venue.check_keys([account])
    assert (check.fatal, check.text) == (True, "the API key can withdraw")
    status, _ = await read(venue, account)
    assert all(
        "can withdraw" in funding_source.unusable
        for funding_source in (*status.sources, *status.reductions)
    )


async def test_profit_is_withdrawn_as_usdc_on_arbitrum_to_the_listed_address(stage):
    exchange, started, account = stage
    exchange.can_withdraw = True
    venue = started(move_profit={"daily_limit": 500, "destinations": {"hyperliquid": SHORT}})
    status, _ = await read(venue, account)
    source = status.withdrawals["hyperliquid"].source
    assert source.unusable == "only USDC is withdrawn"
    rescue = await prepared(venue, account, source, 400)
    await venue.execute(rescue)
    _, reading = await read(venue, account, rescue)
    assert reading.progress[rescue.id].phase is Phase.IN_TRANSIT, reading.progress
    transfer, withdrawal = (set(map(str, write.values())) for write in exchange.writes)
    assert transfer & {"UMFUTURE_MAIN", "UNIFIED", "18"}
    assert withdrawal & {"ARBITRUM", "ARBI", "USDC-Arbitrum One"}
    assert withdrawal & {"400", "400.0", "400.00"}
    assert {SHORT, "USDC"} <= withdrawal
