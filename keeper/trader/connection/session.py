"""Connect a trader to a network's endpoints, send transactions, and wait for their results."""

import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from eth_utils.address import to_checksum_address

from keeper.chain.endpoints import was_refused
from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Log
from keeper.chain.provider_limits import EndpointRefusal
from keeper.common.abi import calldata
from keeper.common.errors import ConfigError, RemoteFault, UnreachableError
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.settings.waits import wait_text
from keeper.trader.connection.chains import BlockingSession
from keeper.trader.connection.errors import OutcomeUnknownError, RefusedError, StillPendingError
from keeper.trader.connection.key_sender import KeySender
from keeper.trader.connection.reader import NetworkReader
from keeper.trader.connection.reader import find_token as find_token
from keeper.trader.connection.wallet_nonce import WalletNonce
from keeper.transactions.calls import BatchCall
from keeper.transactions.sessions.notes import PendingTransactions
from keeper.transactions.sessions.session import Session
from keeper.transactions.signing.signer import Signer

hex_of = codec.to_hex

Wallet = Callable[[dict[str, Any], str], bytes | str]
"""Sends a transaction (`chainId`, `from`, `to`, `data`) with a description; returns its hash.
The transaction also has `value`, in wei, if that is not 0."""

USDC = "USDC"
"""The default token."""
TIMEOUT_S = 3_600.0
"""Keepers act only on final blocks, and finality takes a quarter of an hour on Ethereum."""
_REPORT_S, _MAX_POLL_S = 15.0, 12.0
_MINING_S = 90.0
"""A receipt gets this much more time, so that a short timeout does not abandon a transaction."""
_SEARCH_S = 4.0
"""The least time between two searches for a wallet's replacement, which take several calls."""
_APPROVE = "approve(address,uint256)"
_APPROVAL_TOPIC = keccak(b"Approval(address,address,uint256)")


@dataclass(frozen=True, slots=True)
class ExpectedEvent:
    """The log that shows a call as done: its contract, its first topics and a test of its data."""

    address: bytes
    topics: tuple[bytes, ...]
    accepts: Callable[[bytes], bool] = lambda _: True


@dataclass(frozen=True, slots=True)
class ContractCall:
    """A contract's address, the call data, and the wei that are sent with it.

    With `effect`, a wallet's call is also found if the hash that the wallet returned is never
    mined, as after a speed-up or from a Safe.
    """

    to: bytes
    data: bytes
    effect: ExpectedEvent | None = field(default=None, compare=False)
    value: int = 0


@dataclass(frozen=True, slots=True)
class MinedTransaction:
    """A mined transaction and its logs."""

    transaction: str
    block: int
    logs: tuple[Log, ...]

    def log(self, event: bytes) -> Log:
        """Return the first log of an event that the call must have emitted.

        Raises:
            OutcomeUnknownError: the endpoint's receipt lacks it.
        """
        for log in self.logs:
            if log.topics[:1] == (event,):
                return log
        raise OutcomeUnknownError(
            "the transaction was mined, but the endpoint's receipt lacks its event",
            where=self.transaction,
            remedy="look it up in a block explorer before you repeat the command",
        )


def _batch(calls: Sequence[ContractCall]) -> list[BatchCall]:
    return [BatchCall(call.to, call.data, call.value) for call in calls]


@dataclass
class Connection(NetworkReader):
    """One margin account on one network.

    Args:
        wallet: sends the owner's transactions, if there is no `signer`.
        index: the index of the owner's account.
        progress: receives one line for each step.
        timeout_s: the limit of each wait.
        signer: the owner's key.
        pending: the transactions that `signer` has sent and that were not seen mined.
        state_dir: the folder that the owner's commands on this computer share.
        endpoint_setting: what gives a chain an endpoint, for the remedy of an error.
        unused_receiver: it also pays an address without code that has sent no transaction.
    """

    wallet: Wallet | None
    index: int = 0
    progress: Callable[[str], None] = lambda _: None
    timeout_s: float = TIMEOUT_S
    signer: Signer | None = None
    pending: PendingTransactions | None = None
    state_dir: Path | None = None
    endpoint_setting: str = "--rpc {chain}=URL"
    unused_receiver: bool = False
    _session: BlockingSession | None = None

    @property
    def account(self) -> bytes:
        """The margin account's id."""
        return self.spec.account(self.owner, self.index)

    def run[T](self, chain: ChainId, work: Callable[[EvmChain], Awaitable[T]]) -> T:
        """Run asynchronous work on a chain's endpoints.

        Raises:
            ConfigError: the chain has no endpoint.
            UnreachableError: no endpoint answered.
        """
        setting = self.endpoint_setting.format(chain=chain)

        async def attempt(session: Session) -> T:
            client = session.chain(chain)
            try:
                return await work(client)
            except RemoteFault as fault:
                causes = [
                    health.last_error for health in client.endpoints.health if health.failures
                ]
                raise UnreachableError(
                    f"no endpoint answered: {'; '.join(dict.fromkeys([*causes, str(fault)]))}",
                    where=f"chain {chain}",
                    remedy=f"give another endpoint with {setting}",
                ) from fault

        if not self.endpoints.get(chain):
            raise ConfigError(f"chain {chain} has no endpoint", remedy=f"add {setting}")
        self._session = self._session or BlockingSession(self.endpoints)
        return self._session.run(attempt)

    def run_on_all[T](self, work: Callable[[Mapping[ChainId, EvmChain]], Awaitable[T]]) -> T:
        """Run asynchronous work on all chains that have endpoints. It handles their failures."""
        chains = [chain.id for chain in self.chains if self.endpoints.get(chain.id)]
        self._session = self._session or BlockingSession(self.endpoints)
        return self._session.run(lambda session: work(session.chains(chains)))

    def approval(
        self, chain: ChainId, token: bytes, spender: bytes, amount: int
    ) -> list[ContractCall]:
        """Return the calls that approve exactly `amount`, unless the allowance covers it."""
        allowed = self.allowance(chain, token, self.owner, spender)
        if allowed >= amount:
            return []
        amounts = (0, amount) if allowed else (amount,)  # USDT changes an allowance only from 0
        topics = _APPROVAL_TOPIC, self.owner.rjust(32, b"\0"), spender.rjust(32, b"\0")

        def approve(value: int) -> ContractCall:
            def accepts(data: bytes) -> bool:  # a wallet lets its user raise the amount
                return int.from_bytes(data) >= value if value else not any(data)

            effect = ExpectedEvent(token, topics, accepts)
            return ContractCall(token, calldata(_APPROVE, spender, value), effect)

        return [approve(value) for value in amounts]

    def send(
        self, chain: ChainId, calls: Sequence[ContractCall], description: str
    ) -> MinedTransaction:
        """Like `transact`, but return the last call's receipt."""
        return self._transact(chain, calls, description)[-1]

    def transact(
        self, chain: ChainId, calls: Sequence[ContractCall], description: str
    ) -> list[str]:
        """Send calls in order, wait until they are mined, and return their hashes.

        With a key, repeating an interrupted attempt sends no transaction twice.

        Raises:
            RefusedError: a call reverts, or the owner has no gas.
            StillPendingError: a transaction may still be mined.
            OutcomeUnknownError: another transaction or process may make the call.
            ConfigError: the connection can only read.
        """
        return [mined.transaction for mined in self._transact(chain, calls, description)]

    def _transact(
        self, chain: ChainId, calls: Sequence[ContractCall], description: str
    ) -> list[MinedTransaction]:
        if self.wallet is None and self.signer is None:
            raise ConfigError("this needs a signature", remedy="give --key FILE")
        if not self.gas_balance(chain) and not self.is_contract_wallet(chain):
            raise RefusedError(
                f"{to_checksum_address(self.owner)} has no native token to pay for gas",
                where=f"chain {chain}",
                remedy="fund the address; on a devnet, run `keeper devnet fund ADDRESS`",
            )
        self.progress(f"chain {chain}: {description}")
        if self.wallet is not None:
            return [self._send_by_wallet(self.wallet, chain, call, description) for call in calls]
        return [
            MinedTransaction(hex_of(receipt.transaction), receipt.block.number, receipt.logs)
            for receipt in self.run(chain, partial(self.key_sender.send, _batch(calls)))
        ]

    def is_contract_wallet(self, chain: ChainId) -> bool:
        """Return whether the owner is a contract such as a Safe, whose gas another account pays."""
        return self.wallet is not None and bool(
            self.request(chain, "eth_getCode", hex_of(self.owner), "latest", decode=codec.data)
        )

    def resumes(self, chain: ChainId, calls: Sequence[ContractCall]) -> bool:
        """Return whether `transact` would resume an earlier attempt of these calls.

        Raises:
            OutcomeUnknownError: that attempt is still running.
        """
        noted = self.pending.calls() if self.pending and self.signer else ()
        if not any((call.to, call.data) in noted for call in calls):
            return False
        return self.run(chain, partial(self.key_sender.resumes, _batch(calls)))

    @property
    def key_sender(self) -> KeySender:
        """The sender of a connection that has the owner's key."""
        assert self.signer is not None
        assert self.pending is not None
        return KeySender(self.signer, self.pending, self.progress, self.timeout_s)

    def _send_by_wallet(
        self, wallet: Wallet, chain: ChainId, call: ContractCall, description: str
    ) -> MinedTransaction:
        self.call(chain, call.to, call.data, value=call.value)
        request = {
            "chainId": chain,
            "from": to_checksum_address(self.owner),
            "to": to_checksum_address(call.to),
            "data": hex_of(call.data),
            **({"value": call.value} if call.value else {}),
        }
        is_approval = call.data[:4] == calldata(_APPROVE, bytes(20), 0)[:4]
        effects = self._watch_effect(chain, call.effect) if call.effect else list[str]
        nonce = WalletNonce(self, chain, call.data)
        sent = wallet(
            request, f"set the token allowance to {description}" if is_approval else description
        )
        transaction = sent if isinstance(sent, str) else hex_of(bytes(sent))
        self.progress(f"sent: {transaction}")
        search_at, found = time.monotonic(), list[str]()

        def replacements() -> list[str]:
            nonlocal search_at, found
            if time.monotonic() >= search_at:
                search_at = time.monotonic() + _SEARCH_S
                found = effects() or nonce.replacements(transaction)
            return found

        return self.receipt(chain, transaction, replacements)

    def _watch_effect(self, chain: ChainId, effect: ExpectedEvent) -> Callable[[], list[str]]:
        """Return a function that lists the transactions with an effect from the next block on."""
        logs = self.watch(chain, effect.address, effect.topics, self.head(chain).number + 1)
        return lambda: [hex_of(log.transaction) for log in logs() if effect.accepts(log.data)]

    def has_unmined(self, chain: ChainId) -> bool:
        """Return whether the endpoints hold a transaction of the owner that is not mined."""

        def count(block: str) -> int:
            params = hex_of(self.owner), block
            return self.request(chain, "eth_getTransactionCount", *params, decode=codec.count)

        return count("pending") > count("latest")

    def wait_for_unmined(self, chain: ChainId) -> None:
        """Wait until the owner's pending transactions are mined."""
        self.wait(
            f"the wallet's pending transactions on chain {chain} to be mined",
            lambda: None if self.has_unmined(chain) else True,
            "speed them up or cancel them in the wallet, then try again",
        )

    def input_of(self, chain: ChainId, transaction: str) -> bytes:
        """Return the call data of a mined transaction."""

        def decode(row: Any) -> bytes | None:
            return None if row is None else codec.data(row["input"])

        return self.wait(
            f"the endpoint to return transaction {transaction}",
            lambda: self.request(chain, "eth_getTransactionByHash", transaction, decode=decode),
        )

    def find_sent(
        self, chain: ChainId, calls: Sequence[ContractCall], event: bytes, first: int
    ) -> MinedTransaction | None:
        """Return a transaction from block `first` on that made one of some calls, if there is one.

        The owner's pending transactions are awaited first. The call must emit `event` with the
        margin account as its first indexed argument.
        """
        self.wait_for_unmined(chain)
        for call in calls:
            for log in self.watch(chain, call.to, (event, self.account), first)():
                transaction = hex_of(log.transaction)
                if call.data in self.input_of(chain, transaction):  # a wallet may wrap the call
                    with suppress(OutcomeUnknownError):  # the log shows the outcome
                        if self.resumes(chain, [call]):
                            # This removes the note, so that the same call can be sent again later.
                            self.run(chain, partial(self.key_sender.send, _batch([call])))
                    return self.receipt(chain, transaction)
        return None

    def receipt(
        self, chain: ChainId, transaction: str, replacements: Callable[[], list[str]] = list
    ) -> MinedTransaction:
        """Wait for the receipt of a transaction, or of the first of its `replacements`.

        Raises:
            RefusedError: the transaction reverted.
        """

        def decode(name: str, row: Any) -> tuple[int, MinedTransaction] | None:
            if row is None:
                return None
            block, logs = codec.count(row["blockNumber"]), codec.logs(chain, row["logs"])
            return codec.quantity(row["status"]), MinedTransaction(name, block, logs)

        def read(name: str) -> tuple[int, MinedTransaction] | None:
            return self.request(
                chain, "eth_getTransactionReceipt", name, decode=partial(decode, name)
            )

        def read_any() -> tuple[int, MinedTransaction] | None:
            try:
                return read(transaction) or next(map(read, replacements()), None)
            except UnreachableError as error:
                is_indexing = was_refused(error.__cause__, EndpointRefusal.INDEXING)
                if is_indexing and (found := next(map(read, replacements()), None)):
                    return found
                raise

        status, mined = self.wait(
            f"transaction {transaction} to be mined",
            read_any,
            "check the transaction before you try again",
            extra_s=_MINING_S,
            backoff=0.5,  # each poll can take three calls
        )
        if not status:
            raise RefusedError(f"transaction {transaction} reverted", where=f"chain {chain}")
        return mined

    def raise_if_reorganised(self, chain: ChainId, mined: MinedTransaction | None) -> None:
        """Raise `RefusedError` if the block of a transaction with logs has been replaced.

        A state without a transaction's effect is no such evidence, because an endpoint may lag.
        """
        for log in mined.logs[:1] if mined else ():
            params = hex(log.block.number), False
            found = self.request(chain, "eth_getBlockByNumber", *params, decode=codec.claimed_hash)
            if found and found != log.block.hash:
                raise RefusedError(
                    f"a reorg has undone transaction {hex_of(log.transaction)}",
                    where=f"chain {chain}",
                    remedy="repeat the command",
                )

    def wait[T](
        self,
        description: str,
        poll: Callable[[], T | None],
        remedy: str = "",
        extra_s: float = 0,
        first_pause_s: float = 0.5,
        backoff: float = 0.05,
        expected_s: int = 0,
        cause: Callable[[], str] = str,
    ) -> T:
        """Poll until there is a result, and report progress. Failed requests are retried.

        A pause lasts `backoff` times as long as the wait so far, and at least `first_pause_s`. The
        reports name `expected_s`, the usual length of the wait, and any `cause` of a delay.

        Raises:
            StillPendingError: there was no result within `timeout_s` plus `extra_s`.
        """
        began, next_report = time.monotonic(), 0.4  # a result that comes at once needs no report
        description += f", which usually takes {wait_text(expected_s)}" if expected_s else ""
        while True:
            last_error = ""
            try:
                result = poll()
                if result is not None:
                    return result
            except UnreachableError as error:
                last_error = f"; {error.what}"
            last_error = last_error or (cause() and f"; {cause()}")
            elapsed = time.monotonic() - began
            if elapsed >= self.timeout_s + extra_s:
                raise StillPendingError(
                    f"timed out after {elapsed:.0f} s while waiting for {description}{last_error}",
                    remedy=remedy,
                )
            if elapsed >= next_report:
                since = f" ({elapsed:.0f} s so far)" if elapsed >= _REPORT_S else ""
                self.progress(f"waiting for {description}{since}{last_error}")
                next_report = elapsed + max(_REPORT_S, elapsed / 4)
            time.sleep(min(_MAX_POLL_S, max(first_pause_s, elapsed * backoff)))
