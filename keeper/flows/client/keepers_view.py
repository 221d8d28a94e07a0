"""Read an account as the keepers judge it, which can differ from its state at the newest blocks.

Keepers read the final blocks. On a chain with reports they also count an owner's answers, which are
the deposits and reductions since. They liquidate an account only if it is unhealthy in both ways.
"""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId
from keeper.flows.client.account import MarginInputs, read_venue
from keeper.flows.client.connection import Connection
from keeper.flows.client.cover import changed_margins, with_margins
from keeper.flows.client.final_state import FinalValues
from keeper.flows.client.waits import waits_on
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.marks import Marks, Unpriced
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import MarginParameters
from keeper.snapshot.reports.answers import VenueChange, answered_legs, judged_legs

REREAD_S = 30
"""Time between two readings of the final blocks while the account's changes are not final."""
ASK_S = 300
"""Time between two requests for the margins in force, which change rarely."""
LegsByChain = Mapping[ChainId, Sequence[Leg]]


@dataclass(frozen=True, slots=True)
class KeepersView:
    """An account's legs at the final blocks, and the answers that members report."""

    engine: Engine
    final: Sequence[Leg]
    deposits: Sequence[Leg] = ()
    trades: Sequence[VenueChange] = ()

    def margin(self) -> AccountMargin:
        """Return the margin that decides a liquidation, or raise `Unpriced`."""
        rows = self.engine.rows(self.final)
        if self.deposits or self.trades:
            rows = self.engine.rows(
                judged_legs(self.engine.marks, self.final, self.deposits, self.trades)
            )
        return self.engine.margin(rows)

    def is_healthy(self, engine: Engine) -> bool:
        """Return whether keepers would leave the account alone at another engine's prices."""
        answered = answered_legs(engine.marks, self.final, self.deposits, self.trades)
        return any(engine.margin(engine.rows(legs)).healthy for legs in (self.final, answered))


class KeepersMargin:
    """Follows the margin that keepers see. It reads nothing while the final blocks are current."""

    def __init__(self, connection: Connection, api: Sequence[str] = ()) -> None:
        self._connection, self._api, self._ask_at = connection, api, 0.0
        self.changed: MarginParameters | None = None
        self._legs: tuple[Leg, ...] | None = None
        self._finals: LegsByChain | None = None
        self._read_at = 0.0

    def read(self, inputs: MarginInputs) -> AccountMargin | None:
        """Return the margin at the prices of `inputs`, or None if it is unknown."""
        if time.monotonic() >= self._ask_at:
            self.changed = changed_margins(inputs, self._api, self.changed)
            self._ask_at = time.monotonic() + ASK_S
        inputs = with_margins(inputs, self.changed)
        is_due = self._finals != {} and time.monotonic() >= self._read_at + REREAD_S
        try:
            if is_due or inputs.legs != self._legs:
                self._legs, self._finals, self._read_at = inputs.legs, None, time.monotonic()
                self._finals = lagging_legs(self._connection, inputs)
            if self._finals is None:
                return None
            return view_of(self._connection, inputs, self._finals).margin()
        except (FlowkeeperError, Unpriced):
            return None

    def forget(self) -> None:
        """Make the next call read the final blocks again."""
        self._legs = None


def view_of(connection: Connection, inputs: MarginInputs, finals: LegsByChain) -> KeepersView:
    """Return the keepers' view, given the result of `lagging_legs`."""
    deposits, trades = list[Leg](), []
    for chain, final in finals.items():
        if not waits_on(connection, chain).counts_reports:
            continue
        newest, sizes = (
            [leg for leg in inputs.legs if leg.chain == chain],
            {leg.key: leg.size for leg in final},
        )
        # A balance also rises when keepers pay a gain, which they have counted before.
        deposits += (
            replace(leg, size=leg.size - sizes.get(leg.key, 0))
            for leg in newest
            if leg.kind is LegKind.COLLATERAL
        )
        positions = {
            leg.key: replace(leg, size=0, quote=0) for leg in final if leg.kind is LegKind.PERP
        }
        positions |= {leg.key: leg for leg in newest if leg.kind is LegKind.PERP and leg.size}
        realised = sum(leg.quote for leg in newest if not leg.size)
        trades.append(VenueChange(list(positions.values()), realised))
    return KeepersView(*as_seen(inputs, finals), deposits, trades)


def lagging_legs(connection: Connection, inputs: MarginInputs) -> LegsByChain:
    """Return the final legs of each chain on which the account has changed since.

    Raises:
        UnreachableError: the final state of such a chain is unknown.
    """
    finals = {}
    for chain in connection.chains:
        try:
            legs = _final_legs(connection, inputs, chain)
        except ConfigError:  # the contracts are newer than the final block
            legs = []
        if set(legs) != {leg for leg in inputs.legs if leg.chain == chain.id}:
            finals[chain.id] = legs
    return finals


def as_seen(inputs: MarginInputs, finals: LegsByChain) -> tuple[Engine, list[Leg]]:
    """Return the engine and the account's legs, with those of some chains replaced."""
    # A position that is closed at the head has no funding index in `inputs`.
    old = inputs.engine.marks
    funding = {
        (leg.chain, leg.venue, leg.market): leg.funding for legs in finals.values() for leg in legs
    }
    funding.update(old.funding)
    marks = Marks(old.prices, funding, old.parameters, old.ages, old.fixed_latency, old.payable)
    legs = [leg for leg in inputs.legs if leg.chain not in finals]
    legs += (leg for final in finals.values() for leg in final)
    return Engine(marks), sorted(legs, key=lambda leg: leg.key)


def _final_legs(connection: Connection, inputs: MarginInputs, chain: ChainSpec) -> list[Leg]:
    """Return a chain's legs at its final block.

    A balance that has fallen since stays lower, because keepers have decided that payment.
    """
    legs = []
    tokens = {token.asset: token.address for token in chain.tokens}
    for leg in inputs.legs:
        if leg.chain == chain.id and leg.kind is LegKind.COLLATERAL:
            (balance,) = FinalValues(connection, chain, leg.venue).read(
                "balance_of", tokens[leg.market]
            )
            legs.append(Leg(chain.id, leg.venue, leg.market, leg.kind, min(balance, leg.size)))
    if chain.id in inputs.traded:
        venue = connection.address(chain, "Perps")
        final = FinalValues(connection, chain, venue)
        for market in read_venue(connection, chain, "markets")[0]:
            size, quote, funding = final.read("position", market)
            legs.append(Leg(chain.id, venue, market, LegKind.PERP, size, quote, funding))
    return [leg for leg in legs if leg.size]
