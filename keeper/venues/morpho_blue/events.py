"""The events of Morpho Blue that change a position. Source: EventsLib.sol of version 1.0.0."""

from collections.abc import Iterable

from keeper.chain.port import Log
from keeper.common.hashing import type_hash
from keeper.venues.morpho_blue.calls import BORROW_TOPIC

LIQUIDATE_TOPIC = type_hash(
    "Liquidate(bytes32,address,address,uint256,uint256,uint256,uint256,uint256)"
)
REPAY_TOPIC = type_hash("Repay(bytes32,address,address,uint256,uint256)")
SET_AUTHORIZATION_TOPIC = type_hash("SetAuthorization(address,address,address,bool)")
_USER_TOPIC = {
    BORROW_TOPIC: 2,
    LIQUIDATE_TOPIC: 3,
    REPAY_TOPIC: 3,
    type_hash("SupplyCollateral(bytes32,address,address,uint256)"): 3,
    type_hash("WithdrawCollateral(bytes32,address,address,address,uint256)"): 2,
}
"""Event → the topic that holds the borrower. Topic 1 is the market's id."""
CHANGES = tuple(_USER_TOPIC)


def touched(logs: Iterable[Log]) -> set[bytes]:
    """Return market id and address of each position that these events changed."""
    return {
        log.topics[1] + log.topics[_USER_TOPIC[log.topics[0]]][12:]
        for log in logs
        if len(log.topics) == 4 and log.topics[0] in _USER_TOPIC
    }


def authorizations(logs: Iterable[Log]) -> set[bytes]:
    """Return the authorized address and the user of each authorization that was set or revoked."""
    return {
        log.topics[3][12:] + log.topics[2][12:]
        for log in logs
        if len(log.topics) == 4 and log.topics[0] == SET_AUTHORIZATION_TOPIC
    }
