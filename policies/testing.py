"""Build and load views for the unit tests of a policy.

    view = make_view(prices={"ETH-USD": 2_000}, tasks=[make_task("ETH-USD", size=1.5)])
    (decision,) = decide(MyPolicy, view)

The builders take dollars and whole tokens, and return the integers that a node would send. Markets
have 18 decimals, except that those whose name starts with USD have 6.
"""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any

import msgspec

from keeper.common.storage.files import read_json
from keeper.common.units import symbol
from policies import api
from policies.api import Decision, Duty, Gas, Holding, MarketView, Order, Price, Task, Term, Wide
from policies.authoring.sample_views import views_of_kind as crash_views
from policies.backtest.worker import PolicyCaller
from policies.records.format import views_of
from policies.records.pretty import view_from
from policies.sandbox.process import PolicyFault
from policies.sandbox.worker import configure, ready_of
from policies.views import DEFINITIONS, ViewFeed

__all__ = [
    "crash_views",
    "decide",
    "load_views",
    "make_duty",
    "make_order",
    "make_task",
    "make_view",
    "symbol",
]

CHAIN, OTHER_CHAIN, NOW_MS = 1, 10, 1_700_000_000_000


def _decimals(market: str) -> int:
    return 6 if market.startswith("USD") else 18


def _units(amount: float, decimals: int) -> Wide:
    return Wide(Decimal(str(amount)).scaleb(decimals))


def _id(name: str) -> bytes:
    return hashlib.blake2b(name.encode(), digest_size=32).digest()


def make_task(
    market: str, size: float, *, bonus: float = 0.05, name: str = "", **fields: Any
) -> Task:
    """Return a task to liquidate `size` tokens of a perpetual position for a share, its `bonus`.

    Tasks of one market need different names. `fields` set any field of `Task`.
    """
    task = Task(
        task=_id(f"task {market} {name}"),
        account=_id(f"account {market} {name}"),
        chain=CHAIN,
        venue=b"\x01" * 20,
        market=symbol(market),
        max_size=_units(size, _decimals(market)),
        terms=(Term(symbol(market), int(_units(bonus, 6))),),
        reserve=0,
    )
    return msgspec.structs.replace(task, **fields)


def make_order(asset: str, asked: float, given: float, *, name: str = "", **fields: Any) -> Order:
    """Return an order that pays `given` tokens on chain 10 for `asked` tokens on chain 1."""
    order = Order(
        order=_id(f"order {asset} {name}"),
        origin=OTHER_CHAIN,
        destination=CHAIN,
        settler=b"\x02" * 20,
        given=symbol(asset),
        given_amount=_units(given, _decimals(asset)),
        asked=symbol(asset),
        asked_amount=_units(asked, _decimals(asset)),
        deadline_ms=NOW_MS + 600_000,
    )
    return msgspec.structs.replace(order, **fields)


def make_duty(asset: str, budget: float, premium: float, *, name: str = "", **fields: Any) -> Duty:
    """Return a day's duty in auction, for `budget` tokens on chain 1 and at most `premium` USD.

    The loan owes five times the budget at a health factor of 1.5, and the penalty is 100 USD.
    Duties of one asset need different names. `fields` set any field of `Duty`.
    """
    amount = _units(budget, _decimals(asset))
    duty = Duty(
        order=_id(f"duty {asset} {name}"),
        chain=CHAIN,
        asset=symbol(asset),
        funding_chain=OTHER_CHAIN,
        budget=amount,
        debt=Wide(5 * amount),
        health_ppm=1_500_000,
        below_ppm=1_120_000,
        target_ppm=1_250_000,
        minimum=Wide(amount // 40),
        fee_ppm=3_000,
        premium=int(_units(premium, 6)),
        penalty=100 * 10**6,
        start_ms=NOW_MS,
        end_ms=NOW_MS + 86_400_000,
        auctioned=True,
    )
    return msgspec.structs.replace(duty, **fields)


def make_view(
    prices: Mapping[str, float],
    *,
    tasks: Iterable[Task] = (),
    orders: Iterable[Order] = (),
    duties: Iterable[Duty] = (),
    inventory: Mapping[tuple[int, str], float] | None = None,
    history: Mapping[str, Sequence[float]] | None = None,
    gas_gwei: float = 1,
    second: int = 0,
    **fields: Any,
) -> MarketView:
    """Return a view. Each task gets an account that holds its position at a health factor of 0.8.

    Args:
        prices: USD by market or asset.
        tasks: see `make_task`.
        orders: see `make_order`.
        duties: see `make_duty`.
        inventory: own tokens by (chain, asset).
        history: USD by market, one price per minute and ending at this view.
        gas_gwei: the gas price on chains 1 and 10, whose native token costs 2,000 USD.
        second: the view's number and time, counted from a fixed start.
        fields: any other field of `MarketView`.
    """
    now_ms, tasks = NOW_MS + 1_000 * second, tuple(tasks)
    rows = {
        symbol(market): Price(symbol(market), int(_units(price, 8)), _decimals(market), age_ms=0)
        for market, price in prices.items()
    }
    view = MarketView(
        view=1 + second,
        now_ms=now_ms,
        seed=second,
        accounts=tuple(
            _account_of(task, rows[task.market]) for task in tasks if task.market in rows
        ),
        prices=tuple(rows.values()),
        gas=tuple(
            Gas(chain, int(_units(gas_gwei, 9)), 2_000 * 10**8) for chain in (CHAIN, OTHER_CHAIN)
        ),
        inventory=tuple(
            Holding(chain, symbol(asset), _units(amount, _decimals(asset)))
            for (chain, asset), amount in (inventory or {}).items()
        ),
        tasks=tasks,
        bond_free=100_000 * 10**6,
        orders=tuple(orders),
        duties=tuple(duties),
        history=tuple(
            api.PastPrices(
                symbol(market),
                tuple(now_ms - 60_000 * age for age in reversed(range(len(past)))),
                tuple(int(_units(price, 8)) for price in past),
            )
            for market, past in (history or {}).items()
        ),
    )
    return msgspec.structs.replace(view, **fields)


def _account_of(task: Task, price: Price) -> api.Account:
    value = task.max_size * price.price // 10 ** (price.decimals + 2)
    leg = api.Leg(task.chain, task.venue, task.market, api.PERP, task.max_size, -value, 0)
    margin, legs = value // 10, api.pack_legs([leg])
    return api.Account(task.account, margin * 4 // 5, 2 * margin, margin, margin, 800_000, legs)


def load_views(path: Path | str, kind: str = "liquidation", venue: str = "") -> list[MarketView]:
    """Return views from a keeper: its record or folder of records, or `policy view --json`.

    Raises:
        OSError: the file cannot be read.
        RecordError: the record is damaged.
        ValueError: the JSON does not hold a view.
    """
    if Path(path).suffix.lower() != ".json":
        return list(views_of(path, venue or DEFINITIONS[api.Kind(kind)].label))
    content = read_json(Path(path))
    return [view_from(row) for row in (content if isinstance(content, list) else [content])]


def decide(policy_class: type[Any], *views: MarketView, **settings: Any) -> tuple[Decision, ...]:
    """Call a policy on views in order, as a node would, and return its decisions on the last one.

    The policy runs in this process, keeps its state between the views, and raises its own errors.

    Raises:
        PolicyFault: a node would refuse its answer.
    """
    caller = PolicyCaller(configure(policy_class, msgspec.json.encode(settings)), None)
    feed = ViewFeed(ready_of(policy_class.manifest))
    decisions: tuple[Decision, ...] = ()
    for view in views:
        answer = caller.decide(feed.next(view))
        if isinstance(answer, api.Fault):
            raise PolicyFault(answer.cause, answer.detail)
        decisions = answer
    return decisions
