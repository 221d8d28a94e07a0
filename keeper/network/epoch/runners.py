"""Build the runners that a keeper has in an epoch, whether or not it sits in the committee."""

from dataclasses import dataclass

from keeper.bridges.statistics import LaneTraffic
from keeper.network.components import NodeComponents
from keeper.network.duties.authorization import Authorizations
from keeper.network.duties.awards import AwardRunner
from keeper.network.duties.headers import HeaderLog
from keeper.network.duties.relayer import DecisionRelayer
from keeper.network.runners.auction.runner import AuctionRunner
from keeper.network.runners.filling.wiring import build_filler, connect_routing
from keeper.network.runners.routing.runner import RoutingRunner, build_routing_runner
from keeper.network.runners.standby.wiring import add_standby
from keeper.node.policy_runtime.control import control_of
from keeper.settings.config import Config
from keeper.snapshot.types import EpochSetting
from keeper.transactions.request import Mode
from p2p.consensus.wal import StoreLog


@dataclass(frozen=True, slots=True)
class Runners:
    """The runners of one epoch. None of them has started.

    Args:
        auction: bids for liquidations, and holds the bidders for orders and standby duties.
        routing: moves the keeper's own funds over bridges, if the operator named a policy.
        authorizations: the seals and votes with which contracts accept decisions.
        decision_relayer: sends sealed decisions to their chains.
        award_runner: executes the awards that rank this keeper.
    """

    auction: AuctionRunner
    routing: RoutingRunner | None
    authorizations: Authorizations
    decision_relayer: DecisionRelayer
    award_runner: AwardRunner


def build_runners(
    parts: NodeComponents,
    config: Config,
    setting: EpochSetting,
    member_index: int | None,
    traffic: LaneTraffic,
) -> Runners:
    """Return the runners of a member or a follower.

    Args:
        parts: the components that outlive an epoch.
        config: the operator's settings.
        setting: the epoch's constants.
        member_index: the keeper's seat, or None outside the committee.
        traffic: the latencies of other senders' bridge transfers.
    """
    auction = AuctionRunner(
        parts,
        setting,
        control_of(parts.store).configured_spec(config, "liquidation"),
        config.native_token_markets,
        Mode(config.mode_of("liquidation")),
    )
    build_filler(parts, config, setting, auction, member_index)
    add_standby(parts, config, setting, auction, member_index)
    routing = build_routing_runner(parts, config, setting, auction.costs, traffic)
    connect_routing(auction, routing, parts.standby)
    authorizations = Authorizations(
        parts.network, parts.archive, StoreLog(parts.store), parts.watchers, parts.executor
    )
    # A follower relays only its own standby claims, so it posts no headers and makes no batches.
    is_member = member_index is not None
    decision_relayer = DecisionRelayer(
        parts.network,
        authorizations,
        parts.executor,
        member_index,
        len(setting.members),
        parts.metrics,
        headers=HeaderLog(parts.store) if is_member else None,
        allowance=parts.standby.allowance,
        watchers=parts.watchers if is_member else None,
    )
    award_runner = AwardRunner(
        parts.network,
        authorizations,
        parts.executor,
        parts.watchers,
        parts.keys.address,
        parts.metrics,
        auction.on_award_run,
        parts.recorder.on_award_mined,
    )
    return Runners(auction, routing, authorizations, decision_relayer, award_runner)
