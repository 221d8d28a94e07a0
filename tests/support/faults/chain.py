"""A chain with a real block time, real fees and a transaction pool, on the world's clock.

Anvil holds the state, and mines only blocks with transactions, because it copies its state for
each. The empty blocks between them are made here. Every header has a valid hash and the state root
of anvil's newest block, so calls, logs, receipts and proofs are real. Requests to anvil block the
event loop, so no virtual time passes in them. Only a mined transaction sees anvil's own block
number and block hashes, which contracts read just to judge evidence against a member.
"""

import math
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import cache
from hashlib import blake2b
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

from keeper.chain.evm import rlp
from keeper.chain.evm.codec import header_rlp
from keeper.chain.port import RECENT_STATES
from keeper.chain.simulated import PRUNED_STATE
from keeper.common.abi import calldata
from keeper.common.crypto.ecdsa import signer_of
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.devnet import chains
from tests.support.chains.finality_steps import FinalitySteps
from tests.support.faults import clock
from tests.support.faults.anvil_client import AnvilClient, NodeError, encode_call, result_of
from tests.support.faults.forks import PROCESS

Hex = bytes | str | None
"""An address or data, as bytes or in hex. `ChainSpec.contract` can also return None."""
GWEI = 10**9
TX_FEE_CAP = 10**18
"""The default of geth's `rpc.txfeecap`, in wei. It applies to the gas limit at the max fee."""
_PARENT, _NUMBER, _GAS_USED, _TIMESTAMP, _EXTRA, _BASE_FEE = 0, 8, 10, 11, 12, 15
"""Positions in a header's RLP."""
_BLOCK_PARAMETER = {
    "eth_call": 1, "eth_estimateGas": 1, "eth_getBalance": 1, "eth_getCode": 1,
    "eth_getTransactionCount": 1, "eth_getProof": 2, "eth_getStorageAt": 2,
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class ChainRules:
    """How a chain behaves. Fees are in wei, and `finality` is in steps or a constant time in s."""

    block_ms: int
    finality: FinalitySteps | int
    calm_fee: int
    crash_fee: int
    tip: int
    has_pool: bool = True
    """False if the sequencer refuses a transaction that it cannot include at once."""
    states: int = RECENT_STATES
    """The number of recent blocks whose state a node keeps."""


BASE_RULES = ChainRules(200, 1_080, GWEI // 200, 2_490_000_000, GWEI // 1_000)
ARBITRUM_RULES = ChainRules(250, 1_080, GWEI // 50, 2_120_000_000, 0, has_pool=False)
"""Calm fees are the chains' minimums. Crash fees are the medians at the peak of 2026-01-31."""


def unpruned_anvils() -> AbstractContextManager[Any]:
    """Let every anvil that is started keep all its states. `WorldChain` refuses the old ones.

    Blocks that a case has mined count against anvil's limit even after they are reverted. Later
    cases would find the story's own blocks pruned, and get errors where a lagging node answers.
    """
    command = chains._command

    def unpruned(binary: Path, spec: chains.AnvilSpec, port: int) -> list[str]:
        return command(binary, replace(spec, history=10**9), port)

    return patch.object(chains, "_command", unpruned)


class Answers:
    """Anvil's answers by a hash of the state and the question. Cases pass them on."""

    LIMIT = 30_000
    """Some tens of megabytes. More would slow down every fork."""

    def __init__(self) -> None:
        self.known, self.new = dict[bytes, bytes](), dict[bytes, bytes]()

    def learn(self, answers: dict[bytes, bytes]) -> None:
        """Take over the new answers of a case."""
        if len(self.known) > self.LIMIT:
            self.known.clear()
        self.known |= answers
        self.new.clear()


ANSWERS = Answers()


class Block(NamedTuple):
    """A block. `source` is the number of anvil's block whose state it has."""

    at_ms: int
    source: int
    base_fee: int
    extra: bytes = b""


@dataclass(frozen=True, slots=True)
class SignedTransaction:
    """An EIP-1559 transaction."""

    raw: str
    hash: str
    sender: str
    nonce: int
    tip: int
    max_fee: int
    gas: int
    value: int
    data: bytes
    to: str

    @staticmethod
    @cache
    def decode(raw: str) -> SignedTransaction:
        """Return the fields and the sender of a transaction in hex."""
        encoded = bytes.fromhex(raw[2:])
        fields: Any = rlp.decode(encoded[1:])
        parity, r, s = fields[9:]
        signature = r.rjust(32, b"\0") + s.rjust(32, b"\0") + bytes([27 + int.from_bytes(parity)])
        sender = signer_of(keccak(encoded[:1] + rlp.encode(fields[:9])), signature) or b""
        nonce, tip, max_fee, gas, value = (int.from_bytes(fields[at]) for at in (1, 2, 3, 4, 6))
        names = "0x" + keccak(encoded).hex(), "0x" + sender.hex()
        to = "0x" + fields[5].hex()
        return SignedTransaction(raw, *names, nonce, tip, max_fee, gas, value, fields[7], to)


def _hex(value: Hex) -> str:
    assert value is not None, "the network lacks this contract"
    return value if isinstance(value, str) else "0x" + value.hex()


def _integer(number: int) -> bytes:
    return rlp.encode(rlp.integer(number))


class WorldChain:
    """One chain. A story acts with `send` and reads the truth with `read`."""

    def __init__(self, chain: ChainId, port: int, rules: ChainRules) -> None:
        self.id = chain
        self.rules = rules
        self.base_fee = rules.calm_fee
        self.halted = False
        self._thin_until_ms = 0.0
        self._thin_block_ms = math.inf
        self.pool: dict[tuple[str, int], SignedTransaction] = {}
        self.relayed: Callable[[], Sequence[SignedTransaction]] = tuple
        """Returns the transactions that a private relay offers for the next block, best first."""
        self.reverted: list[str] = []
        """The selectors of the story's own calls that failed."""
        self._client = AnvilClient(port)
        self._edits = ""
        """What a story has changed without a block."""
        self.anvil("evm_setIntervalMining", 0)
        self.anvil("evm_setAutomine", False)
        self.anvil("anvil_autoImpersonateAccount", True)
        numbers = range(int(self.anvil("eth_blockNumber"), 16) + 1)
        self._mined = [self.anvil("eth_getBlockByNumber", hex(at), False) for at in numbers]
        self.blocks = [
            Block(1000 * int(block["timestamp"], 16), at, int(block["baseFeePerGas"], 16))
            for at, block in enumerate(self._mined)
        ]
        self._hashes = [bytes.fromhex(block["hash"][2:]) for block in self._mined]
        self._numbers = {block_hash: at for at, block_hash in enumerate(self._hashes)}
        self._first, self.settled = len(self.blocks), len(self.blocks) - 1
        """The first block that is made here, and a block that is final whatever its age."""
        self._time_ms, self._extra = self.blocks[-1].at_ms, b""
        self._actions: list[dict[str, str]] = []
        self._mined_actions: dict[int, list[dict[str, str]]] = {}
        self._reads: dict[Any, Any] = {}
        self._fields: dict[int, list[bytes]] = {}
        self._shared = 0
        """How many of anvil's blocks the parent process needs."""
        clock.skip_to(self._time_ms / 1000)

    # Anvil

    def anvil(self, method: str, *params: Any) -> Any:
        """Return anvil's own answer, or raise `NodeError`."""
        if method in ("anvil_setCode", "anvil_setStorageAt", "anvil_setBalance"):
            self._edits = blake2b(repr((self._edits, method, params)).encode()).hexdigest()
            self._reads.clear()
        elif method == "evm_snapshot":
            self._shared = len(self._mined)
        return self._client.call(method, *params)

    def revert(self, snapshot: str) -> None:
        """Undo what a forked case did to anvil."""
        self.anvil("evm_revert", snapshot)
        self.anvil("anvil_dropAllTransactions")

    def _ask(self, source: int, method: str, *params: Any) -> Any:
        """Return an answer that depends only on anvil's blocks up to `source`."""
        body = encode_call(method, params)
        state = f"{self.id} {self._mined[source]['hash']} {self._edits}".encode()
        key = blake2b(state + body, digest_size=16).digest()
        if key not in ANSWERS.known:
            if len(ANSWERS.new) > ANSWERS.LIMIT:  # a long life passes nothing on
                ANSWERS.learn({})
            ANSWERS.known[key] = ANSWERS.new[key] = self._client.post(body)
        return result_of(ANSWERS.known[key])

    def _at_newest(self, method: str, *params: Any) -> Any:
        """Return an answer about the newest state, which is cached until the state changes."""
        key = method, repr(params)
        if key not in self._reads:
            self._reads[key] = self._ask(-1, method, *params, "latest")
        return self._reads[key]

    # For stories

    def send(self, sender: Hex, to: Hex, signature: Hex = "0x", *values: Any, wei: int = 0) -> None:
        """Include a call from any account in the next block, before the keeper's transactions.

        `signature` can also be the whole call data.
        """
        self.advance()
        is_signature = isinstance(signature, str) and "(" in signature
        data = _hex(calldata(str(signature), *values) if is_signature else signature)
        self._actions.append(
            {"from": _hex(sender), "to": _hex(to), "data": data, "value": hex(wei)}
        )

    def read(self, to: Hex, signature: str, *values: Any) -> list[int]:
        """Return the words of a view's result in the newest state."""
        self.advance()
        key = to, signature, repr(values)
        if key not in self._reads:
            data = "0x" + calldata(signature, *values).hex()
            raw = self._at_newest("eth_call", {"to": _hex(to), "data": data})
            self._reads[key] = [int(raw[at : at + 64], 16) for at in range(2, len(raw), 64)]
        return list(self._reads[key])

    def read_signed(self, to: Hex, signature: str, *values: Any) -> int:
        """Return the first word of a view's result as a signed number."""
        return int.from_bytes(self.read(to, signature, *values)[0].to_bytes(32), signed=True)

    def call(self, method: str, *params: Any) -> Any:
        """Return the answer of a node that has the newest block."""
        return self.answer(method, params, self.head)

    def events(self, address: Hex, *topics: bytes | None, first: int = 0) -> list[Any]:
        words = [topic and _hex(topic) for topic in topics]
        query = {"address": _hex(address), "topics": words, "fromBlock": hex(first)}
        return self.logs(query, self.head) if first <= self.head else []

    def time_of(self, log: dict[str, Any]) -> int:
        return self.blocks[int(log["blockNumber"], 16)].at_ms // 1000

    @property
    def head(self) -> int:
        """The number of the newest block that is due."""
        self.advance()
        return len(self.blocks) - 1

    @property
    def final_block(self) -> int:
        return self._number("finalized", self.head)

    def balance(self, account: Hex) -> int:
        return int(self._at_newest("eth_getBalance", _hex(account)), 16)

    def set_balance(self, account: Hex, wei: int) -> None:
        self.advance()
        self.anvil("anvil_setBalance", _hex(account), hex(wei))

    def has_open_revert(self, account: str) -> bool:
        """Return whether a transaction of an account has reverted in a block that is not final."""
        final = self.blocks[self._number("finalized", len(self.blocks) - 1)]
        receipts = (
            self.anvil("eth_getTransactionReceipt", name)
            for block in self._mined[final.source + 1 :]
            for name in block["transactions"]
        )
        return any(one["from"] == account.lower() and one["status"] != "0x1" for one in receipts)

    def set_fee(self, base_fee: int) -> None:
        """Set the base fee of the following blocks."""
        self.advance()
        self.base_fee = base_fee

    def halt(self, halted: bool) -> None:
        """Stop or resume the sequencer."""
        self.advance()
        self.halted = halted

    def thin_out(self, until: float, every_s: float = math.inf) -> None:
        """Make fewer blocks, or none, before a unix time. The pool still takes transactions."""
        self.advance()
        self._thin_until_ms = 1000 * until
        self._thin_block_ms = 1000 * every_s

    def reorganize(self, seconds: float, without: str = "") -> None:
        """Replace the newest blocks that are not final. Only the story's calls are kept.

        `without` is the data, in hex, of a story's call that is dropped too.
        """
        keep = max(self.final_block, self.number_at(clock.now() - seconds)) + 1
        source = self.blocks[keep - 1].source
        if source + 1 < self._shared:
            PROCESS.give_up_if_branch()
        if depth := len(self._mined) - 1 - source:
            self.anvil("anvil_rollback", depth)
        undone = range(source + 1, len(self._mined))
        self._actions[:0] = [action for at in undone for action in self._mined_actions.pop(at)]
        self._actions = [action for action in self._actions if action["data"] != without]
        for block_hash in self._hashes[keep:]:
            del self._numbers[block_hash]
        del self.blocks[keep:], self._hashes[keep:], self._mined[source + 1 :]
        self._extra += b"r"
        self._reads.clear()
        self._fields.clear()
        self._time_ms = self.blocks[-1].at_ms
        self.advance()

    # Blocks

    def advance(self) -> None:
        """Add the blocks that are due."""
        step, now_ms = self.rules.block_ms, int(clock.now() * 1000)
        slots = range(self._time_ms - self._time_ms % step + step, now_ms + 1, step)
        if not slots:
            return
        self._time_ms = slots[-1]
        due = [at for at in slots if at >= self._thin_until_ms or at % self._thin_block_ms < step]
        if due and not self.halted:
            self._mine(due[0] // 1000)
            source = len(self._mined) - 1
            self.blocks += [Block(at_ms, source, self.base_fee, self._extra) for at_ms in due]

    def _mine(self, timestamp: int) -> None:
        included: list[SignedTransaction] = []
        for sender in sorted({sender for sender, _ in self.pool}):
            nonce, funds = self.nonce(sender), self.balance(sender)
            while (next_one := self.pool.get((sender, nonce))) is not None:
                funds -= next_one.gas * next_one.max_fee + next_one.value
                if next_one.max_fee < self.base_fee or funds < 0:
                    break
                included.append(self.pool.pop((sender, nonce)))
                nonce += 1
        if not included and not self._actions:
            # Alone in its block, a relay's transaction has the result of its simulation.
            included = [one for one in self.relayed() if self._succeeds(one, timestamp)][:1]
            if not included:
                return
            self.pool.pop((included[0].sender, included[0].nonce), None)
        self.anvil("anvil_setNextBlockBaseFeePerGas", hex(self.base_fee))
        fees = {"maxFeePerGas": hex(10**13), "maxPriorityFeePerGas": hex(10**12)}
        fees["gas"] = hex(4_000_000)
        names = [self.anvil("eth_sendTransaction", action | fees) for action in self._actions]
        for transaction in included:
            self.anvil("eth_sendRawTransaction", transaction.raw)
        self.anvil("evm_mine", timestamp)
        for name, action in zip(names, self._actions, strict=True):
            if self.anvil("eth_getTransactionReceipt", name)["status"] != "0x1":
                self.reverted.append(action["data"][:10])
        self._mined_actions[len(self._mined)], self._actions = self._actions, []
        self._mined.append(self.anvil("eth_getBlockByNumber", "latest", False))
        self._reads.clear()
        if left := [one for one in included if one.hash not in self._mined[-1]["transactions"]]:
            self.anvil("anvil_dropAllTransactions")  # the block was full
            self.pool |= {(one.sender, one.nonce): one for one in left}

    def _succeeds(self, one: SignedTransaction, timestamp: int) -> bool:
        """Return whether a transaction is valid and does not revert first in the next block."""
        if one.nonce != self.nonce(one.sender) or one.max_fee < self.base_fee:
            return False
        call = {"from": one.sender, "to": one.to, "data": "0x" + one.data.hex()}
        call |= {"gas": hex(one.gas), "value": hex(one.value)}
        try:
            self._ask(-1, "eth_call", call, "latest", {}, {"time": hex(timestamp)})
        except NodeError:
            return False
        return one.gas * one.max_fee + one.value <= self.balance(one.sender)

    def number_at(self, moment: float) -> int:
        """Return the number of the newest block at a unix time."""
        return max(bisect_right(self.blocks, moment * 1000, key=lambda block: block.at_ms) - 1, 0)

    def _is_mined(self, number: int) -> bool:
        return number == 0 or self.blocks[number].source != self.blocks[number - 1].source

    def block_hash(self, number: int) -> str:
        """Return a block's hash. Hashes are computed only when they are asked for."""
        for at in range(len(self._hashes), number + 1):
            block = self.blocks[at]
            if block.source not in self._fields:
                decoded: Any = rlp.decode(header_rlp(self._mined[block.source]))
                self._fields[block.source] = [rlp.encode(field) for field in decoded]
            fields = list(self._fields[block.source])
            fields[_PARENT], fields[_EXTRA] = rlp.encode(self._hashes[-1]), rlp.encode(block.extra)
            fields[_NUMBER], fields[_TIMESTAMP] = _integer(at), _integer(block.at_ms // 1000)
            fields[_BASE_FEE] = _integer(block.base_fee)
            if not self._is_mined(at):
                fields[_GAS_USED] = _integer(0)
            payload = b"".join(fields)  # a list whose length takes two bytes
            self._hashes.append(keccak(b"\xf9" + len(payload).to_bytes(2) + payload))
            self._numbers[self._hashes[-1]] = at
        return "0x" + self._hashes[number].hex()

    def _header(self, number: int, full: bool) -> dict[str, Any]:
        block = self.blocks[number]
        header: dict[str, Any] = self._mined[block.source]
        if not self._is_mined(number):
            header = header | {"transactions": [], "gasUsed": "0x0"}
        elif full:
            mined = self._ask(block.source, "eth_getBlockByNumber", hex(block.source), True)
            header = header | {"transactions": [self._placed(t) for t in mined["transactions"]]}
        if number < self._first:
            return header
        return header | {
            "number": hex(number), "timestamp": hex(block.at_ms // 1000),
            "hash": self.block_hash(number), "parentHash": self.block_hash(number - 1),
            "baseFeePerGas": hex(block.base_fee), "extraData": "0x" + block.extra.hex(),
        }  # fmt: skip

    def _placed(self, entry: dict[str, Any]) -> dict[str, Any]:
        """Return a log, receipt or transaction with the block in which it appears here."""
        source = int(entry["blockNumber"], 16)
        number = bisect_left(self.blocks, source, key=lambda block: block.source)
        logs = {"logs": [self._placed(log) for log in entry["logs"]]} if "logs" in entry else {}
        return entry | logs | {"blockNumber": hex(number), "blockHash": self.block_hash(number)}

    # JSON-RPC

    def _number(self, block: Any, head: int) -> int:
        """Return the number of a block given by tag, number, hash or EIP-1898 object."""
        name = (block.get("blockHash") or block["blockNumber"]) if type(block) is dict else block
        if name in ("latest", "pending"):
            return head
        if name in ("finalized", "safe"):
            if isinstance(finality := self.rules.finality, FinalitySteps):
                final_s = (now := int(clock.now())) - finality.age_s(now)
            else:
                final_s = self.blocks[head].at_ms / 1000 - finality
            return min(max(self.number_at(final_s), self.settled), head)
        if name == "earliest":
            return 0
        is_hash = len(name) == 66
        number = self._numbers.get(bytes.fromhex(name[2:]), head + 1) if is_hash else int(name, 16)
        if number > head:
            raise NodeError("header not found")
        return number

    def nonce(self, sender: str) -> int:
        """Return the number of an account's mined transactions."""
        return int(self._at_newest("eth_getTransactionCount", sender), 16)

    def accept(self, transaction: SignedTransaction) -> str:
        """Add a transaction to the pool by geth's rules, or raise its error."""
        key = transaction.sender, transaction.nonce
        cost, funds = transaction.gas * transaction.max_fee, self.balance(transaction.sender)
        if cost > TX_FEE_CAP:
            ether = cost / 10**18
            raise NodeError(f"tx fee ({ether:.2f} ether) exceeds the configured cap (1.00 ether)")
        if self.halted:
            raise NodeError("sequencer is temporarily unavailable")
        if transaction.nonce < self.nonce(transaction.sender):
            raise NodeError("nonce too low")
        if not self.rules.has_pool and transaction.max_fee < self.base_fee:
            raise NodeError("max fee per gas less than block base fee")
        if cost + transaction.value > funds:
            raise NodeError(f"insufficient funds for gas * price + value: have {funds} want {cost}")
        if (old := self.pool.get(key)) == transaction:
            raise NodeError("already known")
        if old and (
            10 * transaction.max_fee < 11 * old.max_fee or 10 * transaction.tip < 11 * old.tip
        ):
            raise NodeError("replacement transaction underpriced")
        self.pool[key] = transaction
        return transaction.hash

    def logs(self, query: dict[str, Any], head: int) -> list[Any]:
        """Answer `eth_getLogs`."""
        first, last = (
            self._number(query.get("blockHash") or query.get(end, "latest"), head)
            for end in ("fromBlock", "toBlock")
        )
        low, high = self.blocks[first - 1].source + 1 if first else 0, self.blocks[last].source
        wanted = {name: value for name, value in query.items() if name in ("address", "topics")}
        wanted |= {"fromBlock": hex(low), "toBlock": hex(high)}
        found = self._ask(high, "eth_getLogs", wanted) if low <= high else []
        return [self._placed(log) for log in found]

    def _at_a_block(self, method: str, params: list[Any], head: int) -> Any:
        at = _BLOCK_PARAMETER[method]
        tag = params[at] if len(params) > at else "latest"
        number = self._number(tag, head)
        if head - number >= self.rules.states:
            raise NodeError(PRUNED_STATE)
        block = self.blocks[number]
        params[at : at + 1] = [hex(block.source)]
        if method in ("eth_call", "eth_estimateGas"):
            is_current = tag == "pending" and head == len(self.blocks) - 1 and not self.halted
            time_s = int(clock.now()) if is_current else block.at_ms // 1000
            environment = {"number": hex(number), "time": hex(time_s)}
            overrides = params[2] if len(params) > 2 else {}
            params[2:] = overrides, environment | {"baseFeePerGas": hex(block.base_fee)}
        answer = self._ask(block.source, method, *params)
        if method == "eth_getTransactionCount" and tag == "pending":
            while (params[0].lower(), int(answer, 16)) in self.pool:
                answer = hex(int(answer, 16) + 1)
        return answer

    def answer(self, method: str, params: Sequence[Any], head: int) -> Any:
        """Return the answer of a node whose newest block is `head`, or raise `NodeError`."""
        if method in _BLOCK_PARAMETER:
            return self._at_a_block(method, list(params), head)
        match method:
            case "eth_chainId":
                return hex(self.id)
            case "eth_blockNumber":
                return hex(head)
            case "eth_getBlockByNumber" | "eth_getBlockByHash":
                try:
                    return self._header(self._number(params[0], head), params[1])
                except NodeError:
                    return None
            case "eth_getBlockReceipts":
                number = self._number(params[0], head)
                rows = self._ask(-1, method, hex(self.blocks[number].source))
                return [self._placed(row) for row in rows] if self._is_mined(number) else []
            case "eth_getLogs":
                return self.logs(params[0], head)
            case "eth_maxPriorityFeePerGas":
                return hex(self.rules.tip)
            case "eth_gasPrice":
                return hex(self.blocks[head].base_fee + self.rules.tip)
            case "eth_feeHistory":
                last = self._number(params[1], head)
                count = min(int(str(params[0]), 0), last + 1)
                fees = [hex(block.base_fee) for block in self.blocks[last + 1 - count : last + 1]]
                return {
                    "oldestBlock": hex(last + 1 - count),
                    "baseFeePerGas": [*fees, fees[-1]],
                    "gasUsedRatio": [0.5] * count,
                    "reward": [[hex(self.rules.tip)] * len(params[2])] * count,
                }
            case "eth_sendRawTransaction":
                return self.accept(SignedTransaction.decode(params[0]))
            case "eth_getTransactionByHash" if any(params[0] == t.hash for t in self.pool.values()):
                return {"hash": params[0], "blockHash": None, "blockNumber": None}
            case "eth_getTransactionReceipt" | "eth_getTransactionByHash":
                entry = self._ask(-1, method, *params)
                known = entry and int(entry["blockNumber"], 16) <= self.blocks[head].source
                return self._placed(entry) if known else None
            case "debug_traceTransaction":
                return self._ask(-1, method, *params)
            case _:
                raise NodeError(f"the method {method} does not exist/is not available", -32601)
