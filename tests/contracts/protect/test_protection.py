"""Protection orders on real Aave v3 and Morpho Blue, through the Python bindings."""

from dataclasses import replace

import pytest

from keeper.common.abi import calldata
from keeper.guard.orders import calls, reads
from keeper.guard.orders.errors import OrderProblem
from keeper.guard.orders.model import (
    ANY_HEALTH,
    PRICE_SCALE,
    UNLIMITED,
    Funds,
    OrderAction,
    SignedProtectOrder,
    Source,
)
from keeper.guard.orders.typed_data import digest
from tests.support.contracts import Reverted
from tests.support.guard.order_chain import (
    ADMIN,
    BYSTANDER,
    FALLEN,
    KEEPER,
    OWNER,
    PROTECT,
    STRANGER,
    refused,
    with_limits,
    with_terms,
)
from tests.support.protocols.lending import ETHER, USD

pytestmark = pytest.mark.anvil
VENUES = pytest.mark.parametrize("venue", ["aave", "morpho"])
AMOUNT, FEE = 20_000 * USD, 25 * USD


@VENUES
@pytest.mark.parametrize("funds", ["usdc", "a_usdc", "vault"])
def test_reserves_repay_a_loan_once(chain, deployment, venue, funds):
    order = deployment.protection(funds, venue)
    chain.env.mine(1, 86_400)  # indexes and share prices are no longer round
    debt, held = chain.position(venue)[1], chain.available(order).usable

    use = chain.protect(order, AMOUNT, fee=UNLIMITED)

    assert use == reads.Use(chain.owner, digest(order), chain.keeper, AMOUNT, AMOUNT + FEE, FEE)
    assert debt - chain.position(venue)[1] == pytest.approx(AMOUNT, abs=2)
    assert held - chain.available(order).usable == pytest.approx(AMOUNT + FEE, abs=2)
    assert (chain.balance("usdc", KEEPER), chain.balance("usdc", PROTECT)) == (FEE, 0)
    assert chain.standing(order) == reads.Standing(None, 39_975 * USD, 129_975 * USD)
    with refused(OrderProblem.HEALTHY):
        chain.protect(order, AMOUNT)


@VENUES
def test_the_health_factor_must_not_end_too_high(chain, deployment, venue):
    with refused(OrderProblem.TOO_HIGH):
        chain.protect(deployment.protection("usdc", venue), 35_000 * USD)


def test_two_keepers_repay_once_under_an_order_with_a_high_bound(chain, deployment):
    order = deployment.protection(below_ppm=1_400_000, above_ppm=2_000_000)
    chain.protect(order, AMOUNT, below_ppm=1_120_000)
    with refused(OrderProblem.HEALTHY):
        chain.protect(order, AMOUNT, "puppet", below_ppm=1_120_000)


@VENUES
def test_a_full_repayment_takes_only_the_debt(chain, deployment, venue):
    order = deployment.protection("usdc", venue, above_ppm=ANY_HEALTH, below_ppm=ANY_HEALTH)
    order = with_limits(order, daily=150_000 * USD)
    chain.env.mine(1, 86_400)
    debt, held = chain.position(venue)[1], chain.balance("usdc")
    chain.protect(order, UNLIMITED)
    assert (chain.position(venue)[1], held - chain.balance("usdc")) == (0, debt)
    with refused(OrderProblem.NOTHING_TO_DO):
        chain.protect(order, UNLIMITED)


def test_small_uses_cannot_multiply_the_fixed_fee(chain, deployment):
    assert chain.protect(deployment.protection(), 10 * USD, fee=UNLIMITED).fee == USD // 5


@VENUES
@pytest.mark.parametrize(
    ("funds", "token"),
    [("weth", "usdc"), ("usdt", "usdc"), ("collateral", "usdc"), ("vault", "weth")],
)
def test_a_swap_costs_at_most_the_signed_slippage(chain, deployment, venue, funds, token):
    order = deployment.protection(funds, venue, token)
    amount = 10 * ETHER if token == "weth" else 18_000 * USD
    at_oracle = 10 * ETHER if funds in ("weth", "collateral") else 18_000 * USD
    premium = 9 * USD if (funds, venue) == ("collateral", "aave") else 0
    price, health = reads.price_of(chain.output(reads.price_read(order))), chain.health(venue)
    with refused(OrderProblem.NO_SWAPS):
        chain.protect(order, amount)
    with refused(OrderProblem.SLIPPAGE):
        chain.protect(order, amount, swaps=chain.greedy_swap(order, amount + premium - 1))

    use = chain.protect(order, amount, swaps=chain.greedy_swap(order, amount + premium))

    assert use.spent == order.max_spend(amount, price) == at_oracle * 101 // 100
    assert chain.health(venue) > health


@VENUES
def test_a_sale_is_bound_to_its_quote(chain, deployment, venue):
    order = deployment.protection("collateral", venue, slippage_ppm=30_000)
    sale = {"swaps": deployment.uniswap(chain.keeper), "max_spend": 10_020 * ETHER // 1000}
    trade = "exactInputSingle((address,address,uint24,address,uint256,uint256,uint160))"

    def move_pool(sold, bought, amount):
        chain.send("puppet", sold, "approve(address,uint256)", chain.at["router"], amount)
        row = (chain.at[sold], chain.at[bought], 500, chain.at["puppet"], amount, 0, 0)
        chain.send("puppet", "router", trade, row)

    with refused(OrderProblem.DEADLINE):
        chain.protect(order, 18_000 * USD, deadline=chain.env.now - 1, **sale)
    move_pool("weth", "usdc", 100 * ETHER)  # 0.7 %, well inside the signed slippage
    with refused(OrderProblem.SLIPPAGE):
        chain.protect(order, 18_000 * USD, **sale)
    move_pool("usdc", "weth", 180_000 * USD)
    (collateral, debt), held = chain.position(venue), chain.balance("usdc")

    chain.protect(order, 18_000 * USD, **sale)

    after = (collateral - sale["max_spend"], debt - 18_000 * USD)
    assert chain.position(venue) == pytest.approx(after, abs=2)
    assert 0 < chain.balance("usdc") - held < 36 * USD  # the further proceeds


def test_a_sale_at_aave_can_borrow_from_morpho(chain, deployment):
    order = deployment.protection("collateral")
    chain.send(ADMIN, "configurator", "setReserveFlashLoaning(address,bool)", order.token, False)
    swaps = chain.greedy_swap(order, AMOUNT)
    with pytest.raises(Reverted):
        chain.protect(order, AMOUNT, swaps=swaps)
    assert chain.protect(order, AMOUNT, swaps=swaps, lender=chain.at["morpho"]).amount == AMOUNT


@VENUES
def test_a_stop_loss_sells_everything_at_its_price(chain, deployment, venue):
    order = deployment.protection(
        "collateral", venue, action=OrderAction.CLOSE, below_ppm=ANY_HEALTH, above_ppm=ANY_HEALTH,
        stop_price=FALLEN * USD * PRICE_SCALE // ETHER,
    )  # fmt: skip
    order = with_limits(order, daily=70 * ETHER)
    swaps, held = deployment.uniswap(chain.keeper), chain.balance("usdc")
    chain.set_price(FALLEN + 1)
    with refused(OrderProblem.ABOVE_STOP):
        chain.protect(order, 107_000 * USD, max_spend=60 * ETHER, swaps=swaps)
    chain.set_price(FALLEN)
    chain.protect(order, 107_000 * USD, max_spend=60 * ETHER, swaps=swaps)
    chain.protect(order, 17_830 * USD, max_spend=10 * ETHER, swaps=swaps)
    assert chain.position(venue) == (0, 0)
    assert chain.balance("usdc") - held > 25_500 * USD


def test_a_sale_beyond_one_debt_needs_the_others_repaid(chain, deployment):
    order = deployment.protection("collateral", token="usdt", action=OrderAction.CLOSE)
    with refused(OrderProblem.OTHER_DEBT):
        chain.protect(order, 100 * USD, swaps=chain.greedy_swap(order, 100 * USD))


@VENUES
def test_collateral_is_added_without_a_swap(chain, deployment, venue):
    chain.protect(deployment.protection("weth", venue, "weth"), 10 * ETHER)
    assert chain.position(venue)[0] == 80 * ETHER


def test_a_supply_that_is_no_collateral_is_refused(chain, deployment):
    with refused(OrderProblem.NO_RISE):
        chain.protect(deployment.protection(action=OrderAction.SUPPLY), AMOUNT)


def test_a_keeper_repays_with_its_own_ether(chain, deployment):
    funds = Funds(Source.NATIVE, chain.at["weth9"])
    order = with_terms(deployment.protection("weth"), owner=chain.keeper, funds=funds)
    swaps, debt = chain.greedy_swap(order, 18_000 * USD), chain.position("aave")[1]
    call = calls.protect_call(
        SignedProtectOrder(order),
        18_000 * USD,
        deadline=UNLIMITED,
        max_spend=11 * ETHER,
        swaps=swaps,
    )
    held = chain.env.evm.get_balance("0x" + chain.keeper.hex())
    chain.transact(call)
    assert debt - chain.position("aave")[1] == pytest.approx(18_000 * USD, abs=2)
    assert chain.balance("weth9", "puppet") == 101 * ETHER // 10
    assert held - chain.env.evm.get_balance("0x" + chain.keeper.hex()) == 101 * ETHER // 10


def test_a_debt_in_a_token_like_usdt_is_repaid(chain, deployment):
    chain.send("puppet", "usdt", "approve(address,uint256)", chain.at["aave"], AMOUNT)
    supply = "supply(address,uint256,address,uint16)"
    chain.send("puppet", "aave", supply, chain.at["usdt"], AMOUNT, chain.at["puppet"], 0)
    borrow = "borrow(address,uint256,uint256,uint16,address)"
    chain.send(OWNER, "aave", borrow, chain.at["usdt"], 500 * USD, 2, 0, chain.owner)
    order = deployment.protection("usdt", token="usdt")
    assert [chain.protect(order, 100 * USD).spent for _ in range(2)] == [100 * USD] * 2
    chain.send(ADMIN, "usdt", "behave(uint256,address)", 1, bytes(20))
    with refused(OrderProblem.SHORT_FUNDS):
        chain.protect(order, 100 * USD)


def test_an_a_token_that_backs_any_loan_is_not_a_reserve(chain, deployment):
    funds = Funds(Source.A_TOKEN, chain.at["weth"], chain.at["a_weth"], chain.at["aave"])
    order = with_terms(deployment.protection("weth", "morpho", "weth"), funds=funds)
    assert chain.available(order).problem == OrderProblem.IS_COLLATERAL
    with refused(OrderProblem.IS_COLLATERAL):
        chain.protect(order, ETHER)


def test_shares_are_not_redeemed_below_the_signed_price(chain, deployment):
    funds = replace(deployment.funds("vault"), min_share_price=PRICE_SCALE * 101 // 100)
    order = with_terms(deployment.protection("vault"), funds=funds)
    assert chain.available(order).problem == OrderProblem.SHARE_PRICE
    with refused(OrderProblem.SHARE_PRICE):
        chain.protect(order, AMOUNT)


@pytest.mark.parametrize("funds", ["a_usdc", "vault"])
def test_a_yield_source_counts_as_far_as_it_can_be_withdrawn(chain, deployment, funds):
    order, puppet = deployment.protection(funds, "morpho"), chain.at["puppet"]
    chain.send("puppet", "weth", "approve(address,uint256)", chain.at["aave"], UNLIMITED)
    supply = "supply(address,uint256,address,uint16)"
    chain.send("puppet", "aave", supply, chain.at["weth"], 10_000 * ETHER, puppet, 0)
    borrow, cash = "borrow(address,uint256,uint256,uint16,address)", chain.balance("usdc", "a_usdc")
    chain.send("puppet", "aave", borrow, order.token, cash - 1_000 * USD, 2, 0, puppet)
    chain.send("puppet", "usdc", "transfer(address,uint256)", chain.at["a_usdc"], AMOUNT)

    usable = chain.available(order).usable

    assert usable == pytest.approx(1_000 * USD, abs=2)
    with pytest.raises(Reverted):
        chain.protect(order, usable + 3)
    chain.protect(order, usable)
    assert chain.available(order).usable <= 2


def test_unusable_funds_name_their_cause(chain, deployment):
    for name, venue in (("usdc", "aave"), ("vault", "aave"), ("collateral", "morpho")):
        order = deployment.protection(name, venue)
        assert chain.available(order).problem is None
        chain.transact(calls.approval_call(order, 0), OWNER)
        assert chain.available(order).problem == OrderProblem.NO_ALLOWANCE
        chain.transact(calls.approval_call(order, 1_000), OWNER)
        assert chain.available(order).usable == (70 * ETHER if venue == "morpho" else 1_000)
        stranger = chain.accounts[STRANGER]
        terms, loan = replace(order.terms, owner=stranger), replace(order.loan, borrower=stranger)
        assert (
            chain.available(replace(order, terms=terms, loan=loan)).problem
            == OrderProblem.NO_BALANCE
        )
        failed = [b""] * len(reads.funds_reads(order))
        assert reads.available(order, failed).problem == OrderProblem.UNREADABLE
    chain.send(ADMIN, "configurator", "setReservePause(address,bool)", chain.at["usdc"], True)
    assert chain.available(deployment.protection("a_usdc")).problem == OrderProblem.PAUSED
    assert chain.available(deployment.protection("vault")).problem == OrderProblem.ILLIQUID


def test_the_blocklist_stops_a_use_and_strands_nothing(chain, deployment):
    order, held = deployment.protection(), chain.balance("usdc")
    for account in (chain.owner, PROTECT, chain.keeper):
        chain.send(ADMIN, "usdc", "blacklist(address)", account)
        with pytest.raises(Reverted, match="blacklisted"):
            chain.protect(order, AMOUNT, fee=FEE)
        if account != chain.keeper:
            chain.send(ADMIN, "usdc", "unBlacklist(address)", account)
    chain.protect(order, AMOUNT)  # a blocked keeper can still work without a fee
    assert held - chain.balance("usdc") == AMOUNT


@VENUES
def test_nobody_sells_the_collateral_of_another_borrower(chain, deployment, venue, monkeypatch):
    order = deployment.protection("collateral", venue)
    monkeypatch.setattr(type(order), "__post_init__", lambda _: None)
    order = replace(order, loan=replace(order.loan, borrower=chain.accounts[BYSTANDER]))
    with refused(OrderProblem.BAD_ORDER):
        chain.protect(order, AMOUNT, swaps=chain.greedy_swap(order, 2 * AMOUNT))


def test_a_lender_calls_back_once_and_keeps_no_allowance(chain, deployment):
    order, puppet = deployment.protection("collateral"), chain.at["puppet"]
    swaps = chain.greedy_swap(order, AMOUNT)
    lend = (order.token, calldata("transfer(address,uint256)", PROTECT, AMOUNT), True)
    callback = (PROTECT, calldata("onMorphoFlashLoan(uint256,bytes)", AMOUNT, b""), True)
    as_morpho = (PROTECT, calldata("onMorphoRepay(uint256,bytes)", AMOUNT, b""), True)
    for script in ([lend], [lend, callback, lend, callback], [as_morpho]):
        chain.teach(0, script)
        with refused(OrderProblem.CALLBACK):
            chain.protect(order, AMOUNT, swaps=swaps, lender=puppet)
    chain.teach(0, [lend, callback])
    chain.protect(order, AMOUNT, swaps=swaps, lender=puppet)
    assert chain.read("usdc", "allowance(address,address)", PROTECT, puppet) == 0
    assert chain.balance("usdc", PROTECT) == 0


def test_a_price_move_inside_the_swap_cannot_hide_a_fall_of_health(chain, deployment):
    order = deployment.protection("collateral", slippage_ppm=300_000)
    swaps = chain.greedy_swap(order, AMOUNT, extra=chain.price_steps(2_000))
    with refused(OrderProblem.NO_RISE):
        chain.protect(order, AMOUNT, swaps=swaps, lender=chain.at["morpho"])


def test_a_lender_cannot_hide_a_fall_of_health_behind_a_liquidation(chain, deployment):
    order, amount = deployment.protection("collateral", slippage_ppm=500_000), 10_000 * USD
    chain.set_price(1_690)
    chain.send("puppet", "usdc", "approve(address,uint256)", chain.at["aave"], UNLIMITED)
    liquidation = calldata(
        "liquidationCall(address,address,address,uint256,bool)",
        chain.at["weth"], order.token, chain.owner, 45_000 * USD, False,
    )  # fmt: skip
    lend = (order.token, calldata("transfer(address,uint256)", PROTECT, amount), True)
    callback = (PROTECT, calldata("onMorphoFlashLoan(uint256,bytes)", amount, b""), True)
    swaps = chain.greedy_swap(order, amount)
    chain.teach(0, [(chain.at["aave"], liquidation, True), lend, callback])
    with refused(OrderProblem.CALLBACK):
        chain.protect(order, amount, swaps=swaps, lender=chain.at["puppet"])


@pytest.mark.parametrize("funds", ["usdc", "weth"])
@VENUES
def test_only_the_owner_pays_into_an_insolvent_loan(chain, deployment, venue, funds):
    order = with_terms(deployment.protection(funds, venue, funds), executors=())
    amount = USD if funds == "usdc" else ETHER // 1000
    chain.set_price(1_428)  # the collateral is worth 99,960 USDC
    with refused(OrderProblem.INSOLVENT):
        chain.protect(order, amount, STRANGER)
    chain.protect(order, amount, OWNER)
    chain.set_price(1_429)
    chain.protect(order, amount, STRANGER)


def test_a_swap_cannot_use_an_order_again(chain, deployment):
    order = deployment.protection("weth")
    again = calls.protect_call(chain.signed(deployment.protection()), USD, deadline=UNLIMITED)
    chain.transact(again, "puppet")
    swaps = chain.greedy_swap(order, AMOUNT, extra=[(PROTECT, again.data, True)])
    with pytest.raises(Reverted, match="empty revert"):
        chain.protect(order, AMOUNT, swaps=swaps)
