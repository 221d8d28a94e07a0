"""The liquidator's limits on acts, its choice of accounts to read, and its configuration."""

from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from keeper.chain.concurrent import gather
from keeper.chain.port import BlockRef
from keeper.chain.rpc import endpoint_down
from keeper.common.errors import ConfigError
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import PPM, BlockNumber, ChainId, symbol
from keeper.liquidator import dispatcher
from keeper.liquidator.borrowers import MAX_NEAR, MAX_UNREAD, ROTATION_SIZE, BorrowerSet
from keeper.liquidator.execution import ActResult
from keeper.liquidator.limits import MAX_LOSS_PPM, act_fault, check_acts, max_profit
from keeper.liquidator.runner import RunnerServices, VenueRunner
from keeper.network.runners.auction.market_view import desired_bids_of
from keeper.node.policy_runtime.reload import non_updatable_changes
from keeper.settings import config as configs
from keeper.settings import template
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target
from keeper.transactions.request import Mode, Status, TaskOutcome
from keeper.venues.aave_v3.section import AaveSpec
from keeper.venues.deployments import section_of
from keeper.venues.perpetual_v2.section import PerpSpec
from keeper.venues.port import Near
from keeper.venues.settings import venues_of
from policies.api import Act, MarketView, PlanStep, Skip, Wide
from policies.liquidation import Liquidation
from policies.sandbox.discovery import describe
from policies.sandbox.host import PolicySpec
from tests.support.policies.views import CHAIN, VENUE
from tests.support.protocols.stub_lenders import StubChain
from tests.unit.liquidator.sample_act import (
    ACT,
    CLOSE,
    OWNER,
    ROUTER,
    SALE,
    TASK,
    USDC,
    VIEW,
    WETH,
    change,
)


def numbers(of: PlanStep, **values: int) -> PlanStep:
    merged = {**dict(of.numbers), **{name: Wide(value) for name, value in values.items()}}
    return change(of, numbers=tuple(sorted(merged.items())))


def blobs(of: PlanStep, **values: bytes) -> PlanStep:
    return change(of, blobs=tuple(sorted({**dict(of.blobs), **values}.items())))


def test_an_honest_act_passes() -> None:
    assert act_fault(VIEW, ACT) == ""
    assert act_fault(VIEW, change(ACT, steps=(CLOSE,))) == ""


BAD = {
    "is not in the view": change(ACT, task=b"x" * 32),
    "steps, but has 0": change(ACT, steps=()),
    "steps, but has 4": change(ACT, steps=(CLOSE, SALE, SALE, SALE)),
    "not the task's liquidation": change(ACT, steps=(SALE, CLOSE)),
    "is not the task's": change(ACT, steps=(blobs(CLOSE, account=b"\0" * 32), SALE)),
    "the task's liq": change(ACT, steps=(change(CLOSE, venue=ROUTER), SALE)),
    "the task's liqu": change(ACT, steps=(change(CLOSE, chain=1), SALE)),
    "the size -5": change(ACT, size=Wide(-5), steps=(numbers(CLOSE, size=-5),)),
    "the size 7": change(ACT, steps=(numbers(CLOSE, size=7), SALE)),
    "more than this keeper has": change(
        ACT, size=Wide(6_000 * 10**6), steps=(numbers(CLOSE, size=6_000 * 10**6),)
    ),
    "does not offer": change(ACT, steps=(blobs(CLOSE, collateral=symbol("DAI")),)),
    "is not a swap": change(ACT, steps=(CLOSE, change(SALE, kind="transfer"))),
    "is not a swap on chain": change(ACT, steps=(CLOSE, change(SALE, chain=1))),
    "does not sell what was seized": change(ACT, steps=(CLOSE, blobs(SALE, asset_in=USDC))),
    "for what was repaid": change(ACT, steps=(CLOSE, blobs(SALE, asset_out=WETH))),
    "needs a positive amount": change(ACT, steps=(CLOSE, numbers(SALE, amount=0))),
    "5% less than the price": change(ACT, steps=(CLOSE, numbers(SALE, least_out=900 * 10**6))),
}


@pytest.mark.parametrize("why", BAD)
def test_an_act_beyond_its_task_is_refused(why: str) -> None:
    assert why in act_fault(VIEW, BAD[why])


def test_a_sale_may_ask_for_no_less_than_the_limit_below_the_price() -> None:
    worth = 525 * 10**15 * 2_000 // 10**12
    edge = worth * (PPM - MAX_LOSS_PPM) // PPM
    assert act_fault(VIEW, change(ACT, steps=(CLOSE, numbers(SALE, least_out=edge)))) == ""
    below = change(ACT, steps=(CLOSE, numbers(SALE, least_out=edge - 1)))
    assert "5% less than the price" in act_fault(VIEW, below)
    priceless = change(VIEW, prices=VIEW.prices[1:])
    assert "a price for both assets" in act_fault(priceless, ACT)


def test_a_view_allows_one_act_per_task_within_the_total_funds() -> None:
    other = change(TASK, task=b"u" * 32)
    view = change(VIEW, tasks=(TASK, other))
    big = numbers(CLOSE, size=3_000 * 10**6)
    first = change(ACT, size=Wide(3_000 * 10**6), steps=(big,))
    second = change(first, task=other.task)
    faults = [fault for _, fault in check_acts(view, [first, first, second, ACT, Skip(b"", "")])]
    assert faults[0] == ""
    assert "second act" in faults[1]
    assert "more than this keeper has" in faults[2]
    assert "second act" in faults[3]
    assert len(faults) == 4
    small = change(ACT, task=other.task)
    assert [fault for _, fault in check_acts(view, [first, small])] == ["", ""]


def test_a_bid_needs_an_existing_task_and_is_capped_by_the_agreed_bonus() -> None:
    target = Target(ChainId(CHAIN), OWNER, VENUE, USDC)
    task = LiquidationTask(b"i" * 32, target, 1, 10, 1_000, 50, 5, 7)
    tasks = {b"t" * 32: task, b"s" * 32: task}

    def bid(price: int, name: bytes = b"t" * 32) -> Act:
        return Act(name, price, Wide(1), 1, "", profit=price)

    decisions = [
        *map(bid, (20, 70, -1, 0)),
        bid(9, b"x" * 32),
        Skip(b"t" * 32, ""),
        bid(4, b"s" * 32),
    ]
    desired = desired_bids_of(decisions, tasks, {b"s" * 32})
    assert [(offer.price, offer.standing) for offer in desired] == [
        (20, False),
        (50, False),
        (0, False),
        (4, True),
    ]


def test_a_sale_without_a_seizure_is_refused() -> None:
    no_collateral = change(CLOSE, blobs=tuple(x for x in CLOSE.blobs if x[0] != "collateral"))
    assert act_fault(VIEW, change(ACT, steps=(no_collateral,))) == ""
    assert "names no collateral" in act_fault(VIEW, change(ACT, steps=(no_collateral, SALE)))


def test_gas_is_bounded_by_the_bonus_and_not_by_the_policys_estimate() -> None:
    boast = change(ACT, profit=10**30)
    assert max_profit(VIEW, boast) == max_profit(VIEW, ACT) == 1_000 * 10**6 * 50_000 // PPM


def addresses(count: int) -> list[bytes]:
    return [number.to_bytes(20, "big") for number in range(1, count + 1)]


def test_all_accounts_are_polled_in_turn_and_risky_ones_always() -> None:
    store = Store(":memory:")
    roster = BorrowerSet(store, "aave", 10)
    assert (roster.scanned, roster.next_batch()) == (9, [])
    everybody = addresses(2 * ROTATION_SIZE + 10)
    roster.add(everybody, 50)
    assert roster.next_batch() == roster.next_batch() == everybody, "a failed read is repeated"
    roster.record_near(everybody, [Near(900_000, everybody[3], 5)])
    seen: set[bytes] = set()
    for _ in range(3):
        looked = roster.next_batch()
        assert everybody[3] in looked
        assert len(looked) <= ROTATION_SIZE + 1
        seen |= set(looked)
        roster.record_near(looked, [Near(900_000, everybody[3], 5)])
    assert seen == set(everybody)
    late = b"\xff" * 20
    roster.add([late], None)
    assert late in roster.next_batch(), "a new borrower is read at once"
    again = BorrowerSet(store, "aave", 10)
    assert (again.scanned, len(again)) == (50, len(everybody) + 1)
    assert len(BorrowerSet(store, "perp", 0)) == 0


def test_dust_accounts_do_not_crowd_out_others() -> None:
    """2,000 liquidatable dust accounts do not delay the detection of another one."""
    roster = BorrowerSet(Store(":memory:"), "aave", 0)
    everybody = addresses(10_000)
    roster.add(everybody, 1)
    dust, borrower = everybody[:MAX_NEAR], everybody[-1]
    owed = dict.fromkeys(dust, 10_000) | {borrower: 5_000 * 10**6}
    blocks = 0
    while borrower not in (looked := roster.next_batch()):
        blocks += 1
        roster.record_near(
            looked, [Near(999_000, user, owed[user]) for user in looked if user in owed]
        )
    assert blocks <= len(everybody) // MAX_UNREAD
    for _ in range(20):
        roster.record_near(
            looked, [Near(999_000, user, owed[user]) for user in looked if user in owed]
        )
        looked = roster.next_batch()
        assert borrower in looked, "a borrower at risk is read in every block"
        assert len(looked) <= MAX_NEAR + ROTATION_SIZE + MAX_UNREAD


AAVE = {
    "kind": "aave_v3",
    "chain": 1,
    "pool": "0x" + "01" * 20,
    "data": "0x" + "02" * 20,
    "oracle": "0x" + "03" * 20,
    "tokens": {"WETH": "0x" + "04" * 20, "USDC": "0x" + "05" * 20},
    "coin": "WETH",
    "router": "0x" + "06" * 20,
    "quoter": "0x" + "07" * 20,
    "sales": ["WETH USDC 500"],
    "first_block": 9,
}
PERP = {
    "kind": "perp_v2",
    "chain": 10,
    **dict.fromkeys(("clearing", "balance", "config", "base", "coin_feed"), "0x" + "09" * 20),
    "market": "ETH-USD",
}


def test_venues_are_read_from_the_configuration() -> None:
    aave, perp = venues_of({"perp": PERP, "aave": AAVE}, "keeper.toml")
    assert (aave.name, aave.chain, aave.first_block) == ("aave", ChainId(1), 9)
    assert isinstance(aave.parsed, AaveSpec)
    assert aave.parsed.sales == ((WETH, USDC, 500),)
    assert isinstance(perp.parsed, PerpSpec)
    assert perp.first_block == 0


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"kind": "compound"}, "is not one of aave_v3"),
        ({"sales": "WETH"}, 'neither "all" nor a list'),
        ({"sales": ["WETH USDC"]}, 'is not "SOLD BOUGHT FEE"'),
        ({"pool": "0x12"}, "is not an address"),
        ({"poool": 1}, "unknown key 'poool'"),
        ({"oracle": None}, "oracle is missing"),
        ({"coin": "ETH"}, "coin 'ETH' is not listed in tokens"),
        ({"sales": ["WETH DAI 500"]}, "names a token that is not listed"),
        ({"router": None}, "router is missing"),
        ({"keep_collateral": True}, "keep_collateral contradicts sales"),
        ({"chain": "x"}, "chain: expected `int`"),
    ],
)
def test_an_invalid_section_names_the_cause(changes: dict[str, object], why: str) -> None:
    row = {key: value for key, value in {**AAVE, **changes}.items() if value is not None}
    with pytest.raises(ConfigError, match=why):
        venues_of({"aave": row}, "keeper.toml")


@pytest.mark.parametrize(
    ("row", "choice"),
    [
        (section_of("aave_v3@gnosis"), {"keep_collateral": True}),
        (PERP, {"keep_positions": True}),
        (section_of("morpho_blue@base"), {"markets": ["0x" + "01" * 32]}),
        (section_of("morpho_blue@base"), {"vaults": ["0x" + "01" * 20]}),
    ],
)
def test_a_risk_beyond_gas_needs_a_choice(row: dict[str, Any], choice: dict[str, Any]) -> None:
    sections = {"a": row, "b": row | choice, "c": row | {"liquidate": False}, "d": AAVE}
    undecided, *others = (spec.missing_choice for spec in venues_of(sections, "keeper.toml"))
    assert f"`{next(iter(choice))}" in undecided
    assert undecided.endswith("in [venues.a] of keeper.toml")
    assert others == ["", "", ""]


def test_settings_and_coins_are_read_and_unknown_kinds_refused(tmp_path: Path) -> None:
    text = template.render(
        mode="shadow", password_file="", p2p_port=1, bootstrap=(), http_port=2,
        endpoints={ChainId(1): ("http://127.0.0.1:1",)},
    )  # fmt: skip
    path = tmp_path / "keeper.toml"
    path.write_text(text + "\n[policy.liquidation]\ntarget_ppm = 1_050_000\n")
    loaded = configs.load(tmp_path)
    assert loaded.settings_of("liquidation") == {"target_ppm": 1_050_000}
    assert loaded.settings_of("routing") == {}
    assert loaded.native_token_markets == {ChainId(1): symbol("ETH-USD")}
    path.write_text(text.replace("rpc =", 'coin = "POL-USD"\nrpc ='))
    assert configs.load(tmp_path).native_token_markets == {ChainId(1): symbol("POL-USD")}
    path.write_text(text + "\n[policy.magic]\nx = 1\n")
    with pytest.raises(ConfigError, match="magic"):
        configs.load(tmp_path)


@pytest.mark.slow
def test_only_fields_marked_updatable_change_live() -> None:
    module = f"{Liquidation.__module__}:{Liquidation.__name__}"
    schema = describe(module)["schema"]
    assert non_updatable_changes(schema, {}, {"target_ppm": 1_050_000, "min_profit": 5}) == []
    assert non_updatable_changes(schema, {"ttl_ms": 1}, {"window_ms": 5, "nonsense": 1}) == [
        "nonsense",
        "ttl_ms",
        "window_ms",
    ]


def test_an_act_for_a_task_on_another_chain_is_refused() -> None:
    other = change(VIEW, tasks=(change(TASK, chain=7),))
    assert "not the task's" in act_fault(other, ACT)


def runner_of(venue: Any, home: Path, policy: str = "x:X") -> VenueRunner:
    executor: Any = SimpleNamespace(mode=Mode.SHADOW)
    locks = {int(venue.chain.id): trio.Lock()}
    services = RunnerServices(
        home, Store(":memory:"), executor, b"", lambda _: None, Metrics(), locks
    )
    return VenueRunner("one", venue, 0, PolicySpec("x", policy, {}), services)


async def test_an_rpc_fault_of_an_act_is_cleared_by_the_next_block(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """An endpoint that failed once must not leave a keeper unready until it next liquidates."""
    chain, blocks = ChainId(CHAIN), count(1)
    silent = endpoint_down("http://one", "no answer")
    answers = iter([silent, None, silent])

    async def view(*_: object) -> MarketView:
        return shown

    async def decide(_: MarketView) -> Any:
        return SimpleNamespace(decisions=[change(ACT, task=task.task) for task in shown.tasks])

    async def execute(*_: object) -> ActResult:
        if (fault := next(answers)) is not None:
            raise fault
        return ActResult(TASK.task, (TaskOutcome(b"", Status.REHEARSED),), (), 5, 0)

    async def examine() -> None:
        ref = BlockRef(chain, BlockNumber(next(blocks)), b"")
        async with trio.open_nursery() as nursery:
            await runner.examine(cast(Any, SimpleNamespace(ref=ref, timestamp=1)), nursery)

    monkeypatch.setattr(dispatcher, "execute", execute)
    monkeypatch.setattr(dispatcher, "native_price_of", lambda _: 1)
    venue = SimpleNamespace(
        chain=SimpleNamespace(id=chain), view=view, near=(), refused="", lacks=""
    )
    runner = runner_of(venue, tmp_path, "policies.liquidation:Liquidation")
    runner.policy = cast(Any, SimpleNamespace(decide=decide, host=runner.policy.host))
    shown = VIEW
    await examine()
    assert "no answer" in runner.status()["trouble"]
    await examine()
    assert (runner.status()["trouble"], runner.ended["rehearsed"]) == ("", 1), "it is tried again"
    shown = change(VIEW, tasks=(change(TASK, task=b"u" * 32),))
    await examine()
    assert "no answer" in runner.status()["trouble"]
    shown = change(VIEW, tasks=())
    await examine()
    assert runner.status()["trouble"] == "", "another liquidator was faster"


async def test_frequent_pushes_do_not_stop_the_polls_of_a_lagging_endpoint(
    tmp_path: Path, autojump_clock: Any
) -> None:
    chain, examined = StubChain(), []

    async def head() -> Any:
        runner._pushed = chain.number + 5, trio.current_time()
        return chain.mine(0)

    async def examine(*_: object) -> None:
        examined.append(trio.current_time())

    venue = SimpleNamespace(chain=SimpleNamespace(id=chain.id, head=head))
    runner = runner_of(venue, tmp_path)
    runner.examine = examine
    with trio.move_on_after(10):
        while True:
            await runner._next_block(None)
    assert 8 <= len(examined) <= 10, "about one poll in a second"


async def test_an_empty_answer_among_concurrent_reads_is_shown_and_retried(
    tmp_path: Path, autojump_clock: Any
) -> None:
    venue = SimpleNamespace(chain=StubChain())
    runner, shown = runner_of(venue, tmp_path), []

    async def read_totals() -> None:
        shown.append(runner._errors.get("events"))
        if len(shown) == 1:
            raise ValueError("no total supply")

    async def audit() -> None:
        await gather([trio.lowlevel.checkpoint, read_totals])

    with trio.move_on_after(2):
        await runner._repeat("events", lambda: gather([audit, trio.lowlevel.checkpoint]), 1)
    assert shown == [None, "no total supply", None]
