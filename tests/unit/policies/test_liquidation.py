"""The built-in policies: what they bid, what they refuse, and what they remember."""

import msgspec
import pytest

from keeper.common.plan import StepKind, check_plan
from keeper.common.units import PPM, ChainId, symbol
from keeper.margin.breaker import chain_scope
from policies.api import (
    Account,
    Act,
    Breaker,
    Decision,
    Depth,
    Gas,
    Holding,
    Leg,
    MarketView,
    PastAuction,
    Price,
    Skip,
    Task,
    Term,
    Wide,
    legs_of,
    pack_legs,
    plan_of,
)
from policies.deleverage import Deleverage, DeleverageConfig
from policies.liquidation import Liquidation, LiquidationConfig
from policies.observer import Observer

WETH, WBTC, USDC = symbol("WETH"), symbol("WBTC"), symbol("USDC")
CHAIN, POOL, PERPS, DEX = 10, b"\xaa" * 20, b"\xbb" * 20, b"\xcc" * 20
ALICE, TASK = b"\x01" * 32, b"\x02" * 32
change = msgspec.structs.replace


def lending_view(price: int = 1700) -> MarketView:
    """10 WETH against 15,000 USDC, as on Aave: health 0.935 at 1,700."""
    legs = pack_legs(
        [
            Leg(CHAIN, POOL, WETH, 0, 10 * 10**18, 0, 0),
            Leg(CHAIN, POOL, USDC, 1, 15_000 * 10**6, 0, 0),
        ]
    )
    equity = price * 10 * 825 // 1000 * 10**6 - 15_000 * 10**6
    return MarketView(
        1,
        1_000,
        7,
        (Account(ALICE, equity, 0, 0, 0, price * 8_250_000 // 15_000, legs),),
        (Price(WETH, price * 10**8, 18, 100), Price(USDC, 10**8, 6, 100)),
        (),
        (Gas(CHAIN, 10**9, 2000 * 10**8),),
        (Holding(CHAIN, USDC, Wide(20_000 * 10**6)),),
        (
            Task(
                TASK,
                ALICE,
                CHAIN,
                POOL,
                USDC,
                Wide(2**100),
                (Term(WETH, 50_000, 825_000),),
                0,
                10**6,
                300_000,
            ),
        ),
        bond_free=10**9,
    )


def perp_view(equity: int = 80_000_000) -> MarketView:
    legs = pack_legs([Leg(CHAIN, PERPS, WETH, 2, 10**18, -2_050_000_000, 0)])
    return MarketView(
        1,
        1_000,
        7,
        (Account(ALICE, equity, 200_000_000, 100_000_000, 100_000_000, equity // 100, legs),),
        (Price(WETH, 2000 * 10**8, 18, 100),),
        (),
        (Gas(CHAIN, 10**9, 2000 * 10**8),),
        (),
        (Task(TASK, ALICE, CHAIN, PERPS, WETH, Wide(10**18), (Term(WETH, 20_000, 50_000),), 0, 0),),
    )


def decide(view: MarketView, **config: int | bool) -> Decision:
    raw = msgspec.json.encode(config)
    policy = Liquidation(msgspec.json.decode(raw, type=LiquidationConfig))
    (decision,), _ = policy.decide(view, b"")
    return decision


def act(view: MarketView, **config: int | bool) -> Act:
    decision = decide(view, **config)
    assert isinstance(decision, Act), decision
    return decision


def skip(view: MarketView, **config: int | bool) -> str:
    decision = decide(view, **config)
    assert isinstance(decision, Skip), decision
    return decision.why


def test_a_perp_is_closed_by_the_smallest_size_that_restores_the_target() -> None:
    view = perp_view()
    bid = act(view)
    closed = int(bid.size) * 2000 // 10**12
    equity = 80_000_000 - closed * 2 // 100
    requirement = 100_000_000 - closed * 5 // 100
    assert equity * PPM >= 1_020_000 * requirement
    assert closed < 2_000_000_000
    less = closed - 1_000
    assert (80_000_000 - less * 2 // 100) * PPM < 1_020_000 * (100_000_000 - less * 5 // 100)
    assert bid.profit == closed * 2 // 100 - 800_000  # gas: 400,000 at 1 gwei, ETH at 2,000


def test_a_task_that_was_sized_by_consensus_is_closed_in_full() -> None:
    view = perp_view(equity=150_000_000)  # above its requirement: short only at the venue
    task = change(view.tasks[0], terms=(Term(WETH, 20_000),), max_size=Wide(3 * 10**17))
    bid = act(change(view, tasks=(task,)))
    assert bid.size == 3 * 10**17
    assert bid.profit == 600_000_000 * 2 // 100 - 800_000


def test_lending_repays_to_the_target_and_names_the_collateral() -> None:
    bid = act(lending_view(1_800))
    repaid = int(bid.size)
    assert 0 < repaid < 15_000 * 10**6
    debt = 15_000 * 10**6 - repaid
    collateral = 18_000 * 10**6 - repaid * 105 // 100
    assert collateral * 825_000 >= 1_019_999 * debt
    (step,) = bid.steps
    assert dict(step.blobs)["collateral"] == WETH
    plan = plan_of(1, bid)
    assert check_plan(plan) is None
    assert plan.steps[0].kind is StepKind.LIQUIDATE
    assert plan.steps[0].arg("size") == repaid


def test_the_best_collateral_after_its_sale_is_chosen() -> None:
    view = lending_view(1_750)
    legs = legs_of(view.accounts[0])
    more = pack_legs([*legs, Leg(CHAIN, POOL, WBTC, 0, 10**6, 0, 0)])
    thin = Depth(CHAIN, DEX, WETH, ((Wide(10**17), 40_000), (Wide(10**19), 60_000)))
    deep = Depth(CHAIN, DEX, WBTC, ((Wide(10**9), 3_000),))
    view = change(
        view,
        accounts=(change(view.accounts[0], legs=more),),
        prices=(*view.prices, Price(WBTC, 40_000 * 10**8, 8, 100)),
        depth=(thin, deep),
        tasks=(
            change(view.tasks[0], terms=(Term(WETH, 50_000, 825_000), Term(WBTC, 50_000, 780_000))),
        ),
    )
    bid = act(view)
    assert dict(bid.steps[0].blobs)["collateral"] == WBTC
    assert [step.kind for step in bid.steps] == ["liquidate", "swap"]
    assert bid.steps[1].needs == ("liquidate",)


def test_a_sale_is_limited_by_the_market_depth() -> None:
    view = lending_view(1_700)
    curve = Depth(CHAIN, DEX, WETH, ((Wide(10**18), 5_000), (Wide(4 * 10**18), 45_000)))
    capped = act(change(view, depth=(curve,)), max_impact_ppm=10_000)
    assert int(capped.size) <= 1_700 * 10**6 * 1_375 // 1_000
    assert int(act(view).size) > int(capped.size)


@pytest.mark.parametrize(
    ("bend", "why"),
    [
        (lambda v: change(v, prices=v.prices[:1]), "no price for USDC"),
        (lambda v: change(v, prices=()), "no price for USDC"),
        (
            lambda v: change(v, prices=tuple(change(p, age_ms=61_000) for p in v.prices)),
            "61000 ms old",
        ),
        (lambda v: change(v, gas=()), "no gas price"),
        (lambda v: change(v, accounts=()), "not in the view"),
        (lambda v: change(v, inventory=()), "no free USDC"),
        (lambda v: change(v, bond_free=0), "bond lock"),
        (lambda v: change(v, breakers=(Breaker(bytes(32), 4, 2),)), "breaker"),
        (lambda v: change(v, breakers=(Breaker(USDC, 4, 2, 2_000),)), "breaker"),
        (lambda v: change(v, breakers=(Breaker(chain_scope(ChainId(CHAIN)), 4, 3),)), "breaker"),
        (lambda v: change(v, tasks=(change(v.tasks[0], deadline_ms=999),)), "deadline"),
        (
            lambda v: change(v, tasks=(change(v.tasks[0], reserve=10**12),)),
            "too low for the minimum bid",
        ),
        (lambda v: change(v, tasks=(change(v.tasks[0], terms=()),)), "no liquidation terms"),
        (lambda v: lending_view(2_000), "healthy"),
    ],
)
def test_a_failed_check_skips_the_task_with_its_reason(bend, why: str) -> None:  # type: ignore[no-untyped-def]  # table of lambdas
    assert why in skip(bend(lending_view()))


def test_expired_and_unrelated_breakers_stop_nothing() -> None:
    view = lending_view()
    act(change(view, breakers=(Breaker(USDC, 4, 2, 999), Breaker(WBTC, 4, 2))))
    act(change(view, breakers=(Breaker(chain_scope(ChainId(CHAIN + 1)), 4, 3),)))
    act(change(view, breakers=(Breaker(bytes(32), 2, 2), Breaker(bytes(32), 4, 1))))


def test_a_sale_is_planned_only_into_the_repaid_asset() -> None:
    view = lending_view()
    points = ((Wide(10**18), 1_000), (Wide(20 * 10**18), 2_000))
    into = change(view, depth=(Depth(CHAIN, DEX, WETH, points, USDC),))
    assert [step.kind for step in act(into).steps] == ["liquidate", "swap"]
    elsewhere = change(view, depth=(Depth(CHAIN, DEX, WETH, points, WBTC),))
    assert [step.kind for step in act(elsewhere).steps] == ["liquidate"]


def test_reserved_funds_are_not_spent() -> None:
    view = lending_view()
    holding = Holding(CHAIN, USDC, Wide(20_000 * 10**6), Wide(0), Wide(19_000 * 10**6))
    assert int(act(change(view, inventory=(holding,))).size) <= 1_000 * 10**6


def test_bonds_and_funds_are_spent_once_over_tasks() -> None:
    view = lending_view()
    twin = change(view.tasks[0], task=b"\x03" * 32)
    both = change(view, tasks=(*view.tasks, twin), bond_free=1_500_000)
    decisions, _ = Liquidation().decide(both, b"")
    assert [type(decision) for decision in decisions] == [Act, Skip]
    rich = change(view, tasks=(*view.tasks, twin))
    decisions, _ = Liquidation().decide(rich, b"")
    total = sum(int(decision.size) for decision in decisions if isinstance(decision, Act))
    assert total <= 20_000 * 10**6


def test_a_volume_cap_holds_over_views_and_then_opens() -> None:
    view = perp_view()
    config = LiquidationConfig(max_volume=700_000_000, window_ms=10_000)
    policy = Liquidation(config)
    (first,), state = policy.decide(view, b"")
    assert isinstance(first, Act)
    (second,), state = policy.decide(change(view, now_ms=2_000), state)
    assert isinstance(second, Act | Skip)
    spent = sum(int(x.size) * 2000 // 10**12 for x in (first, second) if isinstance(x, Act))
    assert spent <= 700_000_000
    (last,), _ = policy.decide(change(view, now_ms=13_000), state)
    assert isinstance(last, Act)
    assert last.size == first.size


def test_the_bid_is_a_share_of_the_profit_above_the_minimum() -> None:
    bid = act(perp_view(), bid_share_ppm=500_000, min_profit=2_000_000)
    assert bid.price == (bid.profit - 2_000_000) // 2
    assert "minimum profit 1000000000000" in skip(perp_view(), min_profit=10**12)


def test_dust_is_closed_whole() -> None:
    view = perp_view()
    task = change(view.tasks[0], min_left=Wide(9 * 10**17))
    assert act(change(view, tasks=(task,))).size == 10**18


def test_deleverage_reduces_only_its_configured_accounts() -> None:
    view = perp_view(101_000_000)
    assert Deleverage().decide(view, b"") == ([], b"")
    policy = Deleverage(DeleverageConfig(accounts=(ALICE.hex(),)))
    (decision,), _ = policy.decide(view, b"")
    assert isinstance(decision, Act)
    assert decision.price == 0
    closed = int(decision.size) * 2000 // 10**12
    assert (101_000_000 - closed // 1000) * PPM >= 1_149_999 * (100_000_000 - closed // 20)
    assert check_plan(plan_of(1, decision)) is None
    (blind,), _ = policy.decide(change(view, prices=()), b"")
    assert isinstance(blind, Skip)
    assert policy.decide(perp_view(106_000_000), b"") == ([], b"")


def test_the_observer_skips_everything() -> None:
    (decision,), state = Observer().decide(lending_view(), b"kept")
    assert isinstance(decision, Skip)
    assert state == b"kept"


def test_repayments_above_the_flash_loan_share_the_own_funds() -> None:
    view = lending_view()
    small_loan = change(view.tasks[0], loan=Wide(1), loan_ppm=900)
    view = change(
        view,
        tasks=(small_loan, change(small_loan, task=b"\x03" * 32)),
        inventory=(Holding(CHAIN, USDC, Wide(5_000 * 10**6)),),
    )
    decisions, _ = Liquidation().decide(view, b"")
    (only,) = [decision for decision in decisions if isinstance(decision, Act)]
    assert only.size == 5_000 * 10**6
    without_loan = change(view, tasks=lending_view().tasks)
    assert only.profit == act(without_loan).profit, "an unused flash loan has no fee"


def test_deleverage_names_the_markets_in_the_order_of_its_steps() -> None:
    view = perp_view(101_000_000)
    legs = pack_legs([Leg(CHAIN, PERPS, WBTC, 2, 1, 0, 0), *legs_of(view.accounts[0])])
    view = change(
        view,
        accounts=(change(view.accounts[0], legs=legs),),
        prices=(*view.prices, Price(WBTC, 10**12, 8, 100)),
    )
    (decision,), _ = Deleverage(DeleverageConfig(accounts=(ALICE.hex(),))).decide(view, b"")
    assert decision.why.startswith("reduce WETH")


@pytest.mark.parametrize("net", [0, 10**16, -(10**16)])
def test_deleverage_closes_only_net_exposure(net: int) -> None:
    view = perp_view(101_000_000)
    sizes = {CHAIN: 10**18, CHAIN + 1: net - 10**18}
    legs = pack_legs([Leg(chain, PERPS, WETH, 2, size, 0, 0) for chain, size in sizes.items()])
    view = change(view, accounts=(change(view.accounts[0], legs=legs),))
    (decision,), _ = Deleverage(DeleverageConfig(accounts=(ALICE.hex(),))).decide(view, b"")
    steps = decision.steps if isinstance(decision, Act) else ()
    closes = [(step.chain, step.numbers[0][1]) for step in steps]
    assert closes == ([(CHAIN + (net < 0), abs(net))] if net else [])


def test_deleverage_skips_an_account_between_its_target_and_a_higher_start() -> None:
    config = DeleverageConfig(accounts=(ALICE.hex(),), start_ppm=1_500_000)
    (decision,), _ = Deleverage(config).decide(perp_view(120_000_000), b"")
    assert isinstance(decision, Skip)


def test_sales_of_one_view_share_the_depth_curve_and_succeed_in_any_order() -> None:
    view = lending_view()
    (account,), (task,) = view.accounts, view.tasks
    names = [bytes([n]) * 32 for n in range(1, 9)]
    points = tuple((Wide(n * 10**18), 500 * n) for n in range(5, 101, 5))  # 0.05 % for each WETH
    view = change(
        view,
        accounts=tuple(change(account, account=name) for name in names),
        tasks=tuple(
            change(task, task=name, account=name, lock=0, loan=Wide(2**90)) for name in names
        ),
        depth=(Depth(CHAIN, DEX, WETH, points, shared=True),),
    )
    acts = [act for act in Liquidation().decide(view, b"")[0] if isinstance(act, Act)]
    sales = [dict(act.steps[1].numbers) for act in acts]
    total = sum(sale["amount"] for sale in sales) / 10**18

    def proceeds(ether: float) -> float:
        return ether * (1 - 0.0005 * ether) * 1_700 * 10**6

    assert 1 < len(acts) < len(names), "the impact of the last sales would exceed 2 %"
    assert acts[0].profit > acts[1].profit
    for sale in sales:
        as_last = proceeds(total) - proceeds(total - sale["amount"] / 10**18)
        assert 0.99 * as_last < sale["least_out"] < as_last


@pytest.mark.parametrize(
    ("result", "bids_again"), [("open", True), ("lost", True), ("won", False), ("unknown", False)]
)
def test_a_repeated_or_lost_bid_uses_no_volume(result: str, bids_again: bool) -> None:
    older = PastAuction(b"other", 1, 0, 0, won=False)
    view = change(perp_view(), view=5, auctions=(older,))
    policy = Liquidation(LiquidationConfig(max_volume=700_000_000, close_most=True))
    (first,), state = policy.decide(view, b"")
    ended = PastAuction(first.task, 7, 0, 0, won=result == "won")
    auctions = {"open": (older,), "unknown": (change(older, view=8),)}.get(result, (older, ended))
    (second,), _ = policy.decide(change(view, view=9, auctions=auctions), state)
    assert isinstance(first, Act)
    assert (second == first) == bids_again


@pytest.mark.parametrize(
    ("gap_ppm", "ppm_per_ether", "ether"),
    [(0, 100, 9.26), (22_000, 100, 9.26), (22_000, 10_000, 1), (0, 10_000, 2), (45_000, 100, 0)],
    ids=["no gap", "a gap", "the profit decides", "its own impact", "beyond the keeper's limit"],
)
def test_the_limit_on_the_impact_leaves_out_the_gap_between_pool_and_oracle(
    gap_ppm, ppm_per_ether, ether
) -> None:
    sizes = (1, 2, 4, 16) if gap_ppm else (4, 16)
    points = [(Wide(n * 10**18), gap_ppm + n * ppm_per_ether) for n in sizes]
    curve = Depth(CHAIN, DEX, WETH, ((Wide(1), gap_ppm), *points))
    task = msgspec.structs.replace(lending_view().tasks[0], loan=Wide(10**12))
    decision = decide(change(lending_view(), depth=(curve,), tasks=(task,)), close_most=True)
    sold = dict(decision.steps[1].numbers)["amount"] if isinstance(decision, Act) else 0
    assert sold / 10**18 == pytest.approx(ether, rel=0.01)


@pytest.mark.parametrize(("flash_loan", "acts"), [(10**12, True), (0, False)])
def test_a_sale_in_a_later_transaction_keeps_a_part_of_the_bonus_as_a_margin(flash_loan, acts):
    view = lending_view()
    curve = Depth(CHAIN, DEX, WETH, ((Wide(1), 39_000), (Wide(16 * 10**18), 39_100)))
    task = msgspec.structs.replace(view.tasks[0], loan=Wide(flash_loan))
    assert isinstance(decide(change(view, depth=(curve,), tasks=(task,))), Act) == acts
