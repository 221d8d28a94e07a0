"""Report the side of a hedge that is left open alone, and close it if the owner asked."""

import math
from collections.abc import Callable, Hashable
from dataclasses import dataclass

from keeper.chain.port import BlockRef
from keeper.common.errors import FlowkeeperError
from keeper.common.units import ChainId
from keeper.trader.account.closing import close_risk
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.newest import pending_orders
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.account.triggers import has_order, has_triggers
from keeper.trader.connection.waits import fill_s
from keeper.trader.history.unhedged import CONFIRM_S, UNKNOWN, UnhedgedSide, unhedged_sides
from keeper.trader.intents.steps import MonitorStep
from keeper.trader.protection.closes import PENDING, close_all, has_unmined_order
from keeper.trader.protection.fired_stops import OVERDUE_S
from keeper.trader.venue import perps
from keeper.trader.venue.flow_triggers import is_reserved
from keeper.trader.venue.holdings import credit_warnings


@dataclass(frozen=True, slots=True)
class HedgeCheck:
    """The `text` for the status, the closes to announce, and why a requested close is not done."""

    text: str = ""
    announced: tuple[BlockRef, ...] = ()
    problem: str = ""


class HedgeWatch:
    """Follows the account's hedges. It reads no events while the positions stay as they are."""

    def __init__(self, logs: AccountLogs, step: MonitorStep, act: Callable[[str], None]) -> None:
        self._logs, self._connection = logs, logs.connection
        self._step, self._act = step, act
        self._held: Hashable = None
        self._changed_at = 0.0
        self._opening, self._opening_at = "", -math.inf
        self._is_intact = False
        self._blocks: dict[ChainId, int] = {}
        self._first_seen: dict[BlockRef, float] = {}

    def check(self, inputs: Statement, now: float) -> HedgeCheck:
        """Judge a reading at a monotonic time, and close what has stayed open for long enough."""
        closes = self._step.terms.closes_other_side
        held = tuple((one.chain, one.market, one.size) for one in inputs.state.positions)
        if held != self._held:
            self._held, self._changed_at, self._is_intact = held, now, False
        is_settled = now >= self._changed_at + CONFIRM_S  # until then, the events may lag
        earlier, self._first_seen = self._first_seen, {}
        try:
            sides = [] if self._is_intact else unhedged_sides(self._logs, inputs, self._blocks)
        except FlowkeeperError as error:
            text = f"{UNKNOWN}: {error}"
            return HedgeCheck(problem=text) if closes and is_settled else HedgeCheck(text)
        self._is_intact = is_settled and not sides
        self._blocks = {chain: head.number for chain, head in inputs.heads.items()}
        texts, announced, problems = [], [], []
        for side in sides:
            open_s = now - self._first_seen.setdefault(
                side.closed_in, earlier.get(side.closed_in, now)
            )
            venue = self._connection.chain(side.positions[0].chain)
            is_closing = side.is_fired and open_s <= fill_s(self._connection, venue) + OVERDUE_S
            problem = ""
            if closes and not is_closing and open_s >= CONFIRM_S:
                if not (problem := self._close(side, inputs, now)):
                    text = f"{_cause_text(side)}, and this command has closed the other"
                    self._step.progress.hedge = text
                    continue
                problems.append(f"the other side of the hedge is not closed: {problem}")
            texts.append(side.text(closes=bool(closes) and not problem))
            announced += [] if is_closing else [side.closed_in]
        return HedgeCheck("; ".join(texts), tuple(announced), "; ".join(problems))

    def _close(self, side: UnhedgedSide, inputs: Statement, now: float) -> str:
        """Close the unhedged size if a new reading agrees, and return why that was not done."""
        connection, market = self._connection, side.positions[0].market
        state = read_statement(connection, self._logs, ask=False).state
        unsent = (one for one in state.pending if one.is_unsent and one.market == market)
        if openings := [*(f"the account has {one}" for one in unsent), *credit_warnings(state)]:
            self._opening, self._opening_at = "; ".join(openings), now
        if now < self._opening_at + CONFIRM_S:  # an order follows its credit after some seconds
            return self._opening
        # A pending order may be that of the side's own trigger, or one that hedges it again.
        if has_unmined_order(connection, inputs) or any(
            has_order(connection, chain, connection.account, market)
            if has_triggers(connection, chain)
            else pending_orders(connection, chain)
            for chain in connection.venues
        ):
            return PENDING
        if any(is_reserved(connection, chain) for chain in connection.venues):
            return "a flow is about to open a position"
        # This is read after the queues, so that it has an order that was filled meanwhile.
        inputs = read_statement(connection, ask=False, with_requests=False)
        again = {one.closed_in: one.size for one in unhedged_sides(self._logs, inputs)}
        if again.get(side.closed_in) != side.size:
            return "the positions have just changed"
        orders, left = [], side.size
        for held in side.positions:
            if size := min(left, abs(held.size)):
                venue = connection.chain(held.chain)
                orders.append((perps.read_market(connection, venue, market), size))
                left -= size
        if (risk := close_risk(inputs, orders)).is_confirmed:
            return risk.text
        self._act(f"{_cause_text(side)}; closing the other side")
        errors = close_all(connection, orders)
        self._step.progress.reductions += len(orders) - len(errors)
        if not errors:
            del self._first_seen[side.closed_in]
        return "; ".join(errors)


def _cause_text(side: UnhedgedSide) -> str:
    return f"{side.cause} has closed one side of the hedge in {side.positions[0].market}"
