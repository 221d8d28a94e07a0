"""Count what keepers will charge for liquidations at an outvoted feed, before these are final.

From contract version 7 on, an award names its price, so only older venues have such charges.
Keepers name each open award with the charge for its whole size. The newest position shows how much
of it is closed. The owner's own trades change it too, so the estimate can be too high or too low.
"""

from collections.abc import Iterable, Iterator, Sequence

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, ceil_div, symbol
from keeper.snapshot.queries.objects import AwardCharge
from keeper.trader.account.state import ExpectedCharge


def expected_charges(
    awards: Iterable[AwardCharge], legs: Sequence[Leg]
) -> Iterator[ExpectedCharge]:
    """Yield the charge for each award that has reduced one of the newest `legs`."""
    held = {(leg.chain, leg.market): leg.size for leg in legs if leg.kind is LegKind.PERP}
    uncharged: dict[tuple[ChainId, bytes], int] = {}  # a repeated award closes nothing twice
    for award in awards:
        key = ChainId(award.chain), symbol(award.market)
        seen = abs(award.position)
        left = max(0, seen - award.size, held.get(key, 0) * (1 if award.position > 0 else -1))
        if (closed := min(seen, uncharged.get(key, seen)) - left) > 0 and award.charge_uusd > 0:
            uncharged[key] = left
            amount = ceil_div(award.charge_uusd * closed, award.size)
            yield ExpectedCharge(key[0], award.market, amount, award.is_counted)
