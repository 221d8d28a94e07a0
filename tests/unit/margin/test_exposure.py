"""Collateral by bridge class is summed exactly."""

from keeper.common.legs import LegKind
from keeper.margin import positions
from keeper.margin.audit.report import exposure
from tests.support.models import margin_books as support


def test_exposure_counts_every_unit_of_collateral_once() -> None:
    rows = support.accounts(300, 11, 0.1)
    book, marks = positions.build(rows), support.marks(11)
    sums: dict[tuple[int, bytes, bytes], int] = {}
    for legs in rows.values():
        for leg in legs:
            if leg.kind == LegKind.COLLATERAL:
                key = (leg.chain, leg.venue, leg.market)
                sums[key] = sums.get(key, 0) + leg.size
    classes = [0] * 4
    for (chain, _, market), size in sums.items():
        at = support.CHAINS.index(chain)
        decimals = marks.parameters.asset_of[market].decimals
        classes[at] += size * marks.prices[market] // 10 ** (decimals + 2)
    assert exposure(book, marks) == tuple(classes)
