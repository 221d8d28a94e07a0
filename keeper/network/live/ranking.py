"""Rank the keepers by the net result of their public accounts, and sample it for the plot."""

from collections import Counter
from collections.abc import Iterable, Mapping

import msgspec

from keeper.common.json_object import Json
from keeper.network.live.objects import LiveBond, LiveLock, LiveScore
from keeper.node.income.ledger import IncomeTotal
from policies.api import Bond
from policies.records.income import IncomeKind

MAX_SAMPLES = 64
"""The points of a keeper's curve. Beyond that, every second one is dropped."""
MAX_CURVES = 8
"""The leading keepers whose curves are sent, besides this keeper's: as many as stay legible."""


class NetHistory(msgspec.Struct):
    """Samples of the keepers' net results as (unix ms, µUSD by keeper), `step_ms` or more apart."""

    step_ms: int = 5_000
    samples: list[tuple[int, dict[bytes, int]]] = []

    def is_due(self, now_ms: int) -> bool:
        """Return whether the next sample is due."""
        return not self.samples or now_ms >= self.samples[-1][0] + self.step_ms

    def add(self, now_ms: int, totals: Iterable[IncomeTotal]) -> None:
        """Add a sample. A full history halves its resolution, so it always covers all time."""
        self.samples.append((now_ms, dict(_sums(totals))))
        if len(self.samples) > MAX_SAMPLES:
            self.samples, self.step_ms = self.samples[::2], 2 * self.step_ms


def scores(
    totals: list[IncomeTotal],
    history: NetHistory,
    *,
    wins: Mapping[bytes, int],
    direct_fills: Mapping[bytes, int],
    lost_races: int,
    own_totals: Iterable[IncomeTotal],
    competing: Mapping[bytes, Bond],
    slashed: Mapping[bytes, int],
    bonds: Mapping[bytes, int],
    policies: Mapping[bytes, str],
    me: bytes,
) -> list[Json[LiveScore]]:
    """Return every keeper with a bond or a result, the best first."""
    net = _sums(totals)
    gas = _sums(total for total in totals if total.kind == IncomeKind.GAS)
    penalties = _sums(total for total in totals if total.kind == IncomeKind.PENALTIES)
    keepers = sorted(
        {*bonds, *wins, *net}, key=lambda keeper: (-net[keeper], -wins.get(keeper, 0), keeper)
    )
    plotted = {*keepers[:MAX_CURVES], me}
    return [
        LiveScore(
            keeper=keeper,
            policy=policies.get(keeper, ""),
            wins=wins.get(keeper, 0),
            earned_uusd=net[keeper] - gas[keeper] - penalties[keeper],
            slashed_wei=slashed.get(keeper, 0),
            slashed_uusd=-penalties[keeper],
            net_uusd=net[keeper],
            unranked_uusd=_unranked(own_totals, totals, me) if keeper == me else None,
            curve_uusd=[sums.get(keeper, 0) for _, sums in history.samples if keeper in plotted],
            bond_wei=bonds.get(keeper, 0),
            bond=_live_bond(competing[keeper]) if keeper in competing else None,
            direct_fills=direct_fills.get(keeper, 0),
            lost_races=lost_races if keeper == me else None,
        ).json()
        for keeper in keepers
    ]


def _unranked(own: Iterable[IncomeTotal], public: Iterable[IncomeTotal], me: bytes) -> int:
    """Return the µUSD of the liquidations and deliveries that only the own account has so far."""
    counts, uusd = Counter[str](), Counter[str]()
    ranked = (total for total in public if total.keeper == me)
    for sign, totals in ((1, own), (-1, ranked)):
        for total in totals:
            counts[total.kind] += sign * total.count
            uusd[total.kind] += sign * total.uusd
    kinds = IncomeKind.LIQUIDATIONS, IncomeKind.DELIVERIES
    return sum(uusd[kind] for kind in kinds if counts[kind] > 0)


def _live_bond(bond: Bond) -> Json[LiveBond]:
    locks = [LiveLock(uusd=lock.amount, until_ms=lock.until_ms).json() for lock in bond.locks]
    return LiveBond(total_uusd=bond.total, free_uusd=bond.free, locks=locks).json()


def _sums(totals: Iterable[IncomeTotal]) -> Counter[bytes]:
    sums = Counter[bytes]()
    for total in totals:
        sums[total.keeper] += total.uusd
    return sums
