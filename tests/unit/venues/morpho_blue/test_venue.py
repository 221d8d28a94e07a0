"""The Morpho Blue venue against stub markets: values, allowlists, quarantine and events."""

import pytest

from keeper.common.abi import decode_output
from keeper.common.plan import Step, StepKind
from keeper.common.units import symbol
from keeper.transactions.profit import NATIVE, Price
from keeper.venues import close_contract
from keeper.venues.morpho_blue import calls, events
from keeper.venues.morpho_blue.contracts import MorphoContracts
from keeper.venues.morpho_blue.venue import MorphoVenue
from keeper.venues.port import Near
from keeper.venues.swaps.collateral_sales import Sales
from policies.api import legs_of
from tests.support.protocols.stub_lenders import (
    ALICE,
    BLUE,
    BOB,
    CAROL,
    CHAIN,
    DEX,
    DOLLAR,
    FACTORY,
    ORACLE,
    USDC_TOKEN,
    WAD,
    WETH_TOKEN,
    StubChain,
    StubMorpho,
    StubUniswap,
    event,
)

FIRST, SECOND = b"\x21" * 32, b"\x22" * 32
VAULT = b"\x23" * 20
BONUS_PPM = 43_841
"""1 / (1 − 0.3 · (1 − 0.86)) − 1"""
YEAR_S = 365 * 86_400


@pytest.fixture
def morpho():
    """Alice has 10 WETH at $2,000 and owes 17,500 USDC: a health factor of 0.982857."""
    blue = StubMorpho(StubChain())
    StubUniswap(blue.chain)
    blue.chain.on(close_contract.helper_address(), "version()", 2)
    blue.add_market(FIRST)
    blue.positions[FIRST][ALICE] = 10 * WAD, 17_500 * 10**6
    return blue


def venue_of(morpho, sales=None, **options):
    contracts = MorphoContracts(BLUE, ORACLE, WETH_TOKEN, USDC_TOKEN, DEX, **options)
    return MorphoVenue(morpho.chain, contracts, sales or Sales(DEX))


async def test_a_position_is_valued_at_its_markets_oracle(morpho):
    morpho.chain.tokens[WETH_TOKEN].price = 3_000 * DOLLAR
    venue = venue_of(morpho)
    view = await venue.view([FIRST + ALICE], morpho.chain.header)
    assert venue.near == (Near(982_857, FIRST + ALICE, 17_500 * 10**6),)
    prices = {price.market: (price.price, price.decimals) for price in view.prices}
    assert prices == {symbol("WETH@21212121"): (2_000 * DOLLAR, 18), symbol("USDC"): (DOLLAR, 6)}
    (task,) = view.tasks
    assert task.max_size == 17_500 * 10**6
    assert (task.terms[0].bonus_ppm, task.terms[0].threshold_ppm) == (BONUS_PPM, 860_000)


@pytest.mark.parametrize(("usdc", "is_dust"), [(10, True), (11, False)])
async def test_a_position_whose_bonus_is_below_the_gas_cost_is_dust(morpho, usdc, is_dust):
    """The gas costs $0.46, which is the bonus on $10.49."""
    morpho.positions[FIRST][BOB] = usdc * WAD // 1_750, usdc * 10**6
    venue = venue_of(morpho)
    await venue.view([FIRST + BOB], morpho.chain.header)
    assert ("dust" in venue.skipped()) is is_dust


async def test_positions_share_the_columns_of_their_market_only(morpho):
    second = FIRST[:20] + SECOND[20:]  # the ids differ only in their last bytes
    morpho.add_market(second)
    morpho.positions[FIRST][BOB] = morpho.positions[second][ALICE] = 10 * WAD, 10**9
    venue = venue_of(morpho)
    await venue.view([FIRST + ALICE, FIRST + BOB, second + ALICE], morpho.chain.header)
    assert venue.book.columns == {0, 1, 2, 3}
    assert venue.scores.debtor_count == 3
    assert venue.scores.near_count == 1


@pytest.mark.parametrize(("debt", "is_noticed"), [(9_999_999, False), (10**7, True)])
async def test_an_oracle_is_read_in_every_block_from_ten_dollars_of_debt(morpho, debt, is_noticed):
    morpho.positions[FIRST][ALICE] = WAD // 100, debt
    venue = venue_of(morpho)
    await venue.view([FIRST + ALICE], morpho.chain.header)
    morpho.add_market(FIRST, dollars=1_000)
    await venue.view([FIRST + ALICE], morpho.chain.mine())
    assert venue.scores.near_count == is_noticed


@pytest.mark.parametrize(("excess", "tasks"), [(0, 1), (1, 0)])
async def test_a_rate_above_10_000_percent_quarantines_only_its_market(morpho, excess, tasks):
    morpho.add_market(SECOND, rate=100 * WAD // YEAR_S + excess)
    morpho.positions[SECOND][BOB] = morpho.positions[FIRST][ALICE]
    venue = venue_of(morpho)
    view = await venue.view([FIRST + ALICE, SECOND + BOB], morpho.chain.header)
    assert len(view.tasks) == 1 + tasks
    assert ("interest rate model" in venue.why_skipped(SECOND + BOB)) == (not tasks)


async def test_a_vault_allows_the_markets_of_its_withdraw_queue(morpho):
    morpho.add_market(SECOND)
    morpho.positions[SECOND][BOB] = morpho.positions[FIRST][ALICE]
    morpho.chain.on(VAULT, "withdrawQueue(uint256)", lambda at: None if at else SECOND)
    venue = venue_of(morpho, vaults=(VAULT, CAROL))
    view = await venue.view([FIRST + ALICE, SECOND + BOB], morpho.chain.header)
    assert [task.account for task in view.tasks] == [venue.account(SECOND + BOB)]
    assert venue.skipped() == {
        "allowlist": "1 markets with borrowers are not on it",
        f"vault 0x{CAROL.hex()}": "it has no withdraw queue and no adapter, so it allows no market",
    }


@pytest.mark.parametrize("through_older_vault", [False, True])
async def test_a_vault_v2_allows_the_markets_of_its_adapters(morpho, through_older_vault):
    adapter, unknown, older, chain = b"\x71" * 20, b"\x72" * 20, b"\x73" * 20, morpho.chain
    morpho.add_market(SECOND)
    morpho.positions[SECOND][BOB] = morpho.positions[FIRST][ALICE]
    chain.on(VAULT, "adaptersLength()", 2)
    chain.on(VAULT, "adapters(uint256)", lambda at: [unknown if at else adapter])
    if through_older_vault:
        chain.on(adapter, "morphoVaultV1()", [older])
        chain.on(older, "withdrawQueue(uint256)", lambda at: None if at else SECOND)
    else:
        chain.on(adapter, "marketIdsLength()", 1)
        chain.on(adapter, "marketIds(uint256)", lambda at: None if at else SECOND)
    venue = venue_of(morpho, vaults=(VAULT,))
    view = await venue.view([FIRST + ALICE, SECOND + BOB], chain.header)
    assert [task.account for task in view.tasks] == [venue.account(SECOND + BOB)]
    assert venue.skipped().keys() == {"allowlist", f"adapter 0x{unknown.hex()}"}


@pytest.mark.parametrize(
    ("owed", "size", "amounts"),
    [
        (17_500, 17_500, (0, 17_500 * 10**12)),
        (21_000, 19_160, (10 * WAD, 0)),
        (21_000, 19_141, (10 * WAD, 0)),
        (21_000, 19_140, (0, 19_140 * 10**12)),
    ],
)
async def test_all_collateral_is_seized_if_the_repayment_buys_nearly_all(
    morpho, owed, size, amounts
):
    """With the bonus, 19,160 USDC buy all $20,000 of collateral."""
    morpho.positions[FIRST][ALICE] = 10 * WAD, owed * 10**6
    venue = venue_of(morpho)
    await venue.view([FIRST + ALICE], morpho.chain.header)
    arguments = ("account", venue.account(FIRST + ALICE)), ("size", size * 10**6)
    call = venue.whole([Step("one", CHAIN, StepKind.LIQUIDATE, BLUE, arguments)]).call
    types = ("address",) * 5 + ("uint256", "address", "uint256", "uint256", "(address,bool,bytes)")
    *_, seized, shares, _, least = decode_output((*types, "uint256"), call.data[4:])
    assert ((seized, shares), least) == (amounts, 480_000)


async def test_observed_liquidations_are_valued_in_known_markets(morpho):
    venue = venue_of(morpho)
    await venue.view([FIRST + ALICE], morpho.chain.header)
    logs = [
        event(BLUE, (events.LIQUIDATE_TOPIC, market, BOB, ALICE), 10**9)
        for market in (FIRST, SECOND)
    ]
    assert [(seen.key, seen.repaid, seen.bonus) for seen in venue.liquidations(logs)] == [
        (FIRST + ALICE, 10**9, 1_000 * BONUS_PPM),
        (SECOND + ALICE, 0, 0),
    ]


def test_events_name_borrowers_and_possible_pre_liquidations(morpho):
    logs = [
        event(BLUE, (calls.BORROW_TOPIC, FIRST, ALICE, CAROL)),
        event(BLUE, (events.SET_AUTHORIZATION_TOPIC, CAROL, BOB, VAULT)),
        event(BLUE, (events.SET_AUTHORIZATION_TOPIC,)),
        event(BLUE, (events.LIQUIDATE_TOPIC, SECOND, CAROL, BOB)),
    ]
    assert venue_of(morpho).people(logs) == {FIRST + ALICE}
    venue = venue_of(morpho, factory=FACTORY)
    assert venue.people(logs) == {FIRST + ALICE, VAULT + BOB}
    assert venue.touched(logs) == {FIRST + ALICE, SECOND + BOB, VAULT + BOB}


@pytest.mark.parametrize(("percent", "bonus_ppm"), [(86, BONUS_PPM), (38, 150_000)])
def test_the_bonus_grows_as_the_threshold_falls_up_to_15_percent(percent, bonus_ppm):
    tokens = USDC_TOKEN, WETH_TOKEN
    market = calls.MorphoMarketParams(FIRST, *tokens, ORACLE, bytes(20), percent * WAD // 100)
    assert market.bonus_ppm == bonus_ppm


def test_the_native_token_has_no_price_before_the_first_reading(morpho):
    assert venue_of(morpho).coins[morpho.chain.id, NATIVE].price_e8 == 0


@pytest.mark.parametrize(
    ("version", "shadow", "sandbox"), [(2, False, True), (None, False, False), (None, True, True)]
)
async def test_other_routes_need_the_helper_or_a_shadow_run_without_one(
    morpho, version, shadow, sandbox
):
    venue = venue_of(morpho, sales := Sales(DEX))
    venue.shadow = shadow
    morpho.chain.on(close_contract.helper_address(), "version()", version)
    await venue.view([FIRST + ALICE], morpho.chain.header)
    assert sales.sandbox is sandbox


async def test_a_row_holds_the_health_factor_and_legs_but_no_margin(morpho):
    venue = venue_of(morpho)
    (row,) = (await venue.view([FIRST + ALICE], morpho.chain.header)).accounts
    assert (row.equity, row.imr, row.mmr, row.requirement) == (-17_143, 0, 0, 0)
    assert sorted(leg.size for leg in legs_of(row)) == [17_500 * 10**6, 10 * WAD]
    dollar, ether = Price(DOLLAR, 6), Price(2_000 * DOLLAR, 18)
    prices = {USDC_TOKEN: dollar, WETH_TOKEN: ether, NATIVE: ether}
    assert venue.coins == {(CHAIN, token): price for token, price in prices.items()}


async def test_a_market_that_leaves_the_vault_is_no_longer_liquidated(morpho):
    morpho.add_market(SECOND)
    queue = [FIRST]
    morpho.chain.on(VAULT, "withdrawQueue(uint256)", lambda at: None if at else queue[0])
    venue = venue_of(morpho, vaults=(VAULT,))
    assert (await venue.view([FIRST + ALICE], morpho.chain.header)).tasks
    queue[0] = SECOND
    await venue.maintain(morpho.chain.mine(86_400))
    assert not (await venue.view([FIRST + ALICE], morpho.chain.header)).tasks
    assert venue.why_skipped(FIRST + ALICE).endswith("it is not on the allowlist")


PRE = b"\x24" * 20


@pytest.fixture
def pre(morpho):
    """Alice is at an LTV of 83 %, half way from her pre-liquidation's 80 % to the market's 86 %."""
    morpho.positions[FIRST][ALICE] = 10 * WAD, 16_600 * 10**6
    terms = [percent * WAD // 100 for percent in (80, 20, 60, 101, 103)]
    morpho.chain.on(FACTORY, "isPreLiquidation(address)", lambda contract: int(contract == PRE))
    morpho.chain.on(PRE, "ID()", FIRST)
    morpho.chain.on(PRE, "preLiquidationParams()", [*terms, b"o" + FIRST[:19]])
    morpho.chain.on(BLUE, "isAuthorized(address,address)", 1)
    return morpho


async def test_a_pre_liquidation_repays_at_most_its_close_factor_through_its_contract(pre):
    venue = venue_of(pre, factory=FACTORY)
    (task,) = (await venue.view([FIRST + ALICE, PRE + ALICE, VAULT + BOB], pre.chain.header)).tasks
    assert (task.account, task.max_size) == (venue.account(PRE + ALICE), 6_640 * 10**6)
    assert (task.terms[0].bonus_ppm, task.terms[0].threshold_ppm) == (20_000, 800_000)
    arguments = ("account", task.account), ("size", 10_000 * 10**6)
    close = Step("one", CHAIN, StepKind.LIQUIDATE, BLUE, arguments)
    sale = Step(
        "two",
        CHAIN,
        StepKind.SWAP,
        DEX.router,
        (
            ("amount", 1),
            ("least_out", 10_100 * 10**6),
        ),
    )
    types = "(address,address,address,address,uint256)", "(address,bool,bytes)", "uint256"
    job, _, least = decode_output(types, venue.whole([close, sale]).call.data[4:])
    assert (job[0], job[4], least) == ("0x" + PRE.hex(), 6_640 * 10**12, 100 * 10**6)
    change = event(BLUE, (events.LIQUIDATE_TOPIC, FIRST, BOB, ALICE))
    assert venue.touched([change]) == {FIRST + ALICE, PRE + ALICE}


async def test_a_revoked_pre_liquidation_gets_no_task(pre):
    pre.chain.on(BLUE, "isAuthorized(address,address)", 0)
    assert not (await venue_of(pre, factory=FACTORY).view([PRE + ALICE], pre.chain.header)).tasks


@pytest.mark.parametrize(
    ("dollars", "usdc_price", "problem"),
    [(0, DOLLAR, "its oracle fails"), (10**30, DOLLAR, "wrong scale"), (2_000, 0, "prices USDC")],
)
async def test_a_market_without_usable_prices_is_skipped_by_name(
    morpho, dollars, usdc_price, problem
):
    morpho.add_market(FIRST, dollars=dollars)
    morpho.chain.tokens[USDC_TOKEN].price = usdc_price
    morpho.chain.on(DEX.quoter, "quoteExactInput(bytes,uint256)", None)
    venue = venue_of(morpho)
    assert not (await venue.view([FIRST + ALICE], morpho.chain.header)).tasks
    assert problem in venue.skipped()[f"WETH/USDC 0x{FIRST.hex()}"]
