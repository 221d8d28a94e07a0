"""Read a network's chains and contracts for a trader."""

import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from eth_abi import abi
from eth_abi.exceptions import DecodingError

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.codec import to_hex
from keeper.chain.log_ranges import LogSpan, read_logs
from keeper.chain.port import Log
from keeper.chain.rpc import Rpc, RpcError, malformed
from keeper.common.abi import calldata
from keeper.common.errors import ConfigError
from keeper.common.reasons import Reason
from keeper.common.units import ChainId, feed_price_e8, symbol_text
from keeper.contracts import decode_result, encode_call
from keeper.settings.network import ChainSpec, NetworkSpec, Token
from keeper.trader.connection.errors import EARLY_PRICE, RefusedError, refusal

if TYPE_CHECKING:
    from web3 import Web3


LOG_SPAN = 2_000
"""Blocks in one log query, which public endpoints allow."""
REORG_BLOCKS = 64
NEW_BLOCK_S = 0.25
"""While a node adds a block, a call can see its new price at the time of the previous block."""
_ERROR_SELECTOR = "0x08c379a0"  # Error(string)


@dataclass(frozen=True, slots=True)
class Head:
    """A block. `amsterdam` is whether Ethereum's fork of that name sets its gas costs."""

    number: int
    timestamp: int
    amsterdam: bool = False
    base_fee: int = 0


def _unchanged(result: Any) -> Any:
    return result


def _head_of(block: Any) -> Head:
    number, timestamp = codec.count(block["number"]), codec.count(block["timestamp"])
    base_fee = codec.quantity(block.get("baseFeePerGas") or "0x0")
    return Head(number, timestamp, codec.is_amsterdam(block), base_fee)


@dataclass
class NetworkReader(ABC):
    """The chains of one network, as one owner sees them. A `Connection` carries the requests.

    Args:
        spec: the network.
        endpoints: RPC URLs by chain.
        owner: the owner's address.
        chain_names: names that may be used instead of chain ids.
        skipped: chains that are left out, because they cannot be read now.
        api: the URLs of keepers.
    """

    spec: NetworkSpec
    endpoints: Mapping[ChainId, Sequence[str]]
    owner: bytes
    _: KW_ONLY
    chain_names: Mapping[str, ChainId] = field(default_factory=dict)
    skipped: frozenset[ChainId] = frozenset()
    api: Sequence[str] = ()
    _memories: dict[type, Any] = field(default_factory=dict)
    _web3: dict[ChainId, Web3] = field(default_factory=dict)
    _feed_decimals: dict[tuple[ChainId, bytes], int] = field(default_factory=dict)

    @property
    def chains(self) -> list[ChainSpec]:
        """The EVM chains. Only a Bitcoin-family chain has a `ledger`."""
        return [
            chain for chain in self.spec.chains if not (chain.ledger or chain.id in self.skipped)
        ]

    @property
    def venues(self) -> list[ChainSpec]:
        """The chains that have a perpetuals venue."""
        return [chain for chain in self.chains if chain.contract("Perps") is not None]

    def memory[T](self, kind: type[T]) -> T:
        """Return the one instance of a cache's class that this reader and its copies share."""
        instance: T = self._memories.setdefault(kind, kind())
        return instance

    def seldom[T](self, key: Hashable, read: Callable[[], T]) -> T:
        """Return the result of a read that a display need not repeat with every poll."""
        return read()

    def events_head(self, chain: ChainId, head: Head) -> Head:
        """Return the block up to which the account's events are needed to know those of `head`."""
        return head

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

    @abstractmethod
    def run[T](self, chain: ChainId, work: Callable[[EvmChain], Awaitable[T]]) -> T:
        """Run asynchronous work on a chain's endpoints."""

    def web3(self, chain: ChainId) -> Web3:
        """Return web3 for a chain, without middleware that would make additional requests."""
        if chain not in self._web3:
            from web3 import Web3  # importing web3 takes a second

            from keeper.trader.connection.provider import ConnectionProvider

            provider = ConnectionProvider(partial(self.response, chain))
            self._web3[chain] = Web3(provider, middleware=[])
        return self._web3[chain]

    def response(
        self,
        chain: ChainId,
        method: str,
        params: Sequence[object],
        decode: Callable[[Any], Any] = _unchanged,
    ) -> dict[str, Any]:
        """Return the decoded `result` of a JSON-RPC request, or the `error` of a revert.

        If a result cannot be decoded, its endpoint has failed and the next one is asked.
        """

        async def checked(rpc: Rpc) -> Any:
            result = await rpc.call(method, params)
            try:
                return decode(result)
            except (LookupError, TypeError, ValueError) as error:
                raise malformed(rpc.name, f"{result!r:.40} is no result of {method}") from error

        async def ask(client: EvmChain) -> dict[str, Any]:
            try:
                return {"result": await client.endpoints.first_answer(checked)}
            except RpcError as error:
                if error.reason is not Reason.REVERTED:
                    raise
                return {"error": {"code": error.code, "message": error.message, "data": error.data}}

        return self.run(chain, ask)

    def request[T](
        self, chain: ChainId, method: str, *params: object, decode: Callable[[Any], T] = _unchanged
    ) -> T:
        """Return the decoded result of a JSON-RPC request.

        Raises:
            RefusedError: the call reverted.
            UnreachableError: no endpoint answered.
        """
        response = self.response(chain, method, params, decode)
        if "result" not in response:
            raise refusal(revert_reason(response["error"]), chain)
        result: T = response["result"]
        return result

    def call(
        self, chain: ChainId, to: bytes, data: bytes, block: str = "latest", value: int = 0
    ) -> bytes:
        """Simulate a call from the owner, by default at the chain's head."""
        call = {"from": to_hex(self.owner), "to": to_hex(to), "data": to_hex(data)}
        call |= {"value": hex(value)} if value else {}
        try:
            return self.request(chain, "eth_call", call, block, decode=codec.data)
        except RefusedError as error:
            if error.reason != EARLY_PRICE:
                raise
        time.sleep(NEW_BLOCK_S)
        return self.request(chain, "eth_call", call, block, decode=codec.data)

    def read_struct[T](
        self,
        chain: ChainId,
        to: bytes,
        data: bytes,
        decode: Callable[[bytes], T],
        block: str = "latest",
    ) -> T:
        """Return the result of a call as `decode` reads it.

        Raises:
            ConfigError: `decode` raised `ValueError`, so the address holds no such contract.
        """
        raw = self.call(chain, to, data, block)
        try:
            return decode(raw)
        except ValueError:
            raise wrong_contract(chain, to, to_hex(data[:4])) from None

    def read(
        self, chain: ChainId, to: bytes, contract: str, function: str, *args: object
    ) -> tuple[Any, ...]:
        """Return the decoded results of a view function.

        Raises:
            ConfigError: the address does not hold such a contract.
        """
        return self.read_at("latest", chain, to, contract, function, *args)

    def read_at(
        self, block: str, chain: ChainId, to: bytes, contract: str, function: str, *args: object
    ) -> tuple[Any, ...]:
        """Like `read`, at a block's tag or hexadecimal number."""
        raw = self.call(chain, to, encode_call(contract, function, *args), block)
        try:
            return decode_result(contract, function, raw)
        except DecodingError:
            raise wrong_contract(chain, to, function) from None

    def read_word(
        self, chain: ChainId, to: bytes, signature: str, *args: object, index: int = 0
    ) -> int:
        """Return one unsigned result of a standard function, such as a token's `decimals()`.

        Raises:
            ConfigError: the address does not hold such a contract.
        """
        word = self.call(chain, to, calldata(signature, *args))[32 * index : 32 * (index + 1)]
        if len(word) != 32:
            raise wrong_contract(chain, to, signature)
        return int.from_bytes(word, "big")

    def feed_answer(self, chain: ChainId, feed: bytes) -> int:
        """Return the latest answer of a Chainlink feed, which is signed, in the feed's unit."""
        word = self.read_word(chain, feed, "latestRoundData()", index=1)
        return word - 2**256 if word >> 255 else word

    def feed_round(self, chain: ChainId, feed: bytes) -> tuple[int, int]:
        """Return a Chainlink feed's latest price in 10**-8 USD, and its publication time."""
        if (chain, feed) not in self._feed_decimals:
            self._feed_decimals[chain, feed] = self.read_word(chain, feed, "decimals()")
        raw = self.call(chain, feed, calldata("latestRoundData()"))
        if len(raw) < 128:
            raise wrong_contract(chain, feed, "latestRoundData()")
        answer = int.from_bytes(raw[32:64], signed=True)
        return feed_price_e8(answer, self._feed_decimals[chain, feed]), int.from_bytes(raw[96:128])

    def head(self, chain: ChainId, number: int | None = None) -> Head:
        """Return the latest block, or the block with a number."""
        tag = "latest" if number is None else hex(number)
        return self.request(chain, "eth_getBlockByNumber", tag, False, decode=_head_of)

    def final_head(self, chain: ChainId) -> Head:
        """Return the latest final block."""
        return self.request(chain, "eth_getBlockByNumber", "finalized", False, decode=_head_of)

    def clock(self, chain: ChainId) -> int:
        """Return the head's timestamp, or its number if the contracts measure time in blocks."""
        head = self.head(chain)
        return self.spec.clock(head.number, head.timestamp)

    def gas_balance(self, chain: ChainId) -> int:
        """Return the owner's balance of the native token."""
        return self.request(
            chain, "eth_getBalance", to_hex(self.owner), "latest", decode=codec.quantity
        )

    def token_balance(self, chain: ChainId, token: Token) -> int:
        """Return the tokens in the owner's wallet."""
        return self.read_word(chain, token.address, "balanceOf(address)", self.owner)

    def watch(
        self, chain: ChainId, address: bytes, topics: Sequence[bytes | None], first: int
    ) -> Callable[[], list[Log]]:
        """Return a function that lists the matching logs from a block on. None matches any topic.

        Each call reads only new blocks and the last few, which may have been reorganised. Until
        there is a log, it repeats half a query's blocks, because an endpoint's logs can lag.
        """
        known_logs: list[Log] = []
        start, span = max(0, first), LogSpan(LOG_SPAN)
        query = {"address": to_hex(address), "topics": [one and to_hex(one) for one in topics]}
        decode = partial(codec.logs, chain)

        def poll() -> list[Log]:
            nonlocal start
            last = self.request(chain, "eth_blockNumber", decode=codec.count)
            logs = [log for log in known_logs if log.block.number < start]
            logs += self.run(
                chain, lambda client: read_logs(client.endpoints, query, start, last, decode, span)
            )
            overlap = max(REORG_BLOCKS, 0 if logs else span.blocks // 2)
            known_logs[:], start = logs, max(start, last - overlap)
            return logs

        return poll

    def allowance(self, chain: ChainId, token: bytes, owner: bytes, spender: bytes) -> int:
        """Return an ERC-20 allowance."""
        return self.read_word(chain, token, "allowance(address,address)", owner, spender)


def wrong_contract(chain: ChainId, address: bytes, function: str) -> ConfigError:
    """Return the error for an address whose contract does not have a view function."""
    return ConfigError(
        f"the contract {to_hex(address)} did not answer `{function}`",
        where=f"chain {chain}",
        remedy="check that network.json and the endpoints belong to the same network",
    )


def find_token(chain: ChainSpec, name: str) -> Token | None:
    """Return a chain's token by symbol or address, in any letter case."""
    text = name.strip().lower()
    for token in chain.tokens:
        if text in (symbol_text(token.asset).lower(), to_hex(token.address)):
            return token
    return None


def revert_reason(error: Mapping[str, Any]) -> str:
    """Return the text of a reverted call's `Error(string)`, or else the error's message."""
    data = error.get("data")
    if isinstance(data, str) and data.startswith(_ERROR_SELECTOR):
        try:
            return str(abi.decode(("string",), bytes.fromhex(data[10:]))[0])
        except DecodingError, ValueError, OverflowError:
            pass
    return str(error.get("message", ""))
