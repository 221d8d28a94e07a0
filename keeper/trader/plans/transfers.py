"""Plan deliveries, cross-chain orders and withdrawals.

In a cross-chain order, the trader locks tokens in the `Intents` contract (the settler), and a third
party (the filler) delivers on the other chain.
"""

from functools import cached_property, partial

from eth_utils.address import to_checksum_address

from keeper.common.amounts import (
    DOLLAR_TOKENS,
    dollars,
    parse_units,
    without_dollar_sign,
)
from keeper.common.errors import ConfigError
from keeper.common.units import ceil_div, ppm_ceil, symbol_text
from keeper.contracts.order import OrderTerms
from keeper.settings.network import ChainSpec, Token
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.reader import LOG_SPAN, find_token
from keeper.trader.connection.receiver import (
    check_order_payment,
    check_payment,
    check_wallet_exists,
)
from keeper.trader.connection.session import hex_of
from keeper.trader.connection.waits import deadline_warning, waits_on
from keeper.trader.intents.intent import TraderIntent
from keeper.trader.intents.steps import (
    DeliveryTerms,
    planned_step,
)
from keeper.trader.intents.transfers.choice import BEST, KEEPERS
from keeper.trader.intents.transfers.lanes import TransferPricer
from keeper.trader.intents.transfers.routing import (
    MAX_FILL_UUSD,
    PricedRoute,
    TransferRouter,
)
from keeper.trader.intents.withdrawal_parts import plan_withdrawal
from keeper.trader.plans.builder import PlanBuilder
from keeper.trader.vault import balances as vault
from keeper.trader.vault import settler
from keeper.trader.vault.cash_out import withdrawable
from keeper.trader.venue.trigger_review import danger_texts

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
    origin: ChainSpec,
    destination: ChainSpec,
    order: OrderTerms,
    planner: TransferPlanner | None = None,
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


class TransferPlanner(PlanBuilder):
    """Builds an intent that moves tokens."""

    @cached_property
    def _pricer(self) -> TransferPricer:
        return TransferPricer(self.connection, self.prices)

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
            # A bridge reaches a margin account through the owner's wallet on the destination.
            wallet = self.connection.owner if len(router.recipient) == 32 else router.recipient
            check_payment(self.connection, wallet, router.destination.id)
            if router.recipient == self.connection.account:
                check_wallet_exists(self.connection)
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
        check_order_payment(self.connection, order)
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
        after = vault.after_withdrawals(connection, parts)
        for danger in danger_texts(after.after_requests()):
            self.warn(danger)
        for venue in vault.credits_to_lower(connection, after, check=self.check):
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
        check_payment(self.connection, receiver, chain.id)
        text = (
            f"withdraw {vault.amount_text(amount, token)} from the vault on chain {chain.id}"
            f" to {'your wallet' if receiver == self.connection.owner else _name(receiver)}"
        )
        plan = plan_withdrawal(self.connection, chain, token, amount, receiver, text, is_all=is_all)
        self.steps.append(plan.step)
        self.warn(plan.caution)
        self.notes += plan.notes
        return chain, token, amount


def _name(recipient: bytes) -> str:
    return (
        f"account {hex_of(recipient)}" if len(recipient) == 32 else to_checksum_address(recipient)
    )
