"""The price move that a pool must withstand."""

import pytest

from keeper.margin import cover
from keeper.settings.parameters import Parameters
from tests.support.models.clearing import ETH, NETWORK, USD, A, B


@pytest.mark.parametrize("gap", [10_000, 100_000, 500_000])
def test_no_opening_within_the_venues_limit_causes_a_warning(monkeypatch, gap):
    monkeypatch.setattr(cover, "gap_ppm", lambda *_: gap)
    value, margin = 1_000_000 * USD, Parameters.devnet((A, B)).margin
    requirement = cover.pool_requirement(margin, NETWORK.chain(B), {ETH: -value * 10**6 // gap}, {})
    assert cover.PoolCover(value, requirement).cover_ppm >= cover.RESERVED_PPM
