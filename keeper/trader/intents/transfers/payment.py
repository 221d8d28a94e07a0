"""Send the call that takes a step's tokens from the wallet exactly once, across any interruption.

The step stores the call and the next block's number before anything is sent. The call data ends
with a tag that is unique to the step, and that contracts ignore. A resumed step looks for the tag
in the transactions that moved the owner's tokens, so it ignores an equal transfer.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from keeper.chain.evm import codec
from keeper.common.abi import word
from keeper.common.hashing import type_hash
from keeper.trader.connection.errors import RefusedError, StillPendingError
from keeper.trader.connection.session import Connection, ContractCall, ExpectedEvent, hex_of
from keeper.trader.intents.steps import BridgedDepositStep, PaymentCall, TransferStep, Units
from keeper.trader.vault.balances import amount_text, paying_calls

LOG_LAG_S = 30.0
"""If the call's nonce is used, the tag is sought this long, because an endpoint's logs can lag."""
_TRANSFER_TOPIC = type_hash("Transfer(address,address,uint256)")


@dataclass
class StepPayment:
    """The payment of one step. `save` stores the step's intent durably."""

    connection: Connection
    step: TransferStep | BridgedDepositStep
    tag: bytes
    save: Callable[[], None]

    def __post_init__(self) -> None:
        self._chain = self.connection.chain(self.step.record.chain)
        self._token = self.connection.token(self._chain, self.step.terms.token)
        self._topics = _TRANSFER_TOPIC, word(self.connection.owner)

    def send(self, prepare: Callable[[], tuple[ContractCall, int]], purpose: str) -> None:
        """Mark the step as sent. `prepare` returns the call and its tokens, if one is needed.

        Raises:
            RefusedError: the tokens have not left the wallet.
        """
        progress = self.step.progress
        try:
            transaction = self._earlier_attempt(progress.call, purpose) if progress.call else None
            transaction = transaction or self._new_attempt(*prepare(), purpose)
        except RefusedError:
            # A wallet may have sent an earlier request meanwhile, which used up the approval.
            if not progress.call or not (transaction := self._find()):
                raise
        progress.call = progress.from_block = None
        progress.transaction = transaction
        self.step.record.state = "sent"
        self.save()

    @property
    def input_amount(self) -> int:
        """The tokens that the last attempt takes from the wallet."""
        return int(self.step.progress.input or 0)

    def may_be_sent(self) -> bool:
        """Return whether an interrupted attempt has taken the tokens, or may still take them."""
        if not self.step.progress.call:
            return False
        return self.connection.has_unmined(self._chain.id) or self._find() is not None

    def _new_attempt(self, call: ContractCall, amount: int, purpose: str) -> str:
        connection, chain, progress = self.connection, self._chain.id, self.step.progress
        effect = ExpectedEvent(self._token.address, self._topics)
        call = replace(call, data=call.data + self.tag, effect=effect)
        calls = self._with_approvals(call, amount)
        progress.from_block = progress.from_block or connection.head(chain).number + 1
        progress.input = Units(amount)
        progress.call = PaymentCall(
            to=hex_of(call.to),
            data=hex_of(call.data),
            value=Units(call.value),
            nonce=self._used_nonces() + len(calls) - 1,
        )
        self.save()
        transaction = self._transact(calls, purpose)
        if connection.wallet is None or self._has_tag(transaction):
            return transaction
        # Another transfer of the wallet was mined first.
        return connection.wait("the wallet's transaction to be mined", self._find)

    def _with_approvals(self, call: ContractCall, amount: int) -> list[ContractCall]:
        *approvals, _ = paying_calls(self.connection, self._chain, self._token, amount, call)
        # A key's signed approval is abandoned if the next quote differs. With the tag, no later
        # command resumes it. A wallet displays an approval properly only without the tag.
        tag = self.tag if self.connection.signer else b""
        return [*(replace(approval, data=approval.data + tag) for approval in approvals), call]

    def _transact(self, calls: list[ContractCall], purpose: str) -> str:
        description = f"send {amount_text(self.input_amount, self._token)} {purpose}"
        return self.connection.send(self._chain.id, calls, description).transaction

    def _earlier_attempt(self, stored: PaymentCall, purpose: str) -> str | None:
        connection, chain = self.connection, self._chain.id
        call = ContractCall(codec.data(stored.to), codec.data(stored.data), value=int(stored.value))
        if connection.resumes(chain, [call]):  # it is signed, so no other call may replace it
            calls = self._with_approvals(call, self.input_amount)
            return self._transact(calls, purpose)
        connection.wait_for_unmined(chain)
        if self._used_nonces() <= stored.nonce:  # the nonce of a contract wallet does not count
            return self._find()
        try:
            brief = replace(connection, timeout_s=LOG_LAG_S)
            return brief.wait("the logs of the interrupted attempt", self._find, first_pause_s=5)
        except StillPendingError:
            return self._find()  # this raises if the wait ended because no endpoint answers

    def _used_nonces(self) -> int:
        params = hex_of(self.connection.owner), "latest"
        return self.connection.request(
            self._chain.id, "eth_getTransactionCount", *params, decode=codec.count
        )

    def _find(self) -> str | None:
        first = self.step.progress.from_block
        assert first is not None
        logs = self.connection.watch(self._chain.id, self._token.address, self._topics, first)()
        # Anyone can log a transfer of 0 tokens from the owner, with a copied tag.
        transactions = (hex_of(log.transaction) for log in logs if any(log.data))
        return next(filter(self._has_tag, transactions), None)

    def _has_tag(self, transaction: str) -> bool:
        return self.tag in self.connection.input_of(self._chain.id, transaction)
