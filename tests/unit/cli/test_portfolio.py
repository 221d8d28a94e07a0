import asyncio
import json
from decimal import Decimal
from types import SimpleNamespace

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.cli.mcp import server_of
from keeper.common.errors import ConfigError
from keeper.devnet.hyperliquid.exchange import StandInExchange
from keeper.devnet.hyperliquid.server import serve
from keeper.guard.portfolio import read_portfolio
from keeper.guard.portfolio.loans import loan_account
from keeper.node.api.status import StatusRoutes
from keeper.settings.config import Config
from keeper.settings.sections import ChainSection, Http, NodeSection
from keeper.venues.hyperliquid.accounts import read_all
from keeper.venues.loans.position import TokenPosition
from tests.support.exchanges.hyperliquid import LATENCY_S, Wire
from tests.support.pages import dashboard

OWNER, SUB, AGENT = ("0x" + digits * 20 for digits in ("11", "22", "33"))


def short_ether(exchange):
    exchange.set_mark("ETH", 3_000)
    exchange.deposit(OWNER, 30_000)
    exchange.open(OWNER, "ETH", -100)


@pytest.fixture
def venue():
    exchange = StandInExchange()
    short_ether(exchange)
    with serve(exchange.handle) as url:
        yield exchange, url


def run(url, *arguments, address=OWNER):
    base = ["portfolio", address, "--venue", "hyperliquid", "--url", f"hyperliquid={url}"]
    return CliRunner().invoke(app, [*base, *arguments])


def test_the_table_shows_the_liquidation_price_and_both_moves(venue):
    output = run(venue[1]).output
    for text in ("-100 ETH", "$30,000", "3,235.29 (+7.8%)", "holds", "liquidated, lacks $37,200"):
        assert text in output


def test_json_has_the_given_moves(venue):
    portfolio = json.loads(run(venue[1], "--move", "-20%", "--move", "+5%", "--json").output)
    (account,) = portfolio["accounts"]
    assert account["distance_ppm"] == 78_431
    assert [(entry["move_ppm"], entry["equity_uusd"]) for entry in account["moves"]] == [
        (-200_000, 90_000 * 10**6),
        (50_000, 15_000 * 10**6),
    ]
    assert portfolio["net_delta"] == [
        {"underlying": "ETH", "size": "-100", "value_uusd": -300_000 * 10**6}
    ]


def test_watch_prints_a_new_view_until_it_is_interrupted(venue, monkeypatch):
    exchange, url = venue
    marks = [3_100]

    async def pause(_):
        if not marks:
            raise KeyboardInterrupt
        exchange.set_mark("ETH", marks.pop())

    monkeypatch.setattr("keeper.cli.portfolio.trio", SimpleNamespace(sleep=pause))
    views = [json.loads(line) for line in run(url, "--watch", "--json").stdout.splitlines()]
    values = [entry["net_delta"][0]["value_uusd"] // 10**6 for entry in views]
    assert values == [-300_000, -310_000]


def test_a_venue_that_cannot_be_read_is_unknown_and_not_empty(venue):
    with serve(lambda *_: (200, {"unexpected": 1})) as other:
        result = run(venue[1], "--venue", "flowkeeper", "--url", f"flowkeeper={other}")
        alone = run(other)
    assert "unknown: flowkeeper" in result.output
    assert "net delta, without the unknown venues: -100 ETH" in result.output
    assert (result.exit_code, alone.exit_code) == (0, 1)
    assert "no positions" not in alone.output


def test_an_agent_wallets_address_is_answered_with_its_owners_address(venue):
    venue[0].agents[AGENT] = OWNER, "bot", 1 << 62
    assert f"use its owner's address, {OWNER}" in run(venue[1], address=AGENT).output


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--venue", "hyperliqid"], "did you mean hyperliquid"),
        (["--venue", "binance"], "add --api-key binance=FILE"),
        (["--move", "-120%"], "from -99%"),
        (["--rpc", "bse=http://127.0.0.1:1"], "not a known chain"),
        (["--url", "http://127.0.0.1:1"], "a name or a value is missing"),
    ],
)
def test_bad_options_get_one_message(venue, words, message):
    error = run(venue[1], *words).exception
    assert isinstance(error, ConfigError)
    assert message in str(error)


async def test_all_kinds_of_accounts_are_read_in_two_round_trips(autojump_clock):
    wire = Wire()
    exchange = wire.exchange
    short_ether(exchange)
    exchange.open(OWNER, "kPEPE", 1_000_000, margin=2_000)
    exchange.deposit(OWNER, 5_000, "xyz")
    exchange.open(OWNER, "xyz:TSLA", 50)
    exchange.traders[SUB].master, exchange.traders[SUB].name = OWNER, "carry"
    exchange.traders[SUB].mode = "unifiedAccount"
    exchange.deposit(SUB, 9_000)
    exchange.open(SUB, "BTC", 1)
    exchange.open(SUB, "xyz:TSLA", -10)
    exchange.open(SUB, "ETH", 1, margin=500)
    portfolio = {entry.name: entry for entry in await read_all(wire.client(), "hyperliquid", OWNER)}
    assert trio.current_time() == pytest.approx(2 * LATENCY_S)
    assert {name: entry.equity for name, entry in portfolio.items()} == {
        "cross": 30_000, "kPEPE": 2_000, "xyz:cross": 5_000, "carry/cross": 9_000, "carry/ETH": 500,
    }  # fmt: skip
    assert not any(entry.mismatch for entry in portfolio.values())
    assert portfolio["kPEPE"].size_of("PEPE") == 10**9
    assert len(portfolio["carry/cross"].holdings) == 2


async def test_portfolio_margin_is_shown_with_the_venues_ratio(autojump_clock):
    wire = Wire()
    wire.exchange.traders[OWNER].mode = "portfolioMargin"
    short_ether(wire.exchange)
    wire.exchange.traders[OWNER].ether = Decimal(40)
    wire.exchange.deposit(OWNER, -60_000)
    (account,) = await read_all(wire.client(), "hyperliquid", OWNER)
    assert (account.equity, account.maintenance, account.size_of("ETH")) == (60_000, 6_000, -60)
    assert round(account.margin_ratio, 4) == round(Decimal("0.1") / Decimal("0.95"), 4)
    assert (account.distance, account.mismatch, account.unsupported) == (Decimal("0.25"), "", "")


def test_a_loan_is_liquidated_where_its_health_factor_is_one():
    weth = TokenPosition(b"", "WETH", 18, 100 * 10**18, 3_000 * 10**8, 830_000)
    account = loan_account(
        "aave", "loan", [weth], [TokenPosition(b"", "USDC", 6, 150_000 * 10**6, 10**8)]
    )
    assert round(account.liquidation_price(account.holdings[0])) == 1_807
    assert round(1 / (1 - account.distance), 9) == Decimal("1.66")
    assert account.size_of("ETH") == 100


def test_a_networks_accounts_are_read_from_a_keeper(tmp_path):
    fixture = dashboard.DashboardFixture(tmp_path, traders=1)
    route = StatusRoutes("live", fixture.metrics, list, (), lambda: fixture.snapshots).routes()[
        "/accounts"
    ]
    with serve(lambda path, _: (200, json.loads(route(path.partition("?")[2]).body))) as url:
        portfolio = read_portfolio(
            f"0x{1_000:040x}", venues=["flowkeeper"], urls={"flowkeeper": url}
        )
    margin, (account,) = fixture.snapshots.sealed.margins[dashboard.trader(0)], portfolio.accounts
    fixture.store.close()
    assert account.size_of("ETH") == 4
    assert account.equity * 10**6 == margin.equity
    assert round(account.maintenance * 10**6) == margin.mmr
    assert 0 < account.distance < 1


@pytest.mark.slow
def test_an_assistant_gets_the_same_view(venue, tmp_path):
    chains = {1: ChainSection(("http://127.0.0.1:1",))}
    settings = Config(
        home=tmp_path, node=NodeSection("shadow"), http=Http(1), chains=chains,
        exchanges={"hyperliquid": {"url": venue[1]}},
    )  # fmt: skip
    call = server_of(settings).call_tool("portfolio", {"address": OWNER, "venues": ["hyperliquid"]})
    answer = asyncio.run(call)
    assert json.loads(answer.content[0].text) == json.loads(run(venue[1], "--json").output)
