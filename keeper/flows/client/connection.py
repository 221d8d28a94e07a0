"""Read a network's chains for a trader, send its transactions, and wait for their results.

"DevToken", the devnet's token, supplies the ABI for any ERC-20 token. The settler is the contract
`Intents`, which holds cross-chain orders.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from eth_abi.abi import decode
from eth_abi.exceptions import DecodingError
from eth_utils.address import to_checksum_address

from keeper.chain.evm import codec
from keeper.chain.log_ranges import LogSpan
from keeper.chain.port import Log
from keeper.chain.provider_limits import NEEDS_SMALLER_RANGE, EndpointRefusal, refusal_of
from keeper.chain.web3_contracts import call_data, decode_call_result
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.units import ChainId, feed_price_e8, symbol_text
from keeper.flows.client.errors import RefusedError, StillPendingError, refusal
from keeper.settings.network import ChainSpec, NetworkSpec, Token

if TYPE_CHECKING:
    from web3 import Web3

T = TypeVar("T")
Wallet = Callable[[dict[str, Any], str], bytes | str]
"""Sends a transaction (`chainId`, `from`, `to`, `data`) with a description; returns its hash."""

USDC = "USDC"
"""The default token."""
TIMEOUT_S = 3_600.0
"""Keepers act only on final blocks, and finality takes a quarter of an hour on Ethereum."""
LOG_SPAN = 2_000
"""Blocks in one log query, which public endpoints allow."""
_REPORT_S, _MAX_POLL_S = 15.0, 12.0
_MINING_S = 90.0
"""A receipt gets this much more time, so that a short timeout does not abandon a transaction."""
_REORG_BLOCKS = 64
_ERROR_SELECTOR = "0x08c379a0"  # Error(string)


@dataclass(frozen=True, slots=True)
class ContractCall:
    """A contract's address and the call data."""

    to: bytes
    data: bytes


@dataclass(frozen=True, slots=True)
class Head:
    """A block's number and timestamp, and whether Ethereum's Amsterdam fork sets its gas costs."""

    number: int
    timestamp: int
    amsterdam: bool = False


@dataclass(frozen=True, slots=True)
class MinedTransaction:
    """A mined transaction and its logs."""

    transaction: str
    block: int
    logs: tuple[Log, ...]


def hex_of(raw: bytes) -> str:
    """Return bytes as 0x text."""
    return "0x" + raw.hex()


@dataclass
class Connection:
    """One margin account on one network.

    Args:
        spec: the network.
        endpoints: RPC URLs by chain.
        owner: the owner's address.
        wallet: sends the owner's transactions; None for reading only.
        index: the index of the owner's account.
        progress: receives one line for each step.
        timeout_s: the limit of each wait.
        chain_names: names that may be used instead of chain ids.
    """

    spec: NetworkSpec
    endpoints: Mapping[ChainId, Sequence[str]]
    owner: bytes
    wallet: Wallet | None
    index: int = 0
    progress: Callable[[str], None] = lambda _: None
    timeout_s: float = TIMEOUT_S
    chain_names: Mapping[str, ChainId] = field(default_factory=dict)
    _web3: dict[ChainId, "Web3"] = field(default_factory=dict)
    _feed_decimals: dict[tuple[ChainId, bytes], int] = field(default_factory=dict)

    @property
    def account(self) -> bytes:
        """The margin account's id."""
        return self.spec.account(self.owner, self.index)

    @property
    def chains(self) -> list[ChainSpec]:
        """The EVM chains. Only a Bitcoin-family chain has a `ledger`."""
        return [chain for chain in self.spec.chains if not chain.ledger]

    @property
    def venues(self) -> list[ChainSpec]:
        """The chains that have a perpetuals venue."""
        return [chain for chain in self.chains if chain.contract("Perps") is not None]

    def chain(self, name: int | str) -> ChainSpec:
        """Return a chain by id or name.

        Raises:
            ConfigError: the network has no such EVM chain.
        """
        text = str(name).strip().lower()
        for chain in self.chains:
            if text == str(chain.id) or self.chain_names.get(text) == chain.id:
                return chain
        choices = ", ".join(str(chain.id) for chain in self.chains)
        raise ConfigError(f"the network has no chain {name!r}", remedy=f"choose one of {choices}")

    def token(self, chain: ChainSpec, name: str) -> Token:
        """Return a token by symbol or address.

        Raises:
            ConfigError: the chain's vault does not accept it.
        """
        token = find_token(chain, name)
        if token is None:
            choices = ", ".join(symbol_text(token.asset) for token in chain.tokens) or "none"
            raise ConfigError(f"chain {chain.id} has no token {name!r}", remedy=f"it has {choices}")
        return token

    def address(self, chain: ChainSpec, contract: str) -> bytes:
        """Return the address of one of the network's contracts.

        Raises:
            ConfigError: the chain does not have it.
        """
        address = chain.contract(contract)
        if address is None:
            name = {"Perps": "venue", "Intents": "settler"}.get(contract, contract)
            others = ", ".join(str(other.id) for other in self.chains if other.contract(contract))
            raise ConfigError(
                f"there is no {name} on chain {chain.id}",
                remedy=f"chains that have one: {others or 'none'}",
            )
        return address

    def urls(self, chain: ChainId) -> Sequence[str]:
        """Return a chain's endpoints.

        Raises:
            ConfigError: it has none.
        """
        return urls_of(self.endpoints, chain)

    def web3(self, chain: ChainId) -> "Web3":
        """Return web3 for a chain."""
        if chain not in self._web3:
            from keeper.flows.client.provider import connect  # importing web3 takes a second

            self._web3[chain] = connect(chain, self.urls(chain))
        return self._web3[chain]

    def request(self, chain: ChainId, method: str, *params: object) -> Any:
        """Return the result of a JSON-RPC request.

        Raises:
            RefusedError: the call reverted.
            UnreachableError: no endpoint answered.
        """
        provider: Any = self.web3(chain).provider
        response = provider.make_request(method, list(params))
        if "result" not in response:
            raise refusal(_revert_reason(response["error"]), chain)
        return response["result"]

    def call(self, chain: ChainId, to: bytes, data: bytes) -> bytes:
        """Simulate a call from the owner at the chain's head."""
        call = {"from": hex_of(self.owner), "to": hex_of(to), "data": hex_of(data)}
        return bytes.fromhex(self.request(chain, "eth_call", call, "latest")[2:])

    def read(
        self, chain: ChainId, to: bytes, contract: str, function: str, *args: object
    ) -> tuple[Any, ...]:
        """Return the decoded results of a view function.

        Raises:
            ConfigError: the address does not hold such a contract.
        """
        raw = self.call(chain, to, call_data(contract, function, *args))
        try:
            return decode_call_result(contract, function, raw)
        except DecodingError:
            raise wrong_contract(chain, to, function) from None

    def feed_price(self, chain: ChainId, feed: bytes) -> int:
        """Return a Chainlink feed's latest price in 10**-8 USD. "DevFeed" supplies its ABI."""
        if (chain, feed) not in self._feed_decimals:
            (self._feed_decimals[chain, feed],) = self.read(chain, feed, "DevFeed", "decimals")
        answer = self.read(chain, feed, "DevFeed", "latestRoundData")[1]
        return feed_price_e8(answer, self._feed_decimals[chain, feed])

    def head(self, chain: ChainId, number: int | None = None) -> Head:
        """Return the latest block, or the block with a number."""
        tag = "latest" if number is None else hex(number)
        block = self.request(chain, "eth_getBlockByNumber", tag, False)
        if block is None:
            raise UnreachableError(f"the endpoint has no block {tag}", where=f"chain {chain}")
        amsterdam = bool(block.get("blockAccessListHash"))  # EIP-7928
        return Head(int(block["number"], 16), int(block["timestamp"], 16), amsterdam)

    def clock(self, chain: ChainId) -> int:
        """Return the head's timestamp, or its number if the contracts measure time in blocks."""
        head = self.head(chain)
        return self.spec.clock(head.number, head.timestamp)

    def gas_balance(self, chain: ChainId) -> int:
        """Return the owner's balance of the native token."""
        return int(self.request(chain, "eth_getBalance", hex_of(self.owner), "latest"), 16)

    def token_balance(self, chain: ChainId, token: Token) -> int:
        """Return the tokens in the owner's wallet."""
        return int(self.read(chain, token.address, "DevToken", "balanceOf", self.owner)[0])

    def watch(
        self, chain: ChainId, address: bytes, topics: Sequence[bytes], first: int
    ) -> Callable[[], list[Log]]:
        """Return a function that lists the matching logs from a block on.

        Each call reads only new blocks and the last few, which may have been reorganised.
        """
        known_logs: list[Log] = []
        start, span = max(0, first), LogSpan(LOG_SPAN, max_blocks=LOG_SPAN)

        def poll() -> list[Log]:
            nonlocal start
            last = int(self.request(chain, "eth_blockNumber"), 16)
            logs, begin = [log for log in known_logs if log.block.number < start], start
            while begin <= last:
                end = span.end(begin, last)
                query = {
                    "address": hex_of(address),
                    "topics": [hex_of(topic) for topic in topics],
                    "fromBlock": hex(begin),
                    "toBlock": hex(end),
                }
                try:
                    logs += codec.logs(chain, self.request(chain, "eth_getLogs", query))
                except UnreachableError as error:
                    cause = refusal_of(0, str(error))
                    # Some providers refuse a range with HTTP 400, whose message is not kept.
                    if cause not in NEEDS_SMALLER_RANGE and "HTTP 400" in str(error):
                        cause = EndpointRefusal.RANGE
                    if cause not in NEEDS_SMALLER_RANGE or end == begin:
                        raise
                    span.narrow(end - begin + 1, {cause})
                else:
                    span.accepted(end - begin + 1)
                    begin = end + 1
            known_logs[:], start = logs, max(start, last - _REORG_BLOCKS)
            return logs

        return poll

    def approval(
        self, chain: ChainId, token: Token, spender: bytes, amount: int
    ) -> list[ContractCall]:
        """Return the calls that approve exactly `amount`, unless the allowance covers it."""
        (allowed,) = self.read(chain, token.address, "DevToken", "allowance", self.owner, spender)
        if allowed >= amount:
            return []
        amounts = (0, amount) if allowed else (amount,)  # USDT changes an allowance only from 0
        return [
            ContractCall(token.address, call_data("DevToken", "approve", spender, value))
            for value in amounts
        ]

    def send(
        self, chain: ChainId, calls: Sequence[ContractCall], description: str
    ) -> MinedTransaction:
        """Send calls in order, wait until they are mined, and return the last one's receipt.

        Raises:
            RefusedError: a call reverts, or the owner has no gas.
            ConfigError: the connection has no wallet.
        """
        signer = self.wallet
        if signer is None:
            raise ConfigError("this needs a signature", remedy="give --key FILE or --browser")
        if not self.gas_balance(chain):
            raise RefusedError(
                f"{to_checksum_address(self.owner)} has no native token to pay for gas",
                where=f"chain {chain}",
                remedy="fund the address; on a devnet, run `keeper devnet fund ADDRESS`",
            )
        self.progress(f"chain {chain}: {description}")
        return [self._send_by_wallet(signer, chain, call, description) for call in calls][-1]

    def _send_by_wallet(
        self, wallet: Wallet, chain: ChainId, call: ContractCall, description: str
    ) -> MinedTransaction:
        self.call(chain, call.to, call.data)
        request = {
            "chainId": chain,
            "from": to_checksum_address(self.owner),
            "to": to_checksum_address(call.to),
            "data": hex_of(call.data),
        }
        is_approval = call.data[:4] == call_data("DevToken", "approve", bytes(20), 0)[:4]
        sent = wallet(
            request, f"set the token allowance to {description}" if is_approval else description
        )
        transaction = sent if isinstance(sent, str) else hex_of(bytes(sent))
        self.progress(f"sent: {transaction}")
        return self.receipt(chain, transaction)

    def find_sent(
        self, chain: ChainId, calls: Sequence[ContractCall], event: bytes, first: int
    ) -> MinedTransaction | None:
        """Return a transaction from block `first` on that made one of some calls, if there is one.

        The owner's pending transactions are awaited first. The call must emit `event` with the
        margin account as its first indexed argument.
        """

        def count(block: str) -> int:
            return int(
                self.request(chain, "eth_getTransactionCount", hex_of(self.owner), block), 16
            )

        self.wait(
            f"the wallet's pending transactions on chain {chain} to be mined",
            lambda: True if count("pending") <= count("latest") else None,
            "speed them up or cancel them in the wallet, then try again",
        )
        for call in calls:
            for log in self.watch(chain, call.to, (event, self.account), first)():
                transaction = hex_of(log.transaction)
                fields = self.wait(
                    f"the endpoint to return transaction {transaction}",
                    partial(self.request, chain, "eth_getTransactionByHash", transaction),
                )
                if call.data in bytes.fromhex(fields["input"][2:]):  # a wallet may wrap the call
                    return self.receipt(chain, transaction)
        return None

    def receipt(self, chain: ChainId, transaction: str) -> MinedTransaction:
        """Wait for a transaction's receipt.

        Raises:
            RefusedError: the transaction reverted.
        """
        row = self.wait(
            f"transaction {transaction} to be mined",
            lambda: self.request(chain, "eth_getTransactionReceipt", transaction),
            "check the transaction before you try again",
            extra_s=_MINING_S,
        )
        if not int(row["status"], 16):
            raise RefusedError(f"transaction {transaction} reverted", where=f"chain {chain}")
        return MinedTransaction(
            transaction, int(row["blockNumber"], 16), codec.logs(chain, row["logs"])
        )

    def wait(
        self, description: str, poll: Callable[[], T | None], remedy: str = "", extra_s: float = 0
    ) -> T:
        """Poll until there is a result, and report progress. Failed requests are retried.

        Raises:
            StillPendingError: there was no result within `timeout_s` plus `extra_s`.
        """
        began, next_report = time.monotonic(), 0.4  # a result that comes at once needs no report
        while True:
            last_error = ""
            try:
                result = poll()
                if result is not None:
                    return result
            except UnreachableError as error:
                last_error = f"; {error.what}"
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
            time.sleep(min(_MAX_POLL_S, max(0.5, elapsed / 20)))


def urls_of(endpoints: Mapping[ChainId, Sequence[str]], chain: ChainId) -> Sequence[str]:
    """Return a chain's endpoints.

    Raises:
        ConfigError: it has none.
    """
    if not endpoints.get(chain):
        raise ConfigError(f"chain {chain} has no endpoint", remedy=f"add --rpc {chain}=URL")
    return endpoints[chain]


def wrong_contract(chain: ChainId, address: bytes, function: str) -> ConfigError:
    """Return the error for an address whose contract does not have a view function."""
    return ConfigError(
        f"the contract {hex_of(address)} did not answer `{function}`",
        where=f"chain {chain}",
        remedy="check that network.json and the endpoints belong to the same network",
    )


def find_token(chain: ChainSpec, name: str) -> Token | None:
    """Return a chain's token by symbol or address, in any letter case."""
    text = name.strip().lower()
    for token in chain.tokens:
        if text in (symbol_text(token.asset).lower(), hex_of(token.address)):
            return token
    return None


def _revert_reason(error: Mapping[str, Any]) -> str:
    data = error.get("data")
    if isinstance(data, str) and data.startswith(_ERROR_SELECTOR):
        try:
            return str(decode(("string",), bytes.fromhex(data[10:]))[0])
        except (DecodingError, ValueError, OverflowError):
            pass
    return str(error.get("message", ""))
