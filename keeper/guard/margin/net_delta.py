"""Measure what the owner holds of a group's asset outside the group. No I/O.

That includes every guarded account, the other accounts that their venues list with them, and the
owners' wallets. A staked token, or a coin in an Earn product, counts by its value, and during
a depeg by its units.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal

from keeper.guard.margin.group_status import HedgeInputs
from keeper.guard.margin.groups import NAMESAKE_FACTOR, HedgeGroup
from keeper.guard.margin.state import MarginState, margin_account_of
from keeper.guard.planner import PlannedAccount
from keeper.venues.loans.liquidation_price import price_group
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, MarginHolding
from keeper.venues.underlyings import EARN_PREFIX

DRIFT = Decimal("0.01")
"""Interest and the prices of staked tokens change the outside holdings by up to this fraction."""
LOWEST_PRICE = Decimal("0.1")
"""Below this part of the asset's price, a coin is taken for an unrelated namesake."""


@dataclass(frozen=True, slots=True)
class NetSize:
    """The holdings of a group's asset.

    Args:
        outside: their net size without the legs.
        inexact: the part in staked tokens and Earn products, whose units are not exact.
        coins: all coins, less what the spot legs' fills have added, so a leg's trade leaves it
            unchanged. None while those fills are unknown.
    """

    outside: Decimal
    inexact: Decimal
    coins: Decimal | None


def _accounts(accounts: Mapping[bytes, PlannedAccount], inputs: HedgeInputs) -> list[MarginAccount]:
    """Return each account once: its own reading, or else the latest one that lists it."""
    listed: dict[tuple[object, str], MarginAccount] = {}
    own: dict[tuple[object, str], MarginAccount] = {}
    for key in sorted(accounts, key=lambda key: inputs.read_at_s.get(key, 0)):
        state = accounts[key].state
        if isinstance(state, MarginState):
            holder = inputs.holders.get(key, key)
            listed |= {(holder, sibling.name): sibling for sibling in state.siblings}
            own[holder, state.account.name] = state.account
        elif (loan := margin_account_of(state)) is not None:
            own[key, ""] = loan
    # Accounts that were added under different labels share the objects of one reading.
    return list({id(account): account for account in (listed | own).values()}.values())


def _size(group: HedgeGroup, holding: MarginHolding, price: Decimal) -> Decimal:
    """Return the units of a group's asset that a holding follows."""
    ratios = {group.asset_of(leg): leg.ratio for leg in group.legs}
    name = holding.underlying
    names = {price_group(name), price_group(name.removeprefix(EARN_PREFIX))}
    if name not in ratios and not (name and price_group(group.underlying) in names):
        return ZERO
    ratio = ratios.get(name, ONE)
    worth = holding.price / price / ratio if holding.price and price else ONE
    if name in ratios and holding.kind != "spot":
        return holding.size * ratio
    if not LOWEST_PRICE <= worth <= NAMESAKE_FACTOR:
        return ZERO
    return holding.size * (ratio if name in ratios else max(worth, ONE))


def net_size(
    group: HedgeGroup, accounts: Mapping[bytes, PlannedAccount], inputs: HedgeInputs, price: Decimal
) -> NetSize:
    """Measure a group's asset in everything that was read."""
    holdings = [held for account in _accounts(accounts, inputs) for held in account.holdings]
    holdings += [held for wallet in inputs.wallets.values() for held in wallet]
    total = sum((_size(group, held, price) for held in holdings), ZERO)
    owned = (held for held in holdings if held.kind != "perp" and _size(group, held, price) > 0)
    ratios = {group.asset_of(leg): leg.ratio for leg in group.legs}
    coins: Decimal | None = sum((c.size * ratios.get(c.underlying, ONE) for c in owned), ZERO)
    for leg in group.legs:
        if leg.spot and coins is not None:
            reading = inputs.readings.get(leg.account)
            traded = reading.traded.get(group.asset_of(leg)) if reading else None
            coins = None if traded is None else coins - traded * leg.ratio
        if leg.account in accounts and (own := margin_account_of(accounts[leg.account].state)):
            total -= sum((_size(group, held, price) for held in group.holdings(leg, own, price)), 0)
    exact = {group.underlying, *ratios}
    inexact = (_size(group, held, price) for held in holdings if held.underlying not in exact)
    return NetSize(total, sum(map(abs, inexact), ZERO), coins)
