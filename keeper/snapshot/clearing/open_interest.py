"""Keep open interest within what the members' bonds can liquidate.

An award locks a part of its winner's bond until it is final. If all bonds are locked in a crash,
the remaining positions wait, and their losses can become bad debt. Only the members' bonds count,
because no outsider has to bid. A crash liquidates one side of each market, on all venues at once,
so the venues share the limit in proportion to their pools.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping

from keeper.common.units import PPM, ChainId, ppm_ceil
from keeper.contracts.port import Records
from keeper.contracts.records import perps
from keeper.contracts.records.bonds import bonds
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import Parameters
from keeper.settings.venue_gaps import ASSUMED_GAP_PPM, gap_ppm
from keeper.snapshot.decisions import Context


def liquidatable_value(parameters: Parameters, bonds_wei: Iterable[int]) -> int:
    """Return the µUSD of positions whose awards lock these bonds at the reserve price."""
    rules = parameters.competition
    reserve_ppm = ppm_ceil(parameters.liquidation.bonus_max_ppm, rules.reserve_ppm)
    lock_ppm = max(1, rules.lock_value_ppm, ppm_ceil(reserve_ppm, rules.lock_price_ppm))
    return sum(bonds_wei) // rules.bond_per_unit * PPM // lock_ppm


def within_bonds(
    context: Context, chain: ChainId, free: int, granted: Mapping[ChainId, int]
) -> int:
    """Return the part of a pool's free value that may back positions, µUSD.

    `granted` has the pools' credits that are in force. Other venues can still use theirs.
    """
    if (total := _total(context)) is None:
        return free
    own_gap_ppm = _least_gap_ppm(context, context.network.chain(chain))
    backed, backed_elsewhere = free * PPM // own_gap_ppm, 0
    for spec, _ in _other_venues(context, chain):
        if cover := context.covers.get(spec.id):
            backed_elsewhere += max(0, cover.value) * PPM // _least_gap_ppm(context, spec)
    share = total * backed // max(1, backed + backed_elsewhere)
    allowed = max(0, min(share, total - _open_elsewhere(context, chain, granted)))
    return free if backed <= allowed else allowed * own_gap_ppm // PPM


def usable_within_bonds(
    context: Context, chain: ChainId, free: int, risk_of: Callable[[ChainSpec], int]
) -> int:
    """Return the part of a pool's free value that the other venues' positions leave, µUSD.

    It sets the borrowing rate, which an idle loan or a pending order at another pool must not
    raise. `risk_of` returns the risk of a venue's positions that pay a borrowing fee.
    """
    if (total := _total(context)) is None:
        return free
    others = (spec for spec, _ in _other_venues(context, chain))
    left = max(0, total - sum(risk_of(at) * PPM // _least_gap_ppm(context, at) for at in others))
    return min(free, left * _least_gap_ppm(context, context.network.chain(chain)) // PPM)


def _total(context: Context) -> int | None:
    """Return the limit for all venues, or None if the network has no bonds."""
    hub = context.network.chain(context.network.hub)
    if hub.contract("Bonds") is None or hub.id not in context.tables:
        return None
    posted = bonds(hub, context.tables[hub.id])
    own = (posted[member] for member in context.members if member in posted)
    return liquidatable_value(
        context.parameters, (it.amount for it in own if it.status.can_compete)
    )


def _other_venues(context: Context, chain: ChainId) -> Iterator[tuple[ChainSpec, Records]]:
    for spec, records in context.chains_at_cut():
        if spec.id != chain and spec.contract("Perps") is not None:
            yield spec, records


def _open_elsewhere(context: Context, chain: ChainId, granted: Mapping[ChainId, int]) -> int:
    total = 0
    for spec, records in _other_venues(context, chain):
        risk = max(perps.at_risk(spec, records), granted.get(spec.id, 0))
        total += risk * PPM // _least_gap_ppm(context, spec)
    return total


def _least_gap_ppm(context: Context, spec: ChainSpec) -> int:
    """Return the gap of the market in which a venue's credit backs the most open interest."""
    markets = context.parameters.margin.market_of
    gaps = (gap_ppm(spec, feed.market) for feed in spec.feeds if feed.market in markets)
    return min(gaps, default=ASSUMED_GAP_PPM)
