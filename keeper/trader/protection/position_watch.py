"""End a stop loss with its position, even if another one was opened before the next reading."""

from contextlib import suppress

from keeper.common.errors import FlowkeeperError
from keeper.common.units import symbol
from keeper.contracts.records.events import signed
from keeper.contracts.records.perps import POSITION_TOPIC
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.statement import Statement
from keeper.trader.intents.steps import MonitorStep
from keeper.trader.venue.price_exits import PriceExits


class PositionWatch:
    """Records in a step the legs that were last `held`, and each chain's `held_block`."""

    def __init__(self, logs: AccountLogs, step: MonitorStep) -> None:
        self._logs, self._step, self._is_checked = logs, step, False

    def check(self, inputs: Statement) -> str:
        """Set the step's `exit` if the position is a later one. Return why a close must wait."""
        progress, exits = self._step.progress, self._step.open_exits
        if exits is None:
            return ""
        blocks = progress.held_block or {}
        held = [
            (int(leg.chain), leg.size, leg.quote, leg.funding)
            for leg in inputs.legs
            if leg.market == symbol(exits.market) and leg.size * exits.side > 0
        ]
        is_changed = any(leg not in (progress.held or ()) for leg in held)
        if held and blocks and (is_changed or not self._is_checked):
            closed = {self._was_closed(exits, int(chain), blocks[chain]) for chain in blocks}
            if closed == {True}:
                progress.exit = f"{exits.market} was closed, and its later position has no limit"
                return ""
            if is_changed and False not in closed:
                doubt = "the position may be a later one, and its events are not all read"
                return doubt if progress.reached else ""
        if held:
            self._is_checked = True
            progress.held = held
            progress.held_block = {
                str(chain): max(inputs.heads[chain].number, blocks.get(str(chain), 0))
                for chain in (position.chain for position in exits.positions(inputs.state))
            }
        return ""

    def _was_closed(self, exits: PriceExits, chain: int, block: int) -> bool | None:
        """Return whether a chain's position has ended after a block; None if that is unknown."""
        connection = self._logs.connection
        topics = POSITION_TOPIC, connection.account, symbol(exits.market)
        with suppress(FlowkeeperError):
            logs = self._logs.read(connection.chain(chain), block + 1)
            sizes = (signed(log.data, 0) for log in logs.since(block + 1) if log.topics == topics)
            if (is_closed := any(size * exits.side <= 0 for size in sizes)) or logs.unread is None:
                return is_closed
        return None
