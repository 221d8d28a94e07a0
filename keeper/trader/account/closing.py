"""Compute the margins that keepers may see until a trader's closes and deposits are final."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import combinations

from keeper.common.errors import FlowkeeperError
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, symbol
from keeper.contracts.records.perps import POSITION_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.flows.deleverage import Closes, Reducer
from keeper.margin.close import closed_row
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.marks import Unpriced
from keeper.settings.network import ChainSpec
from keeper.trader.account.figure_text import health_text
from keeper.trader.account.markets import Market
from keeper.trader.account.sealed import Missing
from keeper.trader.account.statement import Statement
from keeper.trader.connection.session import Connection

_WAIT = "wait until the account's latest deposits and trades are final"


@dataclass(frozen=True, slots=True)
class CloseRisk:
    """A warning that a close can make keepers liquidate the account. `text` is empty if it cannot.

    Args:
        reading: the reading that gives the warning.
        is_confirmed: whether two keepers give it, or the chains alone. Only then may it hold up a
            close, which must not depend on one keeper.
    """

    text: str
    reading: Statement
    is_confirmed: bool = False


def close_risk(statement: Statement, orders: Sequence[tuple[Market, int]]) -> CloseRisk:
    """Return the risk of closing some sizes, by every reading of a statement."""
    warned = [
        CloseRisk(text, reading, reading.is_confirmed)
        for reading in statement.readings or (statement,)
        if (text := _warning_by(reading, orders))
    ]
    if not warned:
        return CloseRisk("", statement)
    risk = max(warned, key=lambda one: one.is_confirmed)
    if risk.is_confirmed or len(warned) > 1:
        return replace(risk, is_confirmed=True)
    source = "one keeper" if risk.reading.sealed.keeper else "the chains, which show no bitcoin"
    return replace(risk, text=f"{risk.text} (only by {source})")


def _warning_by(inputs: Statement, orders: Iterable[tuple[Market, int]]) -> str:
    if inputs.margin() is None:
        return ""
    sizes, fees = {}, {}
    for market, size in orders:
        key = market.chain.id, symbol(market.name)
        sizes[key], fees[key] = size, market.fee_ppm
    closes = tuple(
        (leg, min(abs(leg.size), sizes[leg.chain, leg.market]))
        for leg in inputs.legs
        if leg.kind is LegKind.PERP and leg.size and (leg.chain, leg.market) in sizes
    )
    at_heads = list(_worse_margins(Reducer(inputs.engine, inputs.legs, fees), closes))
    # Without a hedge, a close only helps, and must not wait for more requests.
    may_hedge = at_heads or len(inputs.traded) > 1
    if (warning := _warning(at_heads)) or not (closes and may_hedge):
        return warning
    warning = "the health that keepers see after this close is unknown" if at_heads else ""
    if inputs.sealed.keeper or Missing.FINAL_STATE not in inputs.unknown:
        with suppress(Unpriced):
            warning = _warning(_lagging_margins(inputs, closes, fees))
    return warning and f"{warning}; {_WAIT}"


def hedge_warning(reducer: Reducer, closes: Closes) -> str:
    """Return a warning if keepers can liquidate what some closes leave of a hedge, or no text."""
    return _warning(_worse_margins(reducer, closes))


def closed_legs(
    engine: Engine, legs: Sequence[Leg], closes: Closes, fees: Mapping[tuple[ChainId, bytes], int]
) -> tuple[Leg, ...]:
    """Return an account's legs after some closes at an engine's prices."""
    after = {leg.key: leg for leg in legs}
    for leg, size in closes:
        (row,) = engine.rows([leg])
        (_, left, quote, funding), _ = closed_row(row, size, fees[leg.chain, leg.market])
        after[leg.key] = replace(leg, size=left, quote=quote, funding=funding)
    return tuple(after.values())


def changes_are_final(connection: Connection, inputs: Statement) -> bool:
    """Return whether every change of the account's positions and balances is known to be final."""
    try:
        return not any(
            _has_recent_changes(connection, inputs, chain) for chain in connection.chains
        )
    except FlowkeeperError:
        return False


def _has_recent_changes(connection: Connection, inputs: Statement, chain: ChainSpec) -> bool:
    """Return whether a chain has an event of the account's balances or positions above finality."""
    first = connection.final_head(chain.id).number + 1
    sources = dict.fromkeys(inputs.vaults[chain.id], BALANCE_TOPIC)
    if venue := chain.contract("Perps"):
        sources[venue] = POSITION_TOPIC
    return any(
        connection.watch(chain.id, contract, (topic, connection.account), first)()
        for contract, topic in sources.items()
    )


def _warning(margins: Iterable[AccountMargin]) -> str:
    lowest = min((margin.health_ppm for margin in margins if not margin.healthy), default=None)
    if lowest is None:
        return ""
    return (
        f"closing this much of a hedge can lower the health to {health_text(lowest)},"
        " and keepers then liquidate the other side"
    )


def _worse_margins(reducer: Reducer, closes: Closes) -> Iterator[AccountMargin]:
    """Yield the interim margins in which the closes have raised the requirement or ended health."""
    before = reducer.before
    for margin in reducer.interim_margins(closes):
        if margin.requirement > before.requirement or (before.healthy and not margin.healthy):
            yield margin


def _lagging_margins(
    inputs: Statement,
    closes: Closes,
    fees: Mapping[tuple[ChainId, bytes], int],
) -> Iterator[AccountMargin]:
    """Yield the worse margins while keepers see any set of chains at its present final block."""
    chains = inputs.lagging_chains
    for count in range(1, len(chains) + 1):
        for lagging in combinations(chains, count):
            legs = [leg for leg in inputs.legs if leg.chain not in lagging]
            legs += (leg for leg in inputs.sealed.legs if leg.chain in lagging)
            seen = tuple(close for close in closes if close[0].chain not in lagging)
            yield from _worse_margins(Reducer(inputs.engine, legs, fees), seen)
