"""Declare a hedged group from the legs that its owner names, and find a stored one again."""

import re
import secrets
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Any

from eth_utils.address import to_checksum_address
from msgspec import structs

from keeper.common.amounts import approx_dollars, may_have_decimal_comma, parse_number
from keeper.common.errors import ConfigError
from keeper.common.hex_input import parse_address_option
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM
from keeper.guard.margin.groups import (
    GRACE_S,
    GroupLeg,
    HedgeGroup,
    holdings_of,
    priced_like,
)
from keeper.guard.margin.rule import MAX_COST, PRICE_TOLERANCE
from keeper.guard.margin.state import MarginState, margin_account_of
from keeper.guard.margin.store import MarginStore
from keeper.guard.permits import Permission, permissions
from keeper.guard.portfolio.view import micro, size_text
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext, read_status
from keeper.guard.store import GuardStore
from keeper.transactions.request import Mode
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, price_text
from keeper.venues.underlyings import traded_asset

BAND_DIVISOR = 200
"""The default band is a side's value divided by this: 0.5 %."""
UNEQUAL_DIVISOR = 10
"""A terminal asks before it declares sides that differ by more than the long one over this."""
_LEG = re.compile(
    r"(?P<venue>[^:]+):(?P<symbol>[^=]+?)(:(?P<owner>0x[0-9a-fA-F]{40}))?(=(?P<ratio>.+))?"
)


@dataclass(frozen=True, slots=True)
class FoundLeg:
    """A leg that names its asset, with that asset's price. `stated` is set if it has a ratio.

    `read_only` is set at a venue where the guard sends no orders and reads no funding rates.
    """

    leg: GroupLeg
    price: Decimal
    account: MarginAccount
    stated: bool = False
    read_only: bool = False

    @property
    def identity(self) -> tuple[bytes, str, bool]:
        """Its account, its asset, and whether it consists of coins."""
        return self.leg.account, self.leg.asset, self.leg.spot


@dataclass(frozen=True, slots=True)
class PairOptions:
    """The options of `keeper guard pair`. A band of 0 means the default."""

    band_uusd: int
    target_delta: Decimal | None
    max_reduce_ppm: int
    one_sided: bool
    always_wait: bool
    grace_s: int | None
    carry_alert_s: int


@dataclass(frozen=True, slots=True)
class PairDraft:
    """A group that is not stored yet. `main` is the leg in the group's own asset."""

    group: HedgeGroup
    found: Sequence[FoundLeg]
    main: FoundLeg
    replaced: Sequence[HedgeGroup]

    @property
    def is_very_unequal(self) -> bool:
        """Whether the sides differ so much that a terminal asks before it declares them."""
        return abs(self.group.declared_net) * UNEQUAL_DIVISOR > _long_size(self.group.legs)

    @property
    def unequal_sides(self) -> str:
        """What a reduction does to the net size; empty if the sides are nearly equal."""
        net, asset = self.group.declared_net, self.group.underlying
        value = abs(net) * self.main.price
        if micro(value) <= self.group.band and not self.is_very_unequal:
            return ""
        return (
            f"the sides differ by {size_text(net, asset)}, and the guard keeps their ratio. A"
            f" reduction by half changes your net size by {size_text(-net / 2, asset)}"
            f" ({approx_dollars(micro(value / 2))}). If holdings elsewhere offset the difference,"
            " that leaves them unhedged; return them, or name them as further legs."
        )

    def warnings(self) -> Iterator[str]:
        """Yield the gaps between the legs' prices, and an alert that cannot be raised."""
        group, main = self.group, self.main
        for each in self.found:
            gap = each.price / each.leg.ratio / main.price - 1
            if abs(gap) > MAX_COST:
                yield (
                    f"{group.leg_name(each.leg)} is {abs(gap):.1%}"
                    f" {'above' if gap > 0 else 'below'} {group.leg_name(main.leg)}, and the guard"
                    " trades at that gap until it has seen a smaller one"
                )
        unrated = [each.leg.venue for each in self.found if each.read_only and not each.leg.spot]
        if group.carry_alert_s and unrated:
            cause = f"the guard reads no funding rates at {unrated[0]}"
            yield f"--carry-alert cannot raise an alert, because {cause}"


async def draft_pair(guard: GuardContext, texts: Sequence[str], terms: PairOptions) -> PairDraft:
    """Return the group of some named legs at their present sizes.

    Raises:
        ConfigError: a leg is not held, or the legs cannot form a group.
    """

    async def find(running: Guard) -> tuple[list[FoundLeg], list[HedgeGroup]]:
        return _joined(running, [_find(guard, running, text) for text in texts])

    found, replaced = await guard.inspect(find)
    main = min(found, key=lambda each: (each.leg.ratio != 1, each.stated, ":" in each.leg.asset))
    if main.leg.ratio != 1:
        raise ConfigError("every leg has a ratio", remedy="leave it out for the group's own asset")
    _check_hedge(found, main)
    asset = main.leg.asset
    legs = [
        structs.replace(each.leg, asset="") if each.leg.asset == asset else each.leg
        for each in sorted(found, key=lambda each: -each.leg.size)
    ]
    legs = legs if terms.target_delta is None else _aimed_at(legs, terms.target_delta)
    group = HedgeGroup(
        secrets.token_bytes(8),
        asset,
        tuple(legs),
        terms.band_uusd or micro(_long_size(legs) * main.price) // BAND_DIVISOR,
        terms.max_reduce_ppm,
        one_sided=terms.one_sided,
        carry_alert_s=terms.carry_alert_s,
        always_wait=terms.always_wait,
        grace_s=terms.grace_s,
        counted_s=CLOCK.unix_s(),
    )
    _check_loans(group, found)
    _check_keeps_orders(guard, group)
    return PairDraft(group, found, main, replaced)


def store_pair(guard: GuardContext, draft: PairDraft) -> list[str]:
    """Store a group, and return what its owner loses with the groups that it replaces."""
    with guard.open_database() as store:
        closing = MarginStore(store.database).slices()
        drop_groups(store, lambda old: old.id in {each.id for each in draft.replaced}, draft.group)
    notes = []
    for old in draft.replaced:
        if lost := [one for one in _options(old) if one not in _options(draft.group)]:
            notes.append(f"this replaces the earlier {' '.join(lost)} of {old.name}")
        if old.id in closing:
            again = "`keeper guard close` starts it again"
            notes.append(f"this cancels the closing of {old.name}; {again}")
    return notes


def _long_size(legs: Sequence[GroupLeg]) -> Decimal:
    return sum((leg.size * leg.ratio for leg in legs if leg.size > 0), ZERO)


def _held(running: Guard, key: bytes) -> list[FoundLeg]:
    """Return everything in a guarded account that could be a leg."""
    account = next(account for account in running.accounts if account.key == key)
    planned = read_status(running, account).planned
    margin = margin_account_of(planned.state) if planned else None
    read_only = bool(planned and isinstance(planned.state, MarginState) and planned.state.read_only)
    if margin is None:
        return []
    found = []
    for asset, spot in dict.fromkeys(
        (one.underlying, one.kind == "spot") for one in margin.holdings
    ):
        held = holdings_of(margin, asset, spot=spot)
        largest = held[0]
        held = priced_like(held, largest.price) if spot else held
        size = sum((holding.size for holding in held), ZERO)
        leg = GroupLeg(key, account.venue, size, asset, ONE, spot)
        if spot:
            leg = leg.with_baseline(symbol=largest.symbol)
        found.append(FoundLeg(leg, largest.price, margin, read_only=read_only))
    return [each for each in found if each.leg.asset and each.leg.size and each.price]


def _assets(symbol: str) -> set[str]:
    """Return the assets that a leg's symbol can mean, in lower case: kPEPE means pepe."""
    return {traded_asset(form)[0].lower() for form in (symbol, symbol.upper())}


def _find(guard: GuardContext, running: Guard, text: str) -> FoundLeg:
    """Return the leg that `VENUE:SYMBOL[:ADDRESS][=RATIO]` names."""
    parts = _LEG.fullmatch(text)
    ratio_text = parts["ratio"] or "1" if parts else ""
    ratio = None if may_have_decimal_comma(ratio_text) else parse_number(ratio_text)
    if parts is None or ratio is None or not Decimal("1e-12") < ratio < 10**12:
        remedy = "write it like hyperliquid:ETH, okx/spot:ETH or aave_v3@base:wstETH=1.2"
        raise ConfigError(f"{text!r} is not a leg", remedy=remedy)
    place, symbol = parts["venue"].removesuffix("/spot"), parts["symbol"]
    venue, only_spot = guard.section(place), place != parts["venue"]
    assets = _assets(symbol)
    owner = parse_address_option(parts["owner"], text) if parts["owner"] else None
    held = [
        found
        for account in running.accounts
        if venue in (account.venue, account.venue.partition("/")[0])
        and owner in (None, account.owner)
        for found in _held(running, account.key)
        if found.leg.spot or not only_spot
    ]
    matching = [found for found in held if found.leg.asset.lower() in assets]
    matching = [found for found in matching if not found.leg.spot] or matching
    if len(matching) > 1:
        raise ConfigError(f"several guarded accounts match {text}", remedy=f"write {text}:ADDRESS")
    if not matching:
        names = ", ".join(sorted({found.leg.asset for found in held}))
        add = f"add one with `keeper guard add ADDRESS --venue {parts['venue']}`"
        raise ConfigError(
            f"no guarded account at {parts['venue']} holds {symbol}",
            where=text,
            remedy=f"they hold {names}" if names else add,
        )
    leg = structs.replace(matching[0].leg, ratio=ratio)
    return replace(matching[0], leg=leg, stated=bool(parts["ratio"]))


def _joined(running: Guard, named: Sequence[FoundLeg]) -> tuple[list[FoundLeg], list[HedgeGroup]]:
    """Add the legs, unless they are closed, of the groups that share a leg with the named ones."""
    legs = {found.identity: found for found in named}
    replaced = []
    if len(legs) < len(named):
        raise ConfigError("a leg is named twice", remedy="name coins as VENUE/spot:SYMBOL")
    for group in (status.group for status in running.hedging.statuses):
        members = {(leg.account, group.asset_of(leg), leg.spot): leg for leg in group.legs}
        if members.keys() & {found.identity for found in named}:
            replaced.append(group)
            for identity in members.keys() - legs.keys():
                ratio = members[identity].ratio
                legs |= {
                    found.identity: replace(
                        found, leg=structs.replace(found.leg, ratio=ratio), stated=True
                    )
                    for found in _held(running, identity[0])
                    if found.identity == identity
                }
    return list(legs.values()), replaced


def _check_hedge(legs: Sequence[FoundLeg], main: FoundLeg) -> None:
    """Refuse legs that all have one direction, or that do not follow one asset."""
    sizes = " and ".join(size_text(found.leg.size, found.leg.asset) for found in legs)
    problem = f"{sizes} do not hedge each other"
    if len({found.leg.size > 0 for found in legs}) < 2:
        raise ConfigError(problem, remedy="name a long and a short in one asset")
    for found in legs:
        asset, fair = found.leg.asset, found.price / main.price
        same_ticker = asset.rpartition(":")[2] == main.leg.asset.rpartition(":")[2]
        if not (found.stated or same_ticker) or abs(found.leg.ratio / fair - 1) > PRICE_TOLERANCE:
            remedy = (
                f"if {asset} follows {main.leg.asset}, state their ratio by appending =RATIO to its"
                f" leg; by their prices it is {fair:.4g}"
            )
            if asset == main.leg.asset and found.leg.ratio == 1:
                prices = f"${price_text(found.price)} and ${price_text(main.price)}"
                remedy = f"their prices are {prices}; check that both are the same asset"
            raise ConfigError(problem, remedy=remedy)


def _check_keeps_orders(guard: GuardContext, group: HedgeGroup) -> None:
    """Refuse a group that would stop a keeper in shadow mode from executing a leg's orders."""
    if guard.settings.node.mode != "shadow":
        return
    with guard.open_database() as store:
        allowed = permissions(store, Mode.SHADOW, to_checksum_address(guard.address))
    if any(allowed.get(leg.account, Permission()).permitted for leg in group.legs):
        raise ConfigError(
            "a leg has signed orders, and only live mode executes those of a hedged position",
            remedy="run `keeper mode live`, and repeat this",
        )


def _check_loans(group: HedgeGroup, legs: Sequence[FoundLeg]) -> None:
    """Refuse a loan whose collateral and debt both follow the group's asset."""
    for found in legs:
        if cause := group.loop_obstacle(found.account):
            raise ConfigError(
                f"{group.leg_name(found.leg)} cannot be a leg: {cause}",
                remedy="guard the loan without a group",
            )


def _aimed_at(legs: Sequence[GroupLeg], target: Decimal) -> list[GroupLeg]:
    """Scale down the declared sizes of the side that is too large for a target delta."""
    excess = sum((leg.size * leg.ratio for leg in legs), ZERO) - target
    side = sum((leg.size * leg.ratio for leg in legs if leg.size * excess > 0), ZERO)
    factor = 1 - excess / side if side else ONE
    if factor <= 0:
        raise ConfigError("the target exceeds the size of its side", where="--target-delta")
    return [
        structs.replace(leg, size=leg.size * factor).with_baseline(surplus=leg.size * (1 - factor))
        if leg.size * excess > 0
        else leg
        for leg in legs
    ]


def drop_groups(
    store: GuardStore, matches: Callable[[HedgeGroup], bool], *added: HedgeGroup
) -> None:
    """Delete the groups that match, and add others."""
    stored = MarginStore(store.database)
    stored.replace_groups(added, [group for group in stored.groups() if matches(group)])


def named_group(store: GuardStore, name: str) -> HedgeGroup:
    """Return the group with an id or a leg. As in `pair`, a leg's account may be left out."""
    groups, parts = MarginStore(store.database).groups(), _LEG.fullmatch(name)
    place, assets = (parts["venue"].lower(), _assets(parts["symbol"])) if parts else ("", set())
    owner = parse_address_option(parts["owner"], name) if parts and parts["owner"] else None
    keys = {account.key for account in store.guarded_accounts() if account.owner == owner}
    legs = [
        (group, leg)
        for group in groups
        for leg in group.legs
        if group.asset_of(leg).lower() in assets and (owner is None or leg.account in keys)
    ]
    found = (
        [group for group in groups if group.id.hex() == name.lower()]
        or [group for group, leg in legs if group.leg_name(leg).lower().startswith(f"{place}:")]
        or [
            group
            for group, leg in legs
            if not leg.spot and leg.venue.lower().split("/")[0] == place
        ]
    )
    matching = list({group.id: group for group in found}.values())
    if len(matching) != 1:
        problem = "several pairs match" if matching else "no pair matches"
        raise ConfigError(f"{problem} {name!r}", remedy="`keeper guard pairs` shows the ids")
    return matching[0]


def _options(group: HedgeGroup) -> list[str]:
    """Return the options of a group that are not the defaults, as `pair` takes them."""
    grace = "never" if group.grace_s is None else f"{group.grace_s}s"
    options = {
        f"--grace {grace}": group.grace_s != GRACE_S,
        f"--reduce-at-most {group.max_reduce_ppm / 10_000:g}%": group.max_reduce_ppm != PPM,
        "--one-sided": group.one_sided,
        "--always-wait": group.always_wait,
        f"--carry-alert {group.carry_alert_s}s": bool(group.carry_alert_s),
    }
    return [option for option, is_set in options.items() if is_set]


async def group_rows(running: Guard) -> list[dict[str, Any]]:
    """Return the state of each group, as `keeper guard pairs --json` prints it."""
    rows = []
    for status in running.hedging.statuses:
        group = status.group
        closing = group.id in running.hedging.slices
        accounts = (running.status_of(leg.account) for leg in group.legs)
        errors = "; ".join(dict.fromkeys(each.error for each in accounts if each and each.error))
        sizes = (size_text(leg.size, group.asset_of(leg)) for leg in group.legs)
        sides_match = status.matched_delta is not None
        delta = status.matched_delta if sides_match else status.delta
        mismatch = "" if sides_match else status.text
        problem = errors or "; ".join(filter(None, (mismatch, status.cannot_reduce_reason)))
        problem = f"closing; {problem}" if closing and problem else problem
        rows.append(
            {
                "id": group.id.hex(),
                "pair": group.name,
                "declared": " / ".join(sizes),
                "size_ppm": group.matched_ppm,
                "delta_uusd": None if errors else delta,
                "band_uusd": group.band,
                "max_reduce_ppm": group.max_reduce_ppm,
                "target_delta": f"{group.target_delta.normalize():f}",
                "one_sided": group.one_sided,
                "grace_s": group.grace_s,
                "closing": closing,
                "state": problem or ("closing" if closing else "matched"),
                "warning": status.text if sides_match and not errors else "",
            }
        )
    return rows
