"""The events of Aave v3 that change a position. Source: IPool.sol and IAToken.sol of 3.6.0."""

from collections.abc import Iterable

from keeper.chain.port import Log
from keeper.common.hashing import type_hash
from keeper.venues.aave_v3.calls import BORROW_TOPIC, LIQUIDATION_CALL

_USER_TOPICS = {
    BORROW_TOPIC: (2,),
    LIQUIDATION_CALL: (3,),
    type_hash("Supply(address,address,address,uint256,uint16)"): (2,),
    type_hash("Withdraw(address,address,address,uint256)"): (2,),
    type_hash("Repay(address,address,address,uint256,bool)"): (2,),
    type_hash("ReserveUsedAsCollateralEnabled(address,address)"): (2,),
    type_hash("ReserveUsedAsCollateralDisabled(address,address)"): (2,),
    type_hash("UserEModeSet(address,uint8)"): (1,),
    type_hash("BalanceTransfer(address,address,uint256,uint256)"): (1, 2),  # of an aToken
}
"""Event → the topics that hold the addresses whose positions it changes."""
CHANGES = tuple(_USER_TOPICS)


def touched(logs: Iterable[Log]) -> set[bytes]:
    """Return the users whose positions these events changed."""
    return {
        log.topics[index][12:]
        for log in logs
        for index in _USER_TOPICS.get(log.topics[0] if log.topics else b"", ())
        if index < len(log.topics)
    }
