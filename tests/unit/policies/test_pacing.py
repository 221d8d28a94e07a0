"""`pacing` lowers its bid as the bidders' bonds run out."""

import pytest
from msgspec.structs import replace

from policies.api import USD, Bond, PastAuction
from policies.pacing import Pacing
from policies.testing import decide, make_task, make_view

TOTAL = 100_000 * USD
TASK = replace(make_task("ETH-USD", 5), reserve=USD)


def act_with(free, *idle, **settings):
    past = PastAuction(b"task", 1, USD, USD, won=False, rival_bids=((b"rival", USD),))
    view = make_view(
        {"ETH-USD": 2_000},
        tasks=[TASK],
        bond=Bond(b"own", TOTAL, TOTAL),
        rival_bonds=(*idle, Bond(b"rival", TOTAL, free)),
        auctions=(past,),
    )
    return decide(Pacing, view, **settings)[0]


def test_the_bid_falls_from_the_profit_to_the_reserve():
    ample = act_with(free=TOTAL)
    assert ample.price == ample.profit
    half = act_with(free=0, threshold_ppm=0, strength_ppm=2_000_000)
    assert half.price == pytest.approx(ample.profit / 2, rel=0.01)
    assert act_with(free=0, strength_ppm=10**12).price == TASK.reserve


def test_the_bond_of_a_keeper_that_never_bids_does_not_count():
    assert act_with(0, Bond(b"idle", 100 * TOTAL, 100 * TOTAL)) == act_with(0)


def test_without_bonds_it_bids_its_profit():
    (act,) = decide(Pacing, make_view({"ETH-USD": 2_000}, tasks=[TASK]))
    assert act.price == act.profit
