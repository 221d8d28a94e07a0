"""Follow a requested withdrawal until the vault has paid it, and end one that it can never pay.

request ─┬─▶ release ─┬─▶ paid
         │            └─▶ the vault's queue ─┬─▶ paid
         │                                   └─ above the breaker's limit ─▶ taken back
         └─ above the balance or the breaker's limit ─▶ cancelled
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from keeper.chain.port import Log
from keeper.common.abi import word
from keeper.contracts import encode_call, topic
from keeper.contracts.records.events import unsigned
from keeper.flows.vault_limits import delay_text
from keeper.margin.withdrawal_limits import largest_payment
from keeper.snapshot.queries.outcomes import RequestKind
from keeper.trader.account.queued_releases import limits_of
from keeper.trader.account.request_delays import RequestDelay
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection, ContractCall, hex_of
from keeper.trader.connection.waits import waits_on
from keeper.trader.vault import balances as vault

CONFIRMING_POLLS = 4
"""A request is ended after this many polls with an obstacle, because logs can lag behind state."""
POLLS_PER_READING = 10
"""The limits take nine calls, so not every poll reads them."""


class WithdrawalEndedError(RefusedError):
    """A request was cancelled, or a queued payment has returned to the account."""


def payment_time(
    connection: Connection,
    withdrawal: vault.Withdrawal,
    before_ending: Callable[[], None] | None,
    *,
    wait: bool,
    extra_s: int = 0,
) -> int | None:
    """Return the chain's time of a withdrawal's payment. Without `wait`, it may be None.

    `before_ending` is called before a request is cancelled or taken back. Without it, none is.

    Raises:
        BalanceTooLowError, AboveLimitError: it can no longer be paid, and has been ended.
        RefusedError: something else has cancelled, replaced or stopped it.
    """
    payment = _PaymentWatch(connection, withdrawal, before_ending, wait=wait).payment(extra_s)
    if payment is None:
        return None
    return connection.wait(
        "the payment's block",
        lambda: connection.head(withdrawal.chain, payment.block.number).timestamp,
    )


class _PaymentWatch:
    def __init__(
        self,
        connection: Connection,
        withdrawal: vault.Withdrawal,
        before_ending: Callable[[], None] | None,
        *,
        wait: bool,
    ) -> None:
        self._before_ending = before_ending
        self._connection = connection
        self._withdrawal = withdrawal
        self._wait = wait
        self._chain = connection.chain(withdrawal.chain)
        self._vault = bytes.fromhex(withdrawal.vault[2:])
        self._token = connection.token(self._chain, withdrawal.token)
        self._polls = 0
        self._obstacles = 0
        self._delay = ""

    def payment(self, extra_s: int = 0) -> Log | None:
        """Return the log of the payment. The wait for the release gets `extra_s` more time."""
        connection, chain = self._connection, self._chain.id
        event = topic("Vault", "WithdrawRequested")
        topics = event, connection.account, word(self._token.address)
        requests = connection.watch(chain, self._vault, topics, self._withdrawal.block)
        expected_s = waits_on(connection, chain).decision_s
        key = RequestKind.WITHDRAW, chain, self._withdrawal.nonce
        amount_text = partial(vault.amount_text, token=self._token)
        delay = RequestDelay(connection, key, expected_s, amount_text)

        def released() -> Log | None:
            delay.check_if_due()
            return self._release(requests())

        release = self._until(
            "the keepers to release the withdrawal",
            released,
            "the request stays open until keepers can approve it; `keeper trade account show`"
            " gives the reason, and `keeper trade account withdraw --cancel` cancels it",
            extra_s=extra_s,
            expected_s=expected_s,
            cause=lambda: delay.text,
        )
        if release is None:
            return None
        for log in connection.receipt(chain, hex_of(release.transaction)).logs:
            is_queued = log.topics[:3:2] == (topic("Vault", "Queued"), connection.account)
            # A batch can also queue the account's transfers, and its releases of other tokens.
            queued = word(self._token.address) + self._withdrawal.amount.to_bytes(32)
            if is_queued and log.address == self._vault and log.data[:64] == queued:
                return self._leave_queue(log)
        return release

    def _until(
        self,
        description: str,
        poll: Callable[[], Log | None],
        remedy: str,
        *,
        extra_s: int = 0,
        expected_s: int = 0,
        cause: Callable[[], str] = str,
    ) -> Log | None:
        if not self._wait:
            return poll()
        return self._connection.wait(
            description, poll, remedy, extra_s, expected_s=expected_s, cause=cause
        )

    def _release(self, logs: list[Log]) -> Log | None:
        connection, chain, own_nonce = self._connection, self._chain, self._withdrawal.nonce
        for log in logs:  # an amount of 0 ends a request: paid if `to` is set, else cancelled
            amount, to, nonce = (unsigned(log.data, at) for at in range(3))
            if nonce == own_nonce and not amount and to:
                return log
            if nonce > own_nonce or (nonce == own_nonce and not amount):
                kind = RefusedError if amount else WithdrawalEndedError
                raise kind("the withdrawal was cancelled or replaced", where=f"chain {chain.id}")
        if self._before_ending is None:
            return None
        place = self._vault, self._token
        obstacle = self._confirmed(self._low_balance() or self._above_limit(is_queued=False))
        if obstacle and vault.has_open_request(connection, chain, *place):
            self._before_ending()
            try:
                vault.cancel_withdrawal(connection, chain, self._token, self._vault)
            except RefusedError:
                if vault.has_open_request(connection, chain, *place):
                    raise
                return None  # the release came first
            raise obstacle
        return None

    def _leave_queue(self, queued: Log) -> Log | None:
        connection = self._connection
        chain = self._chain.id
        leaf = queued.topics[1]
        finished, stopped = (
            connection.watch(chain, self._vault, (topic("Vault", event), leaf), queued.block.number)
            for event in ("Finished", "Stopped")
        )
        take_back = ContractCall(
            self._vault, encode_call("Vault", "take_back", connection.index, leaf)
        )

        def poll() -> Log | None:
            if logs := finished():
                return logs[0]
            if stopped():
                raise WithdrawalEndedError(
                    "the queued withdrawal was stopped, and the tokens are back in the account",
                    where=f"chain {chain}",
                )
            if self._before_ending and (
                obstacle := self._confirmed(self._above_limit(is_queued=True))
            ):
                try:
                    connection.call(chain, take_back.to, take_back.data)
                except RefusedError:  # it has been paid, or contract version 1 lacks the function
                    return None
                self._before_ending()
                connection.send(chain, [take_back], "take the withdrawal out of the queue")
                raise obstacle
            return None

        limits = limits_of(connection, self._chain, self._vault, self._token)
        return self._until(
            "the vault's queue, which delays amounts above its hourly limit",
            poll,
            "keepers pay the queued withdrawal without further action",
            extra_s=limits.queue_s,
            expected_s=limits.queue_s,
        )

    def _confirmed(self, obstacle: RefusedError | None) -> RefusedError | None:
        self._polls += 1
        self._obstacles = self._obstacles + 1 if obstacle else 0
        return obstacle if self._obstacles >= CONFIRMING_POLLS or not self._wait else None

    def _low_balance(self) -> RefusedError | None:
        connection, chain, token = self._connection, self._chain.id, self._token
        (balance,) = connection.read(
            chain, self._vault, "Vault", "balance_of", connection.account, token.address
        )
        if balance >= self._withdrawal.amount:
            return None
        left = vault.amount_text(balance, token)
        return vault.BalanceTooLowError(
            f"the balance fell to {left}, so the request was cancelled",
            where=f"chain {chain}",
            remedy="fees or losses were settled meanwhile; withdraw less, or all",
        )

    def _above_limit(self, *, is_queued: bool) -> RefusedError | None:
        """Return an error if others' withdrawals have lowered the limit, and report any delay."""
        is_due = self._polls % POLLS_PER_READING == POLLS_PER_READING - 1
        if self._wait and not (is_due or self._obstacles):
            return None
        connection, chain, amount = self._connection, self._chain, self._withdrawal.amount
        limits = limits_of(connection, chain, self._vault, self._token)
        largest = largest_payment(replace(limits, hourly=0) if is_queued else limits, 0)
        if largest is not None and amount > largest:
            to = bytes.fromhex(self._withdrawal.to[2:])
            error = vault.above_limit(connection, chain, self._token, amount, largest, to)
            what = f"the request was cancelled, because {error.what}"
            return vault.AboveLimitError(what, where=error.where, remedy=error.remedy)
        delay = delay_text(limits, amount, 0)
        if delay and delay != self._delay:
            connection.progress(delay)
        self._delay = delay
        return None
