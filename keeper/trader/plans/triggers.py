"""Plan to set, change or remove the triggers of open positions."""

from collections.abc import Sequence
from dataclasses import replace

from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.units import PPM
from keeper.settings.network import ChainSpec
from keeper.snapshot.queries.outcomes import RequestKind
from keeper.trader.account.state import PerpPosition
from keeper.trader.account.statement import read_statement
from keeper.trader.account.triggers import NO_TRIGGERS, TriggerKind, TriggerPrices, trigger_text
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.intents.intent import TraderIntent
from keeper.trader.intents.steps import TriggerTerms, planned_step
from keeper.trader.plans.builder import PlanBuilder
from keeper.trader.venue import perps
from keeper.trader.venue.trigger_outlook import TriggerOutlook
from keeper.trader.venue.trigger_review import review_triggers


def plan_triggers(
    connection: Connection,
    market: str,
    chain: ChainSpec | None,
    prices: TriggerPrices,
    *,
    both_sides: bool,
    force: bool,
) -> TraderIntent:
    """Return the plan of `Client.plan_triggers`."""
    if prices == NO_TRIGGERS:
        raise ConfigError("give a stop loss, a take profit or both, each as a price or as none")

    def plan(reader: Connection) -> TraderIntent:
        planner = _TriggerPlanner(reader, check=False)
        return planner.change(market, chain, prices, both_sides=both_sides, force=force)

    try:
        return plan(connection)
    except UnreachableError as error:  # another chain's outage must not prevent a stop loss
        if chain is None:
            error.remedy = "name the position's venue with --chain, which skips the other chains"
            raise
        others = frozenset(other.id for other in connection.chains) - {chain.id}
        intent = plan(replace(connection, skipped=others))
        intent.warn(f"THE MARGIN, HEDGES AND FLOWS WERE NOT CHECKED: {error}")
        return intent


class _TriggerPlanner(PlanBuilder):
    """Builds one step for each trigger that changes, because a venue takes one in each call."""

    def change(
        self,
        name: str,
        chain: ChainSpec | None,
        prices: TriggerPrices,
        *,
        both_sides: bool,
        force: bool,
    ) -> TraderIntent:
        """Plan the steps, after the review of `review_triggers`."""
        connection = self.connection
        statement = read_statement(connection)
        held = [at for at in statement.state.positions if at.market.lower() == name.strip().lower()]
        chosen = _chosen(held, name, chain)
        targets = [(position, prices) for position in chosen]
        if both_sides:
            others = (at for at in held if at.size * chosen[0].size < 0)
            targets += [(at, self._mirrored(prices, chosen, at)) for at in others]
        changes = [
            (perps.read_market(connection, connection.chain(at.chain), at.market), at.size, wanted)
            for at, wanted in targets
        ]
        outlook = TriggerOutlook.of(
            statement.after_requests({RequestKind.LEND, RequestKind.WITHDRAW})
        )
        if connection.skipped:  # the collateral on the other chains would count as lost
            outlook = replace(outlook, is_partial=True)
        self.add_review(review_triggers(connection, outlook, changes, force=force))
        busy = {venue.chain for venue in statement.state.venues if venue.pending_orders}
        for position, wanted in targets:
            self._add_steps(position, wanted)
            if position.chain in busy:
                self.notes.append(f"the pending orders on chain {position.chain} are filled first")
        actions = " and ".join(_action(kind, price) for kind, price in prices)
        return self._finish("triggers", f"{actions} for {chosen[0].market}")

    def _mirrored(
        self, prices: TriggerPrices, chosen: Sequence[PerpPosition], other: PerpPosition
    ) -> TriggerPrices:
        """Return the change for a hedge's other side. Its triggers at prices of their own stay."""
        wanted = dict(prices.mirrored)
        paired = {(one.is_above, one.price_e8) for held in chosen for one in held.triggers}
        for one in other.triggers:
            is_changed = wanted.get(one.kind, one.price_e8) != one.price_e8
            if is_changed and (one.is_above, one.price_e8) not in paired:
                del wanted[one.kind]
                self.notes.append(f"{one} stays, because it has a price of its own")
        return TriggerPrices(wanted.get("stop"), wanted.get("take"))

    def _add_steps(self, position: PerpPosition, prices: TriggerPrices) -> None:
        present = {one.kind: (one.price_e8, one.share_ppm) for one in position.triggers}
        side = 1 if position.size > 0 else -1
        for kind, price in prices:
            if present.get(kind, (0, PPM)) != (price, PPM):
                held = f"the {position.market} {'long' if side > 0 else 'short'}"
                text = f"{_action(kind, price)} for {held} on chain {position.chain}"
                terms = TriggerTerms(market=position.market, side=side, kind=kind, price_e8=price)
                self.steps.append(planned_step("trigger", position.chain, text, terms))


def _action(kind: TriggerKind, price_e8: int) -> str:
    return f"{'set' if price_e8 else 'remove'} {trigger_text(kind, price_e8)}"


def _chosen(held: Sequence[PerpPosition], name: str, chain: ChainSpec | None) -> list[PerpPosition]:
    """Return the positions whose triggers are meant. All are on one side."""
    chosen = [position for position in held if chain is None or position.chain == chain.id]
    if not chosen:
        raise RefusedError(
            f"the account has no position in {name!r:.40}",
            where=f"chain {chain.id}" if chain else "",
            remedy="wait for the opening's fill, or give the order itself a stop loss",
        )
    if len({position.size > 0 for position in chosen}) > 1:
        raise ConfigError(
            "the account holds a long and a short, whose stop losses are on different sides",
            where="--chain",
            remedy="name the venue of one of them, and add --both-sides",
        )
    return chosen
