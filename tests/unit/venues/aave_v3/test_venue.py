"""The Aave v3 venue against a stub pool: health factors, interest, tasks and calls."""

import math
from dataclasses import replace

import pytest

from keeper.chain.port import Receipt
from keeper.common.abi import calldata, decode_output
from keeper.common.legs import LegKind
from keeper.common.plan import Step, StepKind
from keeper.common.units import symbol
from keeper.transactions.profit import NATIVE, Price
from keeper.venues import close_contract
from keeper.venues.aave_v3 import calls, rules
from keeper.venues.aave_v3.deferred_sales import DeferredSales
from keeper.venues.aave_v3.pool_reader import PoolReader
from keeper.venues.block_reader import BlockReader
from keeper.venues.lending import indexed
from keeper.venues.lending.observed_liquidations import valued_liquidations
from keeper.venues.port import Near, account_of, user_of
from keeper.venues.swaps import uniswap_v3
from keeper.venues.swaps.collateral_sales import Sales
from tests.support.protocols.stub_lenders import (
    ALICE,
    BLUE,
    BOB,
    CAROL,
    CHAIN,
    DEX,
    DOLLAR,
    KEEPER,
    ORACLE,
    POOL,
    RAY,
    ROUTER,
    START_S,
    USDC_TOKEN,
    WAD,
    WETH_TOKEN,
    event,
    words,
)
from tests.unit.venues.aave_v3.stub_pool import USDC, WETH, aave, deployment, venue_of

__all__ = ["aave"]

PATH = uniswap_v3.encode_path((WETH_TOKEN, USDC_TOKEN), (500,))
JOB, EXIT = "(address,address,address,address,uint256)", "(address,bool,bytes)"


async def viewed(aave, *users, **options):
    """Return a venue that has read some users at the head."""
    venue = await venue_of(aave, **options)
    await venue.view(list(users), aave.chain.header)
    return venue


async def read(aave, user=ALICE, *, verify=False):
    """Return a pool reader that holds one user, and that user's position."""
    pool = PoolReader(await deployment(aave), KEEPER, b"")
    reader = BlockReader(aave.chain, aave.chain.header)
    await pool.refresh([user], reader, verify=False)
    await pool.read_prices(reader)
    await pool.refresh([user], reader, verify=verify)
    return pool, pool.borrower(user, pool.state)


def step(kind, venue, **arguments):
    return Step("one", CHAIN, kind, venue, tuple(sorted(arguments.items())))


def liquidation(usdc):
    names = {"account": account_of(ALICE), "market": USDC, "collateral": WETH}
    return step(StepKind.LIQUIDATE, POOL, size=usdc * 10**6, **names)


def sale(venue=ROUTER):
    amounts = {"amount": 4 * WAD, "least_out": 7_900 * 10**6}
    return step(StepKind.SWAP, venue, asset_in=WETH, asset_out=USDC, **amounts)


def liquidated(collateral=WETH_TOKEN, debt=USDC_TOKEN, as_share=False):
    """Return the event of 4,000 USDC repaid for 2.1 WETH."""
    topics = calls.LIQUIDATION_CALL, collateral, debt, ALICE
    return event(POOL, topics, 4_000 * 10**6, 21 * WAD // 10, KEEPER, int(as_share))


def receipt(*logs):
    return Receipt(bytes(32), liquidated().block, True, 0, 0, logs)


@pytest.mark.parametrize(("mode", "terms"), [(0, (800_000, 50_000)), (1, (950_000, 10_000))])
async def test_the_local_health_factor_follows_the_users_emode(aave, mode, terms):
    aave.modes[ALICE] = mode
    pool, alice = await read(aave)
    health = 20_000 * terms[0] // 16_500
    assert alice.account_data == calls.UserAccountData(20_000 * DOLLAR, 16_500 * DOLLAR, health)
    assert alice.collateral_terms == {WETH: terms}
    scores = pool.book.scores(pool.unit_values(pool.state), [])
    assert scores.health[0] == pytest.approx(health / 1e6, abs=1e-6)
    assert pool.borrower(BOB, pool.state) is None


async def test_supply_earns_simple_interest_and_debt_compounds(aave):
    aave.weth.supply_rate, aave.usdc.debt_rate = RAY // 25, RAY // 5
    aave.chain.mine(365 * 86_400 // 2)
    _, alice = await read(aave)
    assert alice.size(LegKind.COLLATERAL, WETH) == 102 * WAD // 10
    growth = 1 + 0.1 + 0.1**2 / 2 + 0.1**3 / 6
    assert alice.size(LegKind.DEBT, USDC) == pytest.approx(16_500e6 * growth, abs=1)


@pytest.mark.parametrize(
    ("usdc", "hidden", "correction"),
    [(16_500, 0, 1), (16_500, 8, 1), (16_500, 1_650, 1 / 1.1), (1, 1, 0.5)],
)
async def test_a_health_factor_that_differs_from_the_pools_is_corrected(
    aave, usdc, hidden, correction
):
    aave.borrow(ALICE, 10, usdc)
    aave.hidden_debt = hidden * DOLLAR
    pool, alice = await read(aave, verify=True)
    assert alice.account_data.debt == (usdc + hidden) * DOLLAR
    assert pool.book.corrections.get(0, 1) == pytest.approx(correction, rel=1e-5)


async def test_a_debt_below_a_dollar_or_a_stale_price_causes_no_correction(aave):
    aave.usdc.borrowed[ALICE], aave.hidden_debt = 999_999, DOLLAR
    pool, _ = await read(aave, verify=True)
    assert not pool.book.corrections
    aave.borrow(ALICE, 10, 5)
    await pool.refresh([ALICE], BlockReader(aave.chain, aave.chain.mine()), verify=True)
    assert not pool.book.corrections


async def test_a_view_holds_the_borrowers_near_liquidation_and_a_task_for_each_unsafe_one(aave):
    aave.borrow(BOB, 10, 14_000)
    aave.borrow(CAROL, 10, 10_000)
    venue = await venue_of(aave)
    view = await venue.view([ALICE, BOB, CAROL], aave.chain.header)
    assert venue.near == (Near(969_696, ALICE, 16_500 * 10**6), Near(1_142_857, BOB, 14 * 10**9))
    assert venue.scores.near_count == 2
    assert venue.scores.debtor_count == 3
    assert venue.refused == ""
    assert venue.lacks == ""
    assert venue.gas_cost_uusd == 940_000, "470,000 gas at 1 gwei and $2,000"
    assert [row.equity for row in view.accounts] == [-30_304, 142_857]
    assert (view.now_ms, view.view) == (START_S * 1000, 1)
    (task,), (depth,) = view.tasks, view.depth
    assert (task.account, task.market, task.loan_ppm) == (account_of(ALICE), USDC, 500)
    (term,) = task.terms
    assert (term.bonus_ppm, term.threshold_ppm, term.fee_ppm) == (50_000, 800_000, 100_000)
    assert (term.cover, task.min_left) == (8_250 * 10**6, 1_010 * 10**6)
    assert term.min_left == 505 * WAD // 1_000
    assert 10 * WAD < depth.points[-1][0] < 10.1 * WAD
    assert depth.points[-1][1] == pytest.approx(2_000, abs=1)


@pytest.mark.parametrize("deficit", [0, None], ids=["3.3", "3.2"])
async def test_the_whole_debt_may_be_repaid_at_a_health_factor_of_95_percent(aave, deficit):
    aave.chain.on(POOL, "getReserveDeficit(address)", deficit)
    assert [rules.close_factor_ppm(health) for health in (950_000, 950_001)] == [1_000_000, 500_000]
    aave.borrow(ALICE, 10, 17_000)
    aave.chain.tokens[USDC_TOKEN].price = 100_000_007
    aave.usdc.borrowed[ALICE] += 1  # its dollar value is rounded, and the task must not be
    view = await (await venue_of(aave)).view([ALICE], aave.chain.header)
    assert view.tasks[0].terms[0].cover == 17_000 * 10**6 + 1


@pytest.mark.parametrize(("until_s", "tasks"), [(START_S - 1, 1), (START_S, 0)])
async def test_a_debt_in_its_grace_period_gets_no_task(aave, until_s, tasks):
    aave.usdc.grace_until = until_s
    venue = await venue_of(aave)
    assert len((await venue.view([ALICE], aave.chain.header)).tasks) == tasks
    reason = "" if tasks else f"USDC {calls.GRACE}"
    assert venue.why_skipped(ALICE) == reason
    assert not venue.refused, "a stranger's loan does not make the keeper unready"
    assert reason in venue.left(1)[0][0].reason


@pytest.mark.parametrize(("free", "tasks"), [(15_000, 1), (0, 0)])
async def test_morpho_lends_a_part_of_a_debt_that_the_pool_cannot_lend(aave, free, tasks):
    aave.chain.tokens[USDC_TOKEN].balances |= {aave.usdc.share: 0, BLUE: free * 10**6}
    venue = await venue_of(aave)
    view = await venue.view([ALICE], aave.chain.header)
    assert [(task.loan, task.loan_ppm) for task in view.tasks] == [(free * 10**6, 0)] * tasks
    assert (venue.why_skipped(ALICE), venue.refused) == ("" if tasks else "USDC cannot be lent", "")


async def test_own_funds_are_neither_spent_nor_approved_while_the_helper_is_missing(aave):
    venue = await venue_of(aave, helper=False, own_usdc=20_000)
    assert not (await venue.view([ALICE], aave.chain.header)).tasks
    assert venue.refused == f"1 positions could be liquidated; {close_contract.MISSING}"
    assert (venue.needs_helper, venue.allowances) == (True, ())
    with pytest.raises(ValueError, match="not a liquidation from own funds"):
        venue.call(liquidation(4_000), ())


@pytest.mark.parametrize(("own_usdc", "approved"), [(0, 0), (5_000, 5_000), (10**6, 16_533)])
async def test_a_keeper_that_keeps_collateral_needs_an_allowance_for_the_debt(
    aave, own_usdc, approved
):
    venue = await venue_of(aave, helper=False, own_usdc=own_usdc, keeps=True)
    view = await venue.view([ALICE], aave.chain.header)
    assert (len(view.tasks), venue.needs_helper) == (bool(own_usdc), False)
    assert venue.allowances == ((USDC_TOKEN, POOL, approved * 10**6),) * bool(approved)


@pytest.mark.parametrize(
    ("free", "lender", "kind", "fee"),
    [(3_999, POOL, 1, 2), (4_000, BLUE, 2, 0)],
)
async def test_morpho_lends_for_free_if_it_has_the_amount(aave, free, lender, kind, fee):
    aave.chain.tokens[USDC_TOKEN].balances[BLUE] = free * 10**6
    venue = await viewed(aave, ALICE)
    data = venue.whole([liquidation(4_000), sale()]).call.data[4:]
    job, exit_, *rest = decode_output((JOB, EXIT, "address", "uint256", "uint256"), data)
    assert (job[4], exit_[2]) == (4_000 * 10**6, PATH)
    assert rest == ["0x" + lender.hex(), kind, (3_900 - fee) * 10**6 - 1]


async def test_one_call_must_earn_its_gas_and_its_tip(aave):
    venue = await viewed(aave, ALICE)
    data = venue.whole([liquidation(4_000)], tip=WAD // 1_000).call.data[4:]
    assert decode_output((JOB, EXIT, "address", "uint256", "uint256"), data)[-1] == 2_940_000


@pytest.mark.parametrize(("size", "asked"), [(16_498, 16_498_000_000), (16_499, 16_531_998_001)])
async def test_a_repayment_of_nearly_everything_asks_for_the_interest_too(aave, size, asked):
    venue = await viewed(aave, ALICE, own_usdc=20_000, keeps=True)
    signature = "liquidationCall(address,address,address,uint256,bool)"
    expected = calldata(signature, WETH_TOKEN, USDC_TOKEN, ALICE, asked, False)
    assert venue.call(liquidation(size), ()).data == expected


async def test_a_stored_sale_sells_what_was_seized_at_the_current_price(aave):
    venue = await viewed(aave, ALICE)

    def swap(least):
        return uniswap_v3.swap(DEX, PATH, 21 * WAD // 10, least, KEEPER, START_S + 600)

    before = [receipt(), receipt(liquidated())]
    assert (venue.call(sale(), before), venue.allowances) == (swap(4_179_000_000), ())
    assert venue.call(sale(), before, tries=1) == swap(4_158_000_000)
    assert venue.allowances == ((WETH_TOKEN, ROUTER, 21 * WAD // 10),)
    for wrong, receipts in ((sale(venue=POOL), before), (sale(), ())):
        with pytest.raises(ValueError, match="sells no seized collateral"):
            venue.call(wrong, receipts)


async def test_a_sale_without_a_path_waits_for_the_next_maintenance(aave):
    venue, before = await venue_of(aave), [receipt(liquidated())]
    await venue.view([BOB], aave.chain.header)
    with pytest.raises(ValueError, match="no pool that buys WETH for USDC"):
        venue.call(sale(), before)
    await venue.maintain(aave.chain.mine())
    assert venue.call(sale(), before).to == ROUTER


async def test_collateral_that_is_lent_out_is_taken_as_shares_and_redeemed_later(aave):
    cash = aave.chain.tokens[WETH_TOKEN].balances
    cash[aave.weth.share] = 0
    venue = await venue_of(aave, own_usdc=20_000, shares_ppm=45_000)
    view = await venue.view([ALICE], aave.chain.header)
    assert view.tasks[0].terms[0].room > 0
    assert venue.whole([liquidation(4_000), sale()]) is None
    assert venue.call(liquidation(4_000), ()).data[-1] == 1
    before = [receipt(liquidated(as_share=True))]
    with pytest.raises(ValueError, match="all WETH is lent out"):
        venue.call(sale(), before)
    cash[aave.weth.share] = 21 * WAD // 10
    await venue.view([ALICE], aave.chain.mine())
    with pytest.raises(ValueError, match="all WETH is lent out"):  # no view waits for that read
        venue.call(sale(), before)
    await venue.maintain(aave.chain.header)
    job, *_, least = decode_output(
        (JOB, "address", EXIT, "uint256"), venue.call(sale(), before).data[4:]
    )
    assert (job[4], least) == (21 * WAD // 10, 4_116 * 10**6)


@pytest.mark.parametrize(
    ("bonus", "minimum", "enough"), [(50_000, 45_000, True), (50_000, 45_001, False), (0, 0, True)]
)
def test_shares_are_taken_for_the_bonus_after_the_protocols_fee(bonus, minimum, enough):
    assert DeferredSales(None, minimum, KEEPER).is_bonus_enough(bonus, 100_000) is enough


async def test_observed_liquidations_are_valued_unless_a_token_is_unknown(aave):
    venue = await viewed(aave, ALICE)
    logs = [liquidated(), liquidated(debt=BOB), liquidated(collateral=BOB), event(POOL, ())]
    (seen,) = venue.liquidations(logs)
    assert (seen.key, seen.repaid, seen.bonus) == (ALICE, 4_000 * 10**6, 180 * 10**6)
    aave.chain.tokens[WETH_TOKEN].price //= 2
    await venue.view((), aave.chain.mine())
    assert venue.liquidations(logs) == [seen], "a later price does not change it"
    aave.chain.tokens[WETH_TOKEN].price *= 2  # the stub answers for the event's block
    assert [row.bonus for row in await valued_liquidations(venue, logs)] == [200 * 10**6]


async def test_quotes_are_prepared_for_closeness_to_liquidation_before_size(aave, monkeypatch):
    """Bob is at 1.01 with 1 WETH, and Carol at 1.6 with a thousand."""
    monkeypatch.setattr(indexed, "MAX_AT_RISK", 1)
    aave.borrow(BOB, 1, 1_584)
    aave.borrow(CAROL, 1_000, 1_000_000)
    venue = await viewed(aave, BOB, CAROL)
    aave.chain.asked.clear()
    await venue.maintain(aave.chain.header)
    quotes = [call.data[4:] for call in aave.chain.asked if call.to == DEX.quoter]
    largest = max(decode_output(("bytes", "uint256"), data)[1] for data in quotes)
    assert math.isclose(largest, 2 * WAD, rel_tol=0.01)


async def test_a_depth_curve_is_reused_in_its_block_for_sizes_down_to_a_half(aave):
    sales, reader = Sales(DEX), BlockReader(aave.chain, aave.chain.header)
    assets = {
        WETH: uniswap_v3.Asset(WETH_TOKEN, 18, 2_000 * DOLLAR),
        USDC: uniswap_v3.Asset(USDC_TOKEN, 6, DOLLAR),
    }
    for size, quoted in ((8, 8), (8, 8), (6, 8), (4, 8), (3, 3), (4, 4)):
        (depth,) = await sales.depth({(WETH, USDC): size * WAD}, assets, reader)
        assert depth.points[-1][0] == quoted * WAD
        assert depth.points[0] == (1, depth.points[1][1]), "it begins with the price gap"


async def test_an_emode_of_a_pool_before_version_3_2_is_named_by_its_reserves(aave):
    market = await deployment(aave)
    usdc, weth = market.reserves
    old = replace(
        market,
        reserves=(usdc, replace(weth, category=2)),
        rules=rules.PoolRules(has_liquid_emodes=False),
    )
    data = words(32, 9_000, 9_300, 10_200, 0, 160, 0)
    assert calls.decode_emode_category(old, 2, (data, data)) == calls.EModeCategory(
        930_000, 20_000, 0b10
    )


@pytest.mark.parametrize("place", [0, 1, 5])
def test_an_emode_decides_whether_its_own_collateral_backs_new_debt(place):
    reserve = calls.AaveReserve(WETH, WETH_TOKEN, 18, 0, 0, reserve_id=place, has_ltv=False)
    own, others = calls.EModeCategory(0, 0, 1 << place), calls.EModeCategory(0, 0, 255 ^ 1 << place)
    assert calls.backs_new_debt(reserve, own, 255 ^ 1 << place)
    assert not calls.backs_new_debt(reserve, own, 1 << place)
    assert not calls.backs_new_debt(reserve, others, 0)
    assert not calls.backs_new_debt(reserve, None, 0)


@pytest.mark.parametrize(("isolated", "backs"), [(b"", True), (words(0), True), (words(1), False)])
def test_in_an_isolated_emode_only_its_own_collateral_backs_new_debt(isolated, backs):
    own, other = (calls.AaveReserve(WETH, WETH_TOKEN, 18, 0, 0, reserve_id=at) for at in (1, 2))
    category = calls.EModeCategory(0, 0, 1 << 1)
    bitmap = calls.decode_zero_ltv(category, [words(0), isolated])
    assert calls.backs_new_debt(own, category, bitmap)
    assert calls.backs_new_debt(other, category, bitmap) == backs


async def test_a_missing_answer_about_a_reserve_is_not_read_as_no_position(aave):
    with pytest.raises(ValueError, match="shorter"):
        calls.decode_legs(await deployment(aave), [words(*[0] * 9)])
    with pytest.raises(ValueError, match="shorter"):
        calls.decode_prices(await deployment(aave), [words(DOLLAR)])


@pytest.mark.parametrize("account", [7, ALICE, bytes(33), b"\x01" + bytes(31)])
def test_a_step_must_name_a_padded_address(account):
    assert user_of(liquidation(1)) == ALICE
    with pytest.raises(ValueError, match="no account of this venue"):
        user_of(step(StepKind.LIQUIDATE, POOL, account=account))


async def test_profit_is_counted_at_the_prices_of_tokens_their_shares_and_gas(aave):
    venue = await viewed(aave, ALICE)
    dollar, ether = Price(DOLLAR, 6), Price(2_000 * DOLLAR, 18)
    prices = {USDC_TOKEN: dollar, aave.usdc.share: dollar, WETH_TOKEN: ether}
    prices |= {aave.weth.share: ether, NATIVE: ether}
    assert venue.coins == {(CHAIN, token): price for token, price in prices.items()}
    assert set(venue.change_filter[0]) == {POOL, aave.usdc.share, aave.weth.share}
    aave.chain.tokens[USDC_TOKEN].price = 0
    await venue.view([ALICE], aave.chain.mine())
    assert (CHAIN, USDC_TOKEN) not in venue.coins
    assert "no usable price" in venue.skipped()["USDC"]


async def test_a_forecast_holds_only_the_borrowers_that_the_new_price_makes_liquidatable(aave):
    aave.borrow(BOB, 10, 15_000)
    aave.borrow(CAROL, 10, 14_000)
    venue = await venue_of(aave, own_usdc=20_000)
    with pytest.raises(ValueError, match="not been read"):
        await venue.forecast({WETH: DOLLAR})
    present = await venue.view([ALICE, BOB, CAROL], aave.chain.header)
    assert await venue.forecast({WETH: 1_900 * DOLLAR}) is None
    _, view = await venue.forecast({WETH: 1_800 * DOLLAR})
    assert [(row.account, row.health_ppm) for row in view.accounts] == [(account_of(BOB), 960_000)]
    assert [task.account for task in view.tasks] == [account_of(BOB)]
    assert view.inventory == (), "another account bids"
    assert view.gas[0].coin_price == 2_000 * DOLLAR, "a false forecast cannot make gas cheaper"
    assert (await venue.view([ALICE, BOB, CAROL], aave.chain.header)).tasks == present.tasks


async def test_a_forecast_must_be_from_half_to_twice_the_present_price(aave):
    venue = await viewed(aave, ALICE)
    for price in (1_000 * DOLLAR, 4_000 * DOLLAR):
        assert await venue.forecast({WETH: price}) is None
    for prices in ({WETH: 1_000 * DOLLAR - 1}, {WETH: 4_000 * DOLLAR + 1}, {symbol("X"): 0}):
        with pytest.raises(ValueError, match="but its feed reports"):
            await venue.forecast(prices)


PROXY, AGGREGATOR, RATIO, ADAPTER, DOLLAR_FEED = (bytes([n]) * 20 for n in range(97, 102))


def pegged_feeds(aave, auctioned=AGGREGATOR):
    """Price the collateral as WBTC is: a ratio times a feed behind a proxy."""
    sources = {USDC_TOKEN: DOLLAR_FEED, WETH_TOKEN: ADAPTER}
    aave.chain.on(ORACLE, "getSourceOfAsset(address)", lambda token: [sources[token]])
    aave.chain.on(ADAPTER, "ASSET_TO_PEG()", [RATIO])
    aave.chain.on(ADAPTER, "PEG_TO_BASE()", [PROXY])
    aave.chain.on(PROXY, "aggregator()", [AGGREGATOR])
    aave.chain.on(auctioned, "typeAndVersion()", words(32, 20) + b"DualAggregator 1.0.0".ljust(32))
    for feed, answer in ((PROXY, 2_000), (RATIO, 1), (DOLLAR_FEED, 1)):
        aave.chain.on(feed, "latestAnswer()", answer * DOLLAR)


async def test_an_announced_answer_moves_a_price_that_is_pegged_to_its_feed(aave):
    pegged_feeds(aave)
    aave.borrow(BOB, 10, 15_000)
    venue = await viewed(aave, BOB)
    await venue.find_feeds(aave.chain.header)
    assert await venue.forecast({}, {AGGREGATOR: 1_900 * DOLLAR}) is None
    _, view = await venue.forecast({}, {AGGREGATOR: 1_800 * DOLLAR})
    assert [(row.account, row.health_ppm) for row in view.accounts] == [(account_of(BOB), 960_000)]
    with pytest.raises(ValueError, match="but its feed reports"):
        await venue.forecast({}, {AGGREGATOR: 1_800 * WAD})


async def test_a_price_that_derives_from_a_configured_reserves_feed_moves_with_it(aave):
    pegged_feeds(aave)
    aave.borrow(BOB, 10, 15_000)
    venue = await viewed(aave, BOB)
    await venue.find_feeds(aave.chain.header)
    assert await venue.forecast({USDC: 11 * DOLLAR // 10}) is not None
    aave.chain.on(ADAPTER, "PEG_TO_BASE()", [DOLLAR_FEED])
    await venue.find_feeds(aave.chain.mine())
    assert await venue.forecast({USDC: 11 * DOLLAR // 10}) is None


@pytest.mark.parametrize(
    ("auctioned", "ppm"), [(AGGREGATOR, 750_000), (DOLLAR_FEED, 10**6), (KEEPER, 0)]
)
async def test_a_debt_is_auctioned_if_one_of_its_borrowers_prices_is(aave, auctioned, ppm):
    pegged_feeds(aave, auctioned)
    aave.usdc.supplied[BOB], aave.usdc.borrowed[BOB] = 10_000 * 10**6, 5_500 * 10**6
    venue = await viewed(aave, ALICE, BOB)
    assert (venue.auctioned_ppm, venue.has_new_prices) == (None, True)
    await venue.find_feeds(aave.chain.header)
    assert (venue.auctioned_ppm, venue.has_new_prices) == (ppm, False)


async def test_a_quoted_borrower_is_shown_at_once_and_confirmed_by_the_next_view(aave):
    aave.borrow(BOB, 10, 15_000)
    venue = await viewed(aave, BOB)
    await venue.maintain(aave.chain.header)
    aave.chain.tokens[WETH_TOKEN].price = 1_800 * DOLLAR
    aave.borrow(BOB, 10, 1_000)  # a repayment that the book has not seen
    head = aave.chain.mine()
    view = await venue.view((), head)
    assert ([task.account for task in view.tasks], venue.unconfirmed) == ([account_of(BOB)], True)
    assert view.depth
    assert ((await venue.view((), head)).tasks, venue.unconfirmed) == ((), False)


async def test_a_guarded_account_is_never_liquidated(aave):
    venue = await venue_of(aave)
    venue.guarded = {ALICE}
    for users in ([ALICE], ()):
        assert not (await venue.view(users, aave.chain.mine())).tasks
    assert "guarded by this keeper" in venue.why_skipped(ALICE)
    venue.guarded = set()
    assert (await venue.view((), aave.chain.mine())).tasks


async def test_learned_gas_falls_at_once_and_rises_by_at_most_a_quarter(aave):
    venue = await venue_of(aave)
    for used, learned in ((400_000, 400_000), (900_000, 500_000), (300_000, 300_000)):
        venue.gas.learn(used)
        assert venue.gas.units == learned


async def test_a_task_keeps_its_id_until_the_borrower_has_recovered(aave):
    venue, ids = await venue_of(aave), []
    for dollars in (2_000, 2_000, 3_000, 2_000):
        aave.chain.tokens[WETH_TOKEN].price = dollars * DOLLAR
        ids += [task.task for task in (await venue.view([ALICE], aave.chain.mine())).tasks]
    assert ids[0] == ids[1] != ids[2]


async def test_a_debt_in_any_reserve_is_read_from_that_reserves_debt_token(aave):
    aave.usdc.supplied[BOB], aave.weth.borrowed[BOB] = 9_000 * 10**6, 3 * WAD
    _, bob = await read(aave, BOB)
    assert bob.size(LegKind.DEBT, WETH) == 3 * WAD


@pytest.mark.parametrize(
    ("blocks", "reason", "simulated", "rests"),
    [
        ((1, 2), "the sale returns too little", True, True),
        ((1, 1, 1, 1), "the sale returns too little", True, False),
        ((1, 2, 3, 4), "its transaction ended as reverted", False, False),
        ((1, 2, 3, 4), "the simulated call fails: a reserve is paused", True, False),
    ],
    ids=["a failing route", "one old quote", "lost races", "the pool's refusal"],
)
async def test_a_route_rests_only_for_failures_of_its_own(aave, blocks, reason, simulated, rests):
    venue = await viewed(aave, ALICE, sales=(sales := Sales(DEX)))
    sale = step(StepKind.SWAP, ROUTER, asset_in=WETH, asset_out=USDC, amount=WAD)
    for block in blocks:
        venue.tasks.note_failure(
            [liquidation(1_000), sale], block, reason, reverted=True, simulated=simulated
        )
    quotes = sales.cached({(WETH, USDC): WAD}, aave.chain.header.timestamp)
    assert (quotes is None) is rests, "the quotes of a resting route are withdrawn"


async def test_a_position_whose_confirmation_is_empty_is_listed_with_that_reason(aave):
    venue = await viewed(aave, ALICE)
    aave.chain.on(POOL, "getUserConfiguration(address)", lambda _: None)
    with pytest.raises(ValueError, match="did not return the position"):
        await venue.view([ALICE], aave.chain.mine())
    (position,), _ = venue.left(10)
    assert position.reason.startswith("it could not be read")
