"""The objects of the live page: /network/state, /network/events and /network/search."""

from enum import StrEnum

from keeper.common.json_object import ApiObject, Json
from keeper.node.dashboard.objects import LegRow
from p2p.scoring import PeerStanding


class PeerPresence(StrEnum):
    """The evidence that a node has of a keeper."""

    SELF = "self"
    LINKED = "linked"
    NOT_VOTING = "not voting"
    INDIRECT = "indirect"
    SILENT = "silent"
    UNKNOWN = "unknown"


class ViewOutcome(StrEnum):
    """How a view ended, as far as a node knows."""

    FINAL = "final"
    SKIPPED = "skipped"
    UNSEEN = "unseen"


class AuctionSubject(StrEnum):
    """What an auction awards."""

    LIQUIDATION = "liquidation"
    ORDER = "order"
    DUTY = "duty"


class AuctionStage(StrEnum):
    """The progress of an auction. It ends at `paid` or at one of the later values."""

    OPEN = "open"
    AWARDED = "awarded"
    EXECUTED = "executed"
    PAID = "paid"
    SETTLED = "settled"
    ON_DUTY = "on duty"
    VOIDED = "voided"
    MISSED = "missed"
    UNKNOWN = "unknown"


class LivePeer(ApiObject):
    """A keeper or a follower, as this node sees it."""

    peer: str  # its peer ID
    address: bytes | None  # null without a bond
    seat: int | None  # its number in the committee; null without a seat
    presence: PeerPresence  # `indirect` votes without a link; `unknown` needs no link to this node
    late: bool  # it is a member without a vote or a report in the newest final views
    standing: PeerStanding  # how this node treats its messages
    round_trip_ms: int | None  # null without a link, and until it is measured
    messages: dict[str, int]  # the messages from it since this node started, by topic


class LiveNode(ApiObject):
    """The live page's section `node`."""

    now_ms: int  # this node's time
    address: bytes  # this keeper's address
    epoch: int | None  # null until this node follows an epoch
    quorum: int | None  # the votes that finalize a view
    tick_ms: int  # the length of the network's time step
    final_ms: int | None  # when the newest view became final here
    peers: list[Json[LivePeer]]  # the members by seat, then the others; includes this node


class LiveView(ApiObject):
    """A row of the section `views`. An event has only the rows that are new or have changed."""

    view: int  # its number
    outcome: ViewOutcome  # `skipped` has no final block; `unseen` is missing on this node
    leader: bytes | None  # null if this node does not know the committee
    votes: list[bytes]  # the signers of its certificates, which hold only the first quorum of votes
    reports: list[bytes]  # the members whose report of the chains is in its block
    decisions: int  # the number of its decisions
    final_after_ms: int | None  # from the start of its time step to its finality here
    sealed_after_ms: int | None  # the same for its seal; null until this node has it


class LiveBid(ApiObject):
    """A revealed bid."""

    keeper: bytes  # the bidder's address
    uusd: int  # its price, or the rebate that it offers
    counted: bool  # false if the rules set it aside


class LiveAuction(ApiObject):
    """A row of the section `auctions`: the open ones, and then the newest awards."""

    id: str  # the same from its opening to its end
    kind: AuctionSubject  # what it awards
    stage: AuctionStage  # `settled` needed no payment; `unknown` ended unseen by this node
    market: str  # a liquidation's market; otherwise empty
    value_uusd: int  # the value of the position, the order or the locked funds
    most_uusd: int  # the bonus, spread or premium for which keepers bid; 0 if unknown
    opened_view: int | None  # the view that first listed it; null if this node missed it
    commits: list[bytes]  # the keepers that committed to its rounds; a commitment hides its bids
    bids: list[Json[LiveBid]]  # empty until the award, the highest first
    award_view: int | None  # null until the award
    winner: bytes | None  # null until the award
    price_uusd: int | None  # what the winner pays
    chain: str  # the name of the chain on which it is executed; empty if that is unknown
    executed_view: int | None  # the view that showed its execution
    executor: bytes | None  # null until then, or if no ranked keeper is known to have executed it
    payment_chain: str  # the name of the chain that pays the loss or the filler; empty if unknown
    paid_view: int | None  # the view that showed that payment
    award: bytes | None = None  # the ID for `/network/search`; null until the award
    account: bytes | None = None  # a liquidation's account
    closed_nothing: bool = False  # it was executed after the position had been closed


class LiveLock(ApiObject):
    """A part of a bond that liquidation awards lock until their executions are final."""

    uusd: int  # its value
    until_ms: int  # its expected end


class LiveBond(ApiObject):
    """A bond at the value that the auctions give it."""

    total_uusd: int  # the whole bond
    free_uusd: int  # what is left after all locks and unpaid penalties
    locks: list[Json[LiveLock]]  # the earliest end first


class LiveScore(ApiObject):
    """One keeper's results in the views that this node has seen."""

    keeper: bytes  # its address
    policy: str  # the names of its bidding policies; empty if this node does not know them
    wins: int  # the auctions that it won
    earned_uusd: int  # bonuses and spreads less prices and rebates, plus rewards; before gas
    slashed_wei: int  # the penalties that were taken from its bond
    slashed_uusd: int  # their value when they were taken
    net_uusd: int  # `earned_uusd` less the penalties and the gas of its liquidations
    curve_uusd: list[int]  # `net_uusd` at each of `curve_ms`, for the leaders and this keeper
    bond_wei: int  # its bond
    bond: Json[LiveBond] | None  # null if it does not compete
    direct_fills: int  # its paid deliveries without an award, such as early fills
    lost_races: int | None  # early orders that a rival delivered first; null for other keepers
    unranked_uusd: int | None  # income in the own ledger that is not final; null for other keepers


class LiveRanking(ApiObject):
    """The live page's section `ranking`."""

    since_view: int | None  # the first view that this node counted
    bond_token: str  # the symbol of the hub's native token
    keepers: list[Json[LiveScore]]  # by `net_uusd`, then by wins
    curve_ms: list[int]  # the times of the curves' points
    missed_views: int = 0  # the later views that it did not count, as while it was stopped


class ExploredAccount(ApiObject):
    """An account in the newest final view. An empty or unpriced one has no figures."""

    id: bytes  # its ID
    equity_uusd: int | None  # its equity
    imr_uusd: int | None  # its initial margin requirement
    mmr_uusd: int | None  # its maintenance margin requirement
    health_ppm: int | None  # its health factor; null without a requirement
    legs: list[Json[LegRow]]  # its holdings


class ExploredBid(ApiObject):
    """A revealed bid."""

    keeper: bytes  # the bidder's address
    uusd: int  # its price, or the rebate that it offers
    why: str  # why it won or lost


class ExploredPayment(ApiObject):
    """A payment from a liquidated account's collateral. It settles all its losses until then."""

    chain: str  # the name of the collateral's chain
    uusd: int  # the value of the tokens
    transaction: bytes | None  # null if this node has not read it


class ExploredLiquidation(ApiObject):
    """The effect of an executed liquidation."""

    at_ms: int  # the time of its block, or of its award if this node has not read that header
    transaction: bytes | None  # null if this node has not read it
    size: str  # the closed size in whole units, such as `1,250.5`; `0` if nothing was left
    price_e8: int | None  # the closing price; null before contract version 7
    bonus_uusd: int  # the account's fee, of which the winner pays the auction's price
    payments: list[Json[ExploredPayment]]  # those that have followed it
    bad_debt_uusd: int  # the loss beyond the collateral, once no position was left


class ExploredAuction(ApiObject):
    """An awarded auction."""

    id: bytes  # its award's ID
    kind: AuctionSubject  # what it awards
    stage: AuctionStage  # as in `LiveAuction`
    at_ms: int  # the time of its award
    view: int  # the view of its award
    chain: str  # the name of the chain on which it is executed
    account: bytes | None  # a liquidation's account
    market: str  # a liquidation's market; otherwise empty
    value_uusd: int  # the value of the position, the order or the locked funds
    most_uusd: int  # the bonus, spread or premium for which keepers bid; 0 if unknown
    winner: bytes  # the keeper that won
    price_uusd: int  # what the winner pays
    executor: bytes | None  # the keeper that has executed it
    bids: list[Json[ExploredBid]]  # the highest first
    lacks: str  # why the bids may be incomplete; mostly empty
    liquidation: Json[ExploredLiquidation] | None  # null until a liquidation is executed


class SearchResult(ApiObject):
    """What a keeper knows of a wallet, a keeper, an account, an auction or a transaction."""

    id: bytes  # `q`, which is completed if it has only the first eight digits or more
    since_ms: int | None  # the time from which this node has the auctions; null before any view
    missed_views: int  # the views that it has missed, whose auctions can be absent
    accounts: list[Json[ExploredAccount]]  # of a wallet, the first 32 are searched
    auctions: list[Json[ExploredAuction]]  # at most 20 liquidations and bids, the newest first
    older: int | None  # the value of `before` for the next ones; null if there are none
