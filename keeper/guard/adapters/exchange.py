"""Guard margin accounts and coins on Binance, Bybit and OKX.

These exchanges do not reliably reject a repeated request, so an action is sent once and never
again. After a lost answer, an order is looked up by its client order id. A transfer with an unknown
outcome ends as `missing`, so that it holds up no other action. It counts against the daily limit
until the exchange's history shows that it moved nothing. A source is usable only if the key's
permissions, the market's state and the exchange's tests of an order allow it.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import astuple, replace
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import trio

from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.observed import Observed
from keeper.common.reasons import Reason
from keeper.common.units import PPM
from keeper.guard.adapters.exchange_order_tests import Leg, LegVerdict, OrderTests
from keeper.guard.margin import venue as base
from keeper.guard.margin.settings import TradingSection, section_of
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.venue import ActionResponse, KeyCheck, SignedAction, account_name
from keeper.guard.port import (
    AccountReading,
    KeyRefused,
    Phase,
    RescueProgress,
    Reserve,
    VenueReading,
)
from keeper.guard.portfolio.view import micro
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod, RescueState
from keeper.settings.api_keys import read_api_key
from keeper.venues.exchanges import open_exchange
from keeper.venues.exchanges.base import (
    CROSS,
    DOUBTED_S,
    SPOT,
    ExchangeOrder,
    KeyRights,
    cross_name,
    settlement_currency,
)
from keeper.venues.exchanges.client import TIMEOUT_S, ExchangeRefusal
from keeper.venues.margin_account import ONE, ZERO, MarginAccount, MarginHolding
from keeper.venues.trading import TradingReader, TransferOutcome
from keeper.venues.underlyings import traded_asset
from keeper.web.transport import Transport

POLL_S, ACTION_S, WALLET_S, RIGHTS_S = 3.0, 3, 30, 120
"""`ACTION_S` is an action's expected duration. The others are the intervals between requests."""
STORED_RIGHTS_S = 86_400
"""If a key cannot be checked after a start, its last check counts for this long."""
EXPIRY_S = 9
"""An action without a confirmation ends after this time. Its order was valid for 6 s."""
HISTORY_LAG_S = 30
"""An order that the history lacks this long after it was sent has not filled."""
WARN_S = 7 * 86_400
"""How long before a key expires its owner is asked to renew it."""
MIN_ORDER = Decimal(6)
"""The smallest value of an order, in dollars."""
NOT_WITHDRAWN = "the USDC was moved to the deposit wallet, but its withdrawal was refused: "


class PartialRefusal(str):
    """The refusal of an action's second request, after its first has moved the funds."""


class ExchangeSection(TradingSection, frozen=True, kw_only=True):
    """`[exchanges.binance]`, `[exchanges.bybit]` or `[exchanges.okx]`."""

    api_key_file: str


class ExchangeVenue(base.MarginVenue):
    """The accounts of one API key. An account's address is only a label."""

    def __init__(self, context: base.VenueContext, transport: Transport | None = None) -> None:
        super().__init__(context)
        section = self.section = section_of(ExchangeSection, self.name, context.section)
        key_file = context.home / Path(section.api_key_file).expanduser()
        key = read_api_key(key_file, context.operator_key)
        self._exchange = open_exchange(
            self.name, section.kind, key, section.url, clock=self.clock, transport=transport
        )
        key_id = keccak((section.url + key["api_key"]).encode()).hex()[:16]
        self._rights_key = f"rights {key_id}"
        self._tests = OrderTests(context, self._exchange, key_id)
        self._accounts: dict[str, MarginAccount] = {}
        self._wallet, self._rights = Observed(self._exchange.deposits), Observed(self._read_rights)
        self._answers = True

    async def run_in_background(self) -> None:
        """Run the tests of the legs' orders, and the renewals of what rarely changes."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._exchange.renewals.run)
            await self._tests.run()

    def trading(self, account: GuardedAccount) -> TradingReader:
        """Return the reader of the key's books, fills and resting orders."""
        return self._exchange.trading

    async def resolve(self, rescue: Rescue) -> Rescue | None:
        """Look up an order or a transfer in the history. A withdrawal begins with a transfer."""
        if rescue.result == base.UNREPORTED:
            if (fill := await self._reported_fill(rescue)) is None:
                return None
            state = RescueState.DONE if fill.phase is Phase.DONE else RescueState.FAILED
            return fill.rescue.changed(state=state, result=fill.detail)
        action = base.action_of(rescue)
        sent_ms = action.get("sent_ms", rescue.began_s * 1000)
        if "client_id" in action:
            result = "the exchange never confirmed it, and its history shows no fill"
            is_absent = await self._is_absent(rescue, sent_ms)
            return rescue.changed(missing=False, result=result) if is_absent else None
        outcome = await self._exchange.trading.transfer_outcome(action["calls"][0], sent_ms)
        if outcome is TransferOutcome.NOT_DONE:
            result = "the exchange never confirmed it, and its history shows that nothing moved"
            return rescue.changed(missing=False, result=result)
        if outcome is TransferOutcome.DONE and not rescue.outgoing:
            result = "its answer was lost, and the exchange's history shows it"
            return rescue.changed(missing=False, state=RescueState.DONE, result=result)
        return None

    async def _is_absent(self, order: Rescue, sent_ms: int) -> bool:
        """Return whether neither the exchange's orders nor its fills show an expired order."""
        action = base.action_of(order)
        if self.clock() - order.began_s < HISTORY_LAG_S:
            return False
        try:
            holding = self.state_of(order.account).reduced_by(order.source)
        except LookupError, ValueError:  # the position is gone
            return False
        if await self._exchange.filled(action["market"], action["client_id"], spot=action["spot"]):
            return False
        fills = await self._exchange.trading.fills(holding, sent_ms - 1000 * HISTORY_LAG_S)
        return not any(fill.client_id in ("", action["client_id"]) for fill in fills)

    async def check_keys(self, accounts: Sequence[GuardedAccount]) -> list[KeyCheck]:
        """Check that the key can trade and transfer, and withdraws only for `move_profit`."""
        try:
            rights = await self._rights.read()
        except RemoteFault as fault:
            if refusal := self._key_refusal(fault):
                return [KeyCheck(f"the API key is refused: {fault}", refusal.remedy, fatal=True)]
            raise
        checks = list(self._key_problems().values())
        ability = "can" if rights.withdraw else "cannot"
        return checks or [KeyCheck(f"the API key can trade and transfer, and {ability} withdraw")]

    def _key_refusal(self, fault: RemoteFault) -> KeyRefused | None:
        if not (isinstance(fault, ExchangeRefusal) and fault.code in self._exchange.api.key_errors):
            return None
        return KeyRefused(
            fault,
            f"allow this machine's IP address for the API key at {self.name}, or write a new key"
            f" to {self.section.api_key_file} and restart the keeper",
        )

    def _key_problems(self) -> dict[str, KeyCheck]:
        """Return the key's faults, by the kind of action that each prevents."""
        rights, grant = self._rights.value, "grant that permission"
        if rights is None:
            text = f"the API key cannot be checked: {self._rights.problem}"
            return {"all": KeyCheck(text, "keeper doctor", fatal=True)}
        problems = {}
        if rights.withdraw and not self.section.move_profit:
            problems["all"] = KeyCheck("the API key can withdraw", "remove that permission", True)
        if not rights.trade:
            problems["trade"] = KeyCheck("the API key cannot trade derivatives", grant)
        if not rights.transfer:
            problems["transfer"] = KeyCheck("the API key cannot transfer between wallets", grant)
        if self.section.move_profit and not rights.withdraw:
            remedy = f"{grant}, or remove move_profit"
            problems["withdraw"] = KeyCheck("the API key cannot withdraw", remedy)
        if rights.expires_s and rights.expires_s < self.clock() + WARN_S:
            day = datetime.fromtimestamp(rights.expires_s, UTC).date()
            problems["expiry"] = KeyCheck(
                f"the API key's permissions end on {day}", "renew it, and bind it to an IP address"
            )
        return problems

    def _key_problem(self, *actions: str) -> KeyCheck | None:
        problems = self._key_problems()
        return next((problems[kind] for kind in ("all", *actions) if kind in problems), None)

    def _key_obstacle(self, *actions: str) -> str:
        check = self._key_problem(*actions)
        return f"{check.text}; {check.remedy}" if check else ""

    async def account_names(self, owner: bytes) -> list[str]:
        """Return the names of the key's accounts with positions or coins."""
        try:
            accounts = await self._exchange.accounts(spot=True)
        except RemoteFault:  # the key may be unable to read the spot wallet
            accounts = await self._exchange.accounts()
        return [account.name for account in accounts if account.exposure]

    async def _read_rights(self) -> KeyRights:
        store = self.context.store
        try:
            rights = await self._exchange.rights()
        except RemoteFault:
            stored, age_s = store.recall(self._rights_key, self.clock())
            if self._rights.value is None and age_s < STORED_RIGHTS_S:
                self._rights.restore(KeyRights(*stored), age_s)
            raise
        store.cache_response(self._rights_key, self.clock(), astuple(rights))
        return rights

    async def read_accounts(
        self, accounts: Sequence[GuardedAccount], *, urgent: bool
    ) -> VenueReading:
        """Read the positions, and now and then the deposit wallet and the key's permissions."""
        answered, self._answers = self._answers, False
        spot, fault = any(account_name(account) == SPOT for account in accounts), None
        coins, coins_error = list[MarginAccount](), ""

        async def read_coins() -> None:  # another service lists them, which can fail on its own
            nonlocal coins, coins_error
            try:
                with trio.fail_after(TIMEOUT_S):
                    coins = await self._exchange.separate_accounts() if spot else []
            except RemoteFault as raised:
                coins_error = str(raised)
            except trio.TooSlowError:
                coins_error = f"{self.name} did not list the coins within {TIMEOUT_S:.0f} s"

        margins: list[MarginAccount] = []
        async with trio.open_nursery() as nursery:
            if answered:  # while the exchange fails, only the positions are requested
                # The reading waits for these only after a start, a transfer or a refusal.
                rights_s = DOUBTED_S if self._key_obstacle("trade", "transfer") else RIGHTS_S
                nursery.start_soon(self._renew, self._rights, rights_s)
                nursery.start_soon(self._renew, self._wallet, self._wallet_interval_s())
                nursery.start_soon(read_coins)
            try:
                margins = await self._exchange.accounts()
            except RemoteFault as raised:
                fault = raised
        if fault is not None:
            raise self._key_refusal(fault) or fault
        if not answered:
            await read_coins()
        self._accounts, self._answers = {margin.name: margin for margin in margins + coins}, True
        reserves: dict[str, Reserve] = {}
        owned = ({self._exchange.deposit_wallet: self._wallet_account()} | self._accounts).values()
        readings = {
            account.key: self._reading(account_name(account), owned, reserves)
            for account in accounts
            if not (coins_error and account_name(account) == SPOT)
        }
        tested = await self._tested(readings)
        results = {account.key: tested.get(account.key, coins_error) for account in accounts}
        return VenueReading(results, reserves, pause_s=POLL_S)

    async def _renew(self, fact: Observed[Any], every_s: float) -> None:
        """Read a fact if that is due. After a failure, it waits while an order is open.

        Its rate limit would pause the reading that the other leg's order needs.
        """
        if not (fact.schedule.failure and self.has_open_order):
            await self._exchange.renewals.refresh(fact, every_s)

    def _wallet_interval_s(self) -> float:
        """Read the deposit wallet with each reading after a leg has shrunk: it may be there."""
        ages = (self.clock() - group.changed_s for group in self.context.store.groups())
        return 1 if any(0 <= age_s < WALLET_S for age_s in ages) else WALLET_S

    def _wallet_account(self) -> MarginAccount:
        """Return the coins of the deposit wallet, without prices. They count in the net delta."""
        coins = []
        for coin, size in (self._wallet.value or {}).items():
            underlying, multiple = traded_asset(coin)
            coins.append(MarginHolding(coin, underlying, size * multiple, ZERO, SPOT))
        return MarginAccount(self.name, self._exchange.deposit_wallet, tuple(coins), ZERO)

    def _free_margin(self, margin: MarginAccount) -> MarginAccount | None:
        """Return the cross account from which an isolated position gets margin."""
        return self._accounts.get(
            cross_name(settlement_currency(margin)), self._accounts.get(CROSS)
        )

    def _account(self, name: str) -> MarginAccount:
        """Return an account. Where all currencies are pooled, `USDC:cross` is part of `cross`."""
        currency, _, kind = name.partition(":")
        if name not in self._accounts and kind == CROSS and (cross := self._accounts.get(CROSS)):
            symbols = (holding.symbol.partition("-")[0] for holding in cross.holdings)
            if any(symbol.endswith(f":{currency}") for symbol in symbols):
                return cross
        return self._accounts.get(name, MarginAccount(self.name, name, (), ZERO))

    def _reading(
        self, name: str, owned: Iterable[MarginAccount], reserves: dict[str, Reserve]
    ) -> AccountReading:
        margin = self._account(name)
        key_advice = self._key_obstacle("trade", "transfer", "withdraw", "expiry")
        advice = margin.unsupported or key_advice or margin.mismatch or margin.caveat
        state = self.observe(margin, advice, owned, self._key_problem("trade", "transfer"))
        currency = settlement_currency(margin)
        if margin.isolated:
            cross = self._free_margin(margin)
            operation, source_name = "margin", f"the free {currency} margin"
            available = MarginState(cross).spare_margin() if cross else 0
            obstacle = self._key_obstacle("trade")
        else:
            operation = "transfer"
            source_name = f"{currency} in the {self._exchange.deposit_wallet} wallet"
            available = micro((self._wallet.value or {}).get(currency, ZERO))
            obstacle = self._key_obstacle("transfer") or self._exchange.transfer_obstacle()
            if cause := self._wallet.schedule.failure or self._wallet.problem:
                obstacle = obstacle or f"it cannot be read: {cause}"
        reserve = f"{self.name}:{operation}:{currency}"
        reserves[reserve] = Reserve(f"{source_name} at {self.name}", available)
        source = base.margin_source(
            f"{operation} {currency}",
            source_name,
            ACTION_S,
            reserve,
            margin.unsupported or obstacle,
        )
        cannot_sell = self._key_obstacle() or self._exchange.sale_obstacle(margin)
        if (rights := self._rights.value) and not rights.trade_spot:
            cannot_sell = cannot_sell or "the API key cannot trade spot; grant that permission"
        reductions = state.reductions(self._key_obstacle("trade")) + state.sales(cannot_sell)
        if name == SPOT:
            return AccountReading(state, (), reductions)
        cannot_withdraw = (
            self._key_obstacle("transfer", "withdraw")
            or self._exchange.transfer_obstacle()
            or ("" if currency == "USDC" else "only USDC is withdrawn")
        )
        withdrawals = base.withdrawals_of(
            self.name, self.section.move_profit, state, cannot_withdraw
        )
        return AccountReading(
            state, (source,), reductions, withdrawals, profit_obstacle=self._profit_obstacle(margin)
        )

    def _profit_obstacle(self, margin: MarginAccount) -> str | None:
        """Return why USDC in the deposit wallet cannot become an account's margin."""
        if margin.isolated:
            return "an isolated position gets nothing from the deposit wallet"
        if self._exchange.transfer_obstacle():  # the owner makes every transfer in this mode
            return ""
        currency = settlement_currency(margin)
        return None if currency == "USDC" else f"it takes {currency}, and only USDC is withdrawn"

    async def _tested(
        self, readings: Mapping[bytes, AccountReading]
    ) -> dict[bytes, AccountReading]:
        """Mark the reductions of legs with the verdict of their markets' rules and their tests."""
        legs = {leg for group in self.context.store.groups() for leg in group.order_sources}
        orders: dict[Leg, ExchangeOrder] = {}
        verdicts: dict[Leg, LegVerdict] = {}
        for key, reading in readings.items():
            state = reading.state
            assert isinstance(state, MarginState)
            for source in reading.reductions:
                if (leg := (key, source.id)) in legs and not source.unusable:
                    try:
                        orders[leg] = await self._order(state, source.id, source.capacity // 10, "")
                    except (ValueError, RemoteFault) as error:
                        verdicts[leg] = LegVerdict(str(error))
        verdicts |= await self._tests.verdicts(orders)
        tested = {}
        for key, reading in readings.items():
            reductions = tuple(
                replace(source, unusable=verdict.refusal, warning=verdict.warning)
                if (verdict := verdicts.get((key, source.id)))
                else source
                for source in reading.reductions
            )
            tested[key] = replace(reading, reductions=reductions)
        return tested

    async def _order(
        self, state: MarginState, source_id: str, amount: int, name: str, limit: Decimal = ZERO
    ) -> ExchangeOrder:
        """Return the order that closes some µUSD of a holding, within its market's rules.

        An order without a `name` is only tested, and gets no quote of its own.
        """
        holding = state.reduced_by(source_id)
        if holding.kind == SPOT:
            market = await self._exchange.spot_market(holding.symbol)
        else:
            market = self._exchange.markets[holding.symbol]
        if market.obstacle:
            raise ValueError(market.obstacle)
        mark = centre = holding.price * market.multiple
        if name:
            market, centre = await self._exchange.sale_quote(market, mark)
        if self._exchange.limits_by_liquidation and holding.kind != SPOT:
            market = market.within(
                _liquidation_distance(state.account, holding, centre / market.multiple)
            )
        holding = replace(holding, lot=market.lot * market.unit)
        smallest = max(MIN_ORDER, market.smallest * market.unit * holding.price)
        order = base.reduce_order(self.section, holding, amount, smallest, market.multiple, limit)
        contracts = order.size / market.unit
        if not contracts:
            raise ValueError(f"the {holding.symbol} is less than the smallest order")
        # Coins are valued in dollars, and sold for USDT.
        wanted = order.limit * centre / mark if market.spot else order.limit
        return ExchangeOrder(
            market, order.buy, min(contracts, market.largest or contracts),
            market.limit_price(centre, wanted), name, holding.side,
            state.account.isolated,
        )  # fmt: skip

    async def sign(self, draft: Rescue) -> Rescue:
        """Return a draft with its requests, which are signed when they are sent."""
        state, (operation, _, target) = self.state_of(draft.account), draft.source.partition(" ")
        amount, exchange = _cents(draft.amount), self._exchange
        action: dict[str, Any] = {"sent_ms": exchange.client.now_ms()}
        if draft.outgoing:
            assert self.section.move_profit is not None
            to = self.section.move_profit.destinations[target.split()[-1]]
            calls = [
                exchange.transfer("USDC", amount, to_margin=False),
                exchange.withdrawal(amount, to),
            ]
        elif operation == "transfer":
            calls = [exchange.transfer(target, amount, to_margin=True)]
        elif operation == "margin":
            calls = [exchange.add_margin(state.account.holdings[0], amount)]
        else:
            order = await self._order(
                state, draft.source, draft.amount, draft.id[:16].hex(), draft.limit
            )
            calls = [exchange.order(order)]
            action = {
                "market": order.market.id,
                "spot": order.market.spot,
                "client_id": order.client_id,
                "value": str(order.market.unit * state.reduced_by(draft.source).price),
            }
        paid_from = (
            f"{self.name}:{operation}:{target}" if draft.method is RescueMethod.REPAY else ""
        )
        return base.with_action(draft, action | {"calls": calls}, paid_from=paid_from)

    async def send(self, action: SignedAction) -> str:
        """Make an action's requests in order."""
        moved = False
        try:
            for method, parameters in action["calls"]:
                if not await self._exchange.client.call(method, parameters):
                    raise RemoteFault(self.name, Reason.MALFORMED, "an action got an empty answer")
                moved = True  # only a withdrawal has a second request
        except RemoteFault as refusal:
            if refusal.may_have_executed:
                raise
            if isinstance(refusal, ExchangeRefusal) and refusal.code:
                # The key's permissions or the market's rules may have changed.
                self._rights.doubt()
                self._wallet.doubt()
                self._tests.repeat()
                self._exchange.doubt("market", "mode")
            return PartialRefusal(NOT_WITHDRAWN + refusal.detail) if moved else refusal.detail
        finally:
            if "client_id" not in action:
                self._wallet.doubt()
        return ""

    async def add_isolated_margin(self, account: GuardedAccount, amount: int) -> str:
        """Move at most some µUSD of free margin to an isolated position."""
        margin = self.state_of(account.key).account
        cross = self._free_margin(margin)
        amount = min(amount, micro(cross.withdrawable) if cross else 0)
        if amount < PPM:
            return "the account has no free margin"
        return await self.send(
            {"calls": [self._exchange.add_margin(margin.holdings[0], _cents(amount))]}
        )

    async def with_funding(self, holding: MarginHolding) -> MarginHolding:
        """Return a holding with its funding rate and the funding that it has earned."""
        return await self._exchange.with_funding(holding)

    def refused(self, rescue: Rescue, refusal: str) -> RescueProgress:
        """Count a refused withdrawal against the daily limit if its margin has left the account."""
        moved = isinstance(refusal, PartialRefusal)
        return super().refused(rescue.changed(missing=moved), str(refusal))

    async def _reported_fill(self, order: Rescue) -> RescueProgress | None:
        action = base.action_of(order)
        name = action["client_id"]
        filled = await self._exchange.filled(action["market"], name, spot=action["spot"])
        if not filled:
            return None if filled is None else self.unfilled(order)
        done = order.changed(amount=micro(filled * Decimal(action["value"])))
        return RescueProgress(
            done, Phase.DONE, debited=True, detail=f"order {name} filled {filled}"
        )

    async def look_up(self, rescue: Rescue, response: ActionResponse | None) -> RescueProgress:
        """Return an order's fill, or what is known about a transfer."""
        action, now = base.action_of(rescue), self.clock()
        # If the look-up keeps failing, the order ends with its expiry. The reading shows it.
        with suppress(RemoteFault):
            if "market" in action and (fill := await self._reported_fill(rescue)):
                return fill
        # `delivered` is set once the exchange has accepted a withdrawal.
        if "client_id" not in action and (response is not None or rescue.delivered):
            if rescue.outgoing:
                return base.withdrawn(rescue.changed(delivered=True), now, "accepted")
            return RescueProgress(rescue, Phase.DONE, debited=True, detail="accepted")
        if abs(now - rescue.began_s) < EXPIRY_S:
            detail = "the exchange has not confirmed it yet"
            return RescueProgress(rescue, Phase.SENDING, detail=detail)
        # An accepted order has probably filled, so the next one waits until a reading shows it.
        if response is not None and not response.refusal:
            return RescueProgress(rescue, Phase.DONE, debited=True, detail=base.UNREPORTED)
        detail = "the exchange never confirmed it; check its history"
        return RescueProgress(rescue.changed(missing=True), Phase.FAILED, detail=detail)


def _liquidation_distance(
    account: MarginAccount, holding: MarginHolding, start: Decimal
) -> Decimal:
    """Return the fraction that a price may move against a position; 0 if nothing limits it."""
    price = account.liquidation_price(holding)
    return max((1 - price / start) * ONE.copy_sign(holding.size), ZERO) if price else ZERO


def _cents(amount: int) -> str:
    """Format µUSD as dollars, rounded down to cents."""
    return f"{Decimal(amount // 10_000).scaleb(-2):f}"
