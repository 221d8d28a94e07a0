"""Value an account as the keepers judge it, which can differ from its state at the newest blocks.

Keepers read the final blocks. On a chain with reports they also count an owner's answers, which are
the deposits and reductions since. They liquidate an account only if it is unhealthy in both ways.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.liquidation_price import liquidation_price
from keeper.margin.marks import Unpriced
from keeper.snapshot.reports.agreement import ENDANGERED_PPM
from keeper.snapshot.reports.answers import VenueChange, answered_legs, judged_legs


@dataclass(frozen=True, slots=True)
class KeepersView:
    """An account's legs at the final blocks, and the answers that members report."""

    engine: Engine
    final: Sequence[Leg]
    deposits: Sequence[Leg] = ()
    trades: Sequence[VenueChange] = ()

    def margin(self) -> AccountMargin:
        """Return the margin that decides a liquidation, or raise `Unpriced`.

        Answers that add margin can still lower the health, such as a deposit with a hedge's close.
        Members report none of an account that is far from liquidation.
        """
        final = self.engine.margin(self.engine.rows(self.final))
        if not (self.deposits or self.trades):
            return final
        legs = judged_legs(self.engine.marks, self.final, self.deposits, self.trades)
        judged = self.engine.margin(self.engine.rows(legs))
        is_unreported = final.requirement and final.health_ppm >= ENDANGERED_PPM
        return final if is_unreported and judged.health_ppm < final.health_ppm else judged

    def is_healthy(self, engine: Engine) -> bool:
        """Return whether keepers would leave the account alone at another engine's prices."""
        answered = answered_legs(engine.marks, self.final, self.deposits, self.trades)
        return any(engine.margin(engine.rows(legs)).healthy for legs in (self.final, answered))


def venue_change(
    chain: ChainId, sealed: Iterable[Leg], newest: Iterable[Leg], realised: int
) -> VenueChange | None:
    """Return the trades above a chain's cut as members report them, or None if there are none."""
    before, after = (
        {
            leg.key: leg
            for leg in legs
            if leg.chain == chain and leg.kind is LegKind.PERP and leg.size
        }
        for legs in (sealed, newest)
    )
    if before == after and not realised:
        return None
    closed = {key: replace(leg, size=0, quote=0) for key, leg in before.items()}
    return VenueChange(list((closed | after).values()), realised)


def first_liquidation_price(view: KeepersView, newest: Sequence[Leg], market: bytes) -> int | None:
    """Return the price at which keepers liquidate, now or once the `newest` legs are final."""

    def is_safe(engine: Engine) -> bool:
        return view.is_healthy(engine) and engine.margin(engine.rows(newest)).healthy

    try:
        view.engine.rows(newest)
        return liquidation_price(view.engine.marks, market, is_safe)
    except Unpriced:
        return None
