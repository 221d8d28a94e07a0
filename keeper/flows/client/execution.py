"""Run an intent's steps, and record each change so that an interrupted intent can be resumed.

An "order" step is a cross-chain order, which a third party (the filler) delivers from its own
funds.
"""

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass

from eth_utils.address import to_checksum_address

from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import topic
from keeper.contracts.order import decode_order
from keeper.flows.client import account_steps, perps, protection, settler, vault
from keeper.flows.client.account import vaults
from keeper.flows.client.connection import Connection, ContractCall, MinedTransaction, hex_of
from keeper.flows.client.errors import RefusedError
from keeper.flows.client.intent import FINAL_STATES, IntentStep, IntentStore, TraderIntent
from keeper.flows.client.transfers import bridging
from keeper.flows.client.transfers.lanes import NamedBridge
from keeper.flows.client.transfers.payment import StepPayment
from keeper.flows.client.waits import waits_on


@dataclass
class IntentExecution:
    """Runs one intent until it reaches a final state. The caller holds the intent's lock.

    With `check`, a step that the margin estimate does not cover is refused before it is sent.
    """

    connection: Connection
    store: IntentStore
    intent: TraderIntent
    check: bool
    notify: protection.Notification | None = None
    bridges: Callable[[], Sequence[NamedBridge]] = list
    api: Sequence[str] = ()

    def _save(self, state: str, detail: str = "") -> None:
        self.intent.state, self.intent.detail = state, detail
        self.store.save(self.intent)

    def run(self, *, wait: bool) -> None:
        """Run the remaining steps. Without `wait`, a last order or transfer is only sent."""
        intent = self.intent
        if intent.state == "completed":
            for step in intent.steps:
                if step.action == "bridge" and self._bridge(step).is_claim_undone():
                    step.state, intent.state = "sent", "running"
        if intent.state in FINAL_STATES:
            return
        self._save("running")
        for step in intent.steps:
            try:
                if step.state in ("planned", "sent"):
                    self._run_step(step, wait=wait or step is not intent.steps[-1])
            except (RefusedError, ConfigError) as error:
                may_be_sent = step.state == "sent" or "call" in step.result
                if isinstance(error, ConfigError) and may_be_sent:
                    raise
                step.state = "failed"
                done = sum(other.state == "done" for other in intent.steps)
                self._save("failed", f"{error}; {done} of {len(intent.steps)} steps were done")
                return
            if step.state != "done":
                break
            self._save("running")
        self._conclude()

    def refresh(self) -> None:
        """Update the state from the chains, without sending anything."""
        if self.intent.state in FINAL_STATES:
            return
        for step in self.intent.steps:
            if step.action == "order" and step.state in ("planned", "sent") and step.result:
                self._observe_order(step)
            elif step.action == "bridge" and step.state == "sent":
                self._bridge(step).observe()
        self._conclude()

    def discard(self) -> None:
        """End the intent without its remaining steps; see `Client.discard`."""
        self.refresh()
        if self.intent.state in FINAL_STATES:
            return
        for step in self.intent.steps:
            is_sent = step.action in ("order", "bridge") and step.state == "sent"
            if is_sent or (step.action == "bridge" and self._payment(step).may_be_sent()):
                raise RefusedError("its tokens may be between chains", remedy="resume it")
        self._save("failed", "discarded; what was sent stays in effect")

    def _conclude(self) -> None:
        steps = self.intent.steps
        step = next((step for step in steps if step.state != "done"), None)
        if step is None:
            outcomes = [step.result["outcome"] for step in steps if "outcome" in step.result]
            self._save("completed", "; ".join(outcomes) if steps else "nothing had to be done")
        elif step.state == "refunded":
            self._save("refunded", step.result["outcome"])
        elif step is steps[-1] and step.action == "order" and step.state == "sent":
            self._save("waiting", f"the order is {step.result.get('state', 'open')}")
        elif step is steps[-1] and bridging.arrives_unattended(step):
            self._save("waiting", step.result.get("delay") or "the bridge has not delivered yet")
        else:
            self._save(
                "interrupted", f"continue with `keeper trade intent resume {self.intent.id}`"
            )

    def _run_step(self, step: IntentStep, *, wait: bool) -> None:
        match step.action:
            case "order":
                self._order(step, wait=wait)
                return
            case "bridge":
                self._bridge(step).run(wait=wait)
                return
            case "deposit" if "to" in step.terms:
                bridging.deposit(self._payment(step))
            case "withdraw":
                self._withdraw(step)
            case "trade":
                self._trade(step)
            case "deposit" | "lend" | "leave":
                self._request(step)
            case "monitor":
                # This protects the account from liquidation until the step's end time.
                step.result["outcome"] = protection.monitor(
                    self.connection, step, self._report, self.notify, self.api
                )
        step.state = "done"

    def _payment(self, step: IntentStep) -> StepPayment:
        tag = keccak(f"{self.intent.id}/{self.intent.steps.index(step)}".encode())[:8]
        return StepPayment(self.connection, step, tag, lambda: self._save("running", step.text))

    def _bridge(self, step: IntentStep) -> bridging.BridgeStep:
        resume = f"`keeper trade intent resume {self.intent.id}`"
        return bridging.BridgeStep(self._payment(step), self.bridges, resume)

    def _report(self, condition: str) -> None:
        if condition != self.intent.detail:
            self.connection.progress(condition)
        self._save("running", condition)

    def _earlier_attempt(
        self, step: IntentStep, calls: list[ContractCall], event: bytes
    ) -> MinedTransaction | None:
        """Return the transaction of an interrupted attempt at a step, if it took effect.

        The first attempt stores the next block's number before it sends anything.
        """
        chain = self.connection.chain(step.chain).id
        if "from_block" in step.result:
            return self.connection.find_sent(chain, calls, event, step.result["from_block"])
        step.result = {"from_block": self.connection.head(chain).number + 1}
        self._save("running", step.text)
        return None

    def _sent(self, step: IntentStep, result: dict[str, object]) -> None:
        step.result.pop("from_block", None)
        step.state, step.result = "sent", step.result | result
        self._save("running", step.text)

    def _request(self, step: IntentStep) -> None:
        if step.state == "planned":
            calls, event = account_steps.possible_calls(self.connection, step)
            earlier = self._earlier_attempt(step, calls, event)
            sent = earlier.transaction if earlier else account_steps.send(self.connection, step)
            self._sent(step, {"transaction": sent})
        if step.action != "deposit":  # the account shows a deposit at once
            account_steps.wait_until_final(self.connection, step)

    def _withdraw(self, step: IntentStep) -> None:
        connection, terms = self.connection, step.terms
        chain = connection.chain(step.chain)
        token, amount = connection.token(chain, terms["token"]), int(terms["amount"])
        if step.state == "planned":
            to = bytes.fromhex(terms["to"][2:])
            data = vault.withdrawal_data(connection, token, amount, to)
            calls = [ContractCall(address, data) for address in vaults(connection, chain)]
            if receipt := self._earlier_attempt(step, calls, topic("Vault", "WithdrawRequested")):
                request = vault.withdrawal_of(chain, token, amount, to, receipt)
            else:
                request = vault.request_withdrawal(
                    connection, chain, token, amount, to, check=self.check
                )
            self._sent(step, asdict(request))
        vault.wait_for_payment(connection, vault.Withdrawal(**step.result))
        outcome = f"the vault on chain {chain.id} paid {vault.amount_text(amount, token)}"
        step.result |= {"state": "paid", "outcome": outcome}

    def _trade(self, step: IntentStep) -> None:
        connection, terms = self.connection, step.terms
        if step.state == "planned":
            market = perps.read_market(connection, connection.chain(step.chain), terms["market"])
            size, close, worst_e8 = int(terms["size"]), terms["close"], terms["worst_e8"]
            call = perps.order_call(connection, market, size, close=close, worst_e8=worst_e8)
            # A venue without a fill fee is of the first release, and trades at once.
            event = topic("Perps", "Position" if market.fill_fee is None else "Ordered")
            if receipt := self._earlier_attempt(step, [call], event):
                trade = perps.trade_of(market, receipt)
            else:
                trade = perps.place_order(
                    connection, market, size, close=close, worst_e8=worst_e8, check=self.check
                )
            self._sent(step, asdict(trade))
        trade = perps.wait_for_fill(connection, perps.Trade(**step.result))
        price = f" at {dollars(trade.price_e8 // 100)}" if trade.price_e8 else ""
        step.result = asdict(trade) | {"outcome": f"traded on chain {step.chain}{price}"}

    def _order(self, step: IntentStep, *, wait: bool) -> None:
        connection, origin = self.connection, self.connection.chain(step.chain)
        order = decode_order(bytes.fromhex(step.terms["order"][2:]))
        now = connection.head(connection.chain(order.destination_chain).id).timestamp
        if step.result:
            self._observe_order(step)
        if step.state == "planned":
            # The id is saved first, so that a resumed intent recognises an order that was mined.
            if step.result.get("deadline", 0) <= now:
                deadline = now + step.terms["within_s"]
                order_id = settler.next_order_id(connection, origin, order, deadline)
                step.result = {"order": hex_of(order_id), "deadline": deadline}
                self._save("running", step.text)
            order_id, sent = settler.open_order(connection, origin, order, step.result["deadline"])
            self._sent(step, {"order": hex_of(order_id), "transaction": sent})
        if wait:
            remedy = f"`keeper trade intent status {self.intent.id}` shows the outcome later"
            connection.wait(
                f"a filler to deliver on chain {order.destination_chain}",
                lambda: None if self._observe_order(step) in ("open", "not opened") else True,
                remedy,
                extra_s=step.terms["within_s"],
                expected_s=step.expected_s,
            )
            connection.wait(
                "the refund, because no filler delivered in time",
                lambda: True if self._observe_order(step) in ("filled", "refunded") else None,
                f"{remedy}; without keepers, use `keeper trade intent escape`",
                expected_s=waits_on(connection, ChainId(order.destination_chain)).decision_s,
            )

    def _observe_order(self, step: IntentStep) -> str:
        """Update the step from the order's state on the chains, and return that state."""
        connection, origin = self.connection, self.connection.chain(step.chain)
        order = decode_order(bytes.fromhex(step.terms["order"][2:]))
        status = settler.order_status(connection, origin, bytes.fromhex(step.result["order"][2:]))
        step.result["state"] = status.state
        if status.state == "filled":
            destination, filler = (
                connection.chain(order.destination_chain),
                to_checksum_address(status.filler),
            )
            token = connection.token(destination, hex_of(order.output_token[12:]))
            amount = vault.amount_text(order.output_amount, token)
            step.state = "done"
            step.result |= {
                "filler": filler,
                "outcome": f"{amount} arrived on chain {destination.id}",
            }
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
            step.state = "refunded"
            step.result["outcome"] = (
                f"no filler delivered; {amount} {whereabouts} on chain {origin.id}"
            )
        elif status.state != "not opened":
            step.state = "sent"
        return status.state
