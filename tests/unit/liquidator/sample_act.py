"""A liquidation task, and the act with which the liquidator answers it."""

import msgspec

from keeper.common.units import symbol
from policies.api import Act, Holding, MarketView, PlanStep, Price, Task, Term, Wide
from tests.support.policies.views import CHAIN, VENUE

WETH, USDC = symbol("WETH"), symbol("USDC")
OWNER, ROUTER = b"\0" * 12 + b"\x07" * 20, b"\x08" * 20
change = msgspec.structs.replace

TASK = Task(
    b"t" * 32, OWNER, CHAIN, VENUE, USDC, Wide(2**100),
    (Term(USDC, 40_000, 800_000), Term(WETH, 50_000, 825_000)), 0,
)  # fmt: skip
VIEW = MarketView(
    1, 1_000, 1,
    prices=(Price(WETH, 2_000 * 10**8, 18, 0), Price(USDC, 10**8, 6, 0)),
    inventory=(Holding(CHAIN, USDC, Wide(5_000 * 10**6)),),
    tasks=(TASK,),
)  # fmt: skip
CLOSE = PlanStep(
    "liquidate", CHAIN, "liquidate", VENUE, (("size", Wide(1_000 * 10**6)),),
    (("account", OWNER), ("collateral", WETH), ("market", USDC)),
)  # fmt: skip
SALE = PlanStep(
    "swap", CHAIN, "swap", ROUTER,
    (("amount", Wide(525 * 10**15)), ("least_out", Wide(1_040 * 10**6))),
    (("asset_in", WETH), ("asset_out", USDC)),
    ("liquidate",),
)  # fmt: skip
ACT = Act(TASK.task, 0, Wide(1_000 * 10**6), 1_000, "why", 40 * 10**6, (CLOSE, SALE))
