"""What the rules ask of a ledger of coins that they need not ask of a chain with contracts.

payments    a fee each: those below a least amount are not worth it
age         blocks take minutes, and come by chance: state is old later there
backing     a quorum can spend the coins, so they secure new credit up to its members' bonds
"""

from dataclasses import replace

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, ceil_div
from keeper.contracts.records.bonds import bonds
from keeper.settings.network import ChainSpec
from keeper.snapshot.decisions import Context


def least_payment(spec: ChainSpec) -> int:
    """Return the amount below which a ledger's payments are not worth their fee."""
    if not spec.ledger:
        return 0
    from keeper.chain.bitcoin.networks import NETWORKS  # others need not load it

    return NETWORKS[spec.ledger].least


def usual_age_s(spec: ChainSpec) -> int:
    """Return how old the final state of a ledger is now and then without any trouble.

    Of a thousand waits for 6 blocks one takes 16 times the spacing, for 24 blocks 42 times.
    """
    if not spec.ledger:
        return 0
    from keeper.chain.bitcoin.networks import NETWORKS  # others need not load it

    return (2 * spec.finality_depth + 10) * NETWORKS[spec.ledger].spacing_s


def age_s(context: Context, chain: ChainId) -> int:
    """Return how old the agreed state of a chain is, beside what is usual there."""
    usual, block = usual_age_s(context.network.chain(chain)), context.cut[chain]
    return max(0, ceil_div(context.now_ms, 1000) - block.timestamp - usual)


def backed(context: Context, leg: Leg) -> Leg:
    """Return collateral in coins as far as the committee's bonds make all of them good."""
    spec = context.network.chain(leg.chain)
    table = context.tables.get(leg.chain)
    if not spec.ledger or leg.kind is not LegKind.COLLATERAL or table is None:
        return leg
    from keeper.chain.bitcoin.ledger import HELD  # others need not load it

    held = int.from_bytes(table.get(leg.venue, HELD) or b"", "big")
    price, asset = context.prices.get(leg.market), context.parameters.margin.asset_of[leg.market]
    if price is None or not held:
        return leg
    worth = held * price.price_e8 // 10 ** (asset.decimals + 2)
    stake = _stake(context)
    return leg if stake >= worth else replace(leg, size=leg.size * stake // worth)


def _stake(context: Context) -> int:
    """Return what the committee's members lose if they steal, µUSD."""
    hub = context.network.hub
    records = context.tables.get(hub)
    known = {} if records is None else bonds(context.network.chain(hub), records)
    stakes = [known[who].amount for who in context.members if who in known]
    return sum(stakes) // context.parameters.competition.bond_per_unit
