"""The market view: everything that a policy receives."""

import msgspec

from keeper.common.units import ppm_ceil
from policies.interface.legs import Account
from policies.interface.units import Wide

MAX_ACCOUNTS = 20_000
"""Accounts in one view. Each takes 1 µs to encode, so more would block the event loop for 20 ms."""
MAX_HISTORY = 1_440
"""Past prices per market in one view: a day of minutes."""
MAX_AUCTIONS = 64
"""Past auctions in one view: more than one view can award."""
MAX_SIGNALS = 64
MAX_RIVAL_BONDS = 64
"""Rivals' bonds in one view. Anyone can post a bond, but only the largest enter an auction."""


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

    At most `fee_ppm` and `fee_fixed` are deducted from the amount sent, and a transfer must allow
    for both. `coin_cost` is the gas and the bridge's fee in the native token, converted to the
    asset's unit.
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
    wait_ms: int = 0
    """The keeper's own wait for the origin's finality before it delivers. Add it to the latency."""
    expected_fee_ppm: int | None = None
    """What the bridge charges now, if `fee_ppm` is only a ceiling, as with CCTP."""

    def expected_cost(self, amount: int) -> int:
        """Return the expected fees and gas of a transfer, in the asset's unit."""
        ppm = self.fee_ppm if self.expected_fee_ppm is None else self.expected_fee_ppm
        return ppm_ceil(amount, ppm) + self.fee_fixed + self.coin_cost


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


class Signal(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The newest value that the operator has supplied under a name, and its age at `now_ms`."""

    name: str
    value: float
    age_ms: int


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
    signals: tuple[Signal, ...] = ()
    """The operator's outside signals, by name."""

    def signal(self, name: str) -> Signal | None:
        """Return an outside signal, or None if it has no value yet."""
        return next((one for one in self.signals if one.name == name.lower()), None)


def recent_prices(view: MarketView, market: bytes | str) -> tuple[int, ...]:
    """Return a market's past prices and then its current one, which `view.history` may lack."""
    market = (market.encode() if isinstance(market, str) else market).ljust(32, b"\0")
    past = next((row for row in view.history if row.market == market), PastPrices(market, (), ()))
    older = (price for at, price in zip(past.at_ms, past.prices, strict=True) if at < view.now_ms)
    return (*older, *(row.price for row in view.prices if row.market == market))
