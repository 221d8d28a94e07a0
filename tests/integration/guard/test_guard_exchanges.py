"""The commands for groups, against stand-in exchanges on loopback. The home has no chain."""

import json
from contextlib import ExitStack
from decimal import Decimal
from types import SimpleNamespace

import pytest
from msgspec import structs
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.devnet.exchanges.ledger import KEY_FILE
from keeper.devnet.exchanges.okx import StandInOkx
from keeper.devnet.hyperliquid.exchange import StandInExchange
from keeper.devnet.hyperliquid.server import serve, serve_http
from keeper.guard.margin.store import MarginStore
from keeper.guard.setup.context import GuardContext
from tests.support.exchanges.binance import StandInBinance
from tests.support.exchanges.bybit import StandInBybit

OWNER = "0x" + "11" * 20


def run(*words, typed=None):
    return CliRunner().invoke(app, list(words), input=typed)


def answer(*words):
    result = run(*words, "--json")
    assert result.exit_code == 0, (result.output, result.exception)
    return json.loads(result.stdout)


def guard(*venues):
    for venue in venues:
        answer("guard", "add", OWNER, "--venue", venue)


@pytest.fixture
def desk(tmp_path, monkeypatch):
    monkeypatch.setenv("KEEPER_HOME", str(home := tmp_path / "home"))
    monkeypatch.setenv("KEEPER_PASSWORD", "a long test password")
    answer("init", "--standalone", "--quick-keys", "--mode", "live")
    (home / "key.toml").write_text(KEY_FILE)
    (home / "key.toml").chmod(0o600)
    exchanges = {kind.kind: kind() for kind in (StandInBinance, StandInBybit, StandInOkx)}
    hyperliquid = StandInExchange()
    hyperliquid.deposit(OWNER, 100_000)
    with ExitStack() as stack, (home / "keeper.toml").open("a", buffering=1) as file:
        url = stack.enter_context(serve(hyperliquid.handle))
        file.write(f'\n[exchanges.hyperliquid]\nurl = "{url}"\ntestnet = true\n')
        for name, exchange in exchanges.items():
            exchange.cash, exchange.limit = Decimal(50_000), (1_000, 1)  # commands follow at once
            url = stack.enter_context(serve_http(exchange.handle))
            file.write(f'[exchanges.{name}]\nurl = "{url}"\napi_key_file = "key.toml"\n')
        yield SimpleNamespace(hyperliquid=hyperliquid, **exchanges)


@pytest.fixture
def terminal(monkeypatch):
    tty = SimpleNamespace(isatty=lambda: True)
    monkeypatch.setattr("keeper.cli.guard.groups.sys", SimpleNamespace(stdin=tty, stderr=tty))


def test_the_limit_of_an_exchange_account_fits_its_position(desk):
    desk.bybit.open("ETH", -200)
    guard("bybit")
    (row,) = answer("guard", "list")
    loss = 200 * desk.bybit.listings["ETH"].mark * Decimal("0.3") - desk.bybit.cash
    assert loss < int(row["max"].strip("$").replace(",", "")) < 2 * loss


def test_a_terminal_is_asked_for_the_grace_period_unless_it_is_stated(desk, terminal):
    desk.bybit.open("ETH", -50)
    desk.binance.open("ETH", 50)
    guard("binance", "bybit")
    words = "guard", "pair", "binance:ETH", "bybit:ETH"
    asked = run(*words, typed="soon\nnever\n").stderr
    for text in ("experimental", "stop order", "cannot read it", "not a duration"):
        assert text in asked
    assert answer("guard", "pairs")[0]["grace_s"] is None
    assert "stop order" not in run(*words, "--grace", "15m").stderr
    assert answer("guard", "pairs")[0]["grace_s"] == 900


def test_a_terminal_is_asked_before_very_unequal_sides_are_declared(desk, terminal):
    desk.bybit.open("ETH", -50)
    desk.binance.open("ETH", 10)
    guard("binance", "bybit")
    words = "guard", "pair", "binance:ETH", "bybit:ETH", "--grace=0"
    refused = run(*words, "--target-delta=-40", typed="\n")
    assert "changes your net size by +20 ETH ($40,000)" in refused.stderr
    assert not answer("guard", "pairs")
    assert "--target-delta" not in run(*words, typed="y\n").stderr
    assert answer("guard", "pairs")


def test_a_second_pair_joins_the_first_and_unequal_sides_get_a_warning(desk):
    desk.hyperliquid.open(OWNER, "ETH", -100)
    desk.binance.open("ETH", 50)
    desk.bybit.open("ETH", 50)
    guard("hyperliquid", "binance", "bybit")
    assert (
        "the sides differ by -50 ETH"
        in run("guard", "pair", "hyperliquid:ETH", "binance:ETH").stderr
    )
    (group,) = answer("guard", "pair", "hyperliquid:ETH", "bybit:ETH")
    assert (group["declared"], group["target_delta"]) == ("+50 ETH / +50 ETH / -100 ETH", "0")
    (group,) = answer("guard", "pair", "bybit:ETH", "hyperliquid:ETH", "--target-delta", "-10")
    assert (group["target_delta"], group["delta_uusd"] > 0) == ("-10", True)


def test_other_assets_are_paired_by_their_ticker_or_by_a_stated_ratio(desk):
    desk.hyperliquid.deposit(OWNER, 20_000, "xyz")
    desk.hyperliquid.open(OWNER, "xyz:TSLA", -100)
    desk.binance.open("TSLA", 100)
    desk.binance.open("HYPE", -2_000)
    desk.binance.open("ETH", 50)
    guard("hyperliquid", "binance")
    (stock,) = answer("guard", "pair", "hyperliquid:xyz:TSLA", "binance:TSLA")
    assert stock["pair"] == "binance:TSLA / hyperliquid/xyz:cross:xyz:TSLA"
    assert stock["delta_uusd"] == 0
    for leg in ("binance:HYPE", "binance:HYPE=1"):
        assert "it is 0.025" in str(run("guard", "pair", "binance:ETH", leg).exception)
    _, stated = answer("guard", "pair", "binance:HYPE=0.025", "binance:ETH")
    assert (stated["target_delta"], stated["state"]) == ("0", "matched")


def test_the_portfolio_of_the_home_counts_collateral_and_shows_the_carry(desk):
    desk.bybit.coins["ETH"] = Decimal(50)
    desk.bybit.open("ETH", 150)
    desk.hyperliquid.open(OWNER, "ETH", -100)
    words = "portfolio", OWNER, "--venue", "bybit", "--venue", "hyperliquid"
    portfolio = answer(*words)
    assert [row["size"] for row in portfolio["net_delta"]] == ["100"]
    assert portfolio["carry"] == [{"underlying": "ETH", "yearly_uusd": -10_950 * 10**6}]
    assert "net carry a year: ETH -$10,950" in run(*words).stdout


def test_lighter_is_shown_and_guarded_without_any_action(desk, tmp_path):
    position = {
        "market_id": 0, "symbol": "ETH", "sign": -1, "position": "10", "position_value": "20000",
        "liquidation_price": "2173.91", "margin_mode": 0,
    }  # fmt: skip
    account = {"index": 7, "account_type": 0, "cross_asset_value": "2000", "positions": [position]}
    markets = [{"market_id": 0, "maintenance_margin_fraction": 120}]
    with serve(
        lambda *_: (200, {"code": 200, "accounts": [account], "order_book_details": markets})
    ) as url:
        with (tmp_path / "home" / "keeper.toml").open("a") as file:
            file.write(f'[exchanges.lighter]\nurl = "{url}"\n')
        (shown,) = answer("portfolio", OWNER, "--venue", "lighter")["accounts"]
        assert "only reads Lighter" in str(answer("guard", "add", OWNER, "--venue", "lighter"))
    assert shown["maintenance_uusd"] == 240 * 10**6
    assert shown["distance_ppm"] == 86_956
    assert shown["mismatch"] is None


def test_coins_are_guarded_only_by_name_and_hedge_a_short_elsewhere(desk):
    desk.hyperliquid.traders[OWNER].ether = Decimal(10)
    desk.hyperliquid.open(OWNER, "BTC", 1)
    desk.okx.open("ETH", -10)
    guard("hyperliquid", "hyperliquid/spot", "okx")
    venues = {row["venue"] for row in answer("guard", "list")}
    assert venues == {"hyperliquid", "hyperliquid/spot", "okx"}
    (group,) = answer("guard", "pair", "hyperliquid/spot:ETH", "okx:ETH")
    assert (group["declared"], "no agent wallet" in group["state"]) == ("+10 ETH / -10 ETH", True)
    assert "+10 UETH spot" in str(answer("guard", "explain", OWNER, "--venue", "hyperliquid/spot"))


def test_a_group_stores_its_grace_period_and_shows_a_change_by_the_owner(desk):
    desk.binance.wallet.update(ETH=Decimal(10), LDETH=Decimal(100))
    desk.binance.open("ETH", -10)
    guard("binance", "binance/spot")
    words = "guard", "pair", "binance/spot:ETH", "binance:ETH"
    assert answer(*words)[0]["grace_s"] == 900
    assert "not a duration" in str(run(*words, "--grace", "soon").exception)
    assert answer(*words, "--grace", "never")[0]["grace_s"] is None
    assert "replaces the earlier --grace never" in run(*words).stderr
    desk.binance.wallet["ETH"] = Decimal(6)
    assert answer("guard", "pairs")[0]["delta_uusd"] == -8_000 * 10**6


def test_a_matched_pair_warns_of_a_changed_net_size(desk):
    desk.binance.wallet["ETH"] = Decimal(10)
    desk.binance.open("ETH", -20)
    guard("binance", "binance/spot")
    assert answer("guard", "pair", "binance/spot:ETH", "binance:ETH")[0]["warning"] == ""
    desk.binance.trade_coins("ETH", Decimal(-5))
    desk.binance.close("ETH", -10)
    (group,) = answer("guard", "pairs")
    assert "open delta of +5 ETH" in group["warning"]
    assert (group["delta_uusd"], "open delta" in group["state"]) == (0, False)


def test_a_sale_is_confirmed_for_the_missing_coins_once_the_sides_match(desk, tmp_path):
    desk.binance.wallet["ETH"] = Decimal(10)
    desk.binance.open("ETH", -10)
    guard("binance", "binance/spot")
    (group,) = answer("guard", "pair", "binance/spot:ETH", "binance:ETH")
    assert "has no record of missing coins" in run("guard", "confirm", group["id"]).stdout
    desk.binance.wallet["ETH"] = Decimal(6)
    with GuardContext(tmp_path / "home").open_database() as store:
        margin = MarginStore(store.database)
        (stored,) = margin.groups()  # a keeper has seen the coins leave
        margin.update_groups([structs.replace(stored, coins=Decimal(10), withdrawn_ppm=400_000)])
    assert "do not match yet" in str(run("guard", "confirm", "binance/spot:ETH").exception)
    desk.binance.close("ETH", -4)
    assert "left without a known trade" in answer("guard", "pairs")[0]["state"]
    assert "sold the 4 ETH" in run("guard", "confirm", group["id"]).stdout
    assert answer("guard", "pairs")[0]["state"] == "matched"


def test_a_group_is_found_by_the_name_that_declared_its_isolated_leg(desk):
    desk.okx.coins["ETH"] = Decimal(5)
    desk.okx.open("ETH", -5, 5_000)
    guard("okx", "okx/spot")
    (group,) = answer("guard", "pair", "okx/spot:ETH", "okx:ETH")
    assert answer("guard", "close", "okx:ETH")["id"] == group["id"]


def test_close_and_unpair_take_the_names_that_declared_a_group(desk):
    desk.binance.open("1000PEPE", 100_000)
    desk.okx.open("1000PEPE", -100_000)
    guard("binance", "okx")
    (group,) = answer("guard", "pair", "binance:1000PEPE", "okx:kPEPE")
    assert answer("guard", "close", "okx:kPEPE")["id"] == group["id"]
    assert "no longer a pair" in run("guard", "unpair", "binance:1000PEPE").stdout


def test_closing_shows_its_plan_and_starts_only_when_confirmed(desk):
    desk.okx.pooled, desk.okx.coins["ETH"] = True, Decimal(50)
    desk.okx.open("ETH", -50)
    guard("okx")
    answer("guard", "pair", "okx/spot:ETH", "okx:ETH")
    plan = answer("guard", "close", "okx:ETH", "--slice", "$8,000")
    cost = 150 * 10**6 * (1 + desk.okx.usdt_price)
    assert (plan["slices"], plan["cost_uusd"], plan["started"]) == (13, cost, False)
    assert plan["max_cost_uusd"] == 2 * plan["cost_uusd"] + 160 * 10**6
    assert answer("guard", "close", "okx:ETH", "--max-cost", "900")["max_cost_uusd"] == 900 * 10**6
    desk.okx.depth = (("0.01", 100),)
    assert answer("guard", "close", "okx:ETH")["cost_uusd"] > 2_000 * 10**6
    desk.okx.depth = None
    for typed, state in (("n\n", "matched"), ("y\n", "closing")):
        assert "20 of $5,000" in run("guard", "close", "okx/spot:ETH", typed=typed).stdout
        assert answer("guard", "pairs")[0]["state"] == state
    answer("guard", "close", "okx:ETH", "--cancel")
    assert not answer("guard", "pairs")[0]["closing"]
    desk.okx.rights = set()
    assert "cannot be reduced" in str(run("guard", "close", "okx:ETH", "--yes").exception)
    assert not desk.okx.log


def test_an_uneven_group_shows_its_closing_and_a_reversed_leg_is_refused(desk):
    desk.binance.wallet["ETH"] = Decimal(50)
    desk.okx.open("ETH", -50)
    guard("binance/spot", "okx")
    declare = "guard", "pair", "binance/spot:ETH", "okx:ETH"
    answer(*declare)
    desk.binance.wallet["ETH"] = Decimal(60)
    assert answer("guard", "close", "okx:ETH", "--yes")["max_open_delta_uusd"] == 20_000 * 10**6
    assert answer("guard", "pairs")[0]["state"].startswith("closing; ")
    assert "cancels the closing" in run(*declare).stderr
    desk.binance.set_mark("ETH", 1_880)
    assert "trades at that gap" in run(*declare).stderr
    desk.binance.set_mark("ETH", 66)
    assert "the same asset" in str(run(*declare).exception)
    desk.okx.close("ETH", 50)
    desk.okx.open("ETH", 5)
    assert "changed its direction" in str(run("guard", "close", "okx:ETH").exception)
