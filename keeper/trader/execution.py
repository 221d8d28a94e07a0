"""Run an intent's steps, and record each change so that an interrupted intent can be resumed.

An "order" step is a cross-chain order, which a third party (the filler) delivers from its own
funds.
"""

from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import zip_longest
from pathlib import Path

from eth_utils.address import to_checksum_address

from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import topic
from keeper.contracts.order import decode_order
from keeper.trader.account.markets import Market
from keeper.trader.account.newest import pending_orders
from keeper.trader.account.pending import read_position
from keeper.trader.account.statement import read_statement
from keeper.trader.account.triggers import TriggerPrices
from keeper.trader.account.unsent import UnsentOpening, announced, unsent_openings, wait_until_sent
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection, ContractCall, MinedTransaction, hex_of
from keeper.trader.connection.waits import waits_on
from keeper.trader.intents import account_steps, pool_steps
from keeper.trader.intents.intent import FINAL_STATES, Condition, IntentStore, TraderIntent
from keeper.trader.intents.steps import (
    BridgedDepositStep,
    CallProgress,
    DeliveryStep,
    DepositStep,
    ExitStep,
    MonitorStep,
    PoolStep,
    Step,
    StepTerms,
    TradeStep,
    TransferStep,
    TriggerStep,
    TypedStep,
    Units,
    UnwindStep,
    WithdrawalStep,
    read_step,
)
from keeper.trader.intents.transfers import bridging
from keeper.trader.intents.transfers.lanes import NamedBridge
from keeper.trader.intents.transfers.payment import StepPayment
from keeper.trader.intents.unwinding import unwind
from keeper.trader.intents.withdrawal_parts import (
    PartRequests,
    is_all_requested,
    progress_text,
    whereabouts_text,
)
from keeper.trader.protection import watch as protection
from keeper.trader.vault import balances as vault
from keeper.trader.vault import settler
from keeper.trader.vault.exit import run_exit
from keeper.trader.venue import perps
from keeper.trader.venue.credit import release_after_close
from keeper.trader.venue.holdings import FLOW_OPENS, flow_warnings, holding_text
from keeper.trader.venue.order_outcomes import follow_order

NOTHING_TO_CLOSE = "the earlier orders left nothing to close"


@dataclass
class IntentExecution:
    """Runs one intent until it reaches a final state. The caller holds the intent's lock.

    With `check`, a step that the margin estimate does not cover is refused before it is sent.
    `is_direct` marks a call such as `Client.order`, which raises the error of a refused step.
    """

    connection: Connection
    store: IntentStore | None
    intent: TraderIntent
    check: bool
    state_dir: Path
    notify: protection.Notification | None = None
    bridges: Callable[[], Sequence[NamedBridge]] = list
    is_direct: bool = False
    _ahead: list[UnsentOpening] = field(default_factory=list, init=False)
    """The openings of the commands that began before this one."""
    _unsent: ExitStack = field(default_factory=ExitStack, init=False)
    """Lists this intent's opening until it is sent. A plan has at most one."""
    _note_sending: Callable[[int], None] | None = field(default=None, init=False)

    @cached_property
    def _steps(self) -> list[Step]:
        return [read_step(record) for record in self.intent.steps]

    def _save(self, state: str, detail: str = "", condition: Condition = "") -> None:
        for step in self._steps:
            step.store()
        self.intent.state = state
        self.intent.detail = detail
        self.intent.condition = condition
        if self.store:
            self.store.save(self.intent)

    def run(self, *, wait: bool) -> None:
        """Run the remaining steps. Without `wait`, a last request to others is only sent."""
        intent = self.intent
        if intent.state == "completed":
            for step in self._steps:
                if isinstance(step, TransferStep) and self._bridge(step).is_claim_undone():
                    step.record.state = "sent"
                    intent.state = "running"
        if intent.state in FINAL_STATES:
            return
        self._save("running")
        self._ahead = unsent_openings(self.connection)
        with self._unsent:
            for step in self._steps:
                is_planned = step.record.state == "planned"
                if isinstance(step, TradeStep) and is_planned and not step.terms.close:
                    self._announce(step)
            self._run_steps(wait=wait)

    def _announce(self, step: TradeStep) -> None:
        opening = ChainId(step.record.chain), step.terms.market, int(step.terms.size)
        self._note_sending = self._unsent.enter_context(announced(self.connection, *opening))
        if step.progress.from_block is not None:  # an interrupted attempt may have sent it
            self._note_sending(step.progress.from_block - 1)

    def _run_steps(self, *, wait: bool) -> None:
        for step in self._steps:
            try:
                if step.record.state in ("planned", "sent"):
                    self._run_step(step, wait=wait or step is not self._steps[-1])
            except (RefusedError, ConfigError) as error:
                if self.is_direct or (isinstance(error, ConfigError) and _may_be_sent(step)):
                    raise
                self._fail(step, error)
                return
            if step.record.state != "done":
                break
            self._save("running", condition=self.intent.condition)
        self._conclude()

    def refresh(self) -> None:
        """Update the state from the chains, without sending anything."""
        if self.intent.state in FINAL_STATES:
            return
        for step in self._steps:
            state = step.record.state
            if isinstance(step, DeliveryStep) and state in ("planned", "sent"):
                if step.progress.order:
                    self._observe_order(step)
            elif isinstance(step, TransferStep) and state == "sent":
                self._bridge(step).observe()
            elif isinstance(step, PoolStep) and state == "sent":
                pool_steps.observe(self.connection, step)
            elif isinstance(step, WithdrawalStep) and state == "sent":
                self._parts(step).observe()
            elif isinstance(step, TradeStep) and state == "sent" and step.progress.request:
                self._observe_trade(step)
        self._conclude()

    def discard(self) -> None:
        """End the intent without its remaining steps; see `Client.discard`."""
        self.refresh()
        if self.intent.state in FINAL_STATES:
            return
        for step in self._steps:
            is_sent = isinstance(step, DeliveryStep | TransferStep) and step.record.state == "sent"
            if is_sent or (isinstance(step, TransferStep) and self._payment(step).may_be_sent()):
                raise RefusedError("its tokens may be between chains", remedy="resume it")
        places = [
            whereabouts_text(self.connection, step)
            for step, later in zip_longest(self._steps, self._steps[1:])
            if isinstance(step, WithdrawalStep)
            and not (
                isinstance(later, DeliveryStep | TransferStep) and later.record.state == "done"
            )
        ]
        detail = "; ".join(places) or "what was sent stays in effect"
        self._save("failed", f"discarded; {detail}", "discarded")

    def _fail(self, step: Step, error: RefusedError | ConfigError) -> None:
        self._unsent.close()
        step.record.state = "failed"
        if isinstance(error, RefusedError) and error.reason:
            step.progress.reason = error.reason
        done = sum(other.state == "done" for other in self.intent.steps)
        detail = f"{error}; {done} of {len(self._steps)} steps were done"
        if isinstance(step, WithdrawalStep) and (paid := progress_text(self.connection, step)):
            detail += f", and {paid}"
        if isinstance(step, TradeStep) and (held := self._holding(step)):
            detail += f", and {held}"
        self._save("failed", detail, self.intent.condition or "refused")

    def _conclude(self) -> None:
        steps = self._steps
        step = next((step for step in steps if step.record.state != "done"), None)
        if step is None:
            outcomes = "; ".join(filter(None, (step.progress.outcome for step in steps)))
            detail = outcomes if steps else "nothing had to be done"
            self._save("completed", detail, self.intent.condition)
        elif step.record.state == "refunded":
            self._save("refunded", step.progress.outcome or "")
        elif step.record.state == "failed":
            self._save("failed", step.progress.outcome or "", "refused")
        elif step is steps[-1] and (awaited := _awaited(step)):
            self._save("waiting", awaited)
        else:
            detail = f"continue with `keeper trade intent resume {self.intent.id}`"
            if isinstance(step, WithdrawalStep) and (paid := progress_text(self.connection, step)):
                detail = f"{paid}; {detail}"
            self._save("interrupted", detail)

    def _run_step(self, step: Step, *, wait: bool) -> None:
        match step:
            case DeliveryStep():
                self._order(step, wait=wait)
                return
            case TransferStep():
                self._bridge(step).run(wait=wait)
                return
            case PoolStep():
                self._request(step)
                if wait:
                    text = step.record.text
                    pool_steps.follow(self.connection, step, lambda: self._save("running", text))
                return
            case BridgedDepositStep():
                bridging.deposit(self._payment(step))
            case WithdrawalStep():
                self._parts(step).run(wait=wait)
                return
            case TradeStep():
                if self.is_direct and not wait:
                    self._send_only(step)
                    return
                self._trade(step)
            case UnwindStep():
                unwind(self.connection, step, partial(self._save, "running"))
            case DepositStep():
                self._request(step)
            case TriggerStep():
                self._request(step)
                step.progress.outcome = step.record.text.replace("remove ", "removed ", 1)
            case ExitStep():
                chain = self.connection.chain(step.record.chain)
                step.progress.outcome = run_exit(
                    self.connection, self.state_dir, chain, cancel=step.terms.cancel
                )
            case MonitorStep():
                # This protects the account from liquidation until the step's end time.
                step.progress.outcome = protection.monitor(
                    self.connection, step, self._report, self.notify
                )
        step.record.state = "done"

    def _parts(self, step: WithdrawalStep) -> PartRequests:
        return PartRequests(self.connection, step, partial(self._save, "running"), check=self.check)

    def _payment(self, step: TransferStep | BridgedDepositStep) -> StepPayment:
        tag = keccak(f"{self.intent.id}/{self._steps.index(step)}".encode())[:8]
        text = step.record.text
        return StepPayment(self.connection, step, tag, lambda: self._save("running", text))

    def _bridge(self, step: TransferStep) -> bridging.BridgeStep:
        resume = f"`keeper trade intent resume {self.intent.id}`"
        return bridging.BridgeStep(step, self._payment(step), self.bridges, resume)

    def _report(self, condition: Condition, detail: str) -> None:
        if detail != self.intent.detail:
            self.connection.progress(detail)
        self._save("running", detail, condition)

    def _earlier_attempt(
        self, step: TypedStep[StepTerms, CallProgress], calls: list[ContractCall], event: bytes
    ) -> MinedTransaction | None:
        """Return the transaction of an interrupted attempt at a step, if it took effect.

        The first attempt stores the next block's number before it sends anything.
        """
        chain = self.connection.chain(step.record.chain).id
        if step.progress.from_block is not None:
            return self.connection.find_sent(chain, calls, event, step.progress.from_block)
        step.progress.from_block = self.connection.head(chain).number + 1
        self._save("running", step.record.text)
        return None

    def _sent(self, step: Step) -> None:
        if isinstance(step.progress, CallProgress):
            step.progress.from_block = None
        step.record.state = "sent"
        self._save("running", step.record.text)

    def _request(self, step: account_steps.CallStep) -> None:
        if step.record.state == "planned":
            calls, event = account_steps.possible_calls(self.connection, step)
            earlier = self._earlier_attempt(step, calls, event)
            step.progress.transaction = (
                earlier.transaction if earlier else account_steps.send(self.connection, step)
            )
            self._sent(step)

    def _place(self, step: TradeStep, *, renew: bool = True) -> perps.Trade:
        """Send a step's order, unless an interrupted attempt has done so."""
        connection = self.connection
        terms = step.terms
        step.progress.request = None
        market = perps.read_market(connection, connection.chain(step.record.chain), terms.market)
        order = connection, market, int(step.progress.sent_size or terms.size)
        worst_e8 = step.progress.sent_worst_e8 or terms.worst_e8
        triggers = TriggerPrices(terms.stop_e8, terms.take_e8)
        call = perps.order_call(*order, close=terms.close, worst_e8=worst_e8, triggers=triggers)
        # A venue without a fill fee is of the first release, and trades at once.
        event = topic("Perps", "Position" if market.fill_fee is None else "Ordered")
        if receipt := self._earlier_attempt(step, [call], event):
            trade = perps.trade_of(market, receipt)
        else:
            trade = perps.place_order(
                *order,
                close=terms.close,
                worst_e8=worst_e8,
                check=self.check,
                renew=renew,
                triggers=triggers,
                keeps_triggers=bool(terms.keeps_triggers),
                limit_at=None if terms.slippage_ppm is None else partial(self._new_limit, step),
                note_sending=self._note_sending,
            )
        if not terms.close:
            self._unsent.close()
        step.progress.request = trade
        self._sent(step)
        return trade

    def _new_limit(self, step: TradeStep, market: Market) -> int:
        """Return an opening's limit, which is saved so that a resumed intent finds the order."""
        limit = market.worst_price(step.terms.slippage_ppm or 0, buys=step.terms.size > 0)
        step.progress.sent_worst_e8 = limit
        self._save("running", step.record.text)
        return limit

    def _openings_ahead(self, step: TradeStep) -> list[UnsentOpening]:
        """Return the openings of earlier commands that a step's position has yet to get."""
        place, unsent = (step.record.chain, step.terms.market), unsent_openings(self.connection)
        return [one for one in self._ahead if (one.chain, one.market) == place and one in unsent]

    def _is_behind_orders(self, step: TradeStep) -> bool:
        """Return whether a step is a close that can be sent only after pending orders."""
        chain, progress = self.connection.chain(step.record.chain), step.progress
        if step.terms.follows_orders or progress.sent_size is not None:
            return True
        is_unsent = progress.request is None and progress.from_block is None
        takes_one = self.connection.spec.contracts_on(chain.id).quotes_orders
        return (step.terms.close and is_unsent and takes_one) and pending_orders(
            self.connection, chain
        ) > 0

    def _size_left(self, step: TradeStep) -> int:
        """Return the size of a close that follows pending orders, any of which can be cancelled."""
        connection, chain = self.connection, self.connection.chain(step.record.chain)
        if step.progress.sent_size is None:
            if step.terms.follows_orders:
                wait_until_sent(connection, chain.id, self._openings_ahead(step))
            market = perps.read_market(connection, chain, step.terms.market)
            size = perps.size_after_orders(connection, market, int(step.terms.size))
            step.progress.sent_size = Units(size)
        return step.progress.sent_size

    def _holding(self, step: TradeStep) -> str:
        """Say what the account holds at a step's venue, and what a flow is still to open."""
        connection = self.connection
        texts = [holding_text(connection, connection.chain(step.record.chain), step.terms.market)]
        if any(caution.startswith(FLOW_OPENS) for caution in self.intent.cautions):
            with suppress(FlowkeeperError):
                texts += flow_warnings(read_statement(connection).state.pending)
        return "; ".join(filter(None, texts))

    def _is_empty(self, step: TradeStep) -> bool:
        """Wait for the orders ahead of a close, and return whether they have left nothing."""
        return self._is_behind_orders(step) and not self._size_left(step)

    def _send_only(self, step: TradeStep) -> None:
        if not (step.progress.request or self._is_empty(step)):
            self._place(step, renew=False)

    def _observe_trade(self, step: TradeStep) -> None:
        """End a step whose order was filled or cancelled while no command followed it."""
        assert step.progress.request is not None
        try:
            trade = perps.filled(self.connection, step.progress.request)
        except RefusedError as error:
            step.record.state = "failed"
            step.progress.reason = error.reason
            step.progress.outcome = str(error)
            return
        if trade:
            step.record.state = "done"
            step.progress.request = trade
            step.progress.outcome = _fill_text(trade)

    def _trade(self, step: TradeStep) -> None:
        chain = self.connection.chain(step.record.chain)
        texts = [NOTHING_TO_CLOSE] if self._is_empty(step) else self._fill(step)
        later = self._steps[self._steps.index(step) + 1 :]
        if not any(other.record.chain == chain.id for other in later):
            texts.append(self._holding(step))
            if step.terms.close:
                self._refuse_reopening(step)
                release_after_close(self.connection, chain)
        step.progress.outcome = "; ".join(filter(None, texts))

    def _refuse_reopening(self, step: TradeStep) -> None:
        """Fail a full close whose plan did not know of an opening that is still to come."""
        if not self.is_direct and self._openings_ahead(step):
            connection, chain = self.connection, self.connection.chain(step.record.chain)
            market = perps.read_market(connection, chain, step.terms.market)
            if not read_position(connection, market).filled:
                raise RefusedError(
                    "the position is closed, but an earlier command is about to open it again",
                    remedy="end that command, or close again",
                )

    def _fill(self, step: TradeStep) -> list[str]:
        """See a step's order filled, and return the parts of its outcome."""
        connection = self.connection
        terms = step.terms
        progress = step.progress
        place = partial(self._place, step)
        trade, warning = follow_order(
            connection,
            progress.request or place(),
            place,
            TriggerPrices(terms.stop_e8, terms.take_e8),
            keeps_triggers=bool(terms.keeps_triggers),
        )
        progress.request = trade
        if warning:
            self.intent.condition = "unprotected"
        return [_fill_text(trade), warning]

    def _order(self, step: DeliveryStep, *, wait: bool) -> None:
        connection = self.connection
        progress = step.progress
        origin = connection.chain(step.record.chain)
        order = decode_order(bytes.fromhex(step.terms.order[2:]))
        now = connection.head(connection.chain(order.destination_chain).id).timestamp
        if progress.order:
            self._observe_order(step)
        if step.record.state == "planned":
            # The id is saved first, so that a resumed intent recognises an order that was mined.
            if progress.deadline is None or progress.deadline <= now:
                progress.deadline = now + step.terms.within_s
                order_id = settler.next_order_id(connection, origin, order, progress.deadline)
                progress.order = hex_of(order_id)
                self._save("running", step.record.text)
            order_id, progress.transaction = settler.open_order(
                connection, origin, order, progress.deadline
            )
            progress.order = hex_of(order_id)
            progress.state = None
            self._sent(step)
        if wait:
            remedy = f"`keeper trade intent status {self.intent.id}` shows the outcome later"
            connection.wait(
                f"a filler to deliver on chain {order.destination_chain}",
                lambda: None if self._observe_order(step) in ("open", "not opened") else True,
                remedy,
                extra_s=step.terms.within_s,
                expected_s=step.record.expected_s,
            )
            connection.wait(
                "the refund, because no filler delivered in time",
                lambda: True if self._observe_order(step) in ("filled", "refunded") else None,
                f"{remedy}; without keepers, use `keeper trade intent escape`",
                expected_s=waits_on(connection, ChainId(order.destination_chain)).decision_s,
            )

    def _observe_order(self, step: DeliveryStep) -> str:
        """Update the step from the order's state on the chains, and return that state."""
        connection = self.connection
        progress = step.progress
        assert progress.order is not None
        origin = connection.chain(step.record.chain)
        order = decode_order(bytes.fromhex(step.terms.order[2:]))
        status = settler.order_status(connection, origin, bytes.fromhex(progress.order[2:]))
        progress.state = status.state
        if status.state == "filled":
            destination = connection.chain(order.destination_chain)
            token = connection.token(destination, hex_of(order.output_token[12:]))
            amount = vault.amount_text(order.output_amount, token)
            step.record.state = "done"
            progress.filler = to_checksum_address(status.filler)
            progress.outcome = f"{amount} arrived on chain {destination.id}"
        elif status.state == "refunded":
            token = connection.token(origin, hex_of(order.input_token))
            # The settler contract keeps a refund that it could not transfer as `owed`.
            settler_address = connection.address(origin, "Intents")
            (owed,) = connection.read(
                origin.id, settler_address, "Intents", "owed", connection.owner, token.address
            )
            whereabouts = (
                "waits for `keeper trade intent collect`" if owed else "is back in your wallet"
            )
            amount = vault.amount_text(order.input_amount, token)
            step.record.state = "refunded"
            progress.outcome = f"no filler delivered; {amount} {whereabouts} on chain {origin.id}"
        elif status.state != "not opened":
            step.record.state = "sent"
        return status.state


def _fill_text(trade: perps.Trade) -> str:
    price = f" at {dollars(trade.price_e8 // 100)}" if trade.price_e8 else ""
    return f"traded on chain {trade.chain}{price}"


def _may_be_sent(step: Step) -> bool:
    is_paying = isinstance(step, TransferStep | BridgedDepositStep) and bool(step.progress.call)
    return is_paying or step.record.state == "sent"


def _awaited(step: Step) -> str:
    """Describe the wait of a step that ends without the client, or return an empty text."""
    if step.record.state != "sent":
        return ""
    if isinstance(step, DeliveryStep):
        return f"the order is {step.progress.state or 'open'}"
    if isinstance(step, TradeStep):
        return "the order is sent and cannot be withdrawn, so it waits for its fill"
    if isinstance(step, WithdrawalStep) and is_all_requested(step):
        return "the request is sent, and keepers pay it without this program"
    if isinstance(step, PoolStep):
        return step.progress.delay or "the request is sent"
    if isinstance(step, TransferStep) and step.progress.max_claim_uusd is None:
        return step.progress.delay or "the bridge has not delivered yet"
    return ""
