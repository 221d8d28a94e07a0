"""Limit the gas that a member spends on unpaid orders in any 24 hours, also across restarts."""

from collections.abc import Callable

from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, ChainId

DAILY_UUSD = 20 * PPM
"""For one member on one chain. It ends about 8,000 orders at 0.01 gwei, and 80 at 1 gwei."""
_HOUR_S = 3_600
_TABLE = (
    "CREATE TABLE unpaid_gas (chain INTEGER, hour INTEGER, uusd INTEGER NOT NULL,"
    " PRIMARY KEY (chain, hour))"
)


class UnpaidBudget:
    """The µUSD that a member has spent, by chain and hour."""

    def __init__(self, store: Store, clock: Callable[[], float] = CLOCK.unix) -> None:
        self._store = store
        self._clock = clock
        store.table("unpaid_gas", 1, _TABLE, added=True)

    @property
    def hour(self) -> int:
        """The present hour since 1970."""
        return int(self._clock()) // _HOUR_S

    def left_uusd(self, chain: ChainId) -> int:
        """Return the amount that may be spent now."""
        query = "SELECT TOTAL(uusd) FROM unpaid_gas WHERE chain = ? AND hour >= ?"
        ((spent,),) = self._store.read(query, (chain, self.hour - 24))
        return max(0, DAILY_UUSD - int(spent))

    def charge(self, chain: ChainId, hour: int, uusd: int) -> None:
        """Add to an hour's spending. A negative amount returns what a cap has not used.

        Raises:
            StoreBlockedError: the database cannot be written.
        """
        with self._store.cached() as rows:
            rows.execute("DELETE FROM unpaid_gas WHERE hour < ?", (hour - 24,))
            rows.execute(
                "INSERT INTO unpaid_gas VALUES (?, ?, ?)"
                " ON CONFLICT (chain, hour) DO UPDATE SET uusd = uusd + excluded.uusd",
                (chain, hour, uusd),
            )
