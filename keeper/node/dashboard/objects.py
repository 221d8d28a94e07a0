"""The objects of the dashboard's routes: /overview, /events, /positions and /history."""

from msgspec import UNSET, UnsetType

from keeper.common.json_object import ApiObject, Json
from keeper.node.monitoring.alerts import Urgency

_KEYS = {"caption": "say", "label": "standing", "explanation": "says"}
"""The released keys that many objects share."""


class KeeperSection(ApiObject):
    """The section `node`."""

    name: str  # the keeper's name and mode
    version: str  # its release
    address: str  # the operator's address


class AlertRow(ApiObject):
    """An active alert."""

    state: Urgency  # its severity
    title: str  # its headline
    why: str  # its cause


class VerdictSection(ApiObject):
    """The section `verdict`, and the response of `/verdict`: the keeper's overall status."""

    state: Urgency  # that of the most urgent alert
    title: str  # the headline
    why: str  # the cause
    todo: list[dict[str, str]]  # the remedies, each with a `text` and a `command`
    ready: bool  # the answer of `/readyz` at the last poll, up to 3 s ago
    alerts: list[Json[AlertRow]]  # at most 20, the most urgent first


class PositionsSection(ApiObject, rename=_KEYS):
    """The section `positions`. `/positions` has its rows."""

    title: str  # the heading
    caption: str  # a summary


class EventRow(ApiObject):
    """An event of the keeper's history."""

    id: int  # ascending, and the value of `before`
    at: int  # unix milliseconds
    state: Urgency  # its severity
    text: str  # the event
    why: str  # its cause
    uusd: int | None  # its profit or cost
    account: str | None  # the account that it concerns
    facts: list[dict[str, str]]  # details, each with a `name` and a `value`


class HistorySection(ApiObject, rename=_KEYS):
    """The section `history`, and the response of `/history`."""

    rows: list[Json[EventRow]]  # the newest first
    caption: str | UnsetType = UNSET  # a summary, in the section


class PriceFallRow(ApiObject, rename={"outcome": "then"}):
    """The effect of a price fall on an account."""

    fall_ppm: int  # the fall
    health_ppm: int  # the health factor after it
    state: Urgency  # its severity
    outcome: str  # such as `fine` or `liquidated`
    move: str | UnsetType = UNSET  # the rise in its place, if rising prices are the danger


class LegRow(ApiObject):
    """A balance, debt or position of an account."""

    id: int  # its index
    chain: str  # where it is held
    venue: str  # its venue or kind
    amount: str | None  # its size and unit
    uusd: int | None  # its value, negative for a debt


class PositionRow(ApiObject, rename=_KEYS):
    """A guarded account, or a network's margin account."""

    id: str  # a value for `ids`
    name: str  # the shortened address or ID
    where: str  # its venue or chains
    state: Urgency  # its severity
    label: str  # its state in words
    health_ppm: int | None  # its health factor
    floor_ppm: int  # the health factor below which it is rescued or liquidated
    target_ppm: int | None  # the health factor that a rescue restores
    line: list[int]  # recent health factors in ppm, oldest first
    span: str  # the time that they cover
    falls: list[Json[PriceFallRow]]  # by the size of the fall
    last: str | None  # its newest event
    last_at: int | None  # that event's unix milliseconds
    next: str  # what will happen next
    legs: list[Json[LegRow]]  # its holdings
    proven: bool  # whether `/proof` has it
    address: str | UnsetType = UNSET  # a guarded account's owner
    facts: str | UnsetType = UNSET  # a guarded account's liquidation price and daily limit
    summary: list[dict[str, str]] | UnsetType = UNSET  # its figures, as `name` and `value`


class PositionPage(ApiObject):
    """The response of `/positions`."""

    total: int  # the accounts on all pages, or the number of `ids`
    matches: int  # the accounts that match `find`
    rows: list[Json[PositionRow]]  # the lowest health factor first


class StateRow(ApiObject, rename=_KEYS):
    """The state of a venue, a bridge or a hedged asset."""

    id: str  # unique in its list
    name: str  # for people
    explanation: str  # the details
    state: Urgency | UnsetType = UNSET  # its severity
    label: str | UnsetType = UNSET  # its state in words


class ChainStateRow(ApiObject, rename=_KEYS):
    """The state of a chain."""

    id: str  # the chain ID
    name: str  # its name
    state: Urgency  # its severity
    label: str  # `read`, `behind` or `silent`
    final: int | None  # the newest final block's number
    head: int | None  # the newest known block's number
    age_s: int | None  # the age of that block


class MemberRow(ApiObject, rename=_KEYS):
    """The state of a committee member."""

    id: int  # its seat
    name: str  # its seat and address
    state: Urgency  # its severity
    label: str  # its state in words
    round_trip_ms: int | None  # the time of a ping
    late_ms: int | None  # the delay of its votes after the first vote of the same kind


class PoolRow(ApiObject, rename=_KEYS):
    """A liquidity pool; see `PoolStatus`."""

    id: str  # the chain ID
    name: str  # the chain's name
    utilization_ppm: int | None  # the reserved share of its capacity
    borrowing_rate_ppm: int  # paid by positions, per year
    yield_ppm: int  # earned by lenders, per year
    state: Urgency  # the severity of its cover
    label: str  # the range of its cover, or `not measured`
    cover_ppm: int | None  # its cover


class NetworkSection(ApiObject, rename=_KEYS):
    """The section `network`, which a standalone keeper has too."""

    title: str  # the heading
    caption: str  # a summary
    members: list[Json[MemberRow]]  # the committee
    chains: list[Json[ChainStateRow]]  # the chains
    venues: list[Json[StateRow]]  # the liquidators
    hedged: list[Json[StateRow]] | UnsetType = UNSET  # the hedging policy's assets
    has_live_page: bool | UnsetType = UNSET  # true on a network keeper, which serves `/network`
    pools: list[Json[PoolRow]] | UnsetType = UNSET  # a network's liquidity pools


class EarningsRow(ApiObject):
    """One kind of income or cost."""

    id: str  # the kind, or `sum`
    what: str  # the kind in words
    times: int | None  # how often it occurred
    uusd: int | None  # the total, negative for a cost


class GasFundsRow(ApiObject, rename={"balance": "coins"}):
    """The sending account with the lowest balance on a chain."""

    id: str  # the chain ID
    chain: str  # the chain's and the account's name
    balance: str  # in the native token
    pays: str  # the number of transactions that it pays for


class EarningsSection(ApiObject, rename=_KEYS):
    """The section `money`."""

    caption: str  # a summary
    flow: list[Json[EarningsRow]]  # since the keeper was set up
    funds: list[Json[GasFundsRow]]  # by chain


class ShockRow(ApiObject):
    """The effect of a sudden price fall on a network."""

    id: int  # equal to `fall_ppm`
    fall_ppm: int  # the fall
    liquidated_uusd: int  # the value that would be liquidated
    bad_debt_uusd: int  # the bad debt that would remain
    share: float  # `liquidated_uusd` relative to the largest of the list


class TripRow(ApiObject):
    """A tripped circuit breaker."""

    id: str  # its rule and scope
    name: str  # its cause
    state: Urgency  # its severity
    holds: str  # the actions that it restricts


class RiskSection(ApiObject, rename=_KEYS):
    """The section `risk` of a committee member."""

    caption: str  # a summary
    falls: list[Json[ShockRow]]  # by the size of the fall
    breakers: list[Json[TripRow]]  # the tripped breakers


class PolicyStateRow(ApiObject, rename=_KEYS):
    """A running policy; `PolicyRow` has the details."""

    id: str  # its kind
    name: str  # its name, kind and mode
    state: Urgency  # its severity
    label: str  # `starting`, `running`, `paused` or `failing`
    code: str  # its code hash, and whether it was checked or edited
    bids: int  # the tasks that it tried to win
    won: int  # the tasks that it won
    lost: int  # the tasks that it lost
    uusd: int  # its income less its costs


class LossRow(ApiObject):
    """The tasks that a policy lost for one cause."""

    id: str  # the policy's kind and the cause
    name: str  # the policy's name
    why: str  # the cause in words
    times: int  # the number of tasks


class InventoryRow(ApiObject):
    """An asset that a policy can use on one chain."""

    id: str  # unique in its list
    name: str  # the asset and the chain
    policy: str  # the policy's name
    uusd: int | None  # the available value
    in_flight_uusd: int | None  # the value on its way there


class PoliciesSection(ApiObject, rename=_KEYS):
    """The section `policies`, if one runs. It covers the last 30 days."""

    caption: str  # a summary
    running: list[Json[PolicyStateRow]]  # by kind
    losses: list[Json[LossRow]]  # by policy and cause
    inventory: list[Json[InventoryRow]]  # by policy, chain and asset
    profit: list[tuple[int, int, int]]  # by hour: unix ms, and the predicted and realised µUSD


class ReserveRow(ApiObject):
    """A balance that rescues can use."""

    id: str  # unique in its list
    name: str  # its token and place
    uusd: int  # its value


class GuardGasRow(ApiObject):
    """The guard's gas on one chain."""

    id: str  # the chain ID
    chain: str  # the chain's name
    balance: str  # in the native token
    pays: str  # the number of rescues that it pays for at a crash's fee


class RescueTotalRow(ApiObject):
    """The completed rescues of one kind."""

    id: str  # the kind
    name: str  # the kind in words
    times: int  # their number
    uusd: int  # their amount
    cost_uusd: int  # their cost


class GuardFundsSection(ApiObject, rename=_KEYS):
    """The section `guard`, if an account is guarded."""

    caption: str  # a summary
    address: str  # the account that holds the guard's funds
    reserves: list[Json[ReserveRow]]  # the funds
    gas: list[Json[GuardGasRow]]  # by chain
    bridges: list[Json[StateRow]]  # the routes
    rescues: list[Json[RescueTotalRow]]  # by kind


class PortfolioRow(ApiObject):
    """A guarded account in the portfolio. The optional keys are absent while it cannot be read."""

    id: str  # the account's key
    name: str  # its owner and venue
    positions: str  # its holdings, or `unknown`
    uusd: int | UnsetType = UNSET  # its equity
    price: str | UnsetType | None = UNSET  # its liquidation price
    down: str | UnsetType = UNSET  # the outcome of a price move of −20 %
    up: str | UnsetType = UNSET  # the outcome of a price move of +20 %


class FundingRow(ApiObject):
    """The funding or interest of one leg of a hedged group."""

    id: str  # the group and the leg's index
    name: str  # the leg's account
    position: str  # its size and market
    rate: str | None  # its yearly rate
    accrued: str | None  # what it has paid or earned


class CarryPlot(ApiObject, rename=_KEYS):
    """The net carry of a hedged group."""

    id: str  # the group
    caption: str  # its current value
    line: list[tuple[int, int]]  # samples, as seconds and µUSD a year


class HedgeRow(ApiObject, rename=_KEYS):
    """The state of a hedged group."""

    id: str  # the group
    name: str  # its name
    state: Urgency  # its severity
    label: str  # `matched`, `degraded` or `open delta`
    uusd: int  # its open delta
    kept: str  # the share of its declared size that is left


class PortfolioSection(ApiObject, rename=_KEYS):
    """The section `portfolio`, if an account is guarded."""

    caption: str  # the net delta
    accounts: list[Json[PortfolioRow]]  # the 50 that are nearest to liquidation
    funding: list[Json[FundingRow]]  # by group and leg
    carry: list[Json[CarryPlot]]  # by group
    pairs: list[Json[HedgeRow]]  # by group
