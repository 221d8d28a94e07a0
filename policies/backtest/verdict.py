"""Decide which policy is better, from each policy's profit in each of the same worlds.

This module does not know what a world is. It requires only that worlds are drawn independently.

The difference of two policies is taken within each world, which removes the luck that they share.
Its interval covers both Student's and one that allows for skew (Hall, 1992; Willink, 2005), because
a few crashes make most of a profit. With several policies, the intervals widen so that all hold
together (Bonferroni). A policy that failed in any world is not ranked, because a mean over the
other worlds would leave out those that it cannot handle.
"""

import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from functools import cached_property
from itertools import combinations
from statistics import fmean, stdev
from typing import Any

from keeper.common.amounts import approx_dollars
from keeper.common.formatting import count

CONFIDENCE_PERCENT = 95
MIN_WORLDS = 6
"""Fewer give no interval: a policy wins five of five by chance in more than 5 % of comparisons."""
MAX_WORLDS = 5_000
"""A world's record takes up to 250 kB on disk, and all are written first."""
UUSD_PER_USD = 1_000_000


@dataclass(frozen=True, slots=True)
class World:
    """One independent draw of everything that the policies do not control."""

    seed: int
    about: str = ""


@dataclass(frozen=True, slots=True)
class Outcomes:
    """One policy's profit in µUSD in each world, or the text of its fault there."""

    policy: str
    by_world: tuple[int | str, ...]

    @property
    def profits(self) -> list[int]:
        """The profits of the worlds without a fault."""
        return [outcome for outcome in self.by_world if not isinstance(outcome, str)]

    @property
    def faults(self) -> dict[int, str]:
        """The faults, by the index of their world."""
        return {at: fault for at, fault in enumerate(self.by_world) if isinstance(fault, str)}


@dataclass(frozen=True, slots=True)
class PairedDifference:
    """How much more the policy with the higher mean earned than another, in µUSD per world."""

    ahead: str
    behind: str
    mean: int
    interval: tuple[int, int] | None
    """None with fewer than `MIN_WORLDS` worlds."""
    worst_world: World
    """The world in which `ahead` did worst against `behind`."""
    worst: int
    by_world: tuple[int, ...]

    @property
    def is_clear(self) -> bool:
        """Whether the whole interval is above zero."""
        return self.interval is not None and self.interval[0] > 0

    @property
    def worlds_needed(self) -> int | None:
        """About how many worlds would show this mean clearly, or None if it is zero.

        An interval shrinks with the root of the worlds. The number at which it just clears zero
        does so in only half of the comparisons, and twice as many do in four of five.
        """
        if self.interval is None:
            return MIN_WORLDS
        if not self.mean:
            return None
        needed = math.ceil(2 * len(self.by_world) * (1 - self.interval[0] / self.mean) ** 2)
        return round(needed, 2 - len(str(needed)))


def interval_of(values: Sequence[int], comparisons: int = 1) -> tuple[int, int] | None:
    """Return the confidence interval of a mean, as one of several that hold together."""
    from scipy.special import stdtrit  # slow to import

    size = len(values)
    if size < MIN_WORLDS:
        return None
    mean, deviation = fmean(values), stdev(values)
    if not deviation:
        return values[0], values[0]
    tail = (100 - CONFIDENCE_PERCENT) / 200 / comparisons
    quantile = float(stdtrit(size - 1, 1 - tail))
    cubes = sum(((value - mean) / deviation) ** 3 for value in values)
    skew = cubes * size / (size - 1) / (size - 2) / (6 * math.sqrt(size))

    def corrected(point: float) -> float:
        if abs(skew) < 1e-9:
            return point
        return (math.cbrt(1 + 6 * skew * (point - skew)) - 1) / (2 * skew)

    error = deviation / math.sqrt(size)
    below, above = max(quantile, corrected(quantile)), max(quantile, -corrected(-quantile))
    return math.floor(mean - below * error), math.ceil(mean + above * error)


def _listed(names: Sequence[str], conjunction: str) -> str:
    return f" {conjunction} ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def _how_many_would(leads: Sequence[PairedDifference]) -> str:
    if leads[0].interval is None:
        return f"it takes at least {MIN_WORLDS}"
    needed = max(lead.worlds_needed or math.inf for lead in leads)
    return f"about {needed:,} would" if needed <= MAX_WORLDS else f"nor would {MAX_WORLDS:,}"


@dataclass(frozen=True)
class PolicyVerdict:
    """The outcomes of several policies in the same worlds, and what follows from them.

    Raises:
        ValueError: two policies have one name, or one lacks the outcome of a world.
    """

    worlds: tuple[World, ...]
    outcomes: tuple[Outcomes, ...]

    def __post_init__(self) -> None:
        if len({one.policy for one in self.outcomes}) < len(self.outcomes):
            raise ValueError("two policies have the same name")
        if not self.worlds or any(len(one.by_world) != len(self.worlds) for one in self.outcomes):
            raise ValueError("every policy needs one outcome for each world")

    @cached_property
    def ranking(self) -> tuple[Outcomes, ...]:
        """The policies that never failed, the highest mean first."""
        intact = (one for one in self.outcomes if not one.faults)
        return tuple(sorted(intact, key=lambda one: -sum(one.profits)))

    @cached_property
    def differences(self) -> tuple[PairedDifference, ...]:
        """The difference of each pair of ranked policies, those of the first policy first."""
        pairs = list(combinations(self.ranking, 2))
        return tuple(self._difference(ahead, behind, len(pairs)) for ahead, behind in pairs)

    @property
    def leads(self) -> tuple[PairedDifference, ...]:
        """The differences between the policy with the highest mean and each other."""
        return self.differences[: max(0, len(self.ranking) - 1)]

    @property
    def winner(self) -> str | None:
        """The policy that is clearly better than every other ranked one, if there is one."""
        is_clear = self.leads and all(lead.is_clear for lead in self.leads)
        return self.ranking[0].policy if is_clear else None

    @property
    def sentence(self) -> str:
        """Which policy is better, or that this many worlds cannot tell."""
        total = count(len(self.worlds), "world")
        clauses = [self._judgement(total)] if self.leads else []
        clauses += (
            f"{one.policy} failed in {len(one.faults)} of {total} and is not ranked"
            for one in self.outcomes
            if one.faults
        )
        return ("; ".join(clauses) or "There is no second policy to compare with") + "."

    def as_json(self) -> dict[str, Any]:
        """Return the verdict as plain data; money in µUSD."""
        return {
            "winner": self.winner,
            "verdict": self.sentence,
            "confidence_percent": CONFIDENCE_PERCENT,
            "differences": [
                asdict(one) | {"clear": one.is_clear, "worlds_needed": one.worlds_needed}
                for one in self.differences
            ],
            "policies": [self._policy_json(one) for one in self.outcomes],
            "worlds": [asdict(world) for world in self.worlds],
        }

    def _policy_json(self, one: Outcomes) -> dict[str, Any]:
        return {
            "policy": one.policy,
            "mean": None if one.faults else round(fmean(one.profits)),
            "by_world": [None if isinstance(value, str) else value for value in one.by_world],
            "faults": [
                {"seed": self.worlds[at].seed, "fault": fault} for at, fault in one.faults.items()
            ],
        }

    def _difference(self, ahead: Outcomes, behind: Outcomes, comparisons: int) -> PairedDifference:
        gains = [one - other for one, other in zip(ahead.profits, behind.profits, strict=True)]
        return PairedDifference(
            ahead=ahead.policy,
            behind=behind.policy,
            mean=round(fmean(gains)),
            interval=interval_of(gains, comparisons),
            worst_world=self.worlds[gains.index(min(gains))],
            worst=min(gains),
            by_world=tuple(gains),
        )

    def _judgement(self, total: str) -> str:
        first, nearest = self.ranking[0].policy, self.leads[0]
        beaten = _listed([lead.behind for lead in self.leads if lead.is_clear], "and")
        if self.winner is not None:
            assert nearest.interval is not None
            low, high = map(approx_dollars, nearest.interval)
            other = f" than {nearest.behind}" if len(self.leads) > 1 else ""
            return (
                f"{first} is better than {beaten}: it earns {approx_dollars(nearest.mean)} more"
                f" per world{other} ({CONFIDENCE_PERCENT} % interval: {low} to {high})"
            )
        undecided = [lead for lead in self.leads if not lead.is_clear]
        others = _listed([lead.behind for lead in undecided], "or")
        if unequal := [lead for lead in undecided if any(lead.by_world)]:
            text = f"{total} cannot tell whether {first} is better than {others}"
            text += f" ({_how_many_would(unequal)})"
        else:
            text = f"{total} cannot tell {first} from {others}, which earned the same in each"
        return f"{text}, but {first} is better than {beaten}" if beaten else text
