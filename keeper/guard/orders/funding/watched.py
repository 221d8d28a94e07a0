"""Decide from one reading of its chain whether an order is usable, and for how much. No I/O."""

from dataclasses import dataclass, field, replace

from keeper.bridges.known import chain_name, tokens
from keeper.chain.port import Call
from keeper.common.abi import calldata
from keeper.common.amounts import approx_dollars
from keeper.common.formatting import duration
from keeper.common.schedule import Schedule
from keeper.common.text import printable
from keeper.guard.background import RECHECK
from keeper.guard.loans.funding import EXPIRY_WARNING_S
from keeper.guard.loans.liquidity import Liquidity, compare, loss_text
from keeper.guard.orders import reads
from keeper.guard.orders.condition import condition_text
from keeper.guard.orders.errors import OrderProblem
from keeper.guard.orders.funding.swaps import NO_PRICE, SwapQuote
from keeper.guard.orders.model import (
    PRICE_SCALE,
    UNLIMITED,
    BridgeOrder,
    Order,
    ProtectionOrder,
    SignedProtectOrder,
    Source,
)
from keeper.guard.orders.typed_data import digest
from keeper.guard.port import NOT_SIMULATED, FundingSource, SignedOrderStatus
from keeper.guard.rescue import reserve_id
from keeper.guard.sources.port import ORDER_FAULTY_S
from keeper.venues.loans.balances import NOT_READ, ChainFunds
from keeper.venues.loans.gas_reserve import gas_limit
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.tokens import decode_symbol, symbol_read

_EXTRA_DECIMALS = 18
_PLACES = {
    Source.TOKEN: "in the owner's wallet",
    Source.A_TOKEN: "that the owner has supplied to Aave",
    Source.SHARES: "in the owner's vault",
    Source.COLLATERAL: "collateral",
    Source.NATIVE: "from the guard's ether",
}


@dataclass(frozen=True, slots=True)
class OrderView:
    """An order at one block. Amounts are units of its asset.

    Args:
        name: of its funds, for people.
        unusable: why it cannot be used. Empty funds are no such reason, since more can arrive.
        warning: that its chain's endpoint lags.
        held, allowance, withdrawable: as in `reads.Available`.
        is_estimate: only a rehearsal shows how much of its vault can be withdrawn.
        approved: the allowance on chain. For the keeper's own funds, `allowance` is unlimited.
        left, total_left: what its limits allow now, and over its remaining life.
        price: the units of its token that `PRICE_SCALE` asset units are worth.
        last_transfer: of its owner to its destination; for a bridge order only.
        block: the number of that block.
        symbol: of its asset.
        reported: `withdrawable` as its vault reports it, whatever a rehearsal has shown.
        liquidity_loss: a clause if a pool or some cash no longer allows what was rehearsed.
        has_more_liquidity: they may allow more than what was rehearsed.
        is_unread: the last reading of its chain failed, so nothing shows that it has changed.
        expiry: a clause if it expires soon.
    """

    name: str
    unusable: str = ""
    warning: str = ""
    held: int = 0
    allowance: int = 0
    withdrawable: int = 0
    approved: int = 0
    left: int = 0
    total_left: int = 0
    price: int = PRICE_SCALE
    last_transfer: reads.LastTransfer | None = None
    is_estimate: bool = False
    block: int = 0
    symbol: str = ""
    reported: int = 0
    liquidity_loss: str = ""
    has_more_liquidity: bool = False
    is_unread: bool = False
    expiry: str = ""

    @property
    def funds(self) -> int:
        """The funds that the contract could take now, apart from the order's limits."""
        return 0 if self.unusable else min(self.allowance, self.withdrawable)

    @property
    def usable(self) -> int:
        """The amount that the order can take now."""
        return min(self.funds, self.left)

    def limitation(self, asset: TokenPosition, wanted: int) -> str:
        """Name the allowance or the limit that is below some units, or a lack of liquidity."""
        bounds = {
            "the allowance for {name} is only {amount}": self.allowance,
            "only {amount} is left of the limit of the order for {name}": self.left,
        }
        if self.withdrawable < self.held:
            bounds["only {amount} of {name} can be withdrawn now"] = self.withdrawable
        text, units = min(bounds.items(), key=lambda bound: bound[1])
        if units >= wanted - wanted // 100:  # interest accrues on shares, but not on an allowance
            return ""
        return text.format(name=self.name, amount=approx_dollars(asset.value_of(units)))


@dataclass(frozen=True, slots=True)
class OrderRehearsal:
    """The result of an order's last rehearsal.

    Args:
        failure: why it failed at every size; empty if it passed.
        capacity: the largest asset amount that passed, if a larger one failed.
        quote: the routes of its swap.
        gas: of the simulation; 0 if there was none.
        limitation: why the capacity is limited, if that is known.
        needed: the asset amount that its loan could need at that time.
        liquidity: the pools and the cash on which this result rests.
    """

    failure: str = ""
    capacity: int = UNLIMITED
    quote: SwapQuote | None = None
    gas: int = 0
    limitation: str = ""
    needed: int = UNLIMITED
    liquidity: tuple[Liquidity, ...] = ()


@dataclass(eq=False, slots=True)
class WatchedOrder[OrderT: Order]:
    """An order of one guarded account, with the calls that read it and its last rehearsal.

    Args:
        signed: the order.
        keeper: the account that sends it.
        rehearsals, rehearsed_view: the attempts at a rehearsal, and the order at the last one.
        attempts: the swaps that were prepared since the order was last used.
    """

    signed: SignedProtectOrder[OrderT]
    keeper: bytes
    rehearsal: OrderRehearsal | None = None
    digest: bytes = field(init=False)
    calls: tuple[Call, ...] = field(init=False)
    _blocklist: Call | None = field(init=False)
    rehearsals: Schedule = field(default_factory=lambda: Schedule(RECHECK))
    rehearsed_view: OrderView = OrderView("")
    attempts: int = 0

    def __post_init__(self) -> None:
        order: Order = self.order
        owner, asset = order.terms.owner, order.terms.funds.asset
        self.digest = digest(order)
        # Only USDC is asked for its blocklist: an unknown call of WETH9 uses up all its gas.
        is_usdc = asset == tokens(order.terms.chain).get("USDC")
        self._blocklist = (
            Call(asset, calldata("isBlacklisted(address)", owner)) if is_usdc else None
        )
        self.calls = (
            reads.standing_read(self.signed),
            symbol_read(asset),
            reads.last_transfer_read(order)
            if isinstance(order, BridgeOrder)
            else reads.price_read(order),
            *reads.funds_reads(order),
            *filter(None, [self._blocklist]),
        )

    @property
    def order(self) -> OrderT:
        """The order without its signature."""
        return self.signed.order

    @property
    def is_own(self) -> bool:
        """Whether its funds are the keeper's, which needs no signature and approves by itself."""
        return self.order.terms.owner == self.keeper

    @property
    def gas_limit(self) -> int:
        """The gas limit that its last rehearsal calls for; 0 if nothing was simulated."""
        gas = self.rehearsal.gas if self.rehearsal else 0
        return gas_limit(gas, varies=self.order.terms.funds.source == Source.SHARES)

    @property
    def liquidity(self) -> tuple[Liquidity, ...]:
        """The pools and the cash on which its last rehearsal rests."""
        return self.rehearsal.liquidity if self.rehearsal else ()

    @property
    def reserve(self) -> str:
        """The id of its funds, which other orders may share."""
        terms = self.order.terms
        if self.is_own and terms.funds.source == Source.TOKEN:
            return reserve_id(terms.chain, terms.funds.asset)
        place = f"{terms.funds.source.name} {terms.owner.hex()}"
        return f"{reserve_id(terms.chain, terms.funds.approved_token)} {place}"

    def view(self, funds: ChainFunds | None, spare_wei: int = 0) -> OrderView:
        """Return the order as a reading of its chain shows it.

        Args:
            funds: that reading; None if the keeper has no endpoint of the chain.
            spare_wei: the keeper's ether that it does not need for gas.
        """
        order: Order = self.order
        terms, chain = order.terms, chain_name(order.terms.chain)
        results = [funds.views.get(call) for call in self.calls] if funds else []
        outputs = [result.output if result and result.ok else b"" for result in results]
        symbol = printable(decode_symbol(outputs[1])) if outputs else ""
        place = _PLACES[terms.funds.source]
        if self.is_own:
            place = place.replace("the owner", "the guard")
        view = OrderView(f"{symbol or 'the token'} {place} on {chain}", symbol=symbol)
        if funds is None:
            return replace(view, unusable=f"keeper.toml has no endpoint of {chain}")
        if funds.error or None in results:
            cause = funds.error or NOT_READ
            return replace(view, unusable=f"{chain} cannot be read: {cause}", is_unread=True)
        is_blocked = self._blocklist is not None and any(outputs.pop())
        standing = reads.standing(self.signed, outputs[0], funds.timestamp)
        available = reads.available(order, outputs[3:])
        if terms.funds.source == Source.NATIVE:
            available = reads.Available(spare_wei, UNLIMITED, spare_wei)
        view = replace(
            view, held=available.balance, withdrawable=available.withdrawable,
            approved=available.allowance, is_estimate=available.is_estimate,
            allowance=UNLIMITED if self.is_own else available.allowance,
            left=min(standing.daily_left, standing.total_left), total_left=standing.total_left,
            unusable=self._obstacle(standing, available, funds.age.stale, is_blocked=is_blocked),
            block=funds.number, reported=available.withdrawable,
        )  # fmt: skip
        if 0 <= (left_s := terms.until - funds.timestamp) < EXPIRY_WARNING_S:
            view = replace(view, expiry=f"the order for {view.name} expires in {duration(left_s)}")
        if funds.age.stale and isinstance(order, BridgeOrder):  # a loan's chain reports it itself
            view = replace(
                view, warning=f"the balance of {view.name} is not current: {funds.age.stale}"
            )
        swaps = isinstance(order, ProtectionOrder) and order.swaps
        price = reads.price_of(outputs[2]) if swaps else PRICE_SCALE
        if self.liquidity:
            spent = max(self.rehearsed_view.total_left - view.total_left, 0)
            loss, has_more = compare(self.liquidity, funds.number, funds.liquidity, price, spent)
            view = replace(view, liquidity_loss=loss, has_more_liquidity=has_more)
        if isinstance(order, ProtectionOrder):
            missing = "" if price else NO_PRICE
            return replace(view, price=price or PRICE_SCALE, unusable=view.unusable or missing)
        if self.rehearsal is not None:
            view = replace(view, withdrawable=min(view.withdrawable, self.rehearsal.capacity))
        try:
            return replace(view, last_transfer=reads.last_transfer(outputs[2]))
        except ValueError:
            return replace(view, unusable=view.unusable or OrderProblem.NOT_DEPLOYED.sentence)

    def _obstacle(
        self, standing: reads.Standing, available: reads.Available, stale: str, *, is_blocked: bool
    ) -> str:
        """Return the first reason against the order, as the owner would have to resolve them."""
        terms = self.order.terms
        waived = (OrderProblem.BAD_SIGNATURE, OrderProblem.NO_ALLOWANCE) if self.is_own else ()
        if standing.problem is OrderProblem.BAD_SIGNATURE and not waived:
            if stale and not self.signed.signature:  # the owner accepted it in a transaction
                return f"the owner's acceptance of the order is not visible, and {stale}"
            return (
                f"{standing.problem.sentence}; a contract wallet, such as a Safe, must exist on"
                f" {chain_name(terms.chain)} with the same signers"
            )
        if standing.problem and standing.problem not in waived:
            return standing.problem.sentence
        if not terms.allows(self.keeper):
            return f"{OrderProblem.WRONG_EXECUTOR.sentence} (0x{self.keeper.hex()})"
        if is_blocked:
            return "the token's issuer has blocked the owner's address"
        problem = available.problem
        if problem is OrderProblem.NO_BALANCE:
            problem = None if available.allowance else OrderProblem.NO_ALLOWANCE
        return problem.sentence if problem and problem not in waived else ""

    def with_warning(self, view: OrderView, source: FundingSource) -> FundingSource:
        """Return the order's funding source with its expiry, and a warning about its rehearsal."""
        if view.expiry:
            source = replace(source, expiry=view.expiry)
        if source.unusable or source.warning:
            return source
        if self.rehearsal is None:
            text = self.with_cause(f"the order for {view.name} {NOT_SIMULATED}")
            return replace(source, warning=text)
        if view.liquidity_loss:
            return replace(source, warning=loss_text(view.name, view.liquidity_loss))
        if self.rehearsals.failing_s < ORDER_FAULTY_S:
            return source
        text = f"no endpoint has answered a simulation of the order for {view.name}"
        text += f" for over {duration(ORDER_FAULTY_S)} ({self.rehearsals.failure})"
        return replace(source, warning=text)

    def with_cause(self, unchecked: str) -> str:
        """Return the clause that it has no rehearsal yet, after the cause if one has failed."""
        failure = self.rehearsals.failure
        return f"its check fails ({failure}), so {unchecked}" if failure else unchecked

    def status(
        self,
        view: OrderView,
        source: FundingSource,
        asset: TokenPosition | None,
        position: Position | None = None,
    ) -> SignedOrderStatus:
        """Return what /status shows. Without the asset's price, all amounts are 0."""
        held, allowance, left = (
            asset.value_of(units) if asset else 0
            for units in (view.held, view.allowance, view.left)
        )
        warning = "; ".join(filter(None, (source.expiry, source.doubt_text, source.warning)))
        return SignedOrderStatus(
            self.digest, "bridge" if isinstance(self.order, BridgeOrder) else "protection",
            self.order.terms.chain, source.name, held, 0 if source.unusable else source.capacity,
            allowance, left, self.order.terms.until, source.unusable,
            warning, condition_text(self.order, position),
        )  # fmt: skip


def priced_by(known: TokenPosition, token: bytes, known_units: int, units: int) -> TokenPosition:
    """Return a price for a token of which `units` are worth `known_units` of another one."""
    price = known.price * known_units * 10**_EXTRA_DECIMALS // units
    return TokenPosition(token, "", known.decimals + _EXTRA_DECIMALS, 0, price)
