"""The users whose Aave v3 positions an event changes."""

import pytest

from keeper.common.hashing import type_hash
from keeper.venues.aave_v3.events import touched
from tests.support.protocols.stub_lenders import ALICE, BOB, POOL, USDC_TOKEN, WETH_TOKEN, event

NO_REFERRAL = bytes(20)


@pytest.mark.parametrize(
    ("signature", "indexed"),
    [
        (
            "Borrow(address,address,address,uint256,uint8,uint256,uint16)",
            (USDC_TOKEN, ALICE, NO_REFERRAL),
        ),
        ("Supply(address,address,address,uint256,uint16)", (WETH_TOKEN, ALICE, NO_REFERRAL)),
        ("Withdraw(address,address,address,uint256)", (WETH_TOKEN, ALICE, BOB)),
        ("Repay(address,address,address,uint256,bool)", (USDC_TOKEN, ALICE, BOB)),
        (
            "LiquidationCall(address,address,address,uint256,uint256,address,bool)",
            (WETH_TOKEN, USDC_TOKEN, ALICE),
        ),
        ("ReserveUsedAsCollateralEnabled(address,address)", (WETH_TOKEN, ALICE)),
        ("ReserveUsedAsCollateralDisabled(address,address)", (WETH_TOKEN, ALICE)),
        ("UserEModeSet(address,uint8)", (ALICE,)),
    ],
)
def test_an_event_of_the_pool_touches_only_the_owner_of_the_position(signature, indexed):
    assert touched([event(POOL, (type_hash(signature), *indexed))]) == {ALICE}


def test_a_transfer_of_collateral_touches_both_sides():
    topic = type_hash("BalanceTransfer(address,address,uint256,uint256)")
    assert touched([event(WETH_TOKEN, (topic, ALICE, BOB))]) == {ALICE, BOB}
