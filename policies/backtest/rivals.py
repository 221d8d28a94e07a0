"""The rival bidders of a backtest, each with its own bids, delay and rate of missed tasks.

For each task, a rival draws whether it bids, after how many ticks (price updates), and what share
of the profit. The draws depend only on the seed, the rival and the task. Two policies therefore
meet the same rivals on the same task, whatever they did before.

fitted_rivals.py estimates rivals from a node's record.
"""

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import msgspec

from keeper.common.storage.files import parse_json, read_text
from keeper.common.units import PPM

_NonNegative = Annotated[int, msgspec.Meta(ge=0)]


class Rival(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A simulated competing keeper.

    Args:
        name: its name in tables.
        share_ppm: the mean share of a liquidation's, an order's or a duty's profit that it bids.
        spread_ppm: the maximum deviation of a bid from that share.
        delay: the maximum ticks until it bids on a task; the delay is uniform from 0.
        missed_ppm: the share of tasks that it never bids on.
    """

    name: str
    share_ppm: _NonNegative
    spread_ppm: _NonNegative = 0
    delay: _NonNegative = 0
    missed_ppm: Annotated[int, msgspec.Meta(ge=0, le=PPM)] = 0


CROWD = (
    Rival("quick", share_ppm=450_000, spread_ppm=150_000, delay=0, missed_ppm=300_000),
    Rival("usual", share_ppm=600_000, spread_ppm=200_000, delay=3, missed_ppm=100_000),
    Rival("patient", share_ppm=850_000, spread_ppm=100_000, delay=10, missed_ppm=200_000),
)
"""Varied rivals. The slower ones bid more, so a policy that bids early pays least."""
MAX_RIVALS = 100
_NEVER = 1 << 62


def read_rivals(text: str) -> tuple[Rival, ...]:
    """Return the rivals of a name, `one` or `crowd`, or of a JSON file.

    `one` gives an empty tuple, for which the simulator uses its single default rival.

    Raises:
        OSError: the file cannot be read.
        ValueError: it holds no rivals.
    """
    if text in ("", "one"):
        return ()
    if text == "crowd":
        return CROWD
    if not Path(text).exists():
        raise ValueError(f"there are no rivals {text!r}; name `one`, `crowd`, or a JSON file")
    try:
        rivals = msgspec.convert(parse_json(read_text(Path(text))), tuple[Rival, ...])
    except ValueError as error:
        raise ValueError(f"{text}: holds no rivals: {error}") from error
    if not 0 < len(rivals) <= MAX_RIVALS:
        raise ValueError(f"{text}: holds {len(rivals)} rivals; 1 to {MAX_RIVALS} are possible")
    return rivals


def to_json(rivals: Sequence[Rival]) -> list[dict[str, object]]:
    """Return rivals as `read_rivals` reads them from a file."""
    return [msgspec.structs.asdict(rival) for rival in rivals]


def to_text(rivals: Sequence[Rival]) -> str:
    """Return the text of such a file."""
    return msgspec.json.format(msgspec.json.encode(rivals)).decode() + "\n"


class RivalBidders:
    """The rivals of one run."""

    def __init__(self, rivals: Sequence[Rival], seed: int) -> None:
        self._rivals, self._seed = rivals, seed.to_bytes(8, "big", signed=True)
        self._plans: dict[bytes, tuple[tuple[int, int, str], ...]] = {}

    def bid(
        self, task: bytes, max_profit: int, tick: int, reserve: int = 0
    ) -> tuple[int, str] | None:
        """Return the highest bid and its bidder, unless it is below the minimum (`reserve`)."""
        return max(self.bids(task, max_profit, tick, reserve), default=None)

    def bids(self, task: bytes, max_profit: int, tick: int, reserve: int) -> list[tuple[int, str]]:
        """Return each bid that reaches the minimum, with its bidder."""
        plans = self._plans.get(task)
        if plans is None:
            plans = tuple(self._plan(rival, task, tick) for rival in self._rivals)
            self._plans[task] = plans
        bids = ((max_profit * share // PPM, name) for start, share, name in plans if start <= tick)
        return [bid for bid in bids if max_profit > 0 and bid[0] >= reserve]

    def forget(self, task: bytes) -> None:
        """Discard the random draws of a finished task."""
        self._plans.pop(task, None)

    def _plan(self, rival: Rival, task: bytes, tick: int) -> tuple[int, int, str]:
        """Return (first tick, share, name) of a rival on a task; one that misses it never bids."""
        raw = hashlib.blake2b(self._seed + rival.name.encode() + task, digest_size=24).digest()
        miss_draw, delay_draw, share_draw = (
            int.from_bytes(raw[at : at + 8], "big") for at in (0, 8, 16)
        )
        start = (
            tick + delay_draw % (rival.delay + 1) if miss_draw % PPM >= rival.missed_ppm else _NEVER
        )
        offset = share_draw % (2 * rival.spread_ppm + 1) - rival.spread_ppm
        return start, min(PPM, max(0, rival.share_ppm + offset)), rival.name
