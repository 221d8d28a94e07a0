"""A released client discards a keeper's whole answer if an enum in it has a new value."""

from enum import Enum
from importlib import import_module
from typing import Literal, get_args, get_origin

import msgspec
import pytest

from keeper.common.json_object import ApiObject

MODULES = (
    "node.api.objects",
    "node.dashboard.objects",
    "liquidator.objects",
    "snapshot.queries.objects",
    "network.objects",
    "network.live.objects",
    "guard.status",
)
RELEASED = {
    "AccountPool.level": "covered low deleveraging insolvent",
    "AccountRequest.kind": "lend leave credit withdraw",
    "AccountRequest.state": "waiting accepted served refused unknown",
    "AccountRequest.reason": (
        "not_final not_dollars not_free not_held too_small exiting open_request"
        " stale_price breaker bad_debt pool_uncovered no_shares no_liquidity"
        " blocked unknown"  # only the client sets these
    ),
    "AlertRow.state": "fine info unknown soon act",
    "ChainStateRow.state": "fine info unknown soon act",
    "EventRow.state": "fine info unknown soon act",
    "ExploredAuction.kind": "liquidation order duty",
    "ExploredAuction.stage": "open awarded executed paid settled on duty voided missed unknown",
    "HedgeRow.state": "fine info unknown soon act",
    "LiveAuction.kind": "liquidation order duty",
    "LiveAuction.stage": "open awarded executed paid settled on duty voided missed unknown",
    "LivePeer.presence": "self linked not voting indirect silent unknown",
    "LivePeer.standing": "good muted refused",
    "LiveView.outcome": "final skipped unseen",
    "MemberRow.state": "fine info unknown soon act",
    "OwnDutyRow.state": "fine info unknown soon act",
    "PeerRow.role": "committee bonded follower",
    "PeerRow.standing": "good muted refused",
    "PolicyStateRow.state": "fine info unknown soon act",
    "PoolRow.state": "fine info unknown soon act",
    "PoolStatus.level": "covered low deleveraging insolvent",
    "PositionRow.state": "fine info unknown soon act",
    "PriceFallRow.state": "fine info unknown soon act",
    "StateRow.state": "fine info unknown soon act",
    "TripRow.state": "fine info unknown soon act",
    "VerdictSection.state": "fine info unknown soon act",
}


def values(hint):
    if isinstance(hint, type) and issubclass(hint, Enum):
        return [member.value for member in hint]
    if get_origin(hint) is Literal:
        return list(get_args(hint))
    return [value for part in get_args(hint) for value in values(part)]


@pytest.fixture(scope="module")
def enums():
    modules = [import_module(f"keeper.{name}") for name in MODULES]
    kinds = (one for module in modules for one in vars(module).values() if isinstance(one, type))
    return {
        f"{kind.__name__}.{field.encode_name}": " ".join(found)
        for kind in kinds
        if issubclass(kind, ApiObject)
        for field in msgspec.structs.fields(kind)
        if (found := values(field.type))
    }


def test_each_enum_of_the_api_has_its_released_values(enums):
    """Put a new detail into a new key, and list a new key's enum here."""
    assert enums == RELEASED
