"""Add the configured filling policy to a node. It uses the settlement account's funds.

The policy chooses the cross-chain orders that this keeper delivers.
"""

import msgspec

from keeper.network.runners.auction.market_view import market_view
from keeper.network.runners.auction.runner import AuctionRunner
from keeper.network.runners.context import NodeContext
from keeper.network.runners.filling.early import EarlyFills
from keeper.network.runners.filling.runner import Filler
from keeper.network.runners.loop import configured_policy
from keeper.network.runners.routing.runner import RoutingRunner
from keeper.network.runners.standby.service import StandbyService
from keeper.settings.config import Config
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.signing.accounts import account_of
from policies import api
from policies.records.auction import past_auctions
from policies.records.format import ORDERS

KIND = "filling"


def build_filler(
    node: NodeContext,
    config: Config,
    setting: EpochSetting,
    auction: AuctionRunner,
    member_index: int | None,
) -> Filler | None:
    """Add a filler to the auction and return it, or None if the operator named no policy.

    `member_index` is the member's index, or None for a keeper outside the committee.
    `setting` holds the epoch's constants, such as its members.

    Raises:
        LookupError: there is no such policy.
    """
    if KIND not in config.policies:
        return None
    account = account_of(node.keys, SenderRole.SETTLEMENT)

    costs = auction.costs  # each chain's gas price, and the venues' liquidation bonuses

    async def build_view(snapshot: Snapshot) -> api.MarketView:
        """Return the market view without accounts; each order has its account's deadline."""
        if len(costs.gas(snapshot)) < len(node.watchers):
            await costs.refresh()
        view = market_view(setting, snapshot, costs.gas(snapshot), costs.bonuses)
        auctions = past_auctions(node.recorder.auctions, ORDERS, node.keys.address)
        return msgspec.structs.replace(view, accounts=(), auctions=auctions)

    early_limit = config.filling.early_exposure_usd * api.USD
    auction.filler = Filler(
        node.network,
        node.parameters,
        node.executor.limited_to(Mode(config.mode_of(KIND))),
        node.watchers,
        configured_policy(node, config, KIND, label=ORDERS),
        build_view,
        account,
        member_index,
        len(setting.members),
        node.metrics,
        auction.bidder,
        EarlyFills(node.network, node.watchers, node.store, account, early_limit),
    )
    auction.filler.deliveries.on_income = node.recorder.income.book
    auction.filler.deliveries.on_lost_race = node.recorder.on_lost_race
    auction.filler.deliveries.on_failure = node.recorder.on_failure
    return auction.filler


def connect_routing(
    auction: AuctionRunner, routing: RoutingRunner | None, standby: StandbyService
) -> None:
    """Show the routing policy the duties and open bids, and the bidding policies its routes."""
    if routing is None:
        return
    duties = auction.duty_bidder
    routing.duties = standby.held if duties is None else duties.held
    if auction.filler is not None:
        routing.taken_orders = auction.filler.taken_orders
    for user in (auction.filler, duties):
        if user is not None:
            user.lanes = lambda: routing.quotes
