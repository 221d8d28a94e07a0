"""The objects that a network keeper adds to /status."""

from msgspec import UNSET, UnsetType

from keeper.common.json_object import ApiObject, Json
from keeper.node.api.objects import ServiceRows
from keeper.node.monitoring.alerts import Urgency
from keeper.snapshot.queries.objects import OrderAuctionRow
from p2p.port import Role
from p2p.scoring import PeerStanding


class GeneratedKeyStatus(ApiObject):
    """The group key that the first committee has generated."""

    epoch: int  # the epoch's number
    group_key: str  # the key's x coordinate
    config: str  # the hash of the committee's configuration
    members: list[str]  # their addresses


class NextCommitteeStatus(ApiObject):
    """The committee that is selected for the next epoch."""

    epoch: int  # that epoch's number
    members: list[bytes]  # their addresses
    ceremony: bool  # whether its key ceremony is running
    key: str | None  # its group key, once generated
    missing: list[str]  # the peers that the ceremony waits for


class WaitRow(ApiObject):
    """Something that the keeper or its committee waits for."""

    code: str  # for programs
    text: str  # for people
    until: int | None  # its end in Unix seconds; null if it depends on a person


class ReachabilityStatus(ApiObject):
    """Whether peers could connect back to the keeper at the latest check."""

    state: str  # for programs
    text: str  # for people


class NetworkChain(ApiObject, rename={"error": "trouble"}):
    """A chain that a network keeper indexes."""

    final: int | None  # the newest indexed block's number
    records: int  # the size of the index
    error: str  # the lag, the catch-up progress or the current error
    unproven: str  # why the index is not verified against a state proof
    calls_a_day: int  # the rate of RPC calls


class PeerRow(ApiObject):
    """One peer."""

    peer: str  # its peer ID
    role: Role  # its role
    connected: bool  # whether there is a direct link
    relayed: bool  # whether other members relay frames to it instead
    round_trip_ms: float | None  # null until measured
    lateness_ms: float | None  # how late its messages arrive; null until measured
    score: float  # its penalty score
    standing: PeerStanding  # how the keeper treats its messages; `refused` is a ban
    received: int  # bytes from it
    sent: int  # bytes to it
    drops: dict[str, int]  # its dropped messages, by reason code


class NetworkKeeperStatus(ApiObject, rename={"senders": "lanes", "venues": "desks"}):
    """The further keys of `/status` on a network keeper, together with `GuardsStatus`.

    In an epoch, `/status` also has the keys of `MemberStatus` or `FollowerStatus`, and those of
    `AuctionStatus` and `RunnersStatus`.
    """

    address: bytes  # the keeper's address
    peer: str  # its peer ID
    listening: list[str]  # its libp2p addresses
    phase: str  # what it is doing, such as `starting`, `member` or `follower`
    keccak: str  # the hash library in use
    generated: Json[GeneratedKeyStatus] | None  # the first group key, if this keeper generated it
    missing: list[str]  # the peers that the generation of that key waits for
    next_committee: Json[NextCommitteeStatus] | None  # null if none is selected
    waits: list[Json[WaitRow]]  # what it waits for
    reachability: Json[ReachabilityStatus]  # whether peers can reach it
    finals: int  # the finalized views in its archive
    seals: int  # the sealed views in its archive
    senders: dict[str, bytes]  # the sending account of each role
    chains: dict[str, Json[NetworkChain]]  # by chain ID
    venues: ServiceRows  # the liquidators, each a `VenueRow` or an `UnopenedVenue`
    evidence: int  # the equivocations that it has proven
    peers: list[Json[PeerRow]]  # its peers


class OwnDutyRow(ApiObject):
    """A standby order for which the keeper is on duty, or will be."""

    id: str  # the order's ID
    name: str  # the borrower and the chain
    chain: int  # the ID of the loan's chain
    state: Urgency  # the loan's severity
    label: str  # its state in words
    health_ppm: int | None  # its health factor; null if it is unknown
    below_ppm: int  # the order's trigger
    end: int  # the end of the duty in Unix seconds
    remaining: str | None  # the time until then; null if it is unknown
    budget_uusd: int  # the most that further fills can take
    premium_uusd: int  # the keeper's premium for the whole duty
    penalty_uusd: int  # the cost of a miss


class StandbyInventoryRow(ApiObject):
    """A token with which the keeper fills standby orders."""

    id: str  # unique in its list
    name: str  # the asset and the chain
    chain: int  # the chain ID
    asset: str  # the asset's symbol
    required_uusd: int  # the amount that its duties take in a crash
    available_uusd: int  # its balance, as far as it is approved for fills


class StandbyStatus(ApiObject):
    """The keeper's work for standby orders."""

    account: str  # the address that fills, and that the locks pay
    watched: int  # the orders that it reads
    on_duty: int  # those for which it is on duty, or will be
    duties: list[Json[OwnDutyRow]]  # at most 50 of these, the weakest loans first
    inventory: list[Json[StandbyInventoryRow]]  # by chain and asset
    problems: list[str]  # why a duty could not be filled, or is late
    fills: int  # its mined fills since it started
    requests: int  # its mined requests without a fill since it started
    fees_uusd: int  # the fees of all its fills
    premiums_uusd: int  # the premiums of all duties that it has served


class DutiesSection(ApiObject, rename={"caption": "say"}):
    """The dashboard's section `standby`, with a duty or a protection policy."""

    caption: str  # a summary
    address: str  # the account that holds the inventory
    duties: list[Json[OwnDutyRow]]  # as in `StandbyStatus`
    inventory: list[Json[StandbyInventoryRow]]  # by chain and asset


class GuardsStatus(ApiObject):
    """The keys of `/status` on a network keeper that describe protected loans."""

    guards: ServiceRows  # a `GuardRow` for each guarded account
    served: ServiceRows  # the same for other people's accounts, with `[guard] serve_published`
    standby: Json[StandbyStatus] | None  # null in a network without standby orders


class FollowerStatus(ApiObject):
    """The keys of `/status` on a follower."""

    epoch: int  # the epoch's number
    rule_set: int  # the number of this release's rules
    members: int  # the committee's size
    final_view: int  # the newest finalized view
    sealed_view: int  # the newest sealed view


class TriggerRow(ApiObject):
    """A member's duty to fire the triggers of one venue."""

    chain: int  # the venue's chain
    watching: bool  # whether the member is live, has gas, and reads the venue's logs and prices
    triggers: int  # the triggers that are set
    reached: int  # those that the feed has reached, and that are not fired yet
    held: int  # those of them that wait for a lower fee or an agreed price
    unpaid_budget_uusd: int  # the rest of the daily budget for orders that pay no fill fee


class MemberStatus(ApiObject):
    """The keys of `/status` on a committee member. See also `FinalViewStatus`."""

    epoch: int  # the epoch's number
    rule_set: int  # the number of this release's rules
    began: int  # the previous epoch's last view
    member: int  # this keeper's number in the committee
    members: int  # the committee's size
    view: int  # the current view
    final_view: int  # the newest finalized view
    sealed_view: int  # the newest sealed view
    stalled: bool  # whether no block became final here for ten ticks
    evidence: int  # the proven equivocations; replaces the key of `NetworkKeeperStatus`
    observed_ppm: int | None  # the share of the last 300 final blocks with its observation
    triggers: list[Json[TriggerRow]]  # by venue, from contract version 6 on


class FinalViewStatus(ApiObject):
    """The further keys of `/status` on a member that has a finalized view in this epoch."""

    accounts: int  # the number of accounts
    equity_uusd: int  # their total equity
    unhealthy: int  # the traders' accounts that miss their requirement
    outstanding: int  # the decisions that are neither executed nor expired
    rule_failures: list[str]  # the rules that failed in this view
    unsettled: int  # the closed positions whose PnL awaits a transfer
    tasks: int  # the open liquidation tasks
    awards: int  # the open awards
    cut: dict[str, int]  # the agreed block's number, by chain ID
    prices: dict[str, int]  # the agreed prices times 10^8, by market


class EarlyFillStatus(ApiObject):
    """The deliveries for orders that are not final yet."""

    limit_uusd: int  # `filling.early_exposure_usd`
    exposure_uusd: int  # what the keeper loses if reorgs remove all of these orders
    errors: dict[str, str]  # why a chain's new orders cannot be filled, by chain ID


class FillingStatus(ApiObject):
    """The filler of cross-chain orders."""

    account: str  # the address that it pays from
    rebate_funds_uusd: int  # its funds for rebates
    unfillable: dict[str, str]  # why it cannot fill an order, by order ID
    early: Json[EarlyFillStatus] | None  # its early fills


class AuctionStatus(ApiObject):
    """The keys of `/status` that describe the network's auctions."""

    policy_faults: dict[str, int]  # the liquidation policy's faults, by cause
    policy_fault: str  # its latest fault
    bids: int  # this keeper's bid commitments
    bids_uncertified: int  # those that consensus did not include in time
    bids_unfunded: int  # the bids that it lacked the funds for
    order_auctions: list[Json[OrderAuctionRow]]  # recent results, owed rebates, awards and tasks
    filling: Json[FillingStatus] | None  # null without a filler


class ShipmentRow(ApiObject, rename={"error": "trouble"}):
    """A transfer of the keeper's own funds between chains."""

    shipment: str  # its ID, in hex without a prefix
    asset: str  # the asset's symbol
    origin: int  # the sending chain's ID
    destination: int  # the receiving chain's ID
    amount: int  # in the asset's smallest unit
    why: str  # the policy's reason
    state: str  # its stage
    age_s: int | None  # null once it has ended
    error: str  # its current error


class RoutingStatus(ApiObject):
    """The runner of the routing policy."""

    account: bytes  # the account whose funds it moves
    lanes: int  # the bridge directions that it can use
    refused: int  # the tasks that it refused in the latest round
    shipments: list[Json[ShipmentRow]]  # the open ones and the most recently ended
    skipped: list[str]  # the policy's reasons for the tasks that it skipped in the latest round


class HedgedAsset(ApiObject, rename={"asset": "coin", "explanation": "says"}):
    """The hedging policy's latest decision on one asset."""

    asset: str  # its symbol
    explanation: str  # the policy's reason, or why hedging is paused
    trades: int  # the trades that the policy chose


class HedgeMarket(ApiObject):
    """A market on which the keeper can hedge."""

    chain: int  # the chain ID
    market: str  # its symbol
    room_uusd: int  # the value that may still be opened
    fee_ppm: int  # the trading fee
    funding_ppm: int  # the funding rate
    latency_ms: int  # the expected time to a fill
    waiting: int  # the size of the pending orders


class HedgeTrade(ApiObject):
    """A recent hedging order."""

    at_ms: int  # the time of the decision
    why: str  # the policy's reason
    chain: int  # the chain ID
    state: str  # `sent`, `filled`, the transaction's status, or the cause of a failure


class HedgingStatus(ApiObject, rename={"assets": "coins", "markets": "places"}):
    """The runner of the hedging policy."""

    warnings: list[str]  # the chains that cannot be read, and why hedging is paused
    assets: list[Json[HedgedAsset]]  # the latest decisions
    markets: list[Json[HedgeMarket]]  # where it can trade
    trades: list[Json[HedgeTrade]]  # the latest orders


class RunnersStatus(ApiObject):
    """The keys of `/status` that describe routing and hedging."""

    routing: Json[RoutingStatus] | None  # null without a routing policy
    hedging: Json[HedgingStatus] | UnsetType | None = UNSET  # on members; null without a policy
