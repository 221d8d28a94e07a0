"""Choose the orders that protect one account, from its owner's funds and the options. No I/O.

Funds on the loan's chain get a protection order. Funds on another chain get a bridge order, and the
token that arrives gets a protection order.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from decimal import Context, Decimal

from msgspec import structs

from keeper.common.errors import ConfigError
from keeper.common.formatting import chain_name, round_up
from keeper.common.units import PPM, USD, ChainId, ceil_div
from keeper.guard.discovery.funds import FoundFunds, FundsKind, OwnerFunds
from keeper.guard.orders.model import (
    ANY_HEALTH,
    DEFAULT_FEE_CAP_PPM,
    PRICE_SCALE,
    ZERO,
    BridgeOrder,
    Funds,
    Loan,
    Order,
    OrderAction,
    OrderLimits,
    ProtectionOrder,
    Source,
    Terms,
)
from keeper.guard.rescue import GuardedAccount
from keeper.guard.sale_cover import default_slippage_ppm
from keeper.guard.setup.intent import AUTO_FUNDS
from keeper.guard.setup.routes import OrderRoute
from keeper.venues.chain_names import chain_id
from keeper.venues.loans.position import REPAID_PPM, Position, TokenPosition, find_token
from keeper.venues.loans.search import unsearched

DEFAULT_SLIPPAGE_PPM = 10_000
TOTAL_DAYS = 3
"""By default an order may use a daily limit below the debt this often, and any other once."""
MAX_CHOSEN, DUST_DIVISOR = 3, 100
"""Each order costs the owner two confirmations. So at most this many funds are chosen, and none
below this fraction of the debt or of a lower daily limit."""
SHARE_PRICE_PPM = 990_000
"""An order stops when its vault's shares are worth less than this part of today's price."""
MIN_TRANSFER = 10 * USD
_BRIDGE_S, _SLOW_BRIDGE_S = 180, 1_200
_SOURCES = {
    FundsKind.TOKEN: Source.TOKEN,
    FundsKind.NATIVE: Source.NATIVE,
    FundsKind.A_TOKEN: Source.A_TOKEN,
    FundsKind.VAULT: Source.SHARES,
}


@dataclass(frozen=True, slots=True)
class OrderOptions:
    """The owner's choices.

    Args:
        funds, keeper_funds: `[CHAIN:]TOKEN` texts, of the owner's and of the keeper's own wallet.
        total, fixed_fee: in µUSD. A total of 0 stands for the default; see `TOTAL_DAYS`.
        fee_ppm, slippage_ppm: of the amount of one use.
        executors: this keeper's guard account first.
        anyone: protection orders name no executor. Bridge orders always do.
        days: until the orders expire.
        sell: the symbol of the collateral that may be sold.
        stop_loss: the price in the debt's token at which it is sold, or 0.
        fits_slippage: a sale of a collateral's token may lose a part of the loan's penalty instead.
    """

    funds: tuple[str, ...]
    keeper_funds: tuple[str, ...]
    total: int
    fee_ppm: int
    fixed_fee: int
    slippage_ppm: int
    executors: tuple[bytes, ...]
    anyone: bool
    days: int
    sell: str
    stop_loss: Decimal
    fits_slippage: bool = field(default=False, repr=False)  # drafts are stored under the `repr`


@dataclass(frozen=True, slots=True)
class PlannedOrder:
    """An order with what describes it.

    Args:
        account, order: the order, and whom it protects.
        funds: what it takes.
        token: what a protection order repays or supplies.
        destination: the loan's place, or the recipient and the bridge of a bridge order.
        doubt: why a stop loss is in doubt. A renewal does not remove that.
    """

    account: GuardedAccount
    order: Order
    funds: OwnerFunds
    token: TokenPosition | None
    destination: str
    doubt: str = ""


@dataclass(frozen=True, slots=True)
class OrderPlanner:
    """Plans the orders of one account.

    Args:
        account, options: the account and the owner's choices.
        position, loan: its loan, and the contract's name for it. Both are None at an exchange.
        found: the funds of the payer, who signs the orders.
        payer: the account's owner, another wallet, or this keeper's guard account.
        routes: the bridges to the account.
        epochs: the payer's epoch on each chain that answered.
        now_s: unix seconds.
        share_ppm: the account's share of the funds, which the payer's loans divide by their debt.
        kept_debts: see `LoanFacts`.
        signed: the account's orders. A renewal keeps their slippage, unless one is given.
    """

    account: GuardedAccount
    options: OrderOptions
    position: Position | None
    loan: Loan | None
    found: FoundFunds
    payer: bytes
    routes: Sequence[OrderRoute]
    epochs: Mapping[ChainId, int]
    now_s: int
    share_ppm: int = PPM
    kept_debts: Mapping[bytes, bytes] = field(default_factory=dict)
    signed: Sequence[Order] = ()

    def with_limit(self, daily_limit: int) -> OrderPlanner:
        """Return the planner for another daily limit."""
        settings = structs.replace(self.account.settings, daily_limit=daily_limit)
        return replace(self, account=structs.replace(self.account, settings=settings))

    def share_of(self, funds: OwnerFunds) -> int:
        """Return the µUSD of some funds that this account can count on."""
        return funds.value * self.share_ppm // PPM

    def obstacle(self, funds: OwnerFunds) -> str:
        """Return why no order can use some funds for this account, or an empty string."""
        position, here = self.position, chain_name(funds.chain)
        if funds.is_collateral:
            return "it is collateral of a loan; --sell allows its sale for that loan"
        if funds.asset.amount and funds.available * DUST_DIVISOR < funds.asset.amount:
            return "its contract reports that it cannot be withdrawn now"
        if funds.chain not in self.epochs:
            return f"{here} cannot be read"
        if not funds.asset.price:
            return f"no oracle has a price of {funds.asset.symbol}"
        if position is not None and funds.chain == position.chain:
            return "" if self._use(funds) else f"no oracle on {here} prices it and the debt"
        route, is_contract = self.route(funds), self.found.is_contract
        if route is None:
            return (
                f"no CCTP or Across bridge takes {funds.asset.symbol} from {here} to this account"
            )
        if position is None:
            keyless = "the address is a contract wallet, which cannot sign at Hyperliquid"
            return keyless if is_contract[funds.chain] else ""
        if is_contract[funds.chain] != is_contract[position.chain]:
            present, absent = (funds.chain, position.chain)[
                :: 1 if is_contract[funds.chain] else -1
            ]
            return (
                f"the address is a contract wallet on {chain_name(present)} and does not exist on"
                f" {chain_name(absent)}; deploy the same wallet there first"
            )
        arrival = self.balance(position.chain, route.arrives)
        if arrival is None or arrival.asset.decimals != funds.asset.decimals:
            return f"the token that arrives on {chain_name(position.chain)} has other decimals"
        return self.obstacle(arrival)

    def route(self, funds: OwnerFunds) -> OrderRoute | None:
        """Return the bridge that takes some funds to the account."""
        origin = funds.chain, funds.asset.token
        return next((route for route in self.routes if (route.origin, route.token) == origin), None)

    def balance(self, chain: ChainId, token: bytes) -> OwnerFunds | None:
        """Return the payer's balance of a token, if it was read."""
        return next((f for f in self.found.funds if (f.chain, f.token) == (chain, token)), None)

    def _debt_for(self, asset: bytes) -> TokenPosition:
        """Return the debt for which an asset is swapped or sold."""
        assert self.position is not None
        debts = self.position.debts
        return find_token(debts, self.kept_debts.get(asset, b"")) or debts[0]

    def _use(
        self, funds: OwnerFunds, *, sells: bool = False
    ) -> tuple[OrderAction, TokenPosition, bytes] | None:
        """Return what funds on the loan's chain do, to which token, and the pool that prices it."""
        assert self.position is not None
        assert self.loan is not None
        debt = self._debt_for(funds.asset.token)
        same = find_token(self.position.debts, funds.asset.token)
        if same and (same is debt or self._is_large(same)):
            return OrderAction.REPAY, same, ZERO
        if not sells and (collateral := find_token(self.position.collaterals, funds.asset.token)):
            return OrderAction.SUPPLY, collateral, ZERO
        owed = self.balance(funds.chain, debt.token)
        pools = [pool for pool in funds.priced_by if owed and pool in owed.priced_by]
        if not pools:
            return (OrderAction.REPAY, same, ZERO) if same else None
        return OrderAction.REPAY, debt, self.loan.venue if self.loan.venue in pools else pools[0]

    def _is_large(self, debt: TokenPosition) -> bool:
        """Return whether a debt is worth an order, which can repay no other debt."""
        assert self.position is not None
        largest = self.position.debts[0]
        return debt.value >= min(self.account.settings.daily_limit, largest.value // 2)

    def repays_directly(self, funds: OwnerFunds) -> bool:
        """Return whether some funds repay a large debt without a swap."""
        if self.position is None:
            return True
        route = None if funds.chain == self.position.chain else self.route(funds)
        token = route.arrives if route else funds.asset.token
        debt = find_token(self.position.debts, token)
        return debt is not None and self._is_large(debt)

    def chosen(self, text: str) -> list[OwnerFunds]:
        """Return the funds that `--funds` names, or for `auto` those that cost least to use.

        Raises:
            ConfigError: the text names no funds, or funds that cannot be used.
        """
        return self._best() if text.strip().lower() == AUTO_FUNDS else self._named(text)

    def _best(self) -> list[OwnerFunds]:
        daily = self._within_debt(self.account.settings.daily_limit)
        usable = [
            funds
            for funds in self.found.funds
            if funds.value * DUST_DIVISOR >= daily and not self.obstacle(funds)
        ]
        usable.sort(key=lambda funds: (not self.repays_directly(funds), -funds.value))
        # A possible gift is chosen in addition to other funds, and never in their place.
        gifts = [funds for funds in usable if funds.may_be_gift]
        own = [funds for funds in usable if not funds.may_be_gift]
        if sum(map(self.share_of, own[:MAX_CHOSEN])) < daily:
            # Small balances of the debt's token must not keep out a large one of another token.
            own[MAX_CHOSEN - 1 :] = sorted(own[MAX_CHOSEN - 1 :], key=lambda funds: -funds.value)
        chosen: list[OwnerFunds] = []
        for funds in filter((own[:MAX_CHOSEN] + gifts[:MAX_CHOSEN]).__contains__, usable):
            # Other tokens are sold or pledged only if the debt's own do not cover one day.
            enough = self._within_debt(self._total(daily)) if self.repays_directly(funds) else daily
            if sum(self.share_of(earlier) for earlier in chosen if earlier in own) < enough:
                chosen.append(funds)
        return chosen

    def _named(self, text: str) -> list[OwnerFunds]:
        place, _, name = text.strip().lower().rpartition(":")
        matching = [
            funds
            for funds in self.found.funds
            if name in (funds.symbol.lower(), "0x" + funds.token.hex())
            and (funds.kind is not FundsKind.NATIVE or name == funds.symbol.lower())
            and (not place or funds.chain == chain_id(place))
        ]
        matching = [funds for funds in matching if not funds.may_be_gift] or matching
        matching = [funds for funds in matching if funds.balance] or matching
        if not matching:
            gaps = "".join(f"; {gap}" for gap in unsearched(self.found.failures).values())
            raise ConfigError(
                f"no token or vault {text!r} was found{gaps}",
                where="--funds",
                remedy="write its address and its chain, as in base:0x…",
            )
        if len({funds.chain for funds in matching}) < len(matching):
            raise ConfigError(
                f"several tokens on one chain are called {name!r}",
                where="--funds",
                remedy="write one of "
                + ", ".join(f"{f.chain}:0x{f.token.hex()}" for f in matching),
            )
        usable = [funds for funds in matching if not self.obstacle(funds)]
        if not usable:
            funds = matching[0]
            raise ConfigError(
                f"{funds.symbol} on {chain_name(funds.chain)} cannot protect {self.account.venue}:"
                f" {self.obstacle(funds)}",
                where="--funds",
                remedy="choose other funds; `keeper guard add ADDRESS` lists them",
            )
        return usable

    def funding_orders(self, chosen: Sequence[OwnerFunds]) -> list[PlannedOrder]:
        """Return the orders that use some funds. Those on the loan's chain come first.

        A contract wallet thus shows that it controls the address there before it allows a transfer.
        """
        home = self.position and self.position.chain
        local = [funds for funds in chosen if funds.chain == home]
        remote = [(funds, self.route(funds)) for funds in chosen if funds.chain != home]
        for _, route in remote if self.position else ():
            assert self.position is not None
            assert route is not None
            local += filter(None, [self.balance(self.position.chain, route.arrives)])
        orders = []
        for funds in dict.fromkeys(local):
            orders.append(self.protection(funds, bridged=bool(remote)))
            # Aave can refuse more collateral at any time, for example at its supply cap.
            sale = self._use(funds, sells=True)
            if sale and sale != self._use(funds) and self.loan and not self.loan.is_morpho:
                orders.append(self.protection(funds, bridged=bool(remote), sells=True))
        return orders + [self._bridge(funds, route) for funds, route in remote if route]

    def _sale_slippage_ppm(self, source: Source, asset: bytes) -> int:
        assert self.position is not None
        if not self.options.fits_slippage:
            return self.options.slippage_ppm
        earlier = [
            order.slippage_ppm
            for order in self.signed
            if isinstance(order, ProtectionOrder)
            and order.slippage_ppm
            and (order.terms.funds.source, order.terms.funds.asset) == (source, asset)
            and bool(order.stop_price) == bool(self.options.stop_loss)
        ]
        return earlier[-1] if earlier else default_slippage_ppm(self.position)

    def _within_debt(self, amount: int) -> int:
        return min(amount, self.position.debt) if self.position else amount

    def _allows_whole_debt(self) -> bool:
        limit = self.account.settings.daily_limit * 101 // 100  # interest accrues meanwhile
        return self.position is not None and limit >= self.position.debt_at(PPM)

    def _total(self, daily: int) -> int:
        return self.options.total or daily * (1 if self._allows_whole_debt() else TOTAL_DAYS)

    def _limits(self, asset: TokenPosition, fee_fixed: int, fee_ppm: int) -> OrderLimits:
        daily = self.account.settings.daily_limit
        position = self.position
        if position and self._allows_whole_debt():
            # An order counts tokens, whose price can be far from today's when the loan needs them.
            price_ppm = position.price_at(asset.symbol, PPM) * position.debt_at(PPM)
            daily = daily * position.debt * PPM // price_ppm if price_ppm else daily
        total = self._total(daily)
        daily = min(daily, total)
        cap = max(DEFAULT_FEE_CAP_PPM, fee_ppm) if fee_fixed else fee_ppm
        return OrderLimits(_units(asset, daily), _units(asset, total), fee_fixed, fee_ppm, cap)

    def _terms(self, funds: OwnerFunds, limits: OrderLimits, *, anyone: bool) -> Terms:
        source, price = _SOURCES[funds.kind], 0
        if source is Source.SHARES:
            if not funds.balance:
                raise ConfigError(
                    f"the address has no shares of {funds.symbol} on {chain_name(funds.chain)}",
                    where="--funds",
                    remedy="deposit into the vault first",
                )
            price = funds.asset.amount * PRICE_SCALE * SHARE_PRICE_PPM // (funds.balance * PPM)
        share = funds.token if source in (Source.A_TOKEN, Source.SHARES) else ZERO
        return Terms(
            funds.chain, self.payer, () if anyone else self.options.executors,
            Funds(source, funds.asset.token, share, funds.pool or ZERO, price), limits,
            self.now_s + self.options.days * 86_400, self.epochs[funds.chain], self.now_s,
        )  # fmt: skip

    def protection(
        self, funds: OwnerFunds, *, bridged: bool = False, sells: bool = False
    ) -> PlannedOrder:
        """Return the order that repays or adds collateral with funds on the loan's chain."""
        use, options, position = self._use(funds, sells=sells), self.options, self.position
        assert use is not None
        assert position is not None
        assert self.loan is not None
        action, token, price_pool = use
        # The owner's keeper acts at its own trigger, which a slow bridge raises. Strangers act as
        # early as the order allows.
        seconds = _SLOW_BRIDGE_S if bridged and not options.anyone else _BRIDGE_S
        below, target = self.account.settings.trigger_and_target(position.rule, seconds)
        slippage_ppm = options.slippage_ppm
        if sells:
            slippage_ppm = self._sale_slippage_ppm(_SOURCES[funds.kind], funds.asset.token)
        limits = self._limits(funds.asset, token.units(options.fixed_fee), options.fee_ppm)
        order = ProtectionOrder(
            self._terms(funds, limits, anyone=options.anyone), self.loan, action, token.token,
            position.on_chain(below), position.on_chain(_with_room(target)),
            slippage_ppm * (price_pool != ZERO), price_pool,
        )  # fmt: skip
        return PlannedOrder(self.account, order, funds, token, place_of(position))

    def _bridge(self, funds: OwnerFunds, route: OrderRoute) -> PlannedOrder:
        fixed = route.fee_fixed + funds.asset.units(self.options.fixed_fee)
        limits = self._limits(funds.asset, fixed, route.fee_ppm + self.options.fee_ppm)
        # Below this amount, the cap on all fees would not pay the bridge's own fee.
        covered = ceil_div(route.fee_fixed * PPM, max(limits.fee_cap_ppm - route.fee_ppm, 1))
        order = BridgeOrder(
            self._terms(funds, limits, anyone=False), route.kind, route.contract, route.destination,
            round_up(max(covered, _units(funds.asset, MIN_TRANSFER))),
            route.domain, route.output_token, route.forwarder, route.hook,
        )  # fmt: skip
        return PlannedOrder(self.account, order, funds, None, route.text)

    def sale(self, *, checked: bool = True) -> PlannedOrder | None:
        """Return the order that sells collateral, or None if the loan lacks the named one.

        Raises:
            ConfigError: it is `checked`, and the loan cannot have such a stop loss.
        """
        position, loan, options = self.position, self.loan, self.options
        if position is None or loan is None:
            return None
        name = options.sell.strip().lower()
        sold = next((c for c in position.collaterals if name in ("", c.symbol.lower())), None)
        if sold is None:
            return None
        debt = position.debts[0] if options.stop_loss else self._debt_for(sold.token)
        is_aave = not loan.is_morpho
        deposit = (loan.venue, sold.token)
        share = next(
            (f.token for f in self.found.funds if (f.pool, f.asset.token) == deposit), ZERO
        )
        funds = OwnerFunds(
            position.chain, FundsKind.TOKEN, share, sold.symbol, sold.amount, sold, sold.amount
        )
        amount = round_up(sold.units(options.total) or sold.amount * 101 // 100)  # with interest
        limits = self._limits(sold, debt.units(options.fixed_fee), options.fee_ppm)
        terms = replace(
            self._terms(funds, replace(limits, daily=amount, total=amount), anyone=options.anyone),
            funds=Funds(Source.COLLATERAL, sold.token, share, loan.venue),
        )
        rule = position.rule
        order = ProtectionOrder(
            terms, loan, OrderAction.REPAY, debt.token, position.on_chain(rule.unwind_below_ppm),
            position.on_chain(_with_room(rule.unwind_below_ppm + rule.step_ppm)),
            self._sale_slippage_ppm(Source.COLLATERAL, sold.token),
            loan.venue if is_aave else ZERO,
        )  # fmt: skip
        if options.stop_loss:
            problem, remedy = stop_loss_problem(options.stop_loss, position, sold)
            if problem and checked:
                raise ConfigError(problem, where="--stop-loss", remedy=remedy)
            price = options.stop_loss.scaleb(debt.decimals - sold.decimals)
            order = replace(
                order, action=OrderAction.CLOSE, below_ppm=REPAID_PPM, above_ppm=ANY_HEALTH,
                stop_price=int(price * PRICE_SCALE),
            )  # fmt: skip
        return PlannedOrder(self.account, order, funds, debt, place_of(position))


def place_of(position: Position) -> str:
    """Return a loan's protocol and chain."""
    return f"{position.protocol} on {chain_name(position.chain)}"


def number_text(number: Decimal) -> str:
    """Return a number with six significant digits, and without an exponent."""
    return f"{number.normalize(Context(prec=6)):,f}"


def stop_loss_problem(
    price: Decimal, position: Position, sold: TokenPosition, *, may_be_due: bool = False
) -> tuple[str, str]:
    """Return why a loan cannot have a stop loss at a price, and the remedy; or empty texts."""
    debt, move = position.debts[0], position.liquidating_move
    now = Decimal(sold.price) / debt.price
    lowest = Decimal(move.price if move and move.token is sold and not move.rises else 0)
    if len(position.debts) > 1:
        return "a stop loss closes a loan with one debt only", "repay the others first"
    if lowest / debt.price < price and (may_be_due or price < now):
        return "", ""
    return (
        f"{price:,f} is not between the liquidation price and today's price",
        f"give the price of {sold.symbol} in {debt.symbol},"
        f" between {number_text(lowest / debt.price)} and {number_text(now)}",
    )


def _with_room(target_ppm: int) -> int:
    """Return the highest health factor after a rescue: the price may rise before it is mined."""
    return target_ppm + (target_ppm - PPM) // 5


def _units(asset: TokenPosition, value: int) -> int:
    """Return µUSD as units of a token, rounded to three digits so that a person can check them."""
    units = asset.units(value)
    return round(units, min(3 - len(str(units)), 0))
