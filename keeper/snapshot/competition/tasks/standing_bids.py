"""Derive hypothetical tasks for positions near liquidation, so that keepers can bid in advance.

    healthy, health < standing_health_ppm ─▶ assume equity equals the requirement
                                             └─▶ smallest size for the target ─▶ Task, bid now

A bid names a position (its subject) and not a task, so such a standing bid also applies to the
real task, which is then awarded in the view in which the account becomes liquidatable. The
hypothetical task is the smallest possible at current prices. If the members' bids are far below the
real bonus, an ordinary round follows.

System accounts belong to no trader, such as a venue's pool, and are never liquidated.
"""

from collections.abc import Iterator, Mapping

from keeper.common.formulas.liquidation_size import size_position
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ceil_div
from keeper.contracts.records.positions import system_accounts
from keeper.margin.book import Book
from keeper.margin.engine import AccountMargin
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target, bond_lock
from keeper.snapshot.decisions import AgreedPrice

MAX_STANDING = 16
"""Maximum hypothetical tasks. A vector of bids for them is 1.3 kB, and one is sent every view."""


def standing_tasks(
    network: NetworkSpec,
    parameters: Parameters,
    prices: Mapping[bytes, AgreedPrice],
    book: Book,
) -> list[LiquidationTask]:
    """Return the tasks that the positions nearest to liquidation would be, nearest first."""
    near = book.columns.near(parameters.competition.standing_health_ppm) & ~book.columns.unhealthy
    tasks: list[LiquidationTask] = []
    for account in book.lowest_health(near & book.without(system_accounts(network))):
        held, margin = book.legs[account], book.margins[account]
        for leg in held:
            tasks += _task(network, parameters, prices, account, leg, held, margin)
        if len(tasks) >= MAX_STANDING:
            break
    return tasks[:MAX_STANDING]


def _task(
    network: NetworkSpec,
    parameters: Parameters,
    prices: Mapping[bytes, AgreedPrice],
    account: bytes,
    leg: Leg,
    held: tuple[Leg, ...],
    margin: AccountMargin,
) -> Iterator[LiquidationTask]:
    """Yield a leg's hypothetical task, or nothing if the leg cannot be liquidated."""
    price, market = prices.get(leg.market), parameters.margin.market_of.get(leg.market)
    spec = network.chain(leg.chain)
    if leg.kind is not LegKind.PERP or not leg.size or price is None or price.stale:
        return
    if market is None or spec.contract("Perps") != leg.venue or spec.contract("Awards") is None:
        return
    divisor = 10 ** (market.decimals + 2)
    notional = ceil_div(abs(leg.size) * price.price_e8, divisor)
    if not notional:
        return
    requirement, rules = margin.requirement, parameters.liquidation
    net = sum(other.size for other in held if (other.kind, other.market) == (leg.kind, leg.market))
    unhedged = min(notional, ceil_div(abs(net) * price.price_e8, divisor)) or notional
    freed_ppm = ceil_div(requirement * PPM, unhedged)  # closing that frees no more than all of it
    close = size_position(
        notional, equity=requirement, requirement=requirement, freed_ppm=freed_ppm, parameters=rules
    )
    value = min(notional, close.value)
    size = min(abs(leg.size), ceil_div(value * divisor, price.price_e8))
    target = Target(leg.chain, account, leg.venue, leg.market)
    bonus = value * rules.bonus_ppm // PPM
    reserve = ceil_div(bonus * parameters.competition.reserve_ppm, PPM)
    if size:
        lock = bond_lock(value, reserve, parameters)  # the part of its bond that a winner risks
        # The third field, the view in which the task opened, is 0 because it is not open.
        yield LiquidationTask(target.subject, target, 0, size, value, bonus, reserve, lock)
