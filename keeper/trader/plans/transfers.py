"""Plan deliveries and cross-chain orders.

In a cross-chain order, the trader locks tokens in the `Intents` contract (the settler), and a third
party (the filler) delivers on the other chain.
"""

from functools import cached_property, partial

from eth_utils.address import to_checksum_address

from keeper.common.amounts import (
    DOLLAR_TOKENS,
    parse_units,
    without_dollar_sign,
)
from keeper.common.errors import ConfigError
from keeper.common.units import ceil_div, ppm_ceil, symbol_text
from keeper.contracts.order import OrderTerms
from keeper.settings.network import ChainSpec, Token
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
    PricedRoute,
    TransferRouter,
)
from keeper.trader.plans.builder import PlanBuilder
from keeper.trader.vault import balances as vault
from keeper.trader.vault import settler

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
            self._pricer,
            self.preference,
            destination,
            token,
            recipient,
            within_s,
            partial(self._order_input, token, destination, fee),
            self.notes,
            is_fee_given=bool(fee),
        )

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
            self.steps += router.bridge_steps(
                *route.bridge, amount, route.max_input, route.takes_all
            )
            return
        offered = (router.token_on(route.origin), route.max_input)
        requested = (router.token, amount)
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
            "deliver", f"deliver to {recipient_name(recipient)} on chain {order.destination_chain}"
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
        others = (at for at in connection.chains if at != destination and self._can_pay_from(at))
        origins = [source] if source else [at for at in others if find_token(at, name)]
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
            "deliver",
            f"deliver {amount_text} to {recipient_name(recipient)} on chain {destination.id}",
        )


def recipient_name(recipient: bytes) -> str:
    """Return an address or a margin account in words."""
    return (
        f"account {hex_of(recipient)}" if len(recipient) == 32 else to_checksum_address(recipient)
    )
