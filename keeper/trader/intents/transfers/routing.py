"""Compare the keepers' fill with the bridges for a planned transfer, and build a bridge's steps.

Prices move between the plan and the transfer, which can follow a withdrawal by a quarter of an
hour. The trader therefore confirms limits above the expected cost, and pays the price at the time
of sending.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property

import msgspec

from keeper.bridges.across.lane import Across
from keeper.bridges.port import AttestedBridge, Crossing
from keeper.chain.gas_estimates import MARGIN_PPM, CallKind
from keeper.common.amounts import dollars
from keeper.common.bridge_class import BridgeClass
from keeper.common.errors import ConfigError, LocalError
from keeper.common.units import PPM, ChainId, ceil_div, ppm_ceil, symbol_text
from keeper.settings.network import ChainSpec, Token
from keeper.trader.connection import waits
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import hex_of
from keeper.trader.intents.intent import IntentStep
from keeper.trader.intents.steps import BridgeTerms, PaymentTerms, Units, planned_step
from keeper.trader.intents.transfers.choice import BEST, KEEPERS, RouteOption, rank
from keeper.trader.intents.transfers.lanes import BridgeOffer, NamedBridge, TransferPricer
from keeper.trader.vault.balances import amount_text

GAS_PRICE_RISE, RATE_RISE_PPM = 2, 1_250_000
"""The limits allow for gas at twice its price, also a relayer's, and a fee rate 25 % higher."""
MAX_FILL_UUSD = 100_000 * 10**6
"""The default limit of the built-in filling policy for one order."""
FEE_TOLERANCE_PPM = 100_000
"""A fee follows the gas price. It gives way by this share of itself, so that an offered amount
still fits its balance, and leaves no dust there."""
_DEPOSIT_CALLS = CallKind.APPROVAL, CallKind.VAULT_TRANSFER


@dataclass(frozen=True, slots=True)
class RoutePreference:
    """The trader's `--via` and `--trust`, and a function that loads the bridges."""

    via: str = KEEPERS
    weakest: BridgeClass = BridgeClass.MULTISIG
    bridges: Callable[[], Sequence[NamedBridge]] = list


@dataclass(frozen=True, slots=True)
class PricedRoute:
    """A route for one amount.

    Args:
        origin, max_input: the chain that pays, and the most tokens that may leave it.
        bridge: None for the keepers' fill.
        ranking: the routes that were compared, with this one first.
        takes_all: whether `max_input` is all that the origin has.
    """

    origin: ChainId
    max_input: int
    bridge: tuple[NamedBridge, BridgeOffer] | None = None
    ranking: Sequence[RouteOption] = ()
    takes_all: bool = False


_Routes = dict[RouteOption, PricedRoute]


@dataclass
class TransferRouter:
    """Chooses the routes to one recipient.

    Args:
        pricer, preference: the current prices, and the routes that the trader accepts.
        destination, token, recipient: where which token arrives; 32 bytes are a margin account.
        within_s: the time for each transfer.
        order_input: takes an amount and the origin's token. It returns the input of the keepers'
            order, and a warning if its fee is too low.
        notes: the plan's notes, to which the router adds.
        is_fee_given: whether the trader has named the keepers' fee, which then stays as it is.
    """

    pricer: TransferPricer
    preference: RoutePreference
    destination: ChainSpec
    token: Token
    recipient: bytes
    within_s: int
    order_input: Callable[[int, Token], tuple[int, str]]
    notes: list[str]
    is_fee_given: bool = False

    def __post_init__(self) -> None:
        via = self.preference.via
        if via not in (BEST, KEEPERS) and not self._bridges:
            names = ", ".join([BEST, KEEPERS, *(row.name for row in self.preference.bridges())])
            raise ConfigError(
                f"there is no route {via!r:.80}", where="--via", remedy=f"choose one of {names}"
            )
        if via != KEEPERS and not any(self.recipient):
            raise ConfigError("tokens that are sent to the zero address are lost", where="--to")
        if via == KEEPERS and self.preference.weakest < BridgeClass.BONDED:
            raise ConfigError(
                "the keepers' trust model is bonded", where="--trust", remedy="add --via best"
            )

    @cached_property
    def _bridges(self) -> list[NamedBridge]:
        via, bridges = self.preference.via, self.preference.bridges()
        return [named for named in bridges if via in (BEST, KEEPERS) or named.is_named(via)]

    def token_on(self, chain: ChainId) -> Token:
        """Return the same asset's token on another chain."""
        connection = self.pricer.connection
        return connection.token(connection.chain(chain), symbol_text(self.token.asset))

    def _by_value(self, funds: Mapping[ChainId, int], *, reverse: bool = False) -> list[ChainId]:
        return sorted(
            funds,
            key=lambda chain: self.pricer.value(funds[chain], self.token_on(chain)),
            reverse=reverse,
        )

    def choose(self, amount: int, funds: Mapping[ChainId, int]) -> PricedRoute:
        """Return the route from one of some balances. `--via keepers` takes the largest one.

        Raises:
            RefusedError: no route is acceptable.
        """
        if self.preference.via == KEEPERS:
            return self._from(self._by_value(funds)[-1], amount)
        return self._best(amount, funds)

    def collect(
        self, amount: int, funds: Mapping[ChainId, int]
    ) -> tuple[list[tuple[PricedRoute, int]], list[str]]:
        """Return routes with the parts of an amount that they deliver, and why others were skipped.

        If no single balance suffices, the largest ones pay first.
        """
        funds = {chain: balance for chain, balance in funds.items() if balance}
        if amount and len(funds) > 1 and self.preference.via != KEEPERS:
            with suppress(RefusedError):
                return [(self._best(amount, funds), amount)], []
        transfers, causes = [], []
        for origin in self._by_value(funds, reverse=True):
            unit_in, unit_out = 10 ** self.token_on(origin).decimals, 10**self.token.decimals
            if not (part := min(amount, funds[origin] * unit_out // unit_in)):
                continue
            try:
                route = self._from(origin, part)
            except RefusedError as error:
                causes.append(error.what)
                continue
            fee = 0 if self.is_fee_given else route.max_input - part * unit_in // unit_out
            excess, tolerance = route.max_input - funds[origin], fee * FEE_TOLERANCE_PPM // PPM
            if excess > tolerance:  # the fee comes out of this part
                part -= ceil_div(excess * unit_out, unit_in)
            if excess >= -tolerance:
                route = replace(route, max_input=funds[origin], takes_all=True)
            if part > 0:
                transfers.append((route, part))
                amount -= part
        return transfers, causes

    def _from(self, origin: ChainId, amount: int) -> PricedRoute:
        """Return the route from one origin, whatever its balance."""
        if self.preference.via != KEEPERS:
            return self._best(amount, {origin: None})
        locked, warning = self.order_input(amount, self.token_on(origin))
        self.notes += filter(None, [warning, self._better_route(origin, amount)])
        return PricedRoute(origin, locked)

    def _best(self, amount: int, funds: Mapping[ChainId, int | None]) -> PricedRoute:
        routes = self._bridge_routes(amount, funds)
        if self.preference.via == BEST:
            routes.update(self._keepers_route(amount, *origin) for origin in funds.items())
        ranking = rank(list(routes), self.within_s, self.preference.weakest)
        if not ranking or ranking[0].reason:
            causes = "; ".join(map(str, ranking)) or "the bridge has no such lane"
            raise RefusedError(
                f"no route delivers {amount_text(amount, self.token)} on chain"
                f" {self.destination.id}: {causes}"
            )
        return replace(routes[ranking[0]], ranking=ranking)

    def _better_route(self, origin: ChainId, amount: int) -> str:
        """Return a note if a bridge is better than the keepers' fill, or if that is unknown."""
        try:
            if not (routes := self._bridge_routes(amount, {origin: None})):
                return ""
            keepers, _ = self._keepers_route(amount, origin, None)
        except LocalError as error:
            return f"no bridge was compared: {error}"
        best, *_ = rank([*routes, keepers], self.within_s, self.preference.weakest)
        if best.reason or best == keepers:
            return ""
        return f"a better route is {msgspec.structs.replace(best, reason='add --via best')}"

    def _shortage(self, origin: ChainId, needed: int, balance: int | None) -> str:
        if balance is None or needed <= balance:
            return ""
        token = self.token_on(origin)
        return f"it needs {amount_text(needed, token)}, and you have {amount_text(balance, token)}"

    def _keepers_route(
        self, amount: int, origin: ChainId, balance: int | None
    ) -> tuple[RouteOption, PricedRoute]:
        pricer, connection, token = self.pricer, self.pricer.connection, self.token_on(origin)
        locked, reason = self.order_input(amount, token)
        value, origin_waits = pricer.value(amount, self.token), waits.waits_on(connection, origin)
        if not (
            connection.chain(origin).contract("Intents") and self.destination.contract("Intents")
        ):
            reason = "one of the chains has no settler"
        elif value > MAX_FILL_UUSD:
            reason = f"by default, keepers fill at most {dollars(MAX_FILL_UUSD)}"
        elif not connection.gas_balance(origin):
            reason = "the wallet has no native token to pay for gas"
        elif not reason and self.within_s <= origin_waits.early_deadline_s:
            reason = "only a keeper that fills early is in time, which --via keepers tries"
        gas = pricer.gas(origin, CallKind.APPROVAL, CallKind.OPEN_ORDER)
        option = RouteOption(
            KEEPERS, origin, "bonded", pricer.value(locked, token) - value + gas,
            waits.delivery_s(origin_waits), refundable=True,
            reason=reason or self._shortage(origin, locked, balance),
        )  # fmt: skip
        return option, PricedRoute(origin, locked)

    def _bridge_routes(self, amount: int, funds: Mapping[ChainId, int | None]) -> _Routes:
        crossings = [Crossing(origin, self.destination.id, self.token.asset) for origin in funds]
        lanes = [
            (named, crossing)
            for named in self._bridges
            for crossing in crossings
            if crossing in named.bridge.crossings()
        ]
        return dict(
            self._bridge_route(named, offer, amount, funds[crossing.origin])
            for (named, crossing), offer in zip(
                lanes, self.pricer.offers(lanes, amount), strict=True
            )
        )

    def _bridge_route(
        self, named: NamedBridge, offer: BridgeOffer, amount: int, balance: int | None
    ) -> tuple[RouteOption, PricedRoute]:
        quote, origin, cost = offer.quote, offer.quote.crossing.origin, offer.cost_uusd
        reason = quote.reason or self._shortage(origin, offer.input_amount, balance)
        if len(self.recipient) == 32 and not reason:
            cost += self.pricer.gas(self.destination.id, *_DEPOSIT_CALLS)
            if not self.pricer.connection.gas_balance(self.destination.id):
                reason = f"the wallet has no gas for the deposit on chain {self.destination.id}"
        trust, refundable = named.bridge.security.name.lower(), isinstance(named.bridge, Across)
        option = RouteOption(named.name, origin, trust, cost, offer.seconds, refundable, reason)
        fixed_fee = quote.terms.fee_fixed
        max_rate_fee = ppm_ceil(max(offer.input_amount - amount - fixed_fee, 0), RATE_RISE_PPM)
        max_input = amount + max_rate_fee + GAS_PRICE_RISE * fixed_fee
        return option, PricedRoute(origin, min(max_input, balance or max_input), (named, offer))

    def bridge_steps(
        self, named: NamedBridge, offer: BridgeOffer, amount: int, max_input: int, takes_all: bool
    ) -> list[IntentStep]:
        """Return the steps of a transfer. Their terms have the limits `fee_uusd` and `gas_uusd`."""
        pricer, token, quote, bridge = self.pricer, self.token, offer.quote, named.bridge
        origin, destination = quote.crossing.origin, self.destination.id
        to_account, arriving = len(self.recipient) == 32, amount_text(amount, token)
        max_fee = pricer.value(max_input - amount, token)
        max_fee += GAS_PRICE_RISE * pricer.native_value(origin, quote.terms.value)
        max_gas = _gas_limit(offer.send_uusd + offer.claim_uusd)
        refund = "once sent, it cannot be refunded"
        if isinstance(bridge, Across):
            refund = f"without a fill in {bridge.fill_window_s} s, it is refunded within hours"
        claim = ", and claim it there" if isinstance(bridge, AttestedBridge) else ""
        text = (
            f"send {arriving} from chain {origin} to chain {destination} over"
            f" {bridge.name}{named.mode}{claim}, for at most {dollars(max_fee + max_gas)} in fees"
            f" and gas; {refund}"
        )
        terms = BridgeTerms(
            token=symbol_text(token.asset),
            amount=Units(amount),
            to=hex_of(pricer.connection.owner if to_account else self.recipient),
            fee_uusd=max_fee,
            gas_uusd=max_gas,
            destination=destination,
            max_input=Units(max_input),
            seconds=offer.seconds,
            within_s=self.within_s,
            bridge=named.section_name,
            mode=named.mode,
            section={key: value for key, value in named.section.items() if key != "api_key"},
            all=(takes_all and self.recipient == pricer.connection.owner) or None,
        )
        steps = [planned_step("bridge", origin, text, terms)]
        steps[0].expected_s = offer.seconds
        if to_account:
            deposit = PaymentTerms(
                token=terms.token,
                amount=terms.amount,
                to=hex_of(self.recipient),
                fee_uusd=0,
                gas_uusd=_gas_limit(pricer.gas(destination, *_DEPOSIT_CALLS)),
            )
            text = f"deposit {arriving} into the margin account on chain {destination}"
            steps.append(planned_step("deposit", destination, text, deposit))
        self.notes += [quote.warning] if quote.warning else []
        self.notes += [
            f"gas on chain {chain} is not counted, because its native token has no price"
            for chain in (origin, destination)
            if not pricer.native_value(chain, 1)
        ]
        return steps


def _gas_limit(expected_uusd: int) -> int:
    return GAS_PRICE_RISE * ppm_ceil(expected_uusd, MARGIN_PPM)
