"""Compute the margins that keepers may see until a trader's closes and deposits are final."""

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import combinations

from keeper.chain.port import Log
from keeper.common.errors import FlowkeeperError
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts.records.events import address
from keeper.contracts.records.perps import POSITION_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.flows.client.account import MarginInputs
from keeper.flows.client.connection import Connection
from keeper.flows.client.perps import Market
from keeper.flows.deleverage import Closes, Reducer
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.marks import Marks, Unpriced
from keeper.settings.network import ChainSpec

_WAIT = "wait until the account's latest deposits and trades are final"
RESCAN_S = 30
"""Time between scans of the logs while changes are not final. A scan can take many requests."""
_LegsByChain = Mapping[ChainId, Sequence[Leg]]


class FinalMargin:
    """Follows an account's margin at the final blocks. It reads nothing while they are current."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._legs: tuple[Leg, ...] | None = None
        self._finals: _LegsByChain | None = None
        self._scanned_at = 0.0

    def read(self, inputs: MarginInputs) -> AccountMargin | None:
        """Return the margin that keepers see at the prices of `inputs`, or None if unknown."""
        is_due = self._finals != {} and time.monotonic() >= self._scanned_at + RESCAN_S
        try:
            if is_due or inputs.legs != self._legs:
                self._legs, self._finals, self._scanned_at = inputs.legs, None, time.monotonic()
                self._finals = _lagging_legs(self._connection, inputs)
            if self._finals is None or self._finals.keys() & set(inputs.state.unread_chains):
                return None
            engine, legs = _as_seen(inputs, self._finals)
            return engine.margin(engine.rows(legs))
        except (FlowkeeperError, Unpriced):  # an endpoint may have pruned the final block's state
            return None

    def forget(self) -> None:
        """Make the next reading scan the logs again."""
        self._legs = None


def liquidation_warning(
    connection: Connection, inputs: MarginInputs, orders: Iterable[tuple[Market, int]]
) -> str:
    """Return a warning if closing these sizes can make keepers liquidate the account, or ""."""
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
    # Without a hedge, a close only helps, and must not wait for a scan of the logs.
    may_hedge = at_heads or len(inputs.traded) > 1
    if (warning := _warning(at_heads)) or not (closes and may_hedge):
        return warning
    try:
        warning = _warning(_lagging_margins(connection, inputs, closes, fees))
    except (FlowkeeperError, Unpriced):  # an endpoint may have pruned the final block's state
        warning = "the health that keepers see after this close is unknown" if at_heads else ""
    return warning and f"{warning}; {_WAIT}"


def changes_are_final(connection: Connection, inputs: MarginInputs) -> bool:
    """Return whether every change of the account's positions and balances is known to be final."""
    try:
        return not any(_recent_changes(connection, inputs, chain) for chain in connection.chains)
    except FlowkeeperError:
        return False


def _warning(margins: Iterable[AccountMargin]) -> str:
    lowest = min((margin.health_ppm for margin in margins if not margin.healthy), default=None)
    if lowest is None:
        return ""
    return (
        f"closing this much of a hedge can lower the health to {lowest / PPM:.2f},"
        " and keepers then liquidate the other side"
    )


def _worse_margins(reducer: Reducer, closes: Closes) -> Iterator[AccountMargin]:
    """Yield the interim margins in which the closes have raised the requirement or ended health."""
    before = reducer.before
    for margin in reducer.interim_margins(closes):
        if margin.requirement > before.requirement or (before.healthy and not margin.healthy):
            yield margin


def _lagging_margins(
    connection: Connection,
    inputs: MarginInputs,
    closes: Closes,
    fees: Mapping[tuple[ChainId, bytes], int],
) -> Iterator[AccountMargin]:
    """Yield the worse margins while keepers see any set of chains at its present final block."""
    finals = _lagging_legs(connection, inputs)
    for count in range(1, len(finals) + 1):
        for lagging in combinations(finals, count):
            engine, legs = _as_seen(inputs, {chain: finals[chain] for chain in lagging})
            seen = tuple(close for close in closes if close[0].chain not in lagging)
            yield from _worse_margins(Reducer(engine, legs, fees), seen)


def _lagging_legs(connection: Connection, inputs: MarginInputs) -> _LegsByChain:
    """Return the final legs of each chain on which the account has changed since."""
    return {
        chain.id: _final_legs(connection, inputs, chain, changes)
        for chain in connection.chains
        if (changes := _recent_changes(connection, inputs, chain))
    }


def _as_seen(inputs: MarginInputs, finals: _LegsByChain) -> tuple[Engine, list[Leg]]:
    """Return the engine and the account's legs, with some chains at their final blocks."""
    # A position that is closed at the head has no funding index in `inputs`.
    marks = inputs.engine.marks
    funding = {
        (leg.chain, leg.venue, leg.market): leg.funding for legs in finals.values() for leg in legs
    }
    funding.update(marks.funding)
    engine = Engine(Marks(marks.prices, funding, marks.parameters, marks.ages, marks.fixed_latency))
    legs = [leg for leg in inputs.legs if leg.chain not in finals]
    legs += (leg for final in finals.values() for leg in final)
    return engine, sorted(legs, key=lambda leg: leg.key)


def _recent_changes(connection: Connection, inputs: MarginInputs, chain: ChainSpec) -> list[Log]:
    """Return the events of the account's balances and positions on a chain that are not final."""
    first = connection.final_head(chain.id).number + 1
    sources = dict.fromkeys(inputs.vaults[chain.id], BALANCE_TOPIC)
    if venue := chain.contract("Perps"):
        sources[venue] = POSITION_TOPIC
    return [
        log
        for contract, topic in sources.items()
        for log in connection.watch(chain.id, contract, (topic, connection.account), first)()
    ]


def _final_legs(
    connection: Connection, inputs: MarginInputs, chain: ChainSpec, changes: Sequence[Log]
) -> list[Leg]:
    """Return a chain's legs at its final block. A balance that has fallen since stays lower."""
    legs = {leg.key: leg for leg in inputs.legs if leg.chain == chain.id and leg.size}
    assets = {token.address: token.asset for token in chain.tokens}
    for contract, (topic, account, subject) in {(log.address, log.topics) for log in changes}:
        at = "finalized", chain.id, contract
        if topic == POSITION_TOPIC:
            (position,) = connection.read_at(*at, "Perps", "position", account, subject)
            leg = Leg(chain.id, contract, subject, LegKind.PERP, *position)
            legs[leg.key] = leg
        elif asset := assets.get(address(subject)):
            (balance,) = connection.read_at(*at, "Vault", "balance_of", account, address(subject))
            leg = Leg(chain.id, contract, asset, LegKind.COLLATERAL, balance)
            if leg.key in legs and balance < legs[leg.key].size:
                legs[leg.key] = leg
    return [leg for leg in legs.values() if leg.size or leg.quote]
