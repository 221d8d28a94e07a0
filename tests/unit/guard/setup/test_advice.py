"""Which command an alert advises."""

from dataclasses import replace
from decimal import Decimal

import pytest

from keeper.guard.discovery.funds import FundsKind
from keeper.guard.loans.stop_loss import stop_source
from keeper.guard.order_concerns import doubt_remedy
from keeper.guard.port import FundingSource
from keeper.guard.rescue import RescueMethod
from keeper.guard.setup.advice import AccountNeed, advise
from tests.unit.guard.setup.owner import Owner, signed
from tests.unit.guard.setup.sample_funds import (
    ARBITRUM,
    BASE,
    OWNER,
    POOL,
    USD,
    VAULT,
    held,
    in_vault,
)

RICH = held("USDC", 200_000)


def options(owner, failing=()):
    advice = advise(owner.facts, owner.loans["base"], AccountNeed("base", True, failing))
    start = f"keeper guard add 0x{OWNER.hex()} --venue base "
    return advice.remedy and advice.remedy.command.removeprefix(start).removesuffix("--browser")


@pytest.mark.parametrize(
    ("chosen", "funds", "advised", "edit"),
    [
        ({}, [RICH], "", {}),
        ({"daily_limit": 9_000 * USD}, [RICH], "--max 220000 ", {"daily_limit": 220_000 * USD}),
        ({"terms": {"total": 9_000}}, [RICH], "--total 220000 ", {"terms": {"total": 220_000}}),
        ({"funds": ("USDC",)}, [in_vault(200_000)], "--funds auto ", {"funds": ("auto",)}),
        ({}, [held("USDC", 900)], "--sell WETH ", {"sell": "WETH"}),
        ({"sell": "WETH"}, [], "", {}),
        ({"stop_loss": Decimal(1_700)}, [], "", {}),
        ({"stop_loss": Decimal(1_600)}, [], "--sell WETH ", {"sell": "WETH"}),
        (
            {"stop_loss": Decimal(1_450)},
            [],
            "--sell WETH --stop-loss none ",
            {"sell": "WETH", "stop_loss": Decimal(0)},
        ),
    ],
)
def test_the_advice_for_a_grown_loan_leaves_nothing_to_advise(chosen, funds, advised, edit):
    owner = signed(RICH, **chosen)
    owner.borrow(350_000, USDC=220_000)
    owner.funds = funds
    assert options(owner) == advised
    owner.sign(**edit)
    assert options(owner) is None


@pytest.mark.parametrize(
    ("debts", "advised", "price"),
    [({"USDC": 9_000}, "1650", 1_650), ({"USDC": 15_000}, "none", 0), ({"USDT": 9_000}, "none", 0)],
)
def test_a_later_loan_is_degraded_until_its_stop_loss_is_renewed_or_dropped(debts, advised, price):
    owner = signed(RICH, funds=("auto",), stop_loss=Decimal(1_650))
    owner.borrow(20_000)
    owner.sign()
    owner.borrow(20_000, **debts)
    advice = advise(owner.facts, owner.loans["base"], AccountNeed("base"))
    assert advice.degrades
    assert "at 1,650 is suspended" in advice.cause
    assert options(owner) == "--sell WETH " * (not price) + f"--stop-loss {advised} "
    assert len(owner.sign(stop_loss=Decimal(price)).orders) == 1 + bool(price)
    assert options(owner) is None


def test_a_suspended_stop_loss_that_the_price_has_passed_is_replaced_by_a_sale() -> None:
    owner = signed(RICH, stop_loss=Decimal(1_650))
    owner.borrow(20_000)
    owner.sign()
    owner.borrow(20_000, USDC=5_000)
    position = owner.loans["base"].position
    fallen = replace(position.collaterals[0], price=1_600 * 10**8)
    owner.change(position=replace(position, collaterals=(fallen,)))
    advice = advise(owner.facts, owner.loans["base"], AccountNeed("base"))
    assert advice.remedy.text.startswith("The price of WETH has passed the stop.")
    assert options(owner) == "--sell WETH --stop-loss none "
    (sale,) = owner.sign(sell="WETH", stop_loss=Decimal(0)).orders
    assert not sale.order.stop_price
    assert options(owner) is None


@pytest.mark.parametrize("chosen", [{}, {"sell": "WETH"}])
def test_an_order_is_not_replaced_by_one_without_a_swap_route(chosen):
    owner = Owner(RICH, held("WBTC", 0))
    (working,) = owner.sign(**chosen).orders
    owner.borrow(20_000, WBTC=11_000, USDC=1_000)
    assert [order for _, order in owner.plan().ending] == [working.order]
    owner.change(kept_debts={working.funds.asset.token: working.order.token})
    assert not owner.plan().differences


def test_funds_that_need_a_swap_are_advised_beside_the_working_ones():
    owner = signed(held("USDC", 9_000), funds=("USDC",))
    owner.borrow(350_000, USDC=220_000)
    owner.funds = held("USDC", 900), held("WBTC", 500_000)
    assert options(owner) == f"--funds auto --funds {BASE}:0x{RICH.token.hex()} "


def test_funds_whose_order_fails_are_replaced_only_if_there_are_others():
    owner = signed(in_vault(90_000))
    assert options(owner, [(BASE, VAULT)]) is None
    owner.funds += (RICH,)
    assert options(owner, [(BASE, VAULT)]) == f"--funds {BASE}:0x{RICH.token.hex()} "


@pytest.mark.parametrize(("funds", "start"), [([RICH], "Sign orders"), ([], "Add $")])
def test_funds_are_advised_when_the_only_sale_fails(funds, start):
    owner = signed(*funds, sell="WETH")
    need = AccountNeed("base", True, sales_fail=True)
    remedy = advise(owner.facts, owner.loans["base"], need).remedy
    assert remedy.text.startswith(start)
    assert remedy.command.endswith("--venue base --funds auto --browser")


def test_a_protected_loan_needs_no_signature_for_an_empty_wallet():
    owner = signed(RICH, funds=("auto",), sell="WETH")
    funds, sale = owner.loans["base"].signed
    owner.change(signed=[replace(funds, daily_left=USD), sale])
    assert advise(owner.facts, owner.loans["base"], AccountNeed("base")).remedy
    owner.funds = (held("USDC", 0),)
    assert not advise(owner.facts, owner.loans["base"], AccountNeed("base")).remedy


@pytest.mark.parametrize(
    ("price", "verb"), [(1_400, "add"), (1_500, "add"), (1_700, "confirm"), (2_100, "add")]
)
def test_a_confirmation_is_advised_only_if_it_protects_the_loan_and_sells_nothing_now(price, verb):
    position = Owner().loans["base"].position
    sale = FundingSource(RescueMethod.UNWIND, "", "", 19_000 * USD, 0, asset="WETH")
    stop = stop_source(sale, position, price * 500, "its loan was repaid")
    assert doubt_remedy(position, "base", stop).command.split()[2] == verb


def test_a_deposit_that_a_small_loan_has_made_collateral_is_freed_by_a_repayment() -> None:
    deposit = held("USDC", 250_000, ARBITRUM, kind=FundsKind.A_TOKEN, token=VAULT, pool=POOL)
    owner = signed(deposit)
    owner.funds = [replace(deposit, is_collateral=True)]
    advice = advise(owner.facts, owner.loans["base"], AccountNeed("base", True))
    assert advice.remedy.text.startswith("Repay your loan at Aave on Arbitrum One, which makes")
    assert "$250,000" in advice.remedy.text
