"""The tasks of accounts with several positions, and their winners' excuses."""

from dataclasses import replace
from itertools import combinations, product
from random import Random

import pytest

from keeper.common.formulas.liquidation_size import bonus_ppm
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM
from keeper.contracts.records.positions import pool_account
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.marks import Marks
from keeper.network.runners.auction.market_view import market_view
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.tasks.close_plan import (
    MIN_HEDGE_BONUS_PPM,
    ClosePlan,
    PositionClose,
    after_close,
    notional_of,
)
from keeper.snapshot.competition.tasks.standing_bids import standing_tasks
from keeper.snapshot.competition.tasks.task_size import HALVING_VIEWS
from policies import api
from policies.liquidation import Liquidation
from tests.support.general_properties.auctions import finalize_late
from tests.support.models.clearing import (
    BOND,
    BTC,
    E8,
    ETH,
    UNIT,
    USD,
    USDC,
    WETH,
    A,
    B,
    ClearingEnv,
    address,
    fields,
    trader,
)

PARAMETERS = Parameters.devnet([A, B])
RULES, OWNER = PARAMETERS.liquidation, trader(1)
PRICES = {ETH: 2_000 * E8, BTC: 40_000 * E8, USDC: E8, WETH: 2_000 * E8}
PLACES = ((A, ETH), (B, ETH), (A, BTC), (B, BTC))
FAST, OTHER = PARAMETERS.margin.chains
SEEDS = range(25)
MODELS = {
    "devnet": {},
    "a slow chain": {"chains": (FAST, replace(OTHER, finality_s=900))},
    "a risky bridge": {"bridge_class_ppm": (20_000,) * 4},
    "correlated markets": {"scenarios": ((200_000, 0, 0), (-200_000, 0, 0)) * 8},
}


class Account:
    """An account with positions of so many thousand dollars at `PLACES`, and a health factor."""

    def __init__(self, thousands, health=0.995, asset=USDC, **changes):
        funding = {(chain, address(chain, "Perps"), market): 0 for chain, market in PLACES}
        marks = Marks(PRICES, funding, replace(PARAMETERS.margin, **changes), {A: 0, B: 0})
        self.engine = Engine(marks)
        self.legs = [
            Leg(
                kind=LegKind.PERP,
                chain=chain,
                venue=address(chain, "Perps"),
                market=market,
                size=value * 1_000 * UNIT * E8 // PRICES[market],
                quote=-value * 1_000 * USD,
            )
            for (chain, market), value in zip(PLACES, thousands, strict=False)
        ]
        self.limits = dict.fromkeys(range(len(self.legs)))
        collateral = Leg(
            kind=LegKind.COLLATERAL, chain=A, venue=address(A, "Vault"), market=asset, size=10**18
        )
        worth = self.engine.margin(self.engine.rows([collateral])).equity
        size = int(health * self.after({}).requirement) * collateral.size // worth
        self.legs.append(replace(collateral, size=size))
        self.margin = self.after({})

    def after(self, closes) -> AccountMargin:
        legs = (
            after_close(self.engine, leg, *closes[at]) if at in closes else leg
            for at, leg in enumerate(self.legs)
        )
        return self.engine.margin(self.engine.rows(legs))

    def closes(self, limits=None, awarded=None, **options) -> dict[int, PositionClose]:
        awarded = awarded or {}
        rates = {
            self.engine.marks.rate(self.legs[at]).underlying: close.bonus_ppm
            for at, close in awarded.items()
        }
        plan = ClosePlan(
            self.engine, RULES, self.legs, self.margin, awarded, awarded_rates=rates, **options
        )
        return plan.closes(limits or self.limits, 4)

    def value(self, closes) -> int:
        return sum(notional_of(self.engine, self.legs[at], closes[at].size) for at in closes)

    def can_reach_target_with(self, value: int, bonus: int) -> bool:
        """Try every division of up to `value` among the positions, in sixths."""
        for shares in product(range(7), repeat=len(self.limits)):
            if sum(shares) in (1, 3, 6):
                closes = {
                    at: PositionClose(
                        min(abs(leg.size), value * share * 100 * UNIT // (6 * PRICES[leg.market])),
                        bonus,
                    )
                    for at, (leg, share) in enumerate(zip(self.legs, shares, strict=False))
                    if share
                }
                if self.after(closes).health_ppm >= RULES.target_health_ppm:
                    return True
        return False


@pytest.mark.slow
@pytest.mark.parametrize("model", MODELS)
def test_brute_force_cannot_restore_the_health_with_much_less(model):
    for seed in SEEDS:
        random = Random(seed)
        values = [random.choice((1, -1)) * random.randint(10, 999) for _ in range(2 + seed % 3)]
        health, asset = random.choice((0.999, 0.97, 0.9, 0.6)), random.choice((USDC, WETH))
        account = Account(values, health, asset, **MODELS[model])
        before, closes = account.margin, account.closes()
        bonus = bonus_ppm(before.equity, before.requirement, RULES)
        assert max(close.bonus_ppm for close in closes.values()) <= bonus, seed
        # The plan prefers one large task to several small ones that free more per dollar.
        divisor = 1.25 if model in ("devnet", "a risky bridge") else 4
        assert not account.can_reach_target_with(int(account.value(closes) / divisor), bonus), seed
        if any(values[at] * sum(values[at // 2 * 2 :][:2]) <= 0 for at in closes):
            assert account.after(closes).requirement < before.requirement, seed
            continue  # the smaller side of a hedge is closed too
        notional = sum(notional_of(account.engine, leg) for leg in account.legs[: len(values)])
        affordable = min(bonus, before.equity * PPM // notional)
        assert {close.bonus_ppm for close in closes.values()} == {affordable}, seed
        assert account.after(closes).healthy, seed
        for count in range(1, len(closes)) if model != "correlated markets" else ():
            for executed in combinations(closes.items(), count):
                assert account.after(dict(executed)).health_ppm >= before.health_ppm, seed


@pytest.mark.parametrize("health", [0.995, 0.01])
@pytest.mark.parametrize("limits", [{1: None}, {0: 0, 1: None}, {0: 1_000 * USD, 1: None}])
def test_the_smaller_side_stays_open_while_the_larger_cannot_be_closed(limits, health):
    assert 1 not in Account([1_000, -600], health).closes(limits)


def test_a_perfect_hedge_is_closed_equally_on_both_sides():
    account = Account([1_000, -1_000], 0.9)
    closes = account.closes({0: None, 1: 100_000 * USD})
    assert closes[0] == closes[1]
    assert account.value(closes) == 200_000 * USD
    assert account.closes({1: None}, awarded={0: closes[0]}) == {1: closes[1]}


def test_a_hedge_that_frees_more_than_its_bonus_is_closed_in_part():
    account = Account([1_000, -1_000], **MODELS["a risky bridge"])
    assert account.after(account.closes()).health_ppm == pytest.approx(1_020_000, abs=100)


def test_a_venues_own_requirement_closes_only_positions_there():
    account = Account([1_000, 100], 2, local_ppm=PPM)
    for at, profit in enumerate((100_000, 6_000)):
        account.legs[at] = replace(account.legs[at], quote=account.legs[at].quote + profit * USD)
    account.margin = account.after({})
    closes = account.closes()
    assert list(closes) == [1]
    assert account.after(closes).healthy
    assert account.value(closes) < 10_000 * USD


def network_with(thousands, health=0.995) -> ClearingEnv:
    env = ClearingEnv()
    *positions, collateral = Account(thousands, health).legs
    for leg in positions:
        env.chains[leg.chain].set_position(OWNER, leg.market, leg.size, leg.quote)
    env.fund_pools()
    env.deposit(OWNER, A, collateral.size)
    for member in env.addresses:
        env.bond(member)
    env.view()
    return env


def auction(env: ClearingEnv):
    (task,) = env.competition.tasks
    env.auction({member: {task.target.subject: task.bonus // 2} for member in env.addresses})
    return next(decision for decision in env.sealed if decision.kind == "Award")


def test_a_partial_hedge_loses_only_enough_of_its_larger_side():
    env = network_with([1_000, -600])
    award = auction(env)
    env.chains[A].elapse(4)
    env.execute(award, fields(award)[6][0])
    assert env.view().margins[OWNER].health_ppm == pytest.approx(1_020_000, abs=2_000)


def policy_bids(env: ClearingEnv, gas_price: int = 10**7) -> dict[bytes, int]:
    gas = tuple(api.Gas(chain, gas_price, PRICES[ETH]) for chain in (A, B))
    tasks = env.competition.tasks
    view = market_view(env.setting, env.snapshot, gas, {}, tasks=tasks, bond_free=BOND)
    acts, _ = Liquidation().decide(view, b"")
    return {act.task: act.price for act in acts if isinstance(act, api.Act)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("thousands", "health"), [(1_000, 0.995), (1_000, 0.89), (1_000, 0.1), (20, 0.99), (3, 0.9)]
)
def test_the_built_in_policy_closes_a_solvent_hedge_without_bad_debt(thousands, health):
    env = network_with([thousands, -thousands], health)
    before, bids = env.snapshot.margins[OWNER], policy_bids(env)
    env.auction(dict.fromkeys(env.addresses, bids))
    for award in [decision for decision in env.sealed if decision.kind == "Award"]:
        env.chains[award.chain].elapse(4)
        env.execute(award, fields(award)[6][0])
        after = env.view().margins[OWNER]
        assert not env.competition.tasks
    assert after.healthy
    assert after.equity > 0.4 * before.equity


@pytest.mark.slow
@pytest.mark.parametrize("owner_closes", [False, True])
def test_the_side_without_an_award_keeps_the_rate_and_finds_bids(owner_closes):
    env = network_with([1_000, -1_000], 0.89)
    first = env.competition.tasks[0]
    env.auction({member: {first.target.subject: first.bonus // 2} for member in env.addresses})
    (award,) = (decision for decision in env.sealed if decision.kind == "Award")
    env.chains[award.chain].elapse(4)
    env.execute(award, fields(award)[6][0])
    if owner_closes:
        env.close(OWNER, chain=award.chain)
    for _ in range(HALVING_VIEWS + 1):
        env.view()
        assert [task.bonus_ppm for task in env.competition.tasks] == [first.bonus_ppm]
    assert policy_bids(env)
    env.deposit(OWNER, A, 200_000 * USD)
    env.view()
    assert not env.competition.rates


def test_a_capped_bonus_grows_until_it_pays_for_gas():
    env, gas_price = network_with([20, -20]), 20 * 10**9
    assert not policy_bids(env, gas_price)
    env.pass_views(2 * HALVING_VIEWS + 1)
    assert len(policy_bids(env, gas_price)) == 2


@pytest.mark.parametrize(("percent", "awards"), [(10, 0), (30, 1), (200, 1)])
def test_standing_bids_win_a_task_of_another_size_if_they_reach_its_reserve(percent, awards):
    (task,) = network_with([1_000], 0.97).competition.tasks
    env, outsider = network_with([1_000], 1.02), b"\x01" * 20
    env.bond(outsider)
    loss = env.view().margins[OWNER].requirement // 20
    shares = dict.fromkeys(env.addresses, percent) | {outsider: 40}
    vectors = [
        env.commit(keeper, {task.target.subject: task.bonus * share // 100})
        for keeper, share in shares.items()
    ]
    env.view()
    env.chains[A].add_realised(OWNER, -loss)
    for vector in vectors:
        env.reveal(vector)
    env.view()
    assert len(env.competition.awards) == awards


def test_a_standing_bid_for_a_hedge_assumes_no_more_than_the_real_bonus():
    near = network_with([1_000, -600], 1.01).snapshot
    env = network_with([1_000, -600], 0.999)
    (real,) = env.competition.tasks
    tasks = standing_tasks(env.network, PARAMETERS, near.state.prices, near.book)
    assert next(task for task in tasks if task.target == real.target).bonus <= real.bonus


def test_an_open_award_counts_after_another_position_has_become_the_largest():
    env = network_with([0, 400, 0, 400], 0.97)
    auction(env)
    env.prices |= {ETH: 1_900 * E8, BTC: 42_000 * E8}
    assert not env.view().margins[OWNER].healthy
    assert len(env.competition.tasks) == 0


@pytest.mark.parametrize(
    ("event", "is_fined"), [("", True), ("recovery in its turn", False), ("closed", False)]
)
def test_a_price_after_the_winners_turn_is_no_excuse(event, is_fined):
    env = network_with([0, 400])
    award, chain = auction(env), env.chains[B]
    if event == "recovery in its turn":
        chain.elapse(10)
        env.prices[ETH] = 2_004 * E8
        env.view()
        env.prices[ETH] = 2_000 * E8
    chain.elapse(15)
    if event == "closed":
        position = chain.positions[OWNER, ETH]
        env.close(OWNER)
        env.view()
        chain.set_position(OWNER, ETH, *position)
    env.execute(award, fields(award)[6][1])
    finalize_late(env, 2_100 * E8)
    assert not env.competition.awards
    assert any(decision.kind == "Penalty" for decision in env.sealed) is is_fined


@pytest.mark.parametrize("percent", [3, 10, -10])
@pytest.mark.parametrize("thousands", [(1_000,), (1_000, -900), (1_000, 0, 500)])
@pytest.mark.parametrize("awarded", [{}, {0: PositionClose(10 * UNIT, RULES.bonus_max_ppm)}])
def test_the_closes_are_the_same_whether_or_not_funding_is_settled(percent, thousands, awarded):
    account = Account(thousands, health=0.8)
    expected, long = account.closes(awarded=awarded), account.legs[0]
    earned = notional_of(account.engine, long) * percent // 100
    account.legs[0] = replace(long, quote=long.quote - earned, funding=earned * 10**12 // long.size)
    assert account.after({}) == account.margin
    assert account.closes(awarded=awarded) == expected


def test_bonuses_leave_a_solvent_account_solvent_also_in_two_rounds_of_awards():
    for seed in SEEDS:
        random = Random(seed)
        values = [random.choice((1, -1)) * random.randint(300, 999) for _ in range(1 + seed % 4)]
        account = Account(values, random.choice((0.1, 0.2, 0.4)))
        assert account.after(account.closes()).equity >= 0, seed
        first = account.closes({0: None})
        others = dict.fromkeys(range(1, len(values)))
        rest = account.closes(others, first) if others else {}
        assert account.after(first | rest).equity >= 0, seed


@pytest.mark.parametrize(("thousands", "rate"), [(1_000, MIN_HEDGE_BONUS_PPM), (1, 5_000)])
def test_an_account_without_equity_pays_only_the_floor(thousands, rate):
    account = Account([thousands], health=0)
    assert account.closes() == {0: PositionClose(account.legs[0].size, rate)}


@pytest.mark.parametrize("thousands", [1, 20, 1_000])
def test_the_built_in_policy_bids_for_a_bonus_at_the_floor(thousands):
    env = network_with([thousands], health=0.001)
    env.deposit(pool_account(env.network, A), A, 10**6 * USD)  # an empty pool would deleverage it
    env.view()
    env.auction(dict.fromkeys(env.addresses, policy_bids(env)))
    (award,) = env.competition.awards
    assert award.task.value == thousands * 1_000 * USD
    assert award.task.bonus == max(5 * USD, thousands * 1_000 * MIN_HEDGE_BONUS_PPM)
