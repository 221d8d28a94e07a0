"""Watch recently ended orders, because a reorg can make them valid again.

Their reads are part of the call that reads their chain anyway.
"""

from collections.abc import Iterable, Iterator, Mapping

import structlog

from keeper.chain.port import Call
from keeper.common.chains.facts import FACTS
from keeper.common.condition import Condition, Remedy, bad, ok, unknown
from keeper.common.formatting import chain_name, short
from keeper.common.units import ChainId
from keeper.guard.orders.ended import EndedOrder
from keeper.venues.loans.balances import ChainFunds

log = structlog.get_logger(__name__)

FINAL_S = 3_600
"""An order is watched until it has stayed ended this long: three times a rollup's finality."""
KIND = "cancellation"
_REMEDY = Remedy("Repeat the renewal, `keeper guard remove` or `keeper guard revoke`.")


class CancellationWatch:
    """The ended orders whose end is not final yet."""

    def __init__(self) -> None:
        self._watched: list[EndedOrder] = []
        self._undone: dict[EndedOrder, str] = {}
        self._ended: set[EndedOrder] = set()
        """Those that a reading has shown as ended."""
        self._final: set[EndedOrder] = set()

    def replace(self, ended: Iterable[EndedOrder]) -> None:
        """Watch these orders, except those whose end is known to be final."""
        orders = dict.fromkeys(ended)
        self._ended &= orders.keys()
        self._final &= orders.keys()
        self._undone = {one: text for one, text in self._undone.items() if one in orders}
        self._watched = [one for one in orders if one not in self._final]

    def calls(self, chain: ChainId) -> list[Call]:
        """Return the calls that a chain's readings must include."""
        return [call for one in self._watched if one.chain == chain for call in one.calls]

    def observe(self, readings: Mapping[ChainId, ChainFunds]) -> bool:
        """Check the orders against each chain's last reading; return whether `calls` changed."""
        final = set()
        for one in self._watched:
            funds = readings.get(one.chain)
            if funds is None or funds.number < one.block:
                continue
            results = (funds.views.get(call) for call in one.calls)
            outputs = [result.output for result in results if result and result.ok]
            if len(outputs) < len(one.calls):
                continue
            if not one.is_valid(outputs, funds.timestamp):
                self._undone.pop(one, None)
                self._ended.add(one)
                depth = FACTS[one.chain].blocks_in(FINAL_S) if one.chain in FACTS else FINAL_S
                if funds.number >= one.block + depth:
                    final.add(one)
            elif one not in self._undone:
                why = self._undone[one] = (
                    f"a reorg on {chain_name(one.chain)} has made a cancelled order valid again;"
                    " repeat the command that cancelled it"
                )
                log.warning("guard_cancellation_undone", account="0x" + one.owner.hex(), why=why)
        self._final |= final
        self._watched = [one for one in self._watched if one not in final]
        return bool(final)

    def conditions(self) -> Iterator[Condition]:
        """Yield for each owner of an ended order whether one of them is valid again."""
        unread = {one.owner for one in self._watched if one not in self._ended}
        for owner in dict.fromkeys(one.owner for one in (*self._watched, *self._final)):
            if cause := self.warning(owner):
                yield bad(KIND, short(owner), cause, _REMEDY)
            else:
                yield unknown(KIND, short(owner)) if owner in unread else ok(KIND, short(owner))

    def warning(self, owner: bytes) -> str:
        """Return that one of an owner's ended orders is valid again, or an empty string."""
        return next((text for one, text in self._undone.items() if one.owner == owner), "")
