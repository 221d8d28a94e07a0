"""Check a policy's acts before they are executed.

A policy is untrusted code in its own process. The worst that it can cause is a liquidation that the
venue offers, within the available funds, sold at most `MAX_LOSS_PPM` below the view's price.

A task's `market` is the debt asset, its `terms` are the collaterals on offer, and its `loan` is the
flash loan available. A step's `numbers` and `blobs` are its named integer and byte arguments.
"""

from collections.abc import Iterable, Mapping

from keeper.common.units import PPM
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from policies.api import Act, Decision, MarketView, PlanStep, Price, Task

MAX_LOSS_PPM = 50_000
"""The largest loss against the view's price that a sale may accept."""
MAX_SWAPS = 2
MAX_ACTS = MAX_IN_FLIGHT
"""Acts under way at once: the number of transactions that an account can have pending."""


def check_acts(view: MarketView, decisions: Iterable[Decision]) -> list[tuple[Act, str]]:
    """Return each act with its error, if any. Acts need distinct tasks and share the funds."""
    spent: dict[tuple[int, bytes], int] = {}
    seen_tasks: set[bytes] = set()
    checked = []
    for act in decisions:
        if not isinstance(act, Act):
            continue
        fault = (
            "the policy returned a second act for the same task"
            if act.task in seen_tasks
            else act_fault(view, act, spent)
        )
        seen_tasks.add(act.task)
        checked.append((act, fault))
    return checked


def act_fault(view: MarketView, act: Act, spent: dict[tuple[int, bytes], int] | None = None) -> str:
    """Return the reason to reject an act, or an empty text.

    Args:
        view: the view that it was decided on.
        act: the act.
        spent: (chain, asset) → the amount that earlier acts repay. A valid act is added.
    """
    spent = {} if spent is None else spent
    task = next((task for task in view.tasks if task.task == act.task), None)
    if task is None:
        return f"task 0x{act.task.hex()[:16]} is not in the view"
    if not act.steps or len(act.steps) > 1 + MAX_SWAPS:
        return f"an act must have 1 to {1 + MAX_SWAPS} steps, but has {len(act.steps)}"
    first, *sales = act.steps
    numbers, blobs = dict(first.numbers), dict(first.blobs)
    expected = ("liquidate", task.chain, task.venue, task.account, task.market)
    actual = (first.kind, first.chain, first.venue, blobs.get("account"), blobs.get("market"))
    if actual != expected:
        return f"step {first.id!r} is not the task's liquidation"
    size = int(numbers.get("size", 0))
    if not 0 < size <= task.max_size or size != act.size:
        return f"the size {size} must be from 1 to {task.max_size} and equal the act's, {act.size}"
    if "collateral" not in blobs:
        return "the act has a sale, but its liquidation names no collateral" if sales else ""
    balance_key = (task.chain, task.market)
    funds = {(holding.chain, holding.asset): holding for holding in view.inventory}.get(balance_key)
    uses_flash_loan = task.loan >= size
    if not uses_flash_loan and (
        funds is None or spent.get(balance_key, 0) + size > funds.available - funds.reserved
    ):
        return f"repays {size}, more than this keeper has"
    prices = {price.market: price for price in view.prices}
    if blobs["collateral"] not in {term.asset for term in task.terms}:
        return "the task does not offer this collateral"
    for step in sales:
        fault = _sale_fault(task, step, blobs["collateral"], prices)
        if fault:
            return fault
    if not uses_flash_loan:
        spent[balance_key] = spent.get(balance_key, 0) + size
    return ""


def _sale_fault(task: Task, step: PlanStep, seized: bytes, prices: Mapping[bytes, Price]) -> str:
    numbers, blobs = dict(step.numbers), dict(step.blobs)
    if (step.kind, step.chain) != ("swap", task.chain):
        return f"step {step.id!r} is not a swap on chain {task.chain}"
    if (blobs.get("asset_in"), blobs.get("asset_out")) != (seized, task.market):
        return f"step {step.id!r} does not sell what was seized for what was repaid"
    amount, min_out = int(numbers.get("amount", 0)), int(numbers.get("least_out", 0))
    sold, bought = prices.get(seized), prices.get(task.market)
    if amount <= 0 or sold is None or bought is None:
        return f"step {step.id!r} needs a positive amount and a price for both assets"
    value = amount * sold.price * 10**bought.decimals * (PPM - MAX_LOSS_PPM)
    if min_out * bought.price * 10**sold.decimals * PPM < value:
        return f"least_out of step {step.id!r} is over {MAX_LOSS_PPM / PPM:.0%} less than the price"
    return ""


def max_profit(view: MarketView, act: Act) -> int:
    """Return an act's maximum profit in µUSD: the venue's bonus on its size, less fees."""
    task = next(task for task in view.tasks if task.task == act.task)
    price = next((price for price in view.prices if price.market == task.market), None)
    if price is None:
        return 0
    value = int(act.size) * price.price // 10 ** (price.decimals + 2)  # from 10**-8 USD to µUSD
    rates = [term.bonus_ppm * (PPM - term.fee_ppm) // PPM for term in task.terms]
    return int(value * max(rates, default=0) // PPM)
