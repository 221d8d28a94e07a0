"""Who may have fallen below a health of one since he was last looked at, by prices alone.

    seen: health, what he pledged and owes, prices then ─┐
    prices now ──────────────────────────────────────────┴─▶ the least that his health can be ─▶ ask

Health falls at most as the worst of the collateral does against the dearest of the debts. That
bound needs no balances: a hundred thousand people are reckoned anew in each block, and the chain is
asked only for those who can have fallen. Whoever changes his own position is seen in his turn.
"""

from collections.abc import Iterable, Mapping, Sequence

import numpy as np
import numpy.typing as npt

from keeper.common.units import PPM
from keeper.venues.aave_v3.calls import Used, UserStanding
from keeper.venues.port import WATCH_PPM

PLACES = 128
"""Reserves that a pool can have."""
SLACK = 0.999
"""For interest since the last look: an hour at 800 % a year."""
MOVED = 0.99999
"""Below it a price moved, and no number was merely rounded."""

Prices = Mapping[int, int]
"""Place of a reserve ─▶ its price in any unit that stays the same."""


class HealthBounds:
    """What was seen of everybody at one pool, whose reserves have these places."""

    def __init__(self, places: Iterable[int]) -> None:
        self.places = sorted(places)
        self._rows: dict[bytes, int] = {}
        self._users: list[bytes] = []
        # reserve by person: 1 / its price when he was seen; endless and 0 where he has none of it
        self._pledged = np.empty((len(self.places), 0), dtype=np.float32)
        self._owing = np.empty((len(self.places), 0), dtype=np.float32)
        self._health = np.empty(0)
        self._owed = np.empty(0)
        self._settled: Prices = {}
        """Prices at which everybody who can have fallen was named."""

    def near(self, user: bytes) -> bool:
        """Return whether somebody was near liquidation when he was last seen."""
        row = self._rows.get(user)
        return row is not None and bool(self._health[row] * PPM < WATCH_PPM)

    def note(
        self, seen: Mapping[bytes, UserStanding], used: Mapping[bytes, Used], prices: Prices
    ) -> None:
        """Take how people stand at these prices; who is not in `used` uses what he did before."""
        if not seen:
            return
        self._room(seen)
        rows = np.array([self._rows[user] for user in seen])
        pledged, owing = np.isfinite(self._pledged[:, rows]), self._owing[:, rows] > 0
        told = [at for at, user in enumerate(seen) if user in used]
        if told:
            masks = [used[user] for user in seen if user in used]
            pledged[:, told] = self._bits([mask.pledged for mask in masks])
            owing[:, told] = self._bits([mask.debts for mask in masks])
        now = self._column(prices)
        self._pledged[:, rows] = np.where(pledged, 1 / now, np.inf)
        self._owing[:, rows] = np.where(owing, 1 / now, 0)
        self._health[rows] = [user.health_ppm / PPM for user in seen.values()]
        self._owed[rows] = [user.owed for user in seen.values()]

    def fallen(self, prices: Prices, most: int) -> list[bytes]:
        """Return who was above one and can be below it at these prices, the largest debts first."""
        if prices == self._settled:
            return []
        count = len(self._users)
        worst = np.full(count, np.inf, dtype=np.float32)
        dearest = np.zeros(count, dtype=np.float32)
        for at, price in enumerate(self._column(prices)[:, 0]):
            np.minimum(worst, self._pledged[at, :count] * price, out=worst)
            np.maximum(dearest, self._owing[at, :count] * price, out=dearest)
        health = self._health[:count]
        fell = (worst < MOVED * dearest) & (health >= 1) & (health * worst * SLACK < dearest)
        below = np.flatnonzero(fell)
        self._settled = {} if len(below) else prices
        ranked = below[np.argsort(-self._owed[below], kind="stable")]
        return [self._users[row] for row in ranked[:most]]

    def _room(self, users: Iterable[bytes]) -> None:
        """Give everybody a row; tables grow by half at least, so that a person costs little."""
        for user in users:
            if user not in self._rows:
                self._rows[user] = len(self._users)
                self._users.append(user)
        if len(self._users) > len(self._health):
            more = len(self._users) + len(self._users) // 2 - len(self._health)
            self._pledged = np.pad(self._pledged, ((0, 0), (0, more)), constant_values=np.inf)
            self._owing = np.pad(self._owing, ((0, 0), (0, more)))
            self._health = np.pad(self._health, (0, more))
            self._owed = np.pad(self._owed, (0, more))

    def _bits(self, masks: Sequence[int]) -> npt.NDArray[np.bool_]:
        """Return reserve by mask: whether its bit is set."""
        raw = b"".join(mask.to_bytes(PLACES // 8, "little") for mask in masks)
        table = np.frombuffer(raw, dtype=np.uint8).reshape(len(masks), -1)
        return np.unpackbits(table, axis=1, bitorder="little")[:, self.places].T.astype(bool)

    def _column(self, prices: Prices) -> npt.NDArray[np.float32]:
        """Return prices by reserve; one that is not known never moves."""
        return np.array([[prices[place] or 1] for place in self.places], dtype=np.float32)
