"""Add the configured protection policy to an epoch's auction."""

from keeper.network.components import NodeComponents
from keeper.network.runners.auction.runner import AuctionRunner
from keeper.network.runners.loop import configured_policy
from keeper.network.runners.standby.bids import DutyBidder
from keeper.network.runners.standby.service import KIND
from keeper.settings.config import Config
from keeper.snapshot.types import EpochSetting
from policies.records.format import DUTIES


def add_standby(
    node: NodeComponents,
    config: Config,
    setting: EpochSetting,
    auction: AuctionRunner,
    member_index: int | None,
) -> None:
    """Give the standby service this keeper's seat, and let the policy bid, if there is one.

    Raises:
        LookupError: there is no such policy.
    """
    service = node.standby
    service.seat = None if member_index is None else (member_index, len(setting.members))
    if service.has_policy and service.chains:
        policy = configured_policy(node, config, KIND, label=DUTIES)
        auction.duty_bidder = DutyBidder(
            service, policy, setting, auction.costs, auction.bidder, auction.free_bond
        )
