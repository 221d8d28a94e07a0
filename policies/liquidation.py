"""The built-in liquidation policy: close just enough to restore health, and bid on the profit.

    1. check   prices are fresh, no circuit breaker is tripped, enough of the bond is unlocked
    2. size    reach the target health factor, within the close factor, dust limits, market depth,
               volume limit and own funds (`best_offer`)
    3. bid     profit = bonus − price impact − gas − expected slashing

The bid is a share of the expected profit. Auctions are second-price, so a high share costs little
while the bond is ample. The rest covers estimation errors. Venues differ only in their terms: a
perpetual pays a bonus on the closed notional, and a lending market pays in collateral to be sold.

Keepers bid for the right to execute a task. Its `reserve` is the minimum bid, and its `lock` is the
part of the bond that a winner loses by not executing.
"""

from collections.abc import Callable, Sequence
from typing import Annotated, ClassVar

import msgspec

from keeper.common.units import PPM, ceil_div
from policies.interface.decisions import Act, Decision, Skip
from policies.interface.legs import Account
from policies.interface.policy import Kind, Manifest
from policies.interface.units import USD, Wide
from policies.interface.view import MarketView, Task
from policies.lib.bids import Bid, price_of
from policies.lib.offers import CloseOffer, OfferLimits, best_offer, in_any_order, sale_of
from policies.lib.view_index import ViewIndex, is_lending, own_funds_needed
from policies.lib.volume import VolumeWindow

_UPDATABLE = {"updatable": True}


def _ppm(text: str) -> msgspec.Meta:
    return msgspec.Meta(ge=0, le=PPM, description=text, extra_json_schema=_UPDATABLE)


def _non_negative(text: str) -> msgspec.Meta:
    return msgspec.Meta(ge=0, description=text, extra_json_schema=_UPDATABLE)


class LiquidationConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The operator's settings. Fields marked updatable change without a restart."""

    target_ppm: Annotated[
        int,
        msgspec.Meta(
            ge=1_000_000,
            le=2_000_000,
            description="Health to restore; 1020000 leaves a buffer of 2 %.",
            extra_json_schema=_UPDATABLE,
        ),
    ] = 1_020_000
    close_most: Annotated[
        bool,
        msgspec.Meta(
            description="Close as much as the venue allows, even beyond the target health.",
            extra_json_schema=_UPDATABLE,
        ),
    ] = False
    bid_share_ppm: Annotated[int, _ppm("Share of the profit above min_profit to bid.")] = 800_000
    min_profit: Annotated[int, _non_negative("Minimum profit after the bid, µUSD.")] = 1_000_000
    max_impact_ppm: Annotated[
        int, _ppm("Largest price impact of one close itself, beyond the pool's gap to the oracle.")
    ] = 20_000
    max_volume: Annotated[
        int, _non_negative("Maximum µUSD closed per market and window; 0: no limit.")
    ] = 0
    window_ms: Annotated[
        int, msgspec.Meta(ge=1_000, le=86_400_000, description="Length of the volume window.")
    ] = 60_000
    max_age_ms: Annotated[int, _non_negative("Maximum age of a price, in milliseconds.")] = 60_000
    no_show_ppm: Annotated[
        int, _ppm("Expected share of missed awards, which forfeit the locked bond.")
    ] = 2_000
    ttl_ms: Annotated[
        int, msgspec.Meta(ge=100, le=600_000, description="How long a bid is valid.")
    ] = 5_000


class TaskQuote(msgspec.Struct, frozen=True):
    """The most profitable liquidation of a task within the limits. Money is in µUSD."""

    task: Task
    account: Account
    size: int
    """The amount to close or repay, in the unit of the task's market."""
    value: int
    """The value of `size`."""
    bonus: int
    """What the venue pays, less the price impact of a sale and the fee of a flash loan."""
    gas_cost: int
    penalty: int
    """The expected loss of bond from missed awards."""
    profit: int
    """`bonus` less `gas_cost` and `penalty`: the highest bid that loses nothing."""


class Spending:
    """The funds and volume that earlier decisions in this view and time window have claimed."""

    def __init__(self, volume: VolumeWindow, bond: int) -> None:
        self.volume = volume
        self.bond = bond
        """µUSD of the bond that is still unlocked."""
        self.funds: dict[tuple[int, bytes], int] = {}
        self.sold: dict[tuple[int, bytes, bytes], int] = {}
        """By chain, sold asset and bought asset: the collateral that this view's acts sell."""


class Liquidation:
    """Bids on liquidation tasks: closes what restores health, bids a share of the profit."""

    manifest: ClassVar[Manifest] = Manifest(
        kind=Kind.LIQUIDATION,
        config=LiquidationConfig,
        wants=("accounts", "prices", "tasks", "gas", "depth", "inventory", "breakers"),
    )

    def __init__(self, config: LiquidationConfig | None = None) -> None:
        self.config = config or LiquidationConfig()

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision per distinct open task, most urgent first."""
        return bid_on_tasks(view, self._share_of_profit, self.config, state)

    def _share_of_profit(self, quote: TaskQuote) -> Bid:
        min_profit, reserve = self.config.min_profit, quote.task.reserve
        price = (quote.profit - min_profit) * self.config.bid_share_ppm // PPM
        if quote.profit < min_profit or price < reserve:
            return (
                f"profit {quote.profit} µUSD (bonus {quote.bonus}, gas {quote.gas_cost},"
                f" slash {quote.penalty}) is too low"
                f" for the minimum bid {reserve} and minimum profit {min_profit}"
            )
        return price


def bid_on_tasks(
    view: MarketView,
    bid: Callable[[TaskQuote], Bid],
    limits: LiquidationConfig | None = None,
    state: bytes = b"",
) -> tuple[Sequence[Decision], bytes]:
    """Return one decision per distinct open task, most urgent first, and the next state.

    Args:
        view: the view.
        bid: prices each task that this keeper can execute with what its earlier bids have left.
        limits: the limits on size and risk; by default, close as much as the venue allows.
        state: what the last call returned. Only `max_volume` needs it.
    """
    if not view.tasks:
        return (), state
    config, index = limits or LiquidationConfig(close_most=True), ViewIndex(view)
    volume = VolumeWindow(state, view, config.window_ms, has_limit=bool(config.max_volume))
    spending = Spending(volume, view.bond_free)
    tasks = {task.task: task for task in view.tasks}
    decisions = [
        _decide(index, task, spending, config, bid)
        for task in sorted(tasks.values(), key=lambda task: urgency(index, task))
    ]
    for at, act in enumerate(decisions):
        if isinstance(act, Act) and not tasks[act.task].lock:
            steps = in_any_order(index, tasks[act.task], act.steps, spending.sold)
            decisions[at] = msgspec.structs.replace(act, steps=steps)
    return decisions, spending.volume.pack()


def _decide(
    index: ViewIndex,
    task: Task,
    spending: Spending,
    config: LiquidationConfig,
    bid: Callable[[TaskQuote], Bid],
) -> Decision:
    offer = _offer(index, task, spending, config)
    if isinstance(offer, str):
        return Skip(task.task, offer)
    gas = index.gas_cost(task.chain, task.gas_units)
    if gas is None:
        return Skip(task.task, f"no gas price for chain {task.chain}")
    penalty = ceil_div(task.lock * config.no_show_ppm, PPM)
    profit, account = offer.gross - gas - penalty, index.accounts[task.account]
    quote = TaskQuote(task, account, offer.size, offer.value, offer.gross, gas, penalty, profit)
    price = price_of(bid(quote), profit, task.reserve)
    if isinstance(price, str):
        return Skip(task.task, price)
    spending.bond -= task.lock
    if config.max_volume:
        spending.volume.add(task, offer.value)
    if own_funds := own_funds_needed(task, offer.size):
        key = (task.chain, task.market)
        spending.funds[key] = spending.funds.get(key, 0) + own_funds
    # A bid with a locked bond may lose its auction, so its sale is not counted on.
    if not task.lock and (sale := sale_of(offer.steps)):
        key_sold, amount = sale
        if any(curve.shared for curve in index.sale_curves(task, key_sold[1])):
            spending.sold[key_sold] = spending.sold.get(key_sold, 0) + amount
    reason = f"{offer.description}; profit {profit / USD:,.2f} USD before the price"
    return Act(
        task.task,
        price,
        size=Wide(offer.size),  # an integer that is encoded in 128 bits
        ttl_ms=config.ttl_ms,
        why=reason,
        profit=profit,
        steps=offer.steps,  # the on-chain actions that execute the liquidation
    )


def _offer(
    index: ViewIndex, task: Task, spending: Spending, config: LiquidationConfig
) -> CloseOffer | str:
    """Return the best offer, or the reason of the first check that fails."""
    account = index.accounts.get(task.account)
    if account is None:
        return "the account is not in the view"
    if 0 < task.deadline_ms <= index.view.now_ms:
        return "the task is past its deadline"
    if task.lock > spending.bond:
        return f"needs a bond lock of {task.lock} µUSD, {spending.bond} is free"
    legs = index.legs_at(account, task)
    markets = {task.market, *(leg.market for leg in legs)}
    refusal = index.breaker_fault(task) or index.price_fault(markets, config.max_age_ms)
    if refusal:
        return refusal
    volume_left = None
    if config.max_volume:
        volume_left = config.max_volume - spending.volume.used_beside(task)
    funds = None
    if is_lending(task):
        spent = spending.funds.get((task.chain, task.market), 0)
        funds = index.free(task.chain, task.market) - spent
    limits = OfferLimits(
        target_ppm=config.target_ppm,
        max_impact_ppm=config.max_impact_ppm,
        value=volume_left,
        funds=funds,
        close_most=config.close_most,
        sold=spending.sold,
    )
    return best_offer(index, task, account, legs, limits)


def urgency(index: ViewIndex, task: Task) -> tuple[int, bytes]:
    """Return the sort key of a task: largest maintenance margin (`mmr`) first, then its id."""
    account = index.accounts.get(task.account)
    return (0 if account is None else -account.mmr, task.task)
