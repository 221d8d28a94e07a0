"""A liquidator without the helper contract approves tokens only for debts that it can repay."""

from types import SimpleNamespace as Fake

import pytest

from keeper.venues.aave_v3.venue import AaveVenue, LegKind

LEGS = {(LegKind.DEBT, b"USDC"): 100, (LegKind.COLLATERAL, b"WETH"): 7}


@pytest.mark.parametrize(
    ("funds", "approved"),
    [
        ({b"USDC": 0}, ()),
        ({b"WETH": 5}, ()),
        ({b"USDC": 50}, ((b"USDC", b"pool", 50), (b"WETH", b"router", 7))),
    ],
)
def test_approvals_need_the_debt_token(funds, approved):
    reserves = [Fake(asset=name, token=name) for name in (b"USDC", b"WETH")]
    market = Fake(
        _state=Fake(funds=funds, market=Fake(reserves=reserves, pool=b"pool")),
        _builder=Fake(atomic=False),
        _deferred=Fake(allowances=lambda *_: []),
        _borrowers={b"a": Fake(size=lambda *leg: LEGS.get(leg, 0))},
        _borrowers_of=lambda _: [],
        _at_risk=[],
        _sales=Fake(dex=Fake(router=b"router")),
        helper=Fake(address=b""),
    )
    assert AaveVenue.allowances.fget(market) == approved
