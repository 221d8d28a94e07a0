"""The events of Aave v3 that change a position. Source: IPool.sol and IAToken.sol of 3.6.0."""

from collections.abc import Iterable

from keeper.chain.port import Log
from keeper.common.abi import decode_output, word
from keeper.common.hashing import type_hash
from keeper.venues.aave_v3.calls import BORROW_TOPIC, LIQUIDATION_CALL

REPAY_TOPIC = type_hash("Repay(address,address,address,uint256,bool)")
_RESERVE_UPDATED = type_hash("ReserveDataUpdated(address,uint256,uint256,uint256,uint256,uint256)")
_RAY = 10**27
_USER_TOPICS = {
    BORROW_TOPIC: (2,),
    LIQUIDATION_CALL: (3,),
    type_hash("Supply(address,address,address,uint256,uint16)"): (2,),
    type_hash("Withdraw(address,address,address,uint256)"): (2,),
    REPAY_TOPIC: (2,),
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


def repaid_shares(logs: Iterable[Log], user: bytes, token: bytes) -> int:
    """Return the scaled variable debt that one transaction repays, from the pool's events.

    The pool reports the reserve's borrow index before each `Repay`. The result is rounded down, and
    a pool that rounds to the nearest share burns one more.
    """
    shares = 0
    index = 0
    for log in logs:
        if log.topics == (_RESERVE_UPDATED, word(token)):
            index = decode_output(("uint256",) * 5, log.data)[-1]
        elif index and log.topics[:3] == (REPAY_TOPIC, word(token), word(user)):
            shares += decode_output(("uint256", "bool"), log.data)[0] * _RAY // index
    return shares
