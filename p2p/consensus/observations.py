"""Signed observations of recent ticks, held until a leader attaches them to a block.

There is at most one per member and tick. Ticks outside a short window are rejected.
"""

from collections.abc import Iterator

from p2p.types import SignedObservation

TICKS_KEPT = 8
"""Ticks behind the clock that a leader may still attach."""
TICKS_AHEAD = 2
"""Ticks ahead of the clock that are accepted, to allow for clock skew between honest keepers."""


class Observations:
    """Checked observations by tick and signer."""

    def __init__(self) -> None:
        self._ticks: dict[int, dict[int, SignedObservation]] = {}
        self._quorum_at: dict[int, float] = {}

    def needs(self, observation: SignedObservation, current_tick: int) -> bool:
        """Return whether an observation is needed. Called before its signature is verified."""
        low, high = current_tick - TICKS_KEPT, current_tick + TICKS_AHEAD
        return low <= observation.tick <= high and not self.has_signer(observation)

    def has_signer(self, observation: SignedObservation) -> bool:
        """Return whether a member's observation of that tick is here already."""
        return observation.signer in self._ticks.get(observation.tick, {})

    def is_verified(self, observation: SignedObservation) -> bool:
        """Return whether this exact observation was already verified."""
        return self._ticks.get(observation.tick, {}).get(observation.signer) == observation

    def add(self, observation: SignedObservation, now: float, quorum: int) -> None:
        """Keep a checked observation."""
        by_signer = self._ticks.setdefault(observation.tick, {})
        by_signer[observation.signer] = observation
        if len(by_signer) == quorum:
            self._quorum_at[observation.tick] = now

    def ready_at(self, tick: int, members: int, grace_s: float) -> float | None:
        """Return when a leader may attach a tick's observations; None below a quorum."""
        since = self._quorum_at.get(tick)
        if since is None:
            return None
        return since if len(self._ticks[tick]) == members else since + grace_s

    def missing(self, tick: int, members: int) -> list[int]:
        """Return the members whose observation of a tick is not here."""
        return [member for member in range(members) if member not in self._ticks.get(tick, {})]

    def ticks(self, after: int, until: int) -> list[int]:
        """Return ticks with a quorum in (after, until], newest first."""
        return sorted((t for t in self._quorum_at if after < t <= until), reverse=True)

    def for_tick(self, tick: int) -> tuple[SignedObservation, ...]:
        """Return a tick's observations by ascending signer."""
        by_signer = self._ticks.get(tick, {})
        return tuple(by_signer[signer] for signer in sorted(by_signer))

    def choices(self, tick: int, quorum: int) -> Iterator[tuple[SignedObservation, ...]]:
        """Yield the sets that a leader may attach, best first: all, then the smallest quorum.

        A member therefore cannot block a proposal by sending an oversized observation.
        """
        everything = self.for_tick(tick)
        yield everything
        smallest = sorted(
            everything, key=lambda observation: (len(observation.body), observation.signer)
        )[:quorum]
        if len(smallest) < len(everything):
            yield tuple(sorted(smallest, key=lambda observation: observation.signer))

    def prune(self, current_tick: int) -> None:
        """Forget old ticks."""
        for tick in [tick for tick in self._ticks if tick < current_tick - TICKS_KEPT]:
            del self._ticks[tick]
            self._quorum_at.pop(tick, None)
