"""The typed, versioned interface between a keeper and a policy. Policy authors import only this.

    sealed snapshot ──▶ MarketView ──▶ Policy.decide(view, state) ──▶ decisions, next state

A policy is a pure function of agreed data, so any peer can replay it and a backtest runs the same
code that trades. All values are integers or bytes: money in µUSD, prices in 10**-8 USD, sizes in
10**-decimals of their asset, rates in ppm. Amounts that may exceed 64 bits are `Wide`. A market or
asset is its symbol, padded with zeros to 32 bytes. A venue or bridge is a 20-byte address.

A short policy derives from `LiquidationPolicy`, `FillingPolicy` or `RoutingPolicy` (base.py), which
compute sizes, costs and steps. Any other implements the protocol `Policy`.

The keeper (the host) runs a policy in a child process without keys, sockets or files. They exchange
msgpack messages (frames), whose layout has the version `API`. Appending a field with a default does
not change the version, because older frames and recordings still decode.
"""

from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, Protocol, SupportsIndex

import msgspec

if TYPE_CHECKING:  # the child needs no plans, and dataclasses would add 15 ms to its start
    from keeper.common.plan import Plan
    from keeper.common.units import symbol as symbol
    from policies.base import FillingPolicy as FillingPolicy
    from policies.base import LiquidationPolicy as LiquidationPolicy
    from policies.base import RoutingPolicy as RoutingPolicy
    from policies.base import setting as setting
    from policies.filling import OrderQuote as OrderQuote
    from policies.filling import bid_on_orders as bid_on_orders
    from policies.liquidation import TaskQuote as TaskQuote
    from policies.liquidation import bid_on_tasks as bid_on_tasks
else:

    def __getattr__(name):
        """Import the helpers for authors on first use, because they are built on this module."""
        if name == "__all__":
            return [*(public for public in globals() if not public.startswith("_")), *_HELPERS]
        if name not in _HELPERS:
            raise AttributeError(f"module 'policies.api' has no attribute {name!r}")
        from policies import base

        return getattr(base, name)


_HELPERS = (
    "FillingPolicy", "LiquidationPolicy", "OrderQuote", "RoutingPolicy", "TaskQuote",
    "bid_on_orders", "bid_on_tasks", "setting", "symbol",
)  # fmt: skip
API = "1"
USD = 1_000_000
"""One dollar in µUSD."""
PPM = 1_000_000
"""100 % in parts per million."""
MAX_ACCOUNTS = 20_000
"""Accounts in one view. Each takes 1 µs to encode, so more would block the event loop for 20 ms."""
MAX_STATE_BYTES = 1 << 20
"""Size limit of a policy's state, which crosses the pipe twice for each view."""
MAX_DECISIONS = 25_000
MAX_DECISION_BYTES = 16 << 10
"""Size limit of one decision: 16 steps of a kilobyte. Decoding it takes at most 7 ms."""
MAX_STEPS = 16
MAX_ALL_STEPS = 4_096
"""Steps in all decisions on one view. More would block the event loop during garbage collection."""
MAX_NAMES = 12
"""Limit of the named numbers, and of the named byte strings, in one step."""
MAX_HISTORY = 1_440
"""Past prices per market in one view: a day of minutes."""
MAX_AUCTIONS = 64
"""Past auctions in one view: more than one view can award."""
MAX_RIVAL_BONDS = 64
"""Rivals' bonds in one view. Anyone can post a bond, but only the largest enter an auction."""
LEG_BYTES = 109


class Wide(int):
    """An integer that may need up to 128 bits: 16 bytes, big endian, signed, on the wire."""

    __slots__ = ()


class Kind(StrEnum):
    """The kinds of policy."""

    LIQUIDATION = "liquidation"
    ROUTING = "routing"
    DELEVERAGE = "deleverage"
    HEDGING = "hedging"
    FILLING = "filling"
    OBSERVER = "observer"
    PROTECTION = "protection"


class Leg(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One holding of one account; `kind` is 0 collateral, 1 debt, 2 perp (size is signed).

    Only a perp has a `quote`, the µUSD exchanged for its size (negative for a long), and `funding`,
    the market's funding index at its last settlement.
    """

    chain: int
    venue: bytes
    market: bytes
    kind: int
    size: int
    quote: int
    funding: int


COLLATERAL, DEBT, PERP = 0, 1, 2


class Account(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One account near liquidation, in µUSD as the sealed snapshot computed it.

    `imr` and `mmr` are the initial and maintenance margin requirements, summed over venues.
    `requirement` is the maintenance requirement after positions offset each other across venues.
    `legs` is packed, because these totals suffice for most accounts. `legs_of` unpacks it.
    """

    account: bytes
    equity: int
    imr: int
    mmr: int
    requirement: int
    health_ppm: int
    legs: bytes = b""


class Price(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The agreed price of a market or asset, and the age of its oldest accepted source.

    `price` is in 10**-8 USD per whole token or contract. `decimals` belongs to the asset's sizes,
    so a size is worth `size * price // 10 ** (decimals + 2)` µUSD.
    """

    market: bytes
    price: int
    decimals: int
    age_ms: int
    confidence_ppm: int = 0
    """The spread between the price's reports; 0: unknown."""
    coin: bytes = b""
    """The underlying asset, if several markets and tokens track the same one; empty: itself."""


class Depth(msgspec.Struct, frozen=True, array_like=True):
    """The price impact of a sale: points of (size in 10**-decimals, impact in ppm), both rising."""

    chain: int
    venue: bytes
    market: bytes
    points: tuple[tuple[Wide, int], ...]
    bought: bytes = b""
    """The asset a sale is paid in; empty: whichever the task repays."""
    shared: bool = False
    """Whether all sales of one view draw on this curve together, as they do on a real venue."""


class Gas(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The gas price of a chain. `coin_price` is the price of its native token in 10**-8 USD."""

    chain: int
    price_wei: int
    coin_price: int


class Holding(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """This keeper's own funds of one asset on one chain.

    `in_flight` is arriving over a bridge. `reserved` is the part of `available` that is committed.
    """

    chain: int
    asset: bytes
    available: Wide
    in_flight: Wide = Wide(0)
    reserved: Wide = Wide(0)
    own: Wide | None = None
    """Net inflow from this keeper's own transfers since the last view; None: unknown."""


class BridgeQuote(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One direction (lane) of a bridge: its fee, latency quantiles and remaining capacity.

    `security` is its trust model: 0 canonical, 1 optimistic, 2 bonded, 3 multisig.

    `fee_ppm` and `fee_fixed` are deducted from the amount sent. `coin_cost` is the gas and the
    bridge's fee in the native token, converted to the asset's unit.
    """

    bridge: bytes
    origin: int
    destination: int
    asset: bytes
    fee_ppm: int
    fee_fixed: int
    p50_ms: int
    p95_ms: int
    security: int
    capacity: Wide
    coin_cost: int = 0


class Breaker(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A tripped circuit breaker. An action without an entry is allowed.

    `action` is 0 open, 1 increase, 2 withdraw, 3 reduce, 4 liquidate, 5 sign. `level` is 0 allowed,
    1 slowed, 2 stopped. `scope` is a 32-byte id, such as a market, an account or `chain:ID`, and is
    all zero for a global breaker. An `until_ms` of 0 means no known end.
    """

    scope: bytes
    action: int
    level: int
    until_ms: int = 0


class Term(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A venue's liquidation terms for one collateral asset or perpetual market.

    `threshold_ppm` is the collateral's liquidation threshold, or the maintenance margin rate of a
    perpetual. It keeps its default in a perpetual task whose size all keepers agreed on.
    """

    asset: bytes
    bonus_ppm: int
    threshold_ppm: int = 1_000_000
    fee_ppm: int = 0
    """The venue's share of the bonus. The liquidator receives the rest."""
    min_left: Wide = Wide(0)
    """Dust limit in the collateral's unit: leave at least this much, or seize all of it."""
    room: Wide | None = None
    """The most collateral that the venue can pay out now; None: no limit."""
    cover: Wide | None = None
    """The most that one call may repay against it, in the task's unit; None: the task's limit."""


class Task(msgspec.Struct, frozen=True, array_like=True):
    """An open liquidation task. Every keeper derives the same tasks from the sealed snapshot.

    `max_size` is the most that one execution may close, in the market's unit. `min_left` is the
    dust limit: leave at least that much, or close the whole position. `reserve` is the minimum bid,
    and `lock` is the part of the bond that a winner forfeits by not executing. Both are µUSD.
    """

    task: bytes
    account: bytes
    chain: int
    venue: bytes
    market: bytes
    max_size: Wide
    terms: tuple[Term, ...]
    reserve: int
    lock: int = 0
    gas_units: int = 400_000
    min_left: Wide = Wide(0)
    deadline_ms: int = 0
    close_ppm: int = 1_000_000
    """Close factor: the largest share the venue lets one call close."""
    loan: Wide = Wide(0)
    """The available flash loan; 0: only own funds can repay."""
    loan_ppm: int = 0
    """The flash loan's fee."""


class Order(msgspec.Struct, frozen=True, array_like=True):
    """An open cross-chain order in the sealed view. The keeper that fills it is paid.

    The user pays the input asset (`given`) on the origin chain, and receives the output asset
    (`asked`) on the destination chain.
    """

    order: bytes
    origin: int
    destination: int
    settler: bytes
    """The 20-byte address of the ERC-7683 settler contract on the destination chain."""
    given: bytes
    given_amount: Wide
    asked: bytes
    asked_amount: Wide
    deadline_ms: int
    """The last moment to deliver, by the destination's clock."""
    needed_ms: int = 0
    """For a top-up of an account near liquidation: until when it is surely safe. Otherwise 0."""
    turn_ms: int = 0
    """Keepers take turns to fill, and this one's starts then. An earlier fill would race others."""
    auctioned: bool = False
    """Whether an `Act` is a bid, whose `price` is the rebate for the user. If not, it fills now."""
    max_rebate: int = 0
    """The highest useful bid in µUSD: input less output value, or what this keeper can pay."""
    gas_units: int = 0
    """The keeper's estimate of the gas of a delivery on the destination; 0: unknown."""


class Duty(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The duty to rescue the loan of one standby order for a period, from this keeper's funds.

    The loan is on `chain`, and its debt is in `asset`. Below the health factor `below_ppm`, anyone
    may request the repayment that restores `target_ppm`. The keeper on duty loses `penalty` unless
    the request is filled within `window_ms`. The owner's lock on `funding_chain` repays each fill,
    with a fee of `fee_ppm`. `budget`, `debt` and `minimum` are in `asset`.
    """

    order: bytes
    chain: int
    asset: bytes
    funding_chain: int
    budget: Wide
    """The most that all further rescues may take."""
    debt: Wide
    health_ppm: int
    """The loan's health factor; 0: the keeper could not read the loan, and `debt` is unknown."""
    below_ppm: int
    target_ppm: int
    minimum: Wide
    """The smallest request."""
    fee_ppm: int
    premium: int
    """µUSD for the period: the owner's highest premium in an auction, otherwise the awarded one."""
    penalty: int
    """µUSD of the bond that an award locks."""
    start_ms: int
    end_ms: int
    """The end of the period in auction, otherwise of this keeper's duty."""
    auctioned: bool = False
    """Whether an `Act` is a bid, whose `price` is the rebate on `premium`."""
    held: bool = False
    """Whether this keeper is on duty now or later, or has a bid that may still win."""
    window_ms: int = 30_000
    vault: bytes = b""
    """The ERC-4626 vault in whose shares the lock pays; empty: it pays in `asset`."""
    collateral: bytes = b""
    """The loan's largest collateral; empty: unknown."""
    gas_units: int = 0
    """The keeper's estimate of the gas of a request and its fill; 0: unknown."""
    whole_debt: Wide = Wide(0)
    """The value of the loan's debts in all assets, in `asset`; 0: the same as `debt`."""


class Venue(msgspec.Struct, frozen=True, array_like=True):
    """One market of a venue where this keeper may trade for an account."""

    account: bytes
    chain: int
    venue: bytes
    market: bytes
    room: int
    """The notional in µUSD that the account's credit at the venue still allows it to open."""
    until_ms: int
    """When that credit ends."""
    fee_ppm: int
    fee_fixed: int
    """Fee per order in µUSD, excluding gas."""
    funding_ppm: int
    """Daily funding rate that longs pay to shorts. If it is negative, shorts pay."""
    latency_ms: int
    """The typical time from a decision to the trade."""
    waiting: Wide = Wide(0)
    """The net size of pending orders."""
    borrowing_ppm: int = 0
    """Daily rate that longs and shorts pay to the venue's liquidity pool."""


class PastPrices(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The first price of a market in each step of the clock, oldest first, and when it was seen."""

    market: bytes
    at_ms: tuple[int, ...]
    prices: tuple[int, ...]


class PastAuction(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An awarded auction of a task or an order, with its revealed bids. Money is in µUSD."""

    task: bytes
    view: int
    """The view of the award."""
    max_bid: int
    """The awarded bonus of a liquidation, or the fee of an order."""
    price: int
    """What the winner pays."""
    won: bool
    """Whether this keeper won."""
    own_bid: int | None = None
    rival_bids: tuple[tuple[bytes, int], ...] = ()
    """(address, bid) of the other keepers whose bids counted, highest first."""


class BondLock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The µUSD of a bond that one liquidation award locks until its execution is final."""

    amount: int
    until_ms: int
    """The expected end on the view's clock. It is in the past if finality is late."""


class Bond(msgspec.Struct, frozen=True, array_like=True):
    """A keeper's bond in µUSD. The auction lowers the keeper's bids to what `free` covers."""

    keeper: bytes
    """The keeper's address, as in `PastAuction.rival_bids`."""
    total: int
    free: int
    """`total` less `locks`, the locks of orders and duties, and unpaid penalties."""
    locks: tuple[BondLock, ...] = ()
    """The earliest end first. A node joins neighbouring locks if there are more than 64."""


class MarketView(msgspec.Struct, frozen=True, array_like=True):
    """Everything that a policy may know: the sealed snapshot and this keeper's own funds."""

    view: int
    """The number of the consensus view, or of the block on a third-party venue."""
    now_ms: int
    """The only clock."""
    seed: int
    """The only source of randomness."""
    accounts: tuple[Account, ...] = ()
    prices: tuple[Price, ...] = ()
    depth: tuple[Depth, ...] = ()
    gas: tuple[Gas, ...] = ()
    inventory: tuple[Holding, ...] = ()
    tasks: tuple[Task, ...] = ()
    breakers: tuple[Breaker, ...] = ()
    heads: tuple[tuple[int, int], ...] = ()
    """(chain, height) of the agreed cut."""
    bridges: tuple[BridgeQuote, ...] = ()
    bond_free: int = 0
    """µUSD of this keeper's bond that no award has locked."""
    orders: tuple[Order, ...] = ()
    venues: tuple[Venue, ...] = ()
    history: tuple[PastPrices, ...] = ()
    """Past prices, if the manifest asks for them."""
    duties: tuple[Duty, ...] = ()
    """One entry for each standby order whose duty is in auction or held by this keeper."""
    auctions: tuple[PastAuction, ...] = ()
    """The latest auctions of this kind of policy since the keeper's start, oldest first."""
    early_orders: tuple[Order, ...] = ()
    """Orders that expire before they are final. If a reorg removes one, its filler is not paid."""
    bond: Bond | None = None
    """This keeper's bond; None if unknown or unlimited, and in a node's view without tasks."""
    rival_bonds: tuple[Bond, ...] = ()
    """The bonds of the other keepers that may bid, the largest free bond first."""
    lock_ms: int = 0
    """How long a win is expected to lock its price: the time to finality; 0: unknown."""


StepName = Literal[
    "liquidate",
    "reduce",
    "open",
    "repay",
    "deposit",
    "withdraw",
    "swap",
    "bridge",
    "transfer",
    "fill",
]
"""The values of keeper.common.plan.StepKind."""


class PlanStep(msgspec.Struct, frozen=True, array_like=True):
    """One action on one chain, which the keeper turns into a transaction.

    `numbers` and `blobs` are its named integer and bytes arguments. It runs when all steps whose
    ids are in `needs` are final. `rollback` is the id of the step that undoes it, or empty.
    """

    id: str
    chain: int
    kind: StepName
    venue: bytes
    numbers: Annotated[tuple[tuple[str, Wide], ...], msgspec.Meta(max_length=MAX_NAMES)] = ()
    blobs: Annotated[tuple[tuple[str, bytes], ...], msgspec.Meta(max_length=MAX_NAMES)] = ()
    needs: tuple[str, ...] = ()
    rollback: str = ""


class Act(msgspec.Struct, frozen=True, tag="act"):
    """Bid `price` µUSD for the task, and run the steps if the bid wins.

    `size` is the amount to liquidate, trade or move. `why` is the reason that operators see. Only
    a routing policy's `ttl_ms` has an effect: the keeper refuses a bridge that is slower.
    """

    task: bytes
    price: int
    size: Wide
    ttl_ms: int
    why: str
    profit: int = 0
    """Expected profit in µUSD after every cost except `price`."""
    steps: Annotated[tuple[PlanStep, ...], msgspec.Meta(max_length=MAX_STEPS)] = ()


class Skip(msgspec.Struct, frozen=True, tag="skip"):
    """Decline the task, with a reason."""

    task: bytes
    why: str


class Defer(msgspec.Struct, frozen=True, tag="defer"):
    """Decline the task for now. It may be worthwhile from `until_ms` on the view's clock."""

    task: bytes
    until_ms: int
    why: str


Decision = Act | Skip | Defer


class Manifest(msgspec.Struct, frozen=True):
    """A policy's description of itself, which is read in the policy's own process.

    `config` is a frozen msgspec struct whose fields carry ranges and descriptions; a field whose
    `extra_json_schema` has `updatable: true` changes without a restart of the node. `budget_ms` is
    the timeout of `decide`. `mem_mb` is the memory that the policy may use beyond its imports. It
    is given at least 512 MiB and at most 2,048 MiB.

    `needs` names the fields of `MarketView` without which the policy cannot work. It is refused at
    load if the node cannot fill one. `wants` names fields that it reads where they exist.
    `history` is the number of past prices per market in `view.history`, one per `history_step_s`.
    """

    kind: Kind
    config: type[msgspec.Struct]
    api: str = API
    budget_ms: int = 50
    mem_mb: int = 256
    wants: tuple[str, ...] = ()
    needs: tuple[str, ...] = ()
    history: int = 0
    history_step_s: int = 60


class Policy(Protocol):
    """The interface that every policy implements.

    `state` is the only memory. It is passed back with the next view, also after a restart, so a
    policy must keep nothing in its attributes.
    """

    manifest: ClassVar[Manifest]

    def __init__(self, config: Any) -> None: ...

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return decisions on the view, and the state for the next one."""
        ...


plotted: dict[str, float] = {}
"""The values that were last passed to `plot`."""
MAX_PLOTS = 16


def plot(name: str, value: float) -> None:
    """Add a value of the current view, such as a signal, to a chart in the backtest's report.

    It has no effect on a node. Names beyond the first `MAX_PLOTS` are ignored.
    """
    if name in plotted or len(plotted) < MAX_PLOTS:
        plotted[str(name)] = float(value)


class Request(msgspec.Struct, frozen=True, array_like=True):
    """Host to child: a view to decide on, with the state of the previous answer."""

    view: MarketView
    state: bytes


class Ready(msgspec.Struct, frozen=True, tag="ready", omit_defaults=True):
    """Child to host, once: the plug-in was loaded and configured."""

    api: str
    kind: Kind
    budget_ms: int
    mem_mb: int
    wants: tuple[str, ...] = ()
    needs: tuple[str, ...] = ()
    history: Annotated[int, msgspec.Meta(ge=0, le=MAX_HISTORY)] = 0
    history_step_s: Annotated[int, msgspec.Meta(ge=1)] = 60


class Answer(msgspec.Struct, frozen=True, tag="answer", omit_defaults=True):
    """Child to host: the decisions on one view."""

    view: int
    decisions: tuple[Decision, ...]
    state: bytes
    plotted: dict[str, float] = {}


class Fault(msgspec.Struct, frozen=True, tag="fault", omit_defaults=True):
    """Child to host: the cause of a failure. The child exits after sending it."""

    cause: str
    detail: str
    trace: str = ""
    """The traceback, from the policy's first frame."""


Reply = Ready | Answer | Fault


def _encode_wide(value: object) -> bytes | int:
    if isinstance(value, Wide):
        return int.to_bytes(value, 16, "big", signed=True)
    if isinstance(value, SupportsIndex):  # such as NumPy's integers
        return value.__index__()
    raise TypeError(f"a policy frame holds integers, bytes and text, not {type(value).__name__}")


def _decode_wide(kind: type, value: object) -> object:
    if kind is Wide and isinstance(value, int):
        return Wide(value)
    if kind is Wide and isinstance(value, bytes) and len(value) == 16:
        return Wide(int.from_bytes(value, "big", signed=True))
    raise ValueError(f"expected 16 bytes or an integer for {kind.__name__}")


def encoder() -> msgspec.msgpack.Encoder:
    """Return an encoder that knows `Wide`."""
    return msgspec.msgpack.Encoder(enc_hook=_encode_wide)


def decoder(kind: Any) -> Callable[..., Any]:
    """Return the function that strictly decodes a bytes-like object as the frame type `kind`."""
    return msgspec.msgpack.Decoder(kind, dec_hook=_decode_wide).decode


def recent_prices(view: MarketView, market: bytes | str) -> tuple[int, ...]:
    """Return a market's past prices and then its current one, which `view.history` may lack."""
    market = (market.encode() if isinstance(market, str) else market).ljust(32, b"\0")
    past = next((row for row in view.history if row.market == market), PastPrices(market, (), ()))
    older = (price for at, price in zip(past.at_ms, past.prices, strict=True) if at < view.now_ms)
    return (*older, *(row.price for row in view.prices if row.market == market))


def legs_of(account: Account) -> tuple[Leg, ...]:
    """Return the account's legs, unpacked.

    Raises:
        ValueError: the packed bytes are not whole legs.
    """
    packed = account.legs
    if len(packed) % LEG_BYTES:
        raise ValueError(f"packed legs of {len(packed)} bytes are not a multiple of {LEG_BYTES}")
    return tuple(leg_at(packed, at) for at in range(0, len(packed), LEG_BYTES))


def leg_at(packed: bytes, at: int) -> Leg:
    """Return the leg whose packed form starts at an offset."""
    number = int.from_bytes
    return Leg(
        number(packed[at : at + 8], "big"),
        packed[at + 8 : at + 28],
        packed[at + 28 : at + 60],
        packed[at + 60],
        number(packed[at + 61 : at + 77], "big", signed=True),
        number(packed[at + 77 : at + 93], "big", signed=True),
        number(packed[at + 93 : at + 109], "big", signed=True),
    )


def pack_legs(legs: Sequence[Leg]) -> bytes:
    """Return the packed form of legs, sorted by key (chain, venue, market, kind)."""
    return b"".join(
        leg.chain.to_bytes(8, "big")
        + leg.venue
        + leg.market
        + bytes((leg.kind,))
        + leg.size.to_bytes(16, "big", signed=True)
        + leg.quote.to_bytes(16, "big", signed=True)
        + leg.funding.to_bytes(16, "big", signed=True)
        for leg in sorted(legs, key=lambda leg: (leg.chain, leg.venue, leg.market, leg.kind))
    )


def plan_of(view: int, act: Act) -> "Plan":
    """Convert an `Act` into the plan that the keeper's transaction executor runs."""
    from keeper.common.plan import Plan, Step, StepKind
    from keeper.common.units import ChainId

    return Plan(
        view=view,
        task=act.task,
        steps=tuple(
            Step(
                id=step.id,
                chain=ChainId(step.chain),
                kind=StepKind(step.kind),
                venue=step.venue,
                args=tuple(
                    sorted(
                        [*((name, int(n)) for name, n in step.numbers), *step.blobs],
                        key=lambda item: item[0],
                    )
                ),
                needs=step.needs,
                rollback=step.rollback,
            )
            for step in act.steps
        ),
        why=act.why,
    )
