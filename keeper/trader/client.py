"""The trader's client: a margin account on a network, from `network.json` and a key.

The `plan_*` methods return an intent's steps and cost, and `execute` runs them. A filler delivers a
cross-chain order from its own funds, for a fee.
"""

import logging
import os
import warnings
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from eth_utils.address import to_checksum_address

from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.hex_input import read_bytes
from keeper.common.text import printable
from keeper.common.units import PPM, PRICE_DECIMALS, QUOTE_DECIMALS, ChainId
from keeper.contracts import artifact
from keeper.settings import keys
from keeper.settings import network as descriptor
from keeper.settings.network import ChainSpec
from keeper.settings.waits import wait_text
from keeper.snapshot.queries.objects import PoolStatus
from keeper.trader.account import arguments, rates
from keeper.trader.account.arguments import Amount, Chain, Duration
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.markets import Market
from keeper.trader.account.order_queue import fill_oldest
from keeper.trader.account.past_values import PastValueStore
from keeper.trader.account.state import MarginAccountState
from keeper.trader.account.statement import read_statement
from keeper.trader.connection.errors import refusal
from keeper.trader.connection.network_file import load_network, network_file
from keeper.trader.connection.pending import pending_transactions
from keeper.trader.connection.receiver import check_payment
from keeper.trader.connection.session import TIMEOUT_S, USDC, Connection, Wallet
from keeper.trader.connection.waits import waits_on
from keeper.trader.execution import NOTHING_TO_CLOSE, IntentExecution
from keeper.trader.history.fills import DEFAULT_ENTRIES, HistoryReader, TradeHistory
from keeper.trader.history.profit import ProfitReader
from keeper.trader.intents.direct_calls import DirectCalls
from keeper.trader.intents.intent import IntentStep, IntentStore, TraderIntent
from keeper.trader.intents.order_refunds import escape_order
from keeper.trader.intents.steps import TradeStep, WithdrawalStep, read_step
from keeper.trader.intents.transfers.choice import KEEPERS, trust_class
from keeper.trader.intents.transfers.lanes import BridgeSections, load_bridges
from keeper.trader.intents.transfers.routing import RoutePreference
from keeper.trader.intents.withdrawal_parts import unfinished_warnings, unscheduled_step
from keeper.trader.notices import deposit_warning, liquidation_text
from keeper.trader.plans.account import AccountPlanner
from keeper.trader.plans.planner import Planner
from keeper.trader.plans.preview import OrderPreview, opening_text, preview_order
from keeper.trader.plans.triggers import plan_triggers
from keeper.trader.protection.trigger_watchers import with_watchers
from keeper.trader.protection.watch import Notification
from keeper.trader.standby.borrower import Standby
from keeper.trader.standing import standing
from keeper.trader.vault import balances as vault
from keeper.trader.vault.cash_out import require_known_debts, withdrawable
from keeper.trader.vault.exit import AccountExit, Exits
from keeper.trader.venue import perps
from keeper.trader.venue.credit import Credit, set_credit
from keeper.trader.venue.price_exits import exits_for
from keeper.trader.venue.price_limits import default_slippage_ppm
from keeper.transactions.signing.signer import Signer

if TYPE_CHECKING:
    from web3 import Web3
    from web3.contract import Contract


class Client:
    """One margin account. Every method blocks until its result is on chain.

    Args:
        network: the path of `network.json`, or of its directory.
        key: 32 bytes, the path of a key file or keystore, or an `eth_account` account.
        password: the keystore's password.
        address: the owner, if there is no key. Without `wallet`, the client can only read.
        wallet: sends transactions for `address`, for example through a hardware wallet.
        rpc: endpoints by chain. They replace those under `"rpc"` in `network.json`.
        api: URLs of keepers, which report the account's sealed state, borrowing rates and the
            duties of standby orders. They replace those under `"api"` in `network.json`.
        index: selects one of the owner's margin accounts.
        progress: receives a line for each step, for example `print`.
        timeout: the limit of each wait.
        check_margin: refuse to send a request that the estimated margin cannot cover.
        state_dir: where intents and pending transactions are recorded.
        bridges: a TOML file with `[bridges.NAME]` sections, or these sections. The default is
            `bridges.toml` beside `network.json`, or else the public lanes of CCTP and Across.
        unused_receiver: also pay an address that has no code and has sent no transaction. A
            contract wallet of another chain looks the same, and the payment would be lost.
    """

    def __init__(
        self,
        network: str | Path,
        key: Any = None,
        *,
        password: str = "",
        address: str = "",
        wallet: Wallet | None = None,
        rpc: Mapping[int, str | Sequence[str]] | None = None,
        api: Sequence[str] = (),
        index: int = 0,
        progress: Callable[[str], None] | None = None,
        timeout: Duration = int(TIMEOUT_S),
        check_margin: bool = True,
        state_dir: str | Path | None = None,
        bridges: str | Path | BridgeSections | None = None,
        unused_receiver: bool = False,
    ) -> None:
        spec, endpoints = load_network(network, rpc or {})
        secret = None if key is None else arguments.secret(key, password)
        if secret is None and not address:
            raise ConfigError("the client needs a key or an address", remedy="give --key FILE")
        owner = arguments.address(address) if secret is None else keys.address_of(secret)
        base = Path(os.environ.get("XDG_STATE_HOME") or "~/.local/state").expanduser()
        folder = Path(state_dir or base / "flowkeeper") / spec.id.hex()[:16] / owner.hex()
        self.connection = Connection(
            spec,
            endpoints,
            owner,
            wallet,
            index,
            progress or (lambda _: None),
            arguments.seconds(timeout),
            api=api or descriptor.listed_api(network_file(network)),
            state_dir=folder,
            unused_receiver=unused_receiver,
        )
        self._warn: Callable[[str], object] = progress or warnings.warn
        if secret is not None:
            self.connection.signer, self.connection.wallet = Signer(secret), None
            self.connection.pending = pending_transactions(folder, self._warn)
        self.state_dir = folder
        self.standby = Standby(self.connection, self.api, folder)
        chains = [chain.id for chain in spec.chains]
        self._bridges = partial(load_bridges, bridges, network_file(network).parent, chains)
        self._store = IntentStore(folder / "intents")
        self._connect(self.connection)
        self._check = check_margin
        self._notify = None if progress else partial(logging.getLogger(__name__).warning, "%s: %s")

    @property
    def api(self) -> Sequence[str]:
        """The URLs of the keepers that are asked."""
        return self.connection.api

    @api.setter
    def api(self, urls: Sequence[str]) -> None:
        self.connection.api = urls

    @property
    def address(self) -> str:
        """The owner's address."""
        return to_checksum_address(self.connection.owner)

    @property
    def account(self) -> str:
        """The margin account's id, which is the same on every chain."""
        return "0x" + self.connection.account.hex()

    def web3(self, chain: Chain) -> "Web3":
        """Return web3 for one of the network's chains."""
        return self.connection.web3(self.connection.chain(chain).id)

    def contract(self, chain: Chain, name: str) -> "Contract":
        """Return one of the network's contracts, such as `Vault` or `Perps`, as a web3 contract."""
        address = to_checksum_address(self.connection.address(self.connection.chain(chain), name))
        return self.web3(chain).eth.contract(address, abi=list(artifact(name).abi))

    # ------------------------------------------------------------------ the account

    def show(self) -> MarginAccountState:
        """Return balances, positions, credits, requests, the margin, and what is unknown."""
        statement = read_statement(self.connection, self._history.logs)
        state = standing(self._history, statement)
        state = with_watchers(self._history.logs, self._store, statement, state)
        return self._profit.with_profit(state, statement)

    def history(self, limit: int = DEFAULT_ENTRIES) -> TradeHistory:
        """Return the newest trades and movements of tokens, and the totals of the profit."""
        history = self._profit.with_movements(self._history.read(limit), limit)
        text = liquidation_text(history.entries, lambda: self._profit.recent_statement().state)
        return replace(history, liquidation=text)

    def through(self, connection: Connection) -> "Client":
        """Return a client of the same account that reads through another connection."""
        other = copy(self)
        other._connect(connection)
        return other

    def _connect(self, connection: Connection) -> None:
        events = self.state_dir / "events"
        self.connection = connection
        self._history = HistoryReader(AccountLogs(connection, events))
        self._profit = ProfitReader(self._history, PastValueStore(events / "past.json"))

    def deposit(
        self, amount: Amount, token: str = USDC, *, chain: Chain, preview: bool = False
    ) -> str:
        """Deposit tokens from the wallet, and return the transaction's hash.

        With `preview`, it reports to `progress` what a debt takes of them, and when they are final.
        """
        spec = self.connection.chain(chain)
        asset = self.connection.token(spec, token)
        units = arguments.token_units(amount, asset)
        vault.check_depositor(self.connection, spec)
        if preview:
            if warning := deposit_warning(self.connection, asset, units):
                self.connection.progress(f"warning: {warning}")
            final_s = waits_on(self.connection, spec.id).final_s
            self.connection.progress(f"the deposit is final in {wait_text(final_s)}")
        return vault.deposit(self.connection, spec, asset, units)

    def credit(self, amount: Amount, *, chain: Chain | None = None) -> Credit:
        """Set the credit at a venue to an amount in dollars. `order` does this when necessary."""
        spec = self._venue(chain)
        limit = arguments.units(arguments.usd(amount), QUOTE_DECIMALS, "AMOUNT", allow_zero=True)
        return set_credit(self.connection, spec, limit, check=self._check)

    def pools(self, *, own: bool = False) -> list[PoolStatus]:
        """Return each liquidity pool's borrowing rate and yield, as a keeper reports them.

        With `own`, the keeper adds this account's share of each pool.
        """
        lender = self.connection.account if own else b""
        pools = rates.read_pools(self.connection.spec.id, self.api, lender)
        if isinstance(pools, str):
            raise UnreachableError(pools, remedy="name a running keeper with --api URL")
        return pools

    def quote(
        self, market: str, size: Amount, *, chain: Chain | None = None, short: bool = False
    ) -> rates.TradeQuote:
        """Return the fees, borrowing rate and funding of an opening. Nothing is sent."""
        listed = perps.read_market(self.connection, self._venue(chain), market)
        units = arguments.units(size, listed.decimals, "SIZE")
        pools = rates.read_pools(self.connection.spec.id, self.api)
        return rates.quote_order(self.connection, listed, -units if short else units, pools)

    def preview(
        self,
        market: str,
        size: Amount,
        *,
        chain: Chain | None = None,
        short: bool = False,
        close: bool = False,
        stop: Amount | None = None,
        take: Amount | None = None,
        force: bool = False,
        worst: Amount | None = None,
    ) -> OrderPreview:
        """Return an order's expected price, costs, wait and liquidation price. Nothing is sent."""
        listed, units = self._order_terms(market, size, chain, short, close)
        prices = arguments.trigger_prices(stop, take)
        limit = 0 if worst is None else _limit(listed, units, worst, close=close)
        planner = Planner(self.connection, check=True)
        review = planner.add_order(listed, units, limit, close=close, triggers=prices, force=force)
        preview = preview_order(self.connection, planner.statement, listed, units, close=close)
        return replace(preview, trigger_notes=tuple(review.lines()))

    def _order_terms(
        self, market: str, size: Amount, chain: Chain | None, short: bool, close: bool
    ) -> tuple[Market, int]:
        if short and close:
            raise ConfigError("choose either --short or --close", where="SIZE")
        listed = perps.read_market(self.connection, self._venue(chain), market)
        units = arguments.units(size, listed.decimals, "SIZE")
        return listed, -units if short else units

    def order(
        self,
        market: str,
        size: Amount,
        *,
        chain: Chain | None = None,
        short: bool = False,
        close: bool = False,
        worst: Amount | None = None,
        wait: bool = True,
        stop: Amount | None = None,
        take: Amount | None = None,
        force: bool = False,
        preview: bool = False,
    ) -> perps.Trade:
        """Open or close a position at the keepers' quote, and request the credit for it.

        `worst` is the worst acceptable price in dollars, or 0 for any. By default, an opening
        accepts 2 % beyond the present price, and a close any price. An order cannot be withdrawn,
        and is sent only once the account's earlier orders at that venue have ended.
        An opening sets the whole position's `stop` and `take`, as `plan_triggers` does later.
        With `preview`, an opening first reports its price and costs to `progress`.
        """

        def plan() -> list[IntentStep]:
            listed, units = self._order_terms(market, size, chain, short, close)
            limit = _limit(listed, units, worst, close=close)
            prices = arguments.trigger_prices(stop, take)
            planner, report = self.planner(), self.connection.progress
            planner.add_order(listed, units, limit, close=close, triggers=prices, force=force)
            if preview and not close:
                read = (lambda: planner.statement) if self._check else None
                report(printable(opening_text(self.connection, listed, units, read)))
            for note in dict.fromkeys(planner.notes):
                report(f"warning: {note}" if note in planner.cautions else note)
            return planner.steps

        call = "order", market, size, self._venue(chain).id, short, close, worst, stop, take
        steps = self._run_direct(call, plan, TradeStep, wait=wait, is_close=close)
        if not (trades := [step.progress.request for step in steps if step.progress.request]):
            error = refusal("perps: the position changed", ChainId(steps[0].record.chain))
            error.what = f"the order was not sent: {NOTHING_TO_CLOSE}"
            raise error
        return replace(trades[-1], size=sum(trade.size for trade in trades))

    def _run_direct[S](
        self,
        call: tuple[object, ...],
        plan: Callable[[], list[IntentStep]],
        kind: type[S],
        *,
        wait: bool,
        is_close: bool = False,
    ) -> list[S]:
        """Run a call's steps, and return those of one kind with their progress."""

        def execute(intent: TraderIntent, store: IntentStore | None) -> None:
            replace(self._execution(intent), store=store, is_direct=True).run(wait=wait)

        calls = DirectCalls(self.state_dir / "direct", self.connection, self._warn, is_close)
        intent = calls.run(call, plan, execute)
        if intent.state == "completed":
            is_warning = intent.condition == "unprotected"
            self.connection.progress(f"warning: {intent.detail}" if is_warning else intent.detail)
        return [step for step in map(read_step, intent.steps) if isinstance(step, kind)]

    def fill(self, *, chain: Chain | None = None) -> str:
        """Fill the account's oldest pending order, and return the transaction's hash."""
        return fill_oldest(self.connection, self._venue(chain))

    def withdraw(
        self, amount: Amount, token: str = USDC, *, chain: Chain, to: str = "", wait: bool = True
    ) -> vault.Withdrawal:
        """Withdraw tokens from one chain's vault, or "all" of them, to the owner by default.

        This is one request. `plan_withdrawal` splits an amount above the circuit breaker's limit.
        """
        spec = self.connection.chain(chain)
        asset = self.connection.token(spec, token)
        receiver = arguments.address(to or self.address)
        check_payment(self.connection, receiver, spec.id)

        def plan() -> list[IntentStep]:
            if is_all := arguments.decimal_text(amount).strip().lower() == "all":
                statement = read_statement(self.connection)
                if not wait:
                    require_known_debts(statement)
                units, note = withdrawable(statement, spec.id, asset)
                if note:
                    self.connection.progress(note)
            else:
                units = arguments.token_units(amount, asset)
            planned = unscheduled_step(spec, asset, units, receiver, is_all=is_all, is_single=True)
            return [planned.record]

        call = "withdraw", amount, asset.address, spec.id, receiver
        (step,) = self._run_direct(call, plan, WithdrawalStep, wait=wait)
        assert step.progress.request is not None
        return step.progress.request

    def cancel_withdrawal(self, token: str = USDC, *, chain: Chain) -> str:
        """Cancel a withdrawal that has not been paid, and return the transaction's hash."""
        spec = self.connection.chain(chain)
        return vault.cancel_withdrawal(self.connection, spec, self.connection.token(spec, token))

    def exit(self, *, chain: Chain | None = None, to: str = "", wait: bool = False) -> AccountExit:
        """Withdraw everything without keepers, by default on every chain and to the owner.

        The first call gives back unused credit and starts the exit, and a call after the vault's
        delay pays it. With `wait`, one call does both.
        """
        receiver = arguments.address(to or self.address)
        exits = self._exits(chain)
        return exits.follow(receiver) if wait else exits.advance(receiver)

    def exit_status(self, *, chain: Chain | None = None) -> AccountExit:
        """Return the state of the exit from each vault. Nothing is sent."""
        return self._exits(chain).read()

    def cancel_exit(self, *, chain: Chain | None = None) -> AccountExit:
        """End the exit unpaid, so that the account can get credit again."""
        return self._exits(chain).cancel()

    def _exits(self, chain: Chain | None) -> Exits:
        chains = self.connection.chains if chain is None else [self.connection.chain(chain)]
        return Exits(self.connection, self.state_dir, chains)

    def _venue(self, chain: Chain | None) -> ChainSpec:
        if chain is not None:
            return self.connection.chain(chain)
        venues = self.connection.venues
        if len(venues) != 1:
            choices = ", ".join(str(venue.id) for venue in venues) or "none"
            raise ConfigError(
                "choose a venue", where="--chain", remedy=f"chains with one: {choices}"
            )
        return venues[0]

    # ------------------------------------------------------------------ intents

    def planner(self, via: str = KEEPERS, trust: str = "") -> Planner:
        """Return a planner for one intent, for callers that have raw amounts."""
        preference = RoutePreference(via.strip().lower(), trust_class(trust), self._bridges)
        return Planner(self.connection, self._check, api=self.api, preference=preference)

    def plan_deposit(self, amount: Amount, token: str = USDC, *, chain: Chain) -> TraderIntent:
        """Plan a deposit from the wallet. The plan warns if a debt takes a part of it."""
        spec = self.connection.chain(chain)
        asset = self.connection.token(spec, token)
        planner = AccountPlanner(self.connection, self._check)
        return planner.deposit(spec, asset, arguments.token_units(amount, asset))

    def plan_delivery(
        self,
        amount: Amount,
        token: str = USDC,
        *,
        chain: Chain,
        to: str = "",
        source: Chain | None = None,
        within: Duration = "1h",
        fee: Amount | None = None,
        via: str = KEEPERS,
        trust: str = "",
    ) -> TraderIntent:
        """Plan to deliver an amount to an address or a margin account on a chain.

        The wallet on the `source` chain pays the amount and the fee, in the same token. `fee` is
        the offer to the keepers. `via` is "keepers", a bridge's name, or "best" for the cheapest
        route that is expected to deliver in time. `trust` is the weakest acceptable trust model.
        """
        try:
            recipient = read_bytes(to, 32)
        except ValueError:
            recipient = arguments.address(to or self.address)
        origin = None if source is None else self.connection.chain(source)
        return self.planner(via, trust).deliver(
            arguments.decimal_text(amount), token, self.connection.chain(chain), recipient, origin,
            arguments.seconds(within), "" if fee is None else arguments.decimal_text(fee),
        )  # fmt: skip

    def plan_withdrawal(
        self,
        amount: Amount,
        token: str = USDC,
        *,
        chain: Chain,
        to: str = "",
        within: Duration = "1h",
        fee: Amount | None = None,
        via: str = KEEPERS,
        trust: str = "",
    ) -> TraderIntent:
        """Plan to withdraw an amount to a chain, wherever the collateral is deposited.

        "all" is what can leave that chain's vault, and "max" the most that can arrive from all
        vaults. "25%" is a part of that most. A large amount is requested in parts.
        `within`, `fee`, `via` and `trust` apply to each transfer of the plan, as for a delivery.
        """
        plan = self.planner(via, trust).withdraw(
            arguments.decimal_text(amount), token, self.connection.chain(chain),
            arguments.address(to or self.address),
            arguments.seconds(within), "" if fee is None else arguments.decimal_text(fee),
        )  # fmt: skip
        plan.warn(*unfinished_warnings(plan, self._store))
        return plan

    def plan_position(self, market: str, size: Amount, *, slippage: Amount = 2) -> TraderIntent:
        """Plan to hold a total size, negative for a short, opening at the cheapest venue.

        `slippage` is the percentage by which a fill may be worse than the current price.
        """
        slippage_ppm = arguments.units(
            arguments.decimal_text(slippage).removesuffix("%"), 4, "--slippage", allow_zero=True
        )
        if slippage_ppm >= PPM:
            raise ConfigError("the slippage must be below 100 %", where="--slippage")
        return self.planner().hold(market, arguments.decimal_text(size), slippage_ppm)

    def plan_triggers(
        self,
        market: str,
        *,
        stop: Amount | None = None,
        take: Amount | None = None,
        chain: Chain | None = None,
        both_sides: bool = False,
        force: bool = False,
    ) -> TraderIntent:
        """Plan a position's stop loss and take profit, which keepers execute while you are offline.

        A price in dollars sets a trigger, "none" removes it, and None keeps it. Without `chain`,
        they apply at every venue. `both_sides` mirrors the change onto the other side of a hedge,
        except onto a trigger at another price. Either side can still close alone.
        `force` accepts them beside a flow, or on one side of a hedge that could then be liquidated.
        """
        venue = None if chain is None else self.connection.chain(chain)
        prices = arguments.trigger_prices(stop, take)
        return plan_triggers(
            self.connection, market, venue, prices, both_sides=both_sides, force=force
        )

    def plan_protection(
        self,
        health: Amount | None = None,
        *,
        target: Amount | None = None,
        budget: Amount = 0,
        reduce: bool = False,
        duration: Duration = "1d",
        stop: Amount | None = None,
        take: Amount | None = None,
        market: str = "",
        close_other_side: bool = False,
    ) -> TraderIntent:
        """Plan to keep the health (equity / margin requirement) above a level while `execute` runs.

        Below the level, the client restores `target`, which is 20 % higher by default. It deposits
        at most `budget` dollars from the wallet and then, with `reduce`, shrinks the positions.
        At the price `stop` or `take`, it closes the position in `market`, or the only one.
        It always closes the side of a hedge that is left open alone; `close_other_side` asks for
        a protection that needs to do nothing else.
        """
        stop_e8, take_e8 = (
            0 if price is None else arguments.units(arguments.usd(price), PRICE_DECIMALS, option)
            for price, option in ((stop, "--stop"), (take, "--take"))
        )
        exits, notes = None, []
        if stop_e8 or take_e8:
            exits = exits_for(state := self.show(), market, stop_e8, take_e8)
            notes = exits.warnings(state)
        elif market or (health is None and not close_other_side):
            raise ConfigError("give a health level, or --stop or --take with an optional --market")
        floor_ppm = PPM if health is None else arguments.units(health, 6, "HEALTH")
        target_ppm = (
            floor_ppm * 6 // 5 if target is None else arguments.units(target, 6, "--target")
        )
        budget_uusd = arguments.units(
            arguments.usd(budget), QUOTE_DECIMALS, "--budget", allow_zero=True
        )
        intent = self.planner().protect(
            floor_ppm, target_ppm, budget_uusd, reduce, arguments.seconds(duration), exits,
            close_other_side=close_other_side,
        )  # fmt: skip
        intent.warn(*notes)
        return intent

    def execute(
        self, intent: TraderIntent | str, *, wait: bool = True, notify: Notification | None = None
    ) -> TraderIntent:
        """Run a planned intent, or resume one by its id, and return it in its new state.

        A protection calls `notify(title, body)` when it acts, cannot act or sees a liquidation.
        Without `notify` and the client's `progress`, it logs that as a warning.
        With `wait=False`, the call returns as soon as only the last delivery is missing. A
        transfer over CCTP must then be resumed, because the client claims it.

        Raises:
            StillPendingError: a wait timed out. The intent can be resumed.
        """
        name = self._store.load(intent).id if isinstance(intent, str) else intent.id
        with self._store.lock(name) as locked:
            if not locked:
                raise ConfigError(f"another process is running intent {name}")
            if isinstance(intent, str) or self._store.ids(name):
                intent = self._store.load(name)  # steps that were done are never repeated
            replace(self._execution(intent), notify=notify or self._notify).run(wait=wait)
        return intent

    def status(self, intent_id: str) -> TraderIntent:
        """Return an intent by its id or a prefix of it, updated from the chains."""
        name = self._store.load(intent_id).id
        with self._store.lock(name) as locked:
            intent = self._store.load(name)
            if locked:
                self._execution(intent).refresh()
        return intent

    def discard(self, intent_id: str) -> None:
        """End an interrupted intent, unless its tokens are between chains. Nothing is undone."""
        name = self._store.load(intent_id).id
        with self._store.lock(name) as locked:
            if not locked:
                raise ConfigError(f"intent {name} is running")
            self._execution(self._store.load(name)).discard()

    def intents(self) -> list[TraderIntent]:
        """Return the owner's intents that were started on this machine, oldest first."""
        return sorted(map(self.status, self._store.ids()), key=lambda intent: intent.created)

    def escape(self, order: str) -> list[str]:
        """Refund an order without the keepers, and return the transactions' hashes.

        `order` is an order's id, an intent's id, a prefix of either, or "all" for every order of
        the owner. The contract allows the refund some days after the order's deadline.
        """
        return escape_order(self.connection, self._store, order)

    def _execution(self, intent: TraderIntent) -> IntentExecution:
        connection = replace(self.connection, index=intent.index)
        return IntentExecution(
            connection, self._store, intent, self._check, self.state_dir, bridges=self._bridges
        )


def _limit(market: Market, size: int, worst: Amount | None, *, close: bool) -> int:
    """Return an order's worst price, or 0 for any."""
    if worst is not None:
        return arguments.units(arguments.usd(worst), PRICE_DECIMALS, "--worst", allow_zero=True)
    return 0 if close else market.worst_price(default_slippage_ppm(market), buys=size > 0)
