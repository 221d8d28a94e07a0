"""Find out when this keeper's bond ends unbonding.

The `Bond` event does not contain that time, so the hub's watcher, which indexes events, lacks it.
The contract is called once each time that the keeper starts to unbond (`LEAVING`).
"""

from collections.abc import Callable

from keeper.chain.index.watcher import Watcher
from keeper.common.schedule import BACKGROUND, Schedule, keep_running
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.bonds import BondStatus


class UnbondingEnd:
    """Keeps `until`, the end of unbonding in Unix seconds, or None while it is not known."""

    def __init__(self, hub: Watcher, keeper: bytes, status: Callable[[], BondStatus]) -> None:
        """Store the hub's watcher, the keeper, and the source of its bond's final status."""
        self._hub, self._keeper, self._status = hub, keeper, status
        self.until: int | None = None

    async def run(self) -> None:
        """Follow the bond until cancelled."""
        await keep_running("bond", self._follow, Schedule(BACKGROUND), event="unbonding_end_unread")

    async def _follow(self) -> float:
        new_block = self._hub.moved  # an event that is set when the index changes
        if self._status() is not BondStatus.LEAVING:
            self.until = None
        elif self.until is None:
            self.until = await self._read()
        await new_block.wait()
        return 0

    async def _read(self) -> int:
        """Read at the head, because providers prune older state. It is 0 after a withdrawal."""
        chain, bonds = self._hub.chain, self._hub.spec.contract("Bonds") or b""
        data = encode_call("Bonds", "stake", self._keeper)
        raw = await chain.call(bonds, data, (await chain.head()).ref)
        ((_, _, until, _, _),) = decode_result("Bonds", "stake", raw)
        return int(until)
