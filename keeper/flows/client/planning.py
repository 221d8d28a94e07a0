"""Plan a trader's intent: turn the requested outcome into steps and a cost.

Planning reads the chains and sends nothing. In a cross-chain order, the trader locks tokens in the
`Intents` contract (the settler), and a third party (the filler) delivers on the other chain.
`connection.index` selects one of the owner's margin accounts, and `requirement_uusd` is that
account's maintenance margin in µUSD.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from eth_utils.address import to_checksum_address

from keeper.common.amounts import (
    DOLLAR_TOKENS,
    dollars,
    format_units,
    parse_units,
    without_dollar_sign,
)
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.formatting import count
from keeper.common.units import PPM, ChainId, ceil_div, ppm_ceil, symbol, symbol_text
from keeper.contracts.order import OrderTerms
from keeper.flows.client import account, closing, perps, rates, settler, vault
from keeper.flows.client.cash_out import withdrawable
from keeper.flows.client.connection import Connection, hex_of
from keeper.flows.client.errors import RefusedError
from keeper.flows.client.feed_checks import close_warning
from keeper.flows.client.intent import IntentStep, TraderIntent
from keeper.flows.client.largest_order import pool_room
from keeper.flows.client.order_queue import stop_warning
from keeper.flows.client.preview import step_duration_s
from keeper.flows.client.price_exits import PriceExits
from keeper.flows.client.protection_gas import gas_warning
from keeper.flows.client.reader import LOG_SPAN, find_token
from keeper.flows.client.sealed import unknown_text
from keeper.flows.client.statement import read_statement
from keeper.flows.client.steps import (
    DeliveryTerms,
    MonitorProgress,
    MonitorStep,
    MonitorTerms,
    PaymentTerms,
    TradeTerms,
    Units,
    UnwindTerms,
    WithdrawalTerms,
    planned_step,
    read_step,
)
from keeper.flows.client.transfers.choice import BEST, KEEPERS, RouteOption
from keeper.flows.client.transfers.lanes import TransferPricer
from keeper.flows.client.transfers.routing import (
    MAX_FILL_UUSD,
    PricedRoute,
    RoutePreference,
    TransferRouter,
)
from keeper.flows.client.unwinding import Orders, planned_rounds
from keeper.flows.client.waits import deadline_warning, fill_s, slowest_decision_s, waits_on
from keeper.flows.client.withdrawal_parts import plan_withdrawal
from keeper.flows.migration import collateral_shortfall
from keeper.settings.network import ChainSpec, Token

MIN_WITHIN_S, MAX_WITHIN_S = 10, 30 * 86_400
"""An order's deadline. The upper bound catches a timestamp that was given as a duration."""


def _check_deadline(within_s: int) -> None:
    if not MIN_WITHIN_S <= within_s <= MAX_WITHIN_S:
        raise ConfigError(f"a deadline in {within_s} s is not between 10 seconds and 30 days")


def _low_fee_note(offered: int, usual: int, input_token: Token) -> str:
    if offered >= usual // 2:
        return ""
    return (
        f"the fee is far below the usual {vault.amount_text(usual, input_token)}, so the order"
        " may expire and be refunded"
    )


def order_fee_note(
    origin: ChainSpec, destination: ChainSpec, order: OrderTerms, planner: "Planner | None" = None
) -> str:
    """Return a warning if an order that is not a swap offers a low fee, or an empty text.

    Without a planner no chain is read. The usual fee then omits gas, and includes its fixed part
    only for a dollar token.
    """
    input_token = next(
        (token for token in origin.tokens if token.address == order.input_token), None
    )
    output_token = next(
        (token for token in destination.tokens if token.address == order.output_token[12:]), None
    )
    if input_token is None or output_token is None or input_token.asset != output_token.asset:
        return ""
    base_amount = ceil_div(
        order.output_amount * 10**input_token.decimals, 10**output_token.decimals
    )
    if planner is not None:
        usual = planner.usual_fee(base_amount, input_token, destination)
    elif symbol_text(input_token.asset) in DOLLAR_TOKENS:
        usual = settler.default_fee(base_amount, input_token, price_e8=10**8, gas_uusd=0)
    else:
        usual = ppm_ceil(base_amount, settler.FEE_PPM)
    return _low_fee_note(order.input_amount - base_amount, usual, input_token)


@dataclass
class Planner:
    """Builds one intent. With `check`, it refuses steps that the estimated margin cannot cover."""

    connection: Connection
    check: bool
    steps: list[IntentStep] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    fees_uusd: int = 0
    api: Sequence[str] = ()
    preference: RoutePreference = field(default_factory=RoutePreference)
    routes: list[RouteOption] = field(default_factory=list)
    cautions: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.prices = account.prices(self.connection)
        self._pricer = TransferPricer(self.connection, self.prices)

    def warn(self, caution: str) -> None:
        """Add a note that is a caution, unless it is empty."""
        if caution:
            self.notes.append(caution)
            self.cautions.append(caution)

    def _finish(self, kind: str, goal: str) -> TraderIntent:
        gas = 0
        for step in self.steps:
            typed = read_step(step)
            step.expected_s = step.expected_s or step_duration_s(
                self.connection, typed, check=self.check
            )
            if isinstance(typed.terms, PaymentTerms):  # the router has priced and checked it
                gas += typed.terms.gas_uusd
                self.fees_uusd += typed.terms.fee_uusd
            elif step.chain:
                chain = self.connection.chain(step.chain)
                parts = typed.terms.schedule if isinstance(typed.terms, WithdrawalTerms) else None
                cost = settler.gas_cost(self.connection, chain, step.action, self.prices)
                rounds = typed.terms.rounds if isinstance(typed.terms, UnwindTerms) else 1
                gas += cost * (len(parts) if parts else rounds)
                if not self.connection.gas_balance(chain.id):
                    raise RefusedError(
                        "the wallet has no native token to pay for gas",
                        where=f"chain {chain.id}",
                        remedy="fund it; on a devnet, run `keeper devnet fund ADDRESS`",
                    )
        notes = list(dict.fromkeys(self.notes))
        return TraderIntent(
            kind,
            goal,
            self.steps,
            self.fees_uusd,
            gas,
            notes,
            index=self.connection.index,
            expected_s=sum(step.expected_s for step in self.steps),
            routes=self.routes,
            cautions=list(dict.fromkeys(self.cautions)),
        )

    def usual_fee(self, amount: int, input_token: Token, destination: ChainSpec) -> int:
        """Return the default fee for a delivery on a chain, in the given token's smallest unit."""
        gas = settler.gas_cost(self.connection, destination, "fill", self.prices)
        return settler.default_fee(amount, input_token, self._pricer.price(input_token), gas)

    def _order_input(
        self, output_token: Token, destination: ChainSpec, fee: str, amount: int, input_token: Token
    ) -> tuple[int, str]:
        """Return the input that an order must lock to deliver `amount`, and any warning."""
        base_amount = ceil_div(amount * 10**input_token.decimals, 10**output_token.decimals)
        usual = self.usual_fee(base_amount, input_token, destination)
        if not fee:
            return base_amount + usual, ""
        fee = without_dollar_sign(fee, symbol_text(input_token.asset)) or fee
        offered = 0 if fee.strip("0. ") == "" else parse_units(fee, input_token.decimals, "--fee")
        return base_amount + offered, _low_fee_note(offered, usual, input_token)

    def _router(
        self, destination: ChainSpec, token: Token, recipient: bytes, within_s: int, fee: str
    ) -> TransferRouter:
        if self.preference.via != KEEPERS:
            _check_deadline(within_s)
        if fee and self.preference.via not in (BEST, KEEPERS):
            raise ConfigError("a bridge sets its own fee", where="--fee", remedy="leave it out")
        return TransferRouter(
            self._pricer, self.preference, destination, token, recipient, within_s,
            partial(self._order_input, token, destination, fee), self.notes,
        )  # fmt: skip

    def _can_pay_from(self, chain: ChainSpec) -> bool:
        return self.preference.via != KEEPERS or bool(chain.contract("Intents"))

    def _add_transfer(self, router: TransferRouter, route: PricedRoute, amount: int) -> None:
        self.routes += route.ranking
        if route.bridge:
            self.steps += router.bridge_steps(*route.bridge, amount, route.max_input)
            return
        offered, requested = (
            (router.token_on(route.origin), route.max_input),
            (router.token, amount),
        )
        order = settler.make_order(
            self.connection, offered, router.destination, requested, router.recipient
        )
        self._add_order(self.connection.chain(route.origin), order, router.within_s)

    def _add_order(self, origin: ChainSpec, order: OrderTerms, within_s: int) -> None:
        _check_deadline(within_s)
        destination = self.connection.chain(order.destination_chain)
        input_token = self.connection.token(origin, hex_of(order.input_token))
        output_token = self.connection.token(destination, hex_of(order.output_token[12:]))
        self.connection.address(origin, "Intents")
        self.fees_uusd += self._pricer.value(order.input_amount, input_token) - self._pricer.value(
            order.output_amount, output_token
        )
        text = (
            f"lock {vault.amount_text(order.input_amount, input_token)} on chain {origin.id};"
            f" a filler delivers {vault.amount_text(order.output_amount, output_token)}"
            f" on chain {destination.id} within {within_s} s,"
            " or the lock is refunded to your wallet"
        )
        terms = DeliveryTerms(order=hex_of(order.encode()), within_s=within_s)
        self.steps.append(planned_step("order", origin.id, text, terms))
        self.warn(deadline_warning(waits_on(self.connection, origin.id), within_s))
        if not settler.has_recent_fills(self.connection, destination):
            self.notes.append(
                f"no filler is known: chain {destination.id}"
                f" had no fill in its last {LOG_SPAN} blocks"
            )

    def order(self, origin: ChainSpec, order: OrderTerms, within_s: int) -> TraderIntent:
        """Plan an order whose amounts are given."""
        token = self.connection.token(origin, hex_of(order.input_token))
        vault.check_wallet(self.connection, origin, token, order.input_amount)
        self._add_order(origin, order, within_s)
        # With a vault, the recipient is a margin account, and otherwise a padded address.
        recipient = order.recipient if any(order.vault) else order.recipient[12:]
        return self._finish(
            "deliver", f"deliver to {_name(recipient)} on chain {order.destination_chain}"
        )

    def deliver(
        self,
        amount: str,
        name: str,
        destination: ChainSpec,
        recipient: bytes,
        source: ChainSpec | None,
        within_s: int,
        fee: str,
    ) -> TraderIntent:
        """Plan a delivery, paid from the wallet on another chain."""
        connection = self.connection
        output_token = connection.token(destination, name)
        name = symbol_text(output_token.asset)
        units = parse_units(without_dollar_sign(amount, name), output_token.decimals, "AMOUNT")
        origins = [source] if source else [
            chain
            for chain in connection.chains
            if chain != destination and self._can_pay_from(chain) and find_token(chain, name)
        ]  # fmt: skip
        if not origins:
            raise ConfigError(f"no other chain has {name} and a settler")
        router = self._router(destination, output_token, recipient, within_s, fee)
        funds = {
            chain.id: connection.token_balance(chain.id, router.token_on(chain.id))
            for chain in origins
        }
        route = router.choose(units, funds)
        origin = connection.chain(route.origin)
        vault.check_wallet(connection, origin, router.token_on(origin.id), route.max_input)
        self._add_transfer(router, route, units)
        amount_text = vault.amount_text(units, output_token)
        return self._finish(
            "deliver", f"deliver {amount_text} to {_name(recipient)} on chain {destination.id}"
        )

    def withdraw(
        self, amount: str, name: str, destination: ChainSpec, to: bytes, within_s: int, fee: str
    ) -> TraderIntent:
        """Plan a withdrawal: from the destination's vault first, then from the others.

        The amount "all" is that of the destination's vault.
        """
        connection = self.connection
        output_token = connection.token(destination, name)
        name = symbol_text(output_token.asset)
        if is_all := amount.strip().lower() == "all":
            units, note = withdrawable(connection, destination, output_token)
            self.notes += filter(None, [note])
        else:
            units = parse_units(without_dollar_sign(amount, name), output_token.decimals, "AMOUNT")
        router = self._router(destination, output_token, to, within_s, fee)
        funds = {
            chain.id: vault.largest_balance(connection, chain, token)[0]
            for chain in connection.chains
            if (chain == destination or self._can_pay_from(chain))
            and (token := find_token(chain, name))
        }
        local = min(units, funds.pop(destination.id))
        parts = [self._add_withdrawal(destination, name, local, to, is_all)] if local else []
        self.notes += [
            f"the {name} on chain {chain} stays in the account"
            for chain, balance in funds.items()
            if balance and is_all
        ]
        transfers, causes = router.collect(units - local, funds)
        for route, part in transfers:
            origin = connection.chain(route.origin)
            parts.append(self._add_withdrawal(origin, name, route.max_input, connection.owner))
            self._add_transfer(router, route, part)
            if not route.bridge and self._pricer.value(part, output_token) > MAX_FILL_UUSD:
                self.warn(
                    f"by default, keepers fill at most {dollars(MAX_FILL_UUSD)}, so the order may"
                    f" be refunded to your wallet on chain {origin.id}; try --via best"
                )
        if (covered := local + sum(part for _, part in transfers)) < units:
            if causes:
                raise RefusedError("; ".join(causes))
            raise RefusedError(
                f"after fees, the account's {name} on all chains covers only"
                f" {vault.amount_text(covered, output_token)}",
                remedy="withdraw at most this amount",
            )
        self.notes += causes
        lowered = []
        for venue in vault.credits_to_lower(connection, parts, check=self.check):
            self.notes.append(f"unused credit on chain {venue} is given back first")
            lowered += [venue, parts[0][0].id]
        if lowered:
            first_s = max(waits_on(connection, chain).close_to_cash_s for chain in lowered)
            self.steps[0].expected_s += first_s - waits_on(connection, parts[0][0].id).decision_s
        amount_text = vault.amount_text(units, output_token)
        return self._finish(
            "withdraw", f"withdraw {amount_text} to {_name(to)} on chain {destination.id}"
        )

    def _add_withdrawal(
        self, chain: ChainSpec, name: str, amount: int, receiver: bytes, is_all: bool = False
    ) -> tuple[ChainSpec, Token, int]:
        token = self.connection.token(chain, name)
        text = (
            f"withdraw {vault.amount_text(amount, token)} from the vault on chain {chain.id}"
            f" to {'your wallet' if receiver == self.connection.owner else _name(receiver)}"
        )
        plan = plan_withdrawal(self.connection, chain, token, amount, receiver, text, is_all=is_all)
        self.steps.append(plan.step)
        self.warn(plan.caution)
        self.notes += plan.notes
        return chain, token, amount

    def hold(self, name: str, size: str, slippage_ppm: int) -> TraderIntent:
        """Plan the trades after which the account holds a net size, all on one side."""
        markets = self._markets(name)
        decimals, name = markets[0].decimals, markets[0].name
        digits = size.strip().removeprefix("-")
        target = 0 if digits and not digits.strip("0.") else parse_units(digits, decimals, "SIZE")
        target = -target if size.strip().startswith("-") else target
        inputs = read_statement(self.connection)
        state, closes = inputs.state, []
        if any(venue.pending_orders for venue in state.venues):
            raise RefusedError(
                "the account has pending orders",
                remedy="wait for their fills or run `keeper trade account fill`, and try again",
            )
        size_by_chain = {
            position.chain: position.size for position in state.positions if position.market == name
        }
        retained = sum(
            abs(chain_size) for chain_size in size_by_chain.values() if chain_size * target > 0
        )
        for market in sorted(markets, key=lambda market: market.fee_ppm):
            position = size_by_chain.get(market.chain.id, 0)
            closed = abs(position)
            if position * target > 0:
                closed = min(closed, max(0, retained - abs(target)))
                retained -= closed
            if closed:
                closes.append((market, closed))
        risk = closing.close_risk(inputs, closes)
        if risk.text and self.check and (rounds := planned_rounds(risk.reading, closes)):
            self._add_unwinding(closes, size_by_chain, slippage_ppm, rounds)
        elif risk.is_confirmed and self.check:
            raise RefusedError(risk.text, remedy="deposit collateral and wait until it is final")
        else:
            self.warn(risk.text)
            for market, closed in closes:
                buys = size_by_chain[market.chain.id] < 0
                self._add_trade(market, closed, slippage_ppm, buys=buys, close=True)
        if retained < abs(target):
            more = target - retained if target > 0 else target + retained
            market = self._cheapest(markets, more)
            if self.check and not self.steps:
                limit = perps.credit_needed(self.connection, market, more)
                perps.check_collateral(self.connection, market.chain, limit)
            self._add_trade(market, more, slippage_ppm, buys=more > 0, close=False)
        return self._finish("hold", f"hold {format_units(target, decimals)} {name}")

    def _add_unwinding(
        self, closes: Orders, held: Mapping[ChainId, int], slippage_ppm: int, rounds: int
    ) -> None:
        """Add the closes of a hedge as one step of several rounds."""
        sizes = {}
        parts = []
        for market, closed in closes:
            size = held[market.chain.id]
            sizes[str(market.chain.id)] = (
                Units(size),
                Units(size - closed if size > 0 else size + closed),
            )
            parts.append(f"{market.describe(closed, close=True)} on chain {market.chain.id}")
            self.fees_uusd += market.fees(closed) + (rounds - 1) * (market.fill_fee or 0)
        first = closes[0][0]
        terms = UnwindTerms(
            market=first.name, sizes=sizes, slippage_ppm=slippage_ppm, rounds=rounds
        )
        text = f"{' and '.join(parts)}, in {count(rounds, 'round')} at the present price"
        self.steps.append(step := planned_step("unwind", first.chain.id, text, terms))
        waits = max(1, rounds - 1) * slowest_decision_s(self.connection)
        step.expected_s = waits + rounds * fill_s(self.connection, first.chain)
        self.warn(
            "closing this hedge at once could make keepers liquidate one side, so each round waits"
            " until they see the account's earlier trades. Keep the command running"
        )

    def _markets(self, name: str) -> list[perps.Market]:
        markets, errors = [], []
        for chain in self.connection.venues:
            try:
                markets.append(perps.read_market(self.connection, chain, name))
            except ConfigError as error:
                errors.append(error)
        if not markets:
            raise errors[0] if errors else ConfigError("the network has no venue")
        return markets

    def _add_trade(
        self,
        market: perps.Market,
        size: int,
        slippage_ppm: int | None,
        *,
        buys: bool,
        close: bool,
        closed: int = 0,
    ) -> None:
        """Add an order. Without `slippage_ppm`, it accepts any price.

        `closed` is the size that an earlier step closes in the same market.
        """
        worst, limit = 0, "with no price limit"
        if slippage_ppm is not None:
            worst = market.price_e8 * (PPM + (slippage_ppm if buys else -slippage_ppm)) // PPM
            limit = f"and no worse than {dollars(worst // 100)}"
        text = (
            f"{market.describe(size, close)} on chain {market.chain.id} at about"
            f" {dollars(market.price_e8 // 100)}, {limit}"
        )
        venue = market.chain, market.name, market.price_e8
        if close and (warning := close_warning(self.connection, *venue)):
            if not worst:
                raise RefusedError(warning, remedy="wait, or accept it with a maximum slippage")
            self.warn(f"FEEDS DISAGREE: {warning}")
        if close:
            self.warn(stop_warning(self.connection, market.chain, market.name))
        if self.check and not close:
            inputs = read_statement(self.connection)
            credit = perps.credit_for(self.connection, inputs, market, size, closed)
            self.warn(credit.warning if credit else "")
        terms = TradeTerms(market=market.name, size=Units(size), close=close, worst_e8=worst)
        self.steps.append(planned_step("trade", market.chain.id, text, terms))
        self.fees_uusd += market.fees(size)

    def _cheapest(self, markets: list[perps.Market], size: int) -> perps.Market:
        """Return the usable venue with the lowest sum of fees, gas, price and a day's holding."""
        costs, side = [], 1 if size > 0 else -1
        best_price = min(side * market.price_e8 for market in markets)
        pools = rates.read_pools(self.connection.spec.id, self.api)
        for market in markets:
            try:
                self._check_opening(market, size)
                quote = rates.quote_order(self.connection, market, size, pools)
                cost = settler.gas_cost(self.connection, market.chain, "trade", self.prices)
            except (RefusedError, UnreachableError) as error:
                self.notes.append(f"chain {market.chain.id} is not usable: {error.what}")
                continue
            cost += quote.fees_uusd + quote.daily_uusd
            cost += (side * market.price_e8 - best_price) * abs(size) // 10 ** (market.decimals + 2)
            costs.append((cost, market.chain.id, market))
            self.notes.append(
                f"chain {market.chain.id} costs {dollars(cost)} with gas and the first day; {quote}"
            )
        if not costs:
            raise RefusedError(f"no venue can open the position: {'; '.join(self.notes)}")
        return min(costs, key=lambda entry: entry[:2])[2]

    def _check_opening(self, market: perps.Market, size: int) -> None:
        connection, chain, name = self.connection, market.chain, symbol(market.name)
        if not connection.gas_balance(chain.id):
            raise RefusedError("the wallet has no native token to pay for gas")
        account.read_venue(connection, chain, "funding_index", name)  # reverts on a stale price
        room = pool_room(connection, market, 1 if size > 0 else -1)
        if room is not None and abs(size) > room:
            most = f"{format_units(room, market.decimals)} {market.name}"
            raise RefusedError(
                "its liquidity pool cannot cover the position",
                remedy=f"it covers at most {most}" if room else "",
            )

    def protect(
        self,
        floor_ppm: int,
        target_ppm: int,
        budget_uusd: int,
        reduce: bool,
        duration_s: int,
        exits: PriceExits | None = None,
    ) -> TraderIntent:
        """Plan to keep the health above a floor with deposits, and then by reducing positions.

        With `exits` and no action, the floor may be 1.
        """
        has_action = bool(budget_uusd or reduce)
        if not (PPM < floor_ppm < target_ppm or (exits and not has_action and floor_ppm == PPM)):
            raise ConfigError("the health level must be above 1, and the target above the level")
        if not has_action and not exits:
            raise ConfigError(
                "no protective action is allowed",
                remedy="give --budget, --reduce, --stop or --take",
            )
        statement = read_statement(self.connection, with_requests=False)
        state = statement.state
        actions = [f"deposit from the wallet, at most {dollars(budget_uusd)} in total"] * bool(
            budget_uusd
        )
        actions += ["reduce net exposure, and hedges in steps"] * reduce
        response = (
            f"restore {format_units(target_ppm, 6)}: {', then '.join(actions)}"
            if actions
            else "warn"
        )
        level = format_units(floor_ppm, 6)
        text = f"for {duration_s} s, whenever the health is below {level}, {response}"
        goals = [f"keep the health above {level}"] * has_action
        terms = MonitorTerms(
            floor_ppm=floor_ppm,
            target_ppm=target_ppm,
            budget_uusd=budget_uusd,
            reduce=reduce,
            duration_s=duration_s,
            exits=exits,
        )
        if exits:
            text = f"{text}; {exits}"
            goals.append(str(exits))
            self.notes.append("a close is filled at the next price, which can be beyond its limit")
        self.steps.append(planned_step("monitor", 0, text, terms))
        if state.health_ppm is not None:
            note = f"the health is {state.health_ppm / PPM:.2f} now"
            if state.health_ppm < floor_ppm:
                missing = collateral_shortfall(
                    state.equity_uusd or 0, state.requirement_uusd or 0, target_ppm
                )
                note += f", so {dollars(missing)} is needed at once"
            self.notes.append("; ".join(filter(None, (note, unknown_text(statement.unknown)))))
        if reduce and statement.confirmed() is None:
            self.warn("NOTHING IS REDUCED until two keepers answer, because only they see bitcoin")
        step = MonitorStep(self.steps[-1], terms, MonitorProgress())
        if warning := gas_warning(self.connection, step, state):
            self.warn(f"NOT PROTECTED: {warning}")
        self.notes.append("each deposit costs gas, and each reduction the venue's fees")
        self.notes.append("the account is protected only while this program runs")
        return self._finish("protect", ", and ".join(goals))


def _name(recipient: bytes) -> str:
    return (
        f"account {hex_of(recipient)}" if len(recipient) == 32 else to_checksum_address(recipient)
    )
