"""Which orders `keeper guard add` plans, and what it says about them."""

from dataclasses import replace
from decimal import Decimal

import pytest

from keeper.bridges import known
from keeper.common.errors import ConfigError
from keeper.guard.adapters.hyperliquid_deposits import FORWARDER, hook_data
from keeper.guard.discovery.funds import FundsKind
from keeper.guard.orders.model import PRICE_SCALE, BridgeKind
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup.routes import routes_to_exchange, takes_deposit_orders
from keeper.guard.setup.text import funds_rows, order_rows, order_title, renewal_rows
from keeper.venues.loans.position import Position
from tests.unit.guard.setup.sample_funds import (
    A_TOKEN,
    ACCOUNT,
    ARBITRUM,
    BASE,
    KEEPER,
    OWNER,
    POOL,
    SETTINGS,
    USD,
    WBTC,
    held,
    in_vault,
    planned,
    planner,
    token,
)


@pytest.mark.parametrize(
    ("funds", "titles"),
    [
        ([in_vault(40_000), held("USDC", 5_000)], ["repay with USDC in the vault steak on Base"]),
        ([held("WBTC", 90_000), held("USDC", 10_000)], ["repay with USDC on Base"]),
        (
            [held("WBTC", 90_000), held("USDC", 500)],
            ["repay with USDC on Base", "repay with WBTC on Base"],
        ),
        (
            [held("WETH", 8_000), held("USDC", 99)],
            ["add collateral with WETH on Base", "repay with WETH on Base"],
        ),
        (
            [held("USDT", 9_000, ARBITRUM), held("WETH", 9_000, ARBITRUM)],
            ["repay with USDT on Base", "bridge USDT on Arbitrum One"],
        ),
        ([in_vault(40_000, available=0), held("WETH", 20_000, is_collateral=True)], []),
        (
            [in_vault(900_000, may_be_gift=True), held("USDC", 40_000)],
            ["repay with USDC in the vault steak on Base", "repay with USDC on Base"],
        ),
        (
            [held("WBTC", 90_000), in_vault(400), held("USDC", 300), held("USDC", 200, ARBITRUM)],
            [f"repay with {name} on Base" for name in ("USDC in the vault steak", "USDC", "WBTC")],
        ),
    ],
)
def test_the_cheapest_funds_are_chosen(funds, titles):
    assert list(map(order_title, planned(planner(*funds)))) == titles


def test_funds_that_cannot_be_used_get_one_reason():
    plans = planner(in_vault(40_000, available=0), held("WETH", 9_000, ARBITRUM))
    with pytest.raises(
        ConfigError, match=r"steak on Base cannot protect .*cannot be withdrawn now"
    ):
        plans.chosen("Base:STEAK")
    frozen, ether = (text for _, text in funds_rows([plans], ()))
    assert frozen.startswith("$40,000, of which $0.00 can be withdrawn now. Cannot be used")
    assert "no CCTP or Across bridge takes WETH from Arbitrum" in ether
    with pytest.raises(ConfigError, match="several tokens on one chain are called 'usdc'"):
        planner(held("USDC", 500), replace(in_vault(500), symbol="USDC")).chosen("USDC")


def test_a_gifted_vault_cannot_take_the_name_of_a_token():
    gift = replace(in_vault(900_000, may_be_gift=True), symbol="USDC")
    plans = planner(gift)
    assert list(map(order_title, planned(plans, "USDC"))) == ["repay with USDC on Base"]
    assert "Anyone can send you shares" in funds_rows([plans], [gift])[0][1]


@pytest.mark.parametrize(("owed", "repaid"), [(50, "USDT"), (20_000, "USDC")])
def test_a_small_second_debt_does_not_bind_the_funds(owed, repaid):
    plans, debts = planner(held("USDC", 90_000)), (token("USDT", 200_000), token("USDC", owed))
    position = Position(OWNER, BASE, 1_383_333, debts, (token("WETH", 360_000),), protocol="Aave")
    (one,) = planned(replace(plans, position=position))
    assert one.order.token == known.tokens(BASE)[repaid]


def test_a_bridge_order_pays_the_configured_bridge_and_names_its_executors():
    funds = held("USDC", 9_000, ARBITRUM), held("USDT", 9_000, ARBITRUM)
    usdc, usdt, cctp, across = (one.order for one in planned(planner(*funds, anyone=True)))
    assert (usdc.terms.executors, cctp.terms.executors) == ((), (KEEPER,))
    assert (usdc.below_ppm, usdc.above_ppm, usdc.swaps) == (1_160_000, 1_600_000, False)
    assert (usdt.slippage_ppm, usdt.price_pool) == (10_000, POOL)
    assert (cctp.kind, cctp.destination, cctp.domain) == (BridgeKind.CCTP, BASE, 6)
    assert (cctp.terms.epoch, cctp.max_cost) == (3, 42 * USD)
    assert (across.kind, across.output_token) == (BridgeKind.ACROSS, known.tokens(BASE)["USDT"])
    assert across.terms.limits.max_fee(across.min_amount) == 2 * USD + across.min_amount // 500


def test_a_hyperliquid_order_deposits_only_into_the_owners_account():
    account = GuardedAccount(OWNER, "hyperliquid", ACCOUNT.settings)
    plans = replace(
        planner(held("USDC", 9_000, ARBITRUM)), account=account, position=None, loan=None,
        routes=routes_to_exchange(SETTINGS, account),
    )  # fmt: skip
    (deposit,) = planned(plans)
    assert (deposit.order.forwarder, deposit.order.hook) == (FORWARDER, hook_data(OWNER))
    assert "your own Hyperliquid account" in dict(order_rows(deposit, KEEPER))["Allows"]
    plans.found.is_contract[ARBITRUM] = True
    with pytest.raises(ConfigError, match="contract wallet, which cannot sign at Hyperliquid"):
        plans.chosen("arbitrum:USDC")


@pytest.mark.parametrize(
    ("name", "offered"), [("", True), ("/ETH", True), ("/xyz:TSLA", False), ("/xyz:cross", False)]
)
def test_only_hyperliquids_first_dex_gets_orders(name, offered):
    account = GuardedAccount(OWNER, "hyperliquid" + name, ACCOUNT.settings)
    assert takes_deposit_orders(SETTINGS, account) is offered


def test_a_renewal_names_the_keepers_that_lose_their_orders():
    def orders(**options):
        return [one.order for one in planned(planner(held("USDC", 9_000, ARBITRUM), **options))]

    def warnings(earlier, new):
        return " ".join(map(" ".join, renewal_rows(new, earlier, (), ())))

    standby = orders(executors=(KEEPER, WBTC))
    assert not warnings(orders(), orders())
    assert "keeper guard export" in warnings(standby, standby)
    assert "--executor" not in warnings(standby, standby)
    assert f"--executor 0x{WBTC.hex()}" in warnings(standby, orders(anyone=True))
    assert "repeat with --publish" in warnings(orders(anyone=True), orders())


def test_the_terms_state_the_signed_limits_and_the_highest_cost():
    (free,) = planned(planner(in_vault(40_000)))
    rows = dict(order_rows(free, KEEPER))
    assert rows["Limit"] == "10,000 USDC within 24 hours and 30,000 USDC in all, until 2027-07-14."
    assert rows["The most it can cost"].startswith("Nothing")
    assert free.order.terms.funds.min_share_price == PRICE_SCALE * 99 // 100
    (paid,) = planned(planner(held("WBTC", 90_000), fee_ppm=3_000, fixed_fee=2 * USD, anyone=True))
    rows = dict(order_rows(paid, KEEPER))
    assert rows["Who may use it"] == "Anyone."
    for text in ("($879)", "2 USDC plus 0.3 %, and never more than 2 %", "up to 1 % below"):
        assert text in rows["The most it can cost"]


def test_a_stop_loss_is_priced_in_the_debts_token():
    deposit = held("WETH", 20_000, kind=FundsKind.A_TOKEN, token=A_TOKEN, pool=POOL)
    sale = planner(deposit, stop_loss=Decimal("1650.5")).sale()
    assert sale.order.stop_price * 10**18 // PRICE_SCALE == 1_650_500_000
    assert (sale.order.below_ppm, sale.order.terms.funds.share) == (1_000 * 10**6, A_TOKEN)
    assert "WETH at 1,650.5 USDC or less" in dict(order_rows(sale, KEEPER))["When"]
    for price in (1_400, 2_000):
        with pytest.raises(ConfigError, match="not between the liquidation price and today's"):
            planner(deposit, stop_loss=Decimal(price)).sale()


def test_named_funds_that_are_missing_come_with_the_chains_that_were_not_read():
    plans = planner()
    plans.found.failures["arbitrum"] = "no answer"
    with pytest.raises(ConfigError, match="arbitrum was not searched: no answer"):
        plans.chosen("arbitrum:USDC")
