"""Estimate the loss from bridge failures, with a daily failure probability per trust model.

    canonical < optimistic < bonded < multisig      failure probability in ppm per day (these are
                                                    estimates, so callers can override them)
    scenario = a set of verifiers fails             every lane that trusts one of them loses all
                                                    funds in flight

Two bridges with the same validator set are one risk, whatever their names. CVaR at α is the mean
loss of the worst 1 − α of the scenarios, by probability.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations

from keeper.common.bridge_class import BridgeClass
from keeper.common.units import PPM, ceil_div
from keeper.route.graph import Lane

DAY_MS = 86_400_000
HAZARD_PPM_PER_DAY: Mapping[BridgeClass, int] = {
    BridgeClass.CANONICAL: 3,
    BridgeClass.OPTIMISTIC: 15,
    BridgeClass.BONDED: 60,
    BridgeClass.MULTISIG: 250,
}


@dataclass(frozen=True, slots=True)
class Scenario:
    """Verifiers that fail together, and the probability of that in parts per 10**12."""

    failed: frozenset[bytes]
    probability_ppt: int


def failure_ppm(lane: Lane) -> int:
    """Return the probability that the lane fails during a transfer, in ppm, rounded up."""
    return min(ceil_div(HAZARD_PPM_PER_DAY[lane.security] * max(lane.p95_ms, 1), DAY_MS), PPM)


def hazards_of(lanes: Iterable[Lane]) -> tuple[tuple[bytes, int], ...]:
    """Return each verifier's daily failure probability in ppm: the worst of its lanes."""
    worst: dict[bytes, int] = {}
    for lane in lanes:
        worst[lane.verifier] = max(worst.get(lane.verifier, 0), HAZARD_PPM_PER_DAY[lane.security])
    return tuple(sorted(worst.items()))


def scenarios(verifiers: Sequence[tuple[bytes, int]]) -> tuple[Scenario, ...]:
    """Return the failures of one or two verifiers, assuming that they are independent.

    The scenario in which no verifier fails has no loss and is omitted.
    """
    failures = []
    for count in (1, 2):
        for group in combinations(sorted(verifiers), count):
            probability = 10**12
            for _, ppm in group:
                probability = probability * ppm // PPM
            if probability:
                failures.append(Scenario(frozenset(name for name, _ in group), probability))
    return tuple(failures)


def loss(exposure: Mapping[bytes, int], scenario: Scenario) -> int:
    """Return the loss in a scenario, given the exposure to each verifier."""
    return sum(amount for verifier, amount in exposure.items() if verifier in scenario.failed)


def cvar(exposure: Mapping[bytes, int], cases: Sequence[Scenario], alpha_ppm: int) -> int:
    """Return the mean loss of the worst 1 − α of all outcomes, rounded up."""
    tail_ppt = remaining_ppt = (PPM - alpha_ppm) * 10**6
    if tail_ppt <= 0:
        return max((loss(exposure, case) for case in cases), default=0)
    total = 0
    losses = ((loss(exposure, case), case.probability_ppt) for case in cases)
    for lost, probability in sorted(losses, reverse=True):
        part = min(probability, remaining_ppt)
        total += lost * part
        remaining_ppt -= part
        if not remaining_ppt:
            break
    return ceil_div(total, tail_ppt)
