"""The objects of /account, /accounts, /standby and /pools, and the order auctions of /status."""

from msgspec import UNSET, UnsetType

from keeper.common.json_object import ApiObject, Json
from keeper.margin.cover import CoverLevel
from keeper.snapshot.queries.outcomes import Refusal, RequestKind, RequestState, blocked_text


class AccountLeg(ApiObject):
    """A balance, a position or a debt of an account."""

    chain: int  # the chain ID
    venue: bytes  # the contract that holds it
    market: str  # the symbol of the market or asset
    kind: str  # `collateral`, `debt` or `perp`
    size: int  # in the smallest unit
    quote_uusd: int  # what a position has paid in; negative for a long
    funding: int  # the funding index at a position's last settlement, times 10^12


class SealedAccount(ApiObject):
    """An account in the latest sealed snapshot. See also `MarginFigures` and `AccountCover`."""

    account: bytes  # its ID
    index: int  # its place in the state tree
    sequence: int  # the number of changes to its legs
    legs_hash: bytes  # the hash of its legs
    legs: list[Json[AccountLeg]]  # its balances, positions and debts


class MarginFigures(ApiObject):
    """The further keys of a `SealedAccount` whose margin is known."""

    equity_uusd: int  # its equity
    imr_uusd: int  # the gross initial margin requirement
    mmr_uusd: int  # the gross maintenance margin requirement
    requirement_uusd: int  # the maintenance requirement after offsets between venues
    free_collateral_uusd: int  # the equity that a withdrawal could take, ignoring credits
    health_ppm: int  # its health factor
    healthy: bool  # whether it meets its requirement


class AccountPool(ApiObject):
    """A pool at which an account has a position or an unsettled result; see `PoolStatus`."""

    chain: int  # the venue's chain ID
    level: CoverLevel  # the range of the pool's cover
    cover_ppm: int | None  # the pool's cover
    payable_ppm: int  # the share of each gain that it can pay
    gain_uusd: int  # the account's net gain there
    unpayable_uusd: int  # the part of it that the account's equity lacks


class QueuePlace(ApiObject):
    """A position's place in the order of automatic deleveraging."""

    chain: int  # the venue's chain ID
    market: str  # the market's symbol
    place: int  # 1 is closed first; equal gains per dollar share a place
    positions: int  # those on its side, and the other markets' larger sides
    ahead_uusd: int  # the notional of those before it
    on_larger_side: bool  # only the larger side is closed


class AccountCover(ApiObject):
    """The further keys of a `SealedAccount` on a network with pools."""

    time: int  # the snapshot's time, in Unix seconds
    pools: list[Json[AccountPool]]  # by chain
    deleveraging: list[Json[QueuePlace]]  # one for each position
    warnings: list[str]  # of low cover, unpayable gains and closes under way
    parameters: str | UnsetType = UNSET  # those in force, in hex, once governance has changed them


class CutChain(ApiObject):
    """The final block of one chain at which the snapshot has read an account."""

    chain: int  # the chain ID
    number: int  # the block's number
    hash: str  # its hash
    time: int  # its time, in Unix seconds
    realised_uusd: int  # the sum of the account's results at the chain's venue up to that block
    payable_ppm: int  # the share of each gain that the venue's pool can pay
    credit_uusd: int = 0  # the account's largest limit there that is in force or in flight
    omitted_uusd: int = 0  # the unsettled result there if `legs` is empty, as for a dust account


class CutBalance(ApiObject):
    """A vault's balance at the cut, before any withdrawal in flight."""

    chain: int  # the chain ID
    vault: str  # the vault's address
    token: str  # the token's symbol
    amount: int  # in the smallest unit
    unreliable: int  # the part that secures no new credit, as on a chain that lags


class AccountLoan(ApiObject):
    """An account's part of a liquidity pool."""

    chain: int  # the venue's chain ID
    yours_uusd: int  # the value of its shares
    leaving_uusd: int  # the part of it that waits to be withdrawn
    joining_uusd: int  # its deposits that have no shares yet


class AccountRequest(ApiObject):
    """An open request for credit or a withdrawal, or one of the last five requests to a pool."""

    kind: RequestKind  # the owner's request
    chain: int  # the chain ID
    number: int  # its nonce, or its place in the contract House
    amount: int  # millionths of a dollar, or of the shares that leave, or the token's smallest unit
    state: RequestState  # `accepted` is being carried out; `unknown` has an outcome not remembered
    reason: Refusal | None = None  # why it waits or was refused; only the client sets `unknown`
    servable: int | None = None  # what keepers would serve instead, unless this one is busy
    time: int = 0  # of a request to a pool, in Unix seconds
    token: str = ""  # the symbol of a withdrawal's token
    vault: str = ""  # the address of a withdrawal's vault
    blocked_until: int = 0  # Unix seconds until which the account's withdrawals are blocked
    awaits_wind_down: bool = False  # whether `stale_price` means a stopped feed of the pool's venue

    @property
    def cause(self) -> str:
        """Why it waits or was refused, as a clause; empty if that is not known."""
        if self.blocked_until:
            return blocked_text(self.blocked_until)
        if self.awaits_wind_down:
            return (
                "a price feed of the venue has stopped; it resumes, or keepers close its positions"
                " after three days"
            )
        return self.reason.text if self.reason else ""


class CoinPayment(ApiObject):
    """A payment on a Bitcoin-family chain that is not final."""

    chain: int  # the chain ID
    transaction: str  # the ID of its newest transaction
    amount: int  # in the smallest unit
    fee_rate: int  # in that unit per 1,000 virtual bytes
    raise_at: int | None  # the final block at which keepers next try to raise the rate


class AwardCharge(ApiObject):
    """An open award at an outvoted feed, for whose execution the account will owe a charge."""

    chain: int  # the venue's chain ID
    market: str  # the market's symbol
    position: int  # the signed size from which the award closes
    size: int  # the size that it closes
    charge_uusd: int  # the expected charge for all of that size
    is_counted: bool  # whether liquidations count it before it is final


class LockedLeg(ApiObject):
    """A flow's leg that is locked at the cut, and would change a position of the account."""

    chain: int  # the chain ID
    flow: str  # the flow's ID
    index: int  # the leg's place in the flow
    event: str  # the data of its `Prepared` event, by which the escrow can confirm it


class FundingIndex(ApiObject):
    """A market's funding index at the cut. A venue whose feed is stale does not return it."""

    chain: int  # the chain ID
    market: str  # the market's symbol
    index: int  # in the unit of a leg's `funding`


class AccountBasis(ApiObject):
    """The further keys of a `SealedAccount` with `full=1`, which a trader's client builds on."""

    network: str  # the network's ID
    time: int  # the snapshot's time, in Unix seconds
    cut: list[Json[CutChain]]  # by chain
    balances: list[Json[CutBalance]]  # those that are not 0
    free_uusd: int | None  # the free collateral after credits and payments; null without a price
    lendable_uusd: int  # the largest loan that keepers would accept
    loans: list[Json[AccountLoan]]  # its shares of pools
    requests: list[Json[AccountRequest]]  # those at the cut, and reported requests for credit
    coin_payments: list[Json[CoinPayment]]  # by chain
    charges: list[Json[AwardCharge]]  # oldest first
    flow_legs: list[Json[LockedLeg]]  # at most 16
    funding: list[Json[FundingIndex]]  # one for each position


class AccountDuties(ApiObject):
    """The further key of a `SealedAccount` with `full=1` that describes the answering keeper."""

    watches_triggers: list[int]  # the chains on which it is a member that fires triggers now


class OwnedAccount(ApiObject):
    """The further key of a `SealedAccount` in `/accounts`."""

    number: int  # its number among the owner's accounts


class LegPrice(ApiObject):
    """The further keys of an `AccountLeg` in `/accounts`."""

    underlying: str  # the symbol of the underlying asset
    decimals: int  # the decimals of `size`
    price_e8: int | None  # the agreed price


class OrderAuctionRow(ApiObject):
    """The auction of one cross-chain order."""

    order: str  # the order's ID
    state: str  # `open`, `awarded`, `paying the rebate`, or the outcome
    since_view: int  # the view in which the auction opened
    award_view: int | None = None  # the view of the award
    winner: str | None = None  # the best bidder's address
    keeper: str | None = None  # the bidder whose turn it is, or who filled the order
    rank: int | None = None  # that bidder's place, from 0
    rebate_uusd: int = 0  # the trader's rebate
    ranks: list[str] | UnsetType = UNSET  # while awarded: the bidders, the best first
    lock: int | UnsetType = UNSET  # while awarded: the bond that this bidder can lose
    until: int | UnsetType = UNSET  # while awarded: the end of this bidder's turn
    spread_uusd: int | UnsetType = UNSET  # while open: the highest possible rebate


class SealedDuty(ApiObject):
    """A keeper's duty for a standby order."""

    order: str  # the order's ID
    keeper: str  # the keeper's address
    start: int  # when the duty begins, in Unix seconds
    end: int  # when it ends
    premium: int  # the owner's price for the period after the rebate, in the lock's asset
    penalty_uusd: int  # the keeper's loss for a miss
    bond_wei: int  # the bond that is locked for it
    payee: str | UnsetType = UNSET  # the account that the keeper named for its inventory


class DutyLiability(ApiObject):
    """An order for which an account has a current or coming duty."""

    order: str  # the order's ID
    payee: str  # the account
    chain: int  # the loan's chain
    token: str  # the token of a rescue; empty if this keeper has not read the order's lock
    budget: int  # in that token, including the part that is spent


class KeeperCapacity(ApiObject):
    """The largest further duty that a keeper's bond allows."""

    keeper: str  # the keeper's address
    lock_uusd: int  # the value of the order's lock
    penalty_uusd: int  # the duty's penalty


class DutyResultRow(ApiObject):
    """A duty that has ended."""

    order: str  # the order's ID
    keeper: str  # the keeper's address
    end: int  # the end of its period, in Unix seconds
    outcome: str  # `served`, `missed`, or `void` without a premium or a penalty
    premium: int  # the keeper's earnings, in the lock's asset
    compensation_uusd: int  # the owner's part of the penalty


class SealedStandby(ApiObject):
    """The duties of some standby orders in the latest sealed snapshot."""

    network: str  # the network's ID
    time: int  # the snapshot's time, in Unix seconds
    capacity_uusd: int  # the value of further locks that the keepers' bonds cover
    wei_per_uusd: int  # the rate at which the rules value bonds
    duties: list[Json[SealedDuty]]  # the current and coming duties, earliest first
    results: list[Json[DutyResultRow]]  # those among the network's last 64 that have ended
    liabilities: list[Json[DutyLiability]] | UnsetType = UNSET  # all orders of the duties' payees
    keepers: list[Json[KeeperCapacity]] | UnsetType = UNSET  # the 64 with the most free bond


class PoolStatus(ApiObject):
    """A venue's liquidity pool. With contracts that lack pools, its figures are 0 or null."""

    chain: int  # the venue's chain ID
    capacity_uusd: int | None  # the capital that positions may reserve
    utilization_ppm: int | None  # the reserved share of it
    borrowing_rate_ppm: int  # the share of its notional that a position pays in a year
    yield_ppm: int  # a year's borrowing fees at that rate, as a share of the pool's value
    kink_ppm: int  # the utilization above which the rate rises steeply
    kink_rate_ppm: int  # the rate there
    max_rate_ppm: int  # the rate at full utilization
    level: CoverLevel | None = None  # the range of its cover
    value_uusd: int | None = None  # after all gains and uninsured bad debts
    cover_ppm: int | None = None  # that value over its requirement; null without net positions
    payable_ppm: int | None = None  # the share of each gain that it can pay
    target_rate_ppm: int | None = None  # the rate towards which it is rising, if it is
    volatile_uusd: dict[str, int] | None = None  # its tokens other than dollars, by symbol
    yours_uusd: int | UnsetType = UNSET  # with `?id=`, that account's part of the value
    leaving_uusd: int | UnsetType = UNSET  # the part of it that waits to be withdrawn
    joining_uusd: int | UnsetType = UNSET  # its deposits that have no shares yet


class QuotedMarket(ApiObject):
    """What the committee would quote in one market of a venue."""

    chain: int  # that of the venue
    market: str  # its name, such as `ETH-USD`
    has_exchanges: bool  # enough members have exchange prices; otherwise orders wait for the feed
    bid_e8: int | None  # the price for a seller before its impact; null if exchanges give none
    ask_e8: int | None  # the same for a buyer
    bought_uusd: int  # what buyers have traded in the last minute, which adds to their impact
    sold_uusd: int  # the same for sellers
    depth_uusd: int  # the traded value at which the impact would be 100 %


class AccountQuote(ApiObject):
    """The price of an account's order, with the arguments of `Perps.fill_quoted`."""

    account: str  # the account's ID
    number: int  # the order's number
    terms: str  # its terms, as the venue logged them in `Due`
    price_e8: int  # the quoted price
    expiry: int  # the last second in which the venue takes it
    epoch: int  # that of the view
    view: int  # the view that contains the quote
    proof: list[str]  # the Merkle proof under that view's root
    votes: str  # the call data of `Snapshots.ensure_votes`, which stores that root once


class NetworkQuotes(ApiObject):
    """The quotes of the newest final view."""

    network: str  # the network's ID
    time: int  # the view's time, in Unix seconds
    markets: list[Json[QuotedMarket]]  # none at venues before contract version 7
    quote: Json[AccountQuote] | None  # the account's newest, if it has votes


class SealedPools(ApiObject):
    """The liquidity pools in the latest sealed snapshot."""

    network: str  # the network's ID
    time: int  # the snapshot's time, in Unix seconds
    pools: list[Json[PoolStatus]]  # one for each venue
