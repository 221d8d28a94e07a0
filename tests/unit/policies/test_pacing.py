"""`pacing` lowers its bid as the bidders' bonds run out."""

from msgspec.structs import replace

from policies.api import PPM, USD, Account, Bond, PastAuction
from policies.pacing import Pacing
from policies.testing import decide, make_task, make_view

TOTAL = 100_000 * USD
TASK = replace(make_task("ETH-USD", 5), reserve=USD)


def usual_bid(act):
    return act.profit * 98 // 100


def act_with(free, *idle, own_free=TOTAL, wins=(False,), own_bid=USD, **settings):
    bids = (b"rival", USD), (b"other", USD)
    view = make_view(
        {"ETH-USD": 2_000},
        tasks=[TASK],
        bond=Bond(b"own", TOTAL, own_free),
        rival_bonds=(*idle, Bond(b"rival", TOTAL, free)),
        auctions=tuple(PastAuction(b"task", 1, USD, USD, won, own_bid, bids) for won in wins),
    )
    return decide(Pacing, view, **settings)[0]


def test_the_bid_falls_from_the_profit_to_the_reserve():
    ample = act_with(free=TOTAL)
    assert ample.price == usual_bid(ample)
    assert act_with(free=0).price == ample.profit * 98 // 130
    assert 19 * USD < act_with(free=0, own_free=20 * USD).price <= 20 * USD
    assert act_with(free=0, own_free=0).price == TASK.reserve


def test_it_bids_its_whole_profit_while_it_lacks_a_win_to_an_even_share():
    behind = act_with(TOTAL, wins=[False] * 3)
    assert behind.price == behind.profit
    for wins in ([False] * 2, [True, *[False] * 4]):
        assert act_with(TOTAL, wins=wins).price == usual_bid(behind)
    assert act_with(TOTAL, wins=[False] * 3, own_bid=None).price == usual_bid(behind)


def test_a_raised_bid_respects_the_settings_and_scarce_bonds():
    lost = {"wins": [False] * 3}
    low = act_with(TOTAL, bid_share_ppm=500_000, **lost)
    assert low.price == low.profit * 52 // 100
    assert act_with(TOTAL, bid_share_ppm=PPM, min_profit=USD, **lost).price == low.profit - USD
    assert act_with(0, **lost) == act_with(0)


def test_the_margin_that_accounts_lack_lowers_the_bid_before_the_bonds_run_out():
    own = Bond(b"own", TOTAL, TOTAL)
    rival = Bond(b"rival", 2_500 * USD, 2_500 * USD)
    view = make_view({"ETH-USD": 2_000}, tasks=[TASK], bond=own, rival_bonds=(rival,))
    for health_ppm, is_paced in ((990_000, False), (950_000, True)):
        large = Account(b"large", health_ppm * USD, 0, 0, PPM * USD, health_ppm)
        (act,) = decide(Pacing, replace(view, accounts=(*view.accounts, large)))
        assert (act.price < usual_bid(act)) == is_paced


def test_the_bond_of_a_keeper_that_never_bids_does_not_count():
    assert act_with(0, Bond(b"idle", 100 * TOTAL, 100 * TOTAL)) == act_with(0)


def test_without_bonds_it_bids_nearly_its_profit():
    (act,) = decide(Pacing, make_view({"ETH-USD": 2_000}, tasks=[TASK]))
    assert act.price == usual_bid(act)


def test_the_rivals_bond_decides_and_bids_in_advance_are_no_demand():
    own = Bond(b"own", TOTAL, TOTAL)
    rival = Bond(b"rival", 100 * USD, 100 * USD)
    view = make_view({"ETH-USD": 2_000}, tasks=[TASK], bond=own, rival_bonds=(rival,))
    (act,) = decide(Pacing, view)
    assert act.price < usual_bid(act)
    healthy = replace(view.accounts[0], health_ppm=1_010_000)
    (act,) = decide(Pacing, replace(view, accounts=(healthy,)))
    assert act.price == usual_bid(act)
