"""Guard margin accounts on Binance, Bybit and OKX, through the library ccxt.

These exchanges do not reliably reject a repeated request, so an action is sent once and never
again. After a lost answer, an order is looked up by its client order id. A transfer with an unknown
outcome counts against the daily limit, and the next reading shows whether more is needed.

A rescue is one action of the guard, such as a repayment, a transfer or a sale of collateral. A
draft is a rescue that is decided but not signed yet. A reserve is a balance of the keeper that
several accounts may draw on. An `outgoing` rescue withdraws profit for the other side of a hedge
(the setting `move_profit`). A `missing` one may have moved funds without a confirmation. One is
`debited` once the reported reserve no longer includes its amount. `micro` converts dollars to µUSD.
"""

from collections.abc import Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any

from keeper.common.errors import RemoteFault
from keeper.guard.margin import venue as base
from keeper.guard.margin.settings import TradingSection, section_of
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.venue import (
    ActionResponse,
    KeyCheck,
    SignedAction,
    account_name,
)
from keeper.guard.port import (
    AccountReading,
    Phase,
    RescueProgress,
    Reserve,
    VenueReading,
)
from keeper.guard.portfolio.view import micro
from keeper.guard.rescue import GuardedAccount, Rescue, RescueMethod
from keeper.settings.keys import read_api_key
from keeper.venues.exchanges import (
    EXCHANGE_KINDS,
    ExchangeClient,
    ExchangeRefusal,
    settlement_currency,
)
from keeper.venues.margin_account import ZERO, MarginAccount, decimal_of
from keeper.venues.underlyings import underlying_of

POLL_S, ACTION_S, WALLET_S, PERMISSIONS_S = 3.0, 3, 30, 600
"""`ACTION_S` is an action's expected duration. The others are the intervals between reads."""
EXPIRY_S = 40
"""An exchange refuses a request that was signed longer ago: by default 5 to 30 s."""
MIN_ORDER = Decimal(6)
"""The smallest value of an order, in dollars."""
NETWORK = "ARBITRUM"
"""ccxt's name of Arbitrum One, over which profit is withdrawn as USDC."""
NOT_WITHDRAWN = "the USDC was moved to the deposit wallet, but its withdrawal was refused: "


class ExchangeSection(TradingSection, frozen=True, kw_only=True):
    """`[exchanges.binance]`, `[exchanges.bybit]` or `[exchanges.okx]`."""

    api_key_file: str


class ExchangeVenue(base.MarginVenue):
    """The accounts of one API key. An account's address is only a label here."""

    def __init__(self, context: base.VenueContext, client: ExchangeClient | None = None) -> None:
        super().__init__(context)
        section = self.section = section_of(ExchangeSection, self.name, context.section)
        self._kind = EXCHANGE_KINDS[section.kind]
        path = context.home / Path(section.api_key_file).expanduser()
        self._client = client or ExchangeClient(
            self.name,
            section.kind,
            read_api_key(path),
            section.url,
            withdraws=bool(section.move_profit),
        )
        self._wallet: dict[str, int] = {}
        self._wallet_at = self._checked_at = float("-inf")
        self._wallet_error = ""
        self._key = KeyCheck("the API key has not been checked yet", "keeper doctor", fatal=True)

    async def check_keys(self, accounts: Sequence[GuardedAccount]) -> list[KeyCheck]:
        """Refuse a key that can withdraw, unless `move_profit` asks for one."""
        can_withdraw, must_withdraw = (
            await self._client.can_withdraw(),
            self.section.move_profit is not None,
        )
        self._key = KeyCheck(f"the API key {'can' if can_withdraw else 'cannot'} withdraw")
        if can_withdraw != must_withdraw:
            remedy = (
                "remove that permission"
                if can_withdraw
                else "grant that permission, or remove move_profit"
            )
            self._key = KeyCheck(self._key.text, remedy, fatal=can_withdraw)
        self._checked_at = self.clock()
        return [self._key]

    async def account_names(self, owner: bytes) -> list[str]:
        """Return the names of the key's accounts with positions."""
        return [account.name for account in await self._client.accounts() if account.holdings]

    async def _refresh_key_and_wallet(self) -> None:
        try:
            if self.clock() - self._checked_at >= (WALLET_S if self._key.fatal else PERMISSIONS_S):
                await self.check_keys(())
        except RemoteFault as fault:
            self._checked_at = self.clock()
            if self._key.fatal:
                self._key = KeyCheck(
                    f"the API key cannot be checked: {fault}", "keeper doctor", fatal=True
                )
        if self.clock() - self._wallet_at >= WALLET_S:
            self._wallet_at = self.clock()
            try:
                free = await self._client.funding_wallet()
                self._wallet = {
                    name: micro(decimal_of(free.get(name) or 0)) for name in ("USDT", "USDC")
                }
                self._wallet_error = ""
            except RemoteFault as fault:
                self._wallet_error = f"it cannot be read: {fault}"

    async def read_accounts(
        self, accounts: Sequence[GuardedAccount], *, urgent: bool
    ) -> VenueReading:
        """Read the positions, and now and then the funding wallet and the key's permissions."""
        await self._refresh_key_and_wallet()
        by_name = {margin.name: margin for margin in await self._client.accounts()}
        reserves: dict[str, Reserve] = {}
        readings = {
            account.key: self._reading(account_name(account), by_name, reserves)
            for account in accounts
        }
        return VenueReading(readings, reserves, pause_s=POLL_S)

    def _reading(
        self, name: str, by_name: dict[str, MarginAccount], reserves: dict[str, Reserve]
    ) -> AccountReading:
        margin = by_name.get(name, MarginAccount(self.name, name, (), ZERO))
        key_problem = f"{self._key.text}; {self._key.remedy}" if self._key.remedy else ""
        blocked = margin.unsupported or (key_problem if self._key.fatal else "")
        # `observe` returns the account's state, with its markets' recent price moves and a warning.
        # `mismatch`: our liquidation price differs from the exchange's.
        state, currency = (
            self.observe(margin, blocked or margin.mismatch or key_problem),
            settlement_currency(margin),
        )
        if margin.isolated:
            cross_account = by_name.get(
                f"{currency}:cross", by_name["cross"] if currency == "USDT" else None
            )
            operation, source_name = "margin", f"the free {currency} margin"
            available = MarginState(cross_account).spare_margin() if cross_account else 0
            problem = (
                "" if self._kind.adds_isolated_margin else "ccxt cannot add isolated margin here"
            )
        else:
            operation, source_name = "transfer", f"{currency} in the {self._kind.funding} wallet"
            available, problem = self._wallet.get(currency, 0), self._wallet_error
        reserve = f"{self.name}:{operation}:{currency}"
        reserves[reserve] = Reserve(f"{source_name} at {self.name}", available)
        source = base.margin_source(
            f"{operation} {currency}", source_name, ACTION_S, reserve, blocked or problem
        )
        not_usdc = "" if currency == "USDC" else "only USDC is withdrawn"
        withdrawals = base.withdrawals_of(
            self.name, self.section.move_profit, state, key_problem or not_usdc
        )
        return AccountReading(state, (source,), state.reductions(blocked), withdrawals)

    async def sign(self, draft: Rescue) -> Rescue:
        """Return a draft with its calls of ccxt."""
        state, (operation, _, target) = self.state_of(draft.account), draft.source.partition(" ")
        # The amount is truncated to cents. `kind` names the exchange's trading and funding wallets.
        amount, kind = f"{Decimal(draft.amount // 10_000).scaleb(-2):f}", self._kind
        action: dict[str, Any] = {}
        if draft.outgoing:
            assert self.section.move_profit is not None
            to = self.section.move_profit.destinations[target.split()[-1]]
            wallet = {"accountType": "FUND"} if self.section.kind == "bybit" else {}
            calls: list[list[Any]] = [
                ["transfer", "USDC", amount, kind.trading, kind.funding],
                ["withdraw", "USDC", amount, to, {"network": NETWORK, **wallet}],
            ]
        elif operation == "transfer":
            calls = [["transfer", target, amount, kind.funding, kind.trading]]
        elif operation == "margin":
            calls = [["add_margin", state.account.holdings[0].symbol, amount]]
        else:
            holding, client_id = state.position(target), draft.id[:16].hex()
            market = self._client.api.markets[holding.symbol]
            # Units of the asset per unit of the symbol, such as 1000 for kPEPE.
            multiple = underlying_of(market["base"])[1]
            unit = decimal_of(market["contractSize"] or 1) * multiple
            order = base.reduce_order(self.section, holding, draft.amount, MIN_ORDER, multiple)
            size, limit = order.size / unit, order.limit
            options = {"reduceOnly": True, "timeInForce": "IOC", "clientOrderId": client_id}
            if self.section.kind == "okx":
                options["marginMode"] = "isolated" if state.account.isolated else "cross"
            side = "buy" if order.buy else "sell"
            calls = [
                ["create_order", holding.symbol, "limit", side, float(size), float(limit), options]
            ]
            action = {
                "symbol": holding.symbol,
                "client_id": client_id,
                "value": str(unit * holding.price),
            }
        paid_from = (
            f"{self.name}:{operation}:{target}" if draft.method is RescueMethod.REPAY else ""
        )
        return base.with_action(draft, action | {"calls": calls}, paid_from=paid_from)

    async def send(self, action: SignedAction) -> str:
        """Make an action's calls in order."""
        prefix = ""
        try:
            for method, *arguments in action["calls"]:
                await self._client.call(method, *arguments)
                prefix = NOT_WITHDRAWN  # only a withdrawal has a second call
        except ExchangeRefusal as refusal:
            return prefix + refusal.detail
        finally:
            self._wallet_at = float("-inf")
        return ""

    def refused(self, rescue: Rescue, refusal: str) -> RescueProgress:
        """Count a refused withdrawal against the daily limit if its margin has left the account."""
        return super().refused(rescue.changed(missing=refusal.startswith(NOT_WITHDRAWN)), refusal)

    async def _order(self, action: SignedAction) -> Any:
        """Return an order by its client order id, or None if the exchange does not know it."""
        symbol, client_id = action["symbol"], action["client_id"]
        if self.section.kind == "bybit":
            query = {"orderLinkId": client_id}
            orders = await self._client.call(
                "fetch_canceled_and_closed_orders", symbol, None, None, query
            )
            return next((order for order in orders if order["clientOrderId"] == client_id), None)
        try:
            return await self._client.call(
                "fetch_order", None, symbol, {"clientOrderId": client_id}
            )
        except ExchangeRefusal:
            return None

    async def look_up(self, rescue: Rescue, response: ActionResponse | None) -> RescueProgress:
        """Return an order's fill, or what is known about a transfer."""
        action, now = base.action_of(rescue), self.clock()
        if "client_id" in action:
            order = await self._order(action)
            if order is not None and order["status"] != "open":
                filled = decimal_of(order["filled"] or 0)
                if not filled:
                    return RescueProgress(rescue, Phase.FAILED, detail="the order was not filled")
                done = rescue.changed(amount=micro(filled * Decimal(action["value"])))
                return RescueProgress(
                    done, Phase.DONE, debited=True, detail=f"order {order['id']} filled {filled}"
                )
        # `delivered` is set below once the exchange has accepted a withdrawal.
        elif response is not None or rescue.delivered:
            if rescue.outgoing:
                return base.withdrawn(rescue.changed(delivered=True), now, "accepted")
            return RescueProgress(rescue, Phase.DONE, debited=True, detail="accepted")
        if now < rescue.began_s + EXPIRY_S:
            return RescueProgress(
                rescue, Phase.SENDING, detail="the exchange has not confirmed it yet"
            )
        detail = "the exchange never confirmed it; check its history"
        return RescueProgress(
            rescue.changed(missing="client_id" not in action), Phase.FAILED, detail=detail
        )
