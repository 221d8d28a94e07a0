"""The three chains and their endpoints. Each mines its due blocks when it is asked something.

Sepolia is no `WorldChain`, because only geth has the Amsterdam fork.
"""

import http.client
import itertools
import json
import socket
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from eth_abi.abi import decode

from keeper.chain.evm.codec import to_hex
from keeper.chain.evm.multicall import MULTICALL3
from keeper.common.abi import calldata
from keeper.common.chains.facts import GWEI
from keeper.common.units import ChainId, Wei
from keeper.devnet.chains import mnemonic_key
from keeper.devnet.nodes.geth import GAS_LIMIT
from keeper.devnet.protocols import multicall
from keeper.transactions.fees import FeeOffer
from keeper.transactions.signing.signer import Signer, UnsignedTransaction, unsigned_of
from tests.support.chains.finality_steps import ETHEREUM_STEPS, FinalitySteps
from tests.support.faults import clock
from tests.support.faults.anvil_client import NodeError, encode_call, result_of
from tests.support.faults.chain import ChainRules, WorldChain
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply

SEPOLIA, BASE, ARBITRUM = map(ChainId, (11_155_111, 84_532, 421_614))
BURNER = b"\xfe" * 20
"""A contract on Sepolia whose only instruction is invalid, so that a call uses all of its gas."""
TIP = GWEI // 1_000
MAX_BATCH, MAX_LOG_BLOCKS = 10, 500
"""The limits of a free plan."""
_OFFER = FeeOffer(Wei(TIP), Wei(40 * GWEI))
_FAUCET_KEY, _BURNER_KEY = mnemonic_key(0), mnemonic_key(9)


def _word(number: int) -> str:
    return f"0x{number:064x}"


def _bytes(text: str) -> bytes:
    return bytes.fromhex(text[2:])


class Testnet(ABC):
    """A node, and the endpoint in front of it."""

    id: ChainId
    block_s: int
    finality: FinalitySteps

    def __init__(self, port: int) -> None:
        self.port, self.url = port, f"http://127.0.0.1:{port}"
        self.accepted: dict[str, bytes] = {}
        """The transactions that came through the endpoint, by their hashes."""
        self._nonces = defaultdict[bytes, Iterator[int]](itertools.count)

    @abstractmethod
    def call(self, method: str, *params: Any) -> Any:
        """Return the node's own result, or raise its `NodeError`."""

    def send(self, to: bytes, data: bytes = b"", value: int = 0) -> str:
        """Send a transaction past the endpoint, and return its hash. An empty `to` creates."""
        raw = self._signed(_FAUCET_KEY, to, data, value, 500_000 if to else 10_000_000)
        return str(self.call("eth_sendRawTransaction", raw))

    def _signed(self, key: bytes, to: bytes, data: bytes, value: int, gas: int) -> str:
        nonce = next(self._nonces[key])
        unsigned = UnsignedTransaction(self.id, nonce, to, data, value, gas, _OFFER)
        return to_hex(Signer(key).sign(unsigned)[1])

    def create(self, code: bytes) -> bytes:
        """Mine a contract's creation in the next block, and return its address."""
        sent, receipt = self.send(b"", code), None
        while receipt is None:
            clock.skip_to(clock.now() + self.block_s)
            with suppress(NodeError):  # geth is still indexing
                receipt = self.call("eth_getTransactionReceipt", sent)
        assert receipt["status"] == "0x1", receipt
        return _bytes(receipt["contractAddress"])

    def fees_paid(self) -> int:
        """Return the wei that the accepted transactions have paid."""
        receipts = (self.result("eth_getTransactionReceipt", [one]) for one in self.accepted)
        return sum(map(self._fee, filter(None, receipts)))

    def _fee(self, receipt: dict[str, Any]) -> int:
        return int(receipt["gasUsed"], 16) * int(receipt["effectiveGasPrice"], 16)

    def answer(self, request: HttpRequest) -> HttpReply:
        calls = json.loads(request.body)
        if not isinstance(calls, list):
            return json_reply(self._reply(calls))
        if len(calls) > MAX_BATCH:
            error = NodeError(f"maximum {MAX_BATCH} calls in 1 batch", -32014).error
            return json_reply({"jsonrpc": "2.0", "id": None, "error": error})
        return json_reply(list(map(self._reply, calls)))

    def _reply(self, call: dict[str, Any]) -> dict[str, Any]:
        frame = {"jsonrpc": "2.0", "id": call["id"]}
        try:
            return frame | {"result": self.result(call["method"], call.get("params", []))}
        except NodeError as error:
            return frame | {"error": error.error}

    def result(self, method: str, params: list[Any]) -> Any:
        """Return the endpoint's result, or raise its `NodeError`."""
        if method == "eth_maxPriorityFeePerGas":
            return hex(TIP)
        if method == "eth_getLogs" and params[0].get("toBlock", "").startswith("0x"):
            first, last = (int(params[0][end], 16) for end in ("fromBlock", "toBlock"))
            if last - first >= MAX_LOG_BLOCKS:
                raise NodeError(f"eth_getLogs is limited to a {MAX_LOG_BLOCKS} block range", -32600)
        result = self.call(method, *params)
        if method == "eth_sendRawTransaction":
            self.accepted[result] = _bytes(params[0])
        return result


class Sepolia(Testnet):
    """geth, with its default cap on fees. Other senders keep the base fee near `held_fee`."""

    id, block_s, finality = SEPOLIA, 12, ETHEREUM_STEPS

    def __init__(self, port: int, genesis_s: int, ipc: Path) -> None:
        super().__init__(port)
        self._ipc = ipc
        self.held_fee = 0
        self._times = [genesis_s]
        self._answers: dict[bytes, bytes] = {}
        """The node's answers since its last change, which save CPU time."""
        self._link = http.client.HTTPConnection("127.0.0.1", port)

    def call(self, method: str, *params: Any) -> Any:
        while self._times[-1] + self.block_s <= clock.now():
            if self.held_fee:
                self._burn()
            self._commit(self._times[-1] + self.block_s)
        final_s = clock.now() - self.finality.age_s(clock.now())
        final = hex(max(0, bisect_right(self._times, final_s) - 1))
        return self._ask(
            method, *(final if one in ("finalized", "safe") else one for one in params)
        )

    def _ask(self, method: str, *params: Any) -> Any:
        body = encode_call(method, params)
        if body not in self._answers:
            try:
                self._answers[body] = self._post(body)
            except OSError:  # geth closes an idle connection
                self._link.close()
                self._answers[body] = self._post(body)
        answer = self._answers[body]
        if method == "eth_sendRawTransaction":
            self._answers.clear()
        return result_of(answer)

    def _post(self, body: bytes) -> bytes:
        self._link.request("POST", "/", body, {"Content-Type": "application/json"})
        return self._link.getresponse().read()

    def _burn(self) -> None:
        """Use the gas after which the base fee is nearest to `held_fee`. Half a block keeps it."""
        fee = int(self._ask("eth_feeHistory", "0x1", "latest", [])["baseFeePerGas"][-1], 16)
        target = GAS_LIMIT // 2
        gas = min(target + 8 * target * (self.held_fee - fee) // fee, 3 * target // 2)
        for _ in range(3 if gas > 1_000_000 else 0):
            self._ask("eth_sendRawTransaction", self._signed(_BURNER_KEY, BURNER, b"", 0, gas // 3))

    def _commit(self, timestamp: int) -> None:
        attributes = {
            "timestamp": hex(timestamp),
            "prevRandao": _word(0),
            "suggestedFeeRecipient": to_hex(bytes(20)),
            "withdrawals": [],
            "parentBeaconBlockRoot": _word(0),
            "slotNumber": hex(len(self._times)),
            "targetGasLimit": hex(GAS_LIMIT),
        }
        with socket.socket(socket.AF_UNIX) as link:
            link.connect(str(self._ipc))
            link.sendall(encode_call("testing_commitBlockV1", [attributes, None, None]))
            with link.makefile("rb") as answer:
                result_of(answer.readline())
        self._times.append(timestamp)
        self._answers.clear()


class Rollup(Testnet):
    """A chain with the least base fee."""

    def __init__(self, port: int) -> None:
        super().__init__(port)
        rules = ChainRules(1000 * self.block_s, self.finality, 7, 7, TIP)
        self._chain = WorldChain(self.id, port, rules)
        self._chain.anvil("anvil_setCode", to_hex(MULTICALL3), to_hex(multicall.CODE))

    def call(self, method: str, *params: Any) -> Any:
        return self._chain.call(method, *params)


class BaseSepolia(Rollup):
    """Adds the OP stack's fees, at a constant price for each byte, and an operator fee."""

    id, block_s, finality = BASE, 4, FinalitySteps(1_000, 120)
    BYTE_WEI, OPERATOR_WEI = 8 * 10**8, 10**12
    _ORACLE = "0x420000000000000000000000000000000000000f"

    def result(self, method: str, params: list[Any]) -> Any:
        if method == "eth_call" and params[0].get("to", "").lower() == self._ORACLE:
            data = _bytes(params[0]["data"])
            is_operator_fee = data[:4] == calldata("getOperatorFee(uint256)", 0)[:4]
            size = int.from_bytes(data[4:])
            return _word(self.OPERATOR_WEI if is_operator_fee else size * self.BYTE_WEI)
        result = super().result(method, params)
        if method == "eth_getTransactionReceipt" and result:
            size = len(self.accepted.get(params[0], b""))
            fee, constant = hex(size * self.BYTE_WEI), hex(self.OPERATOR_WEI)
            return result | {"l1Fee": fee, "operatorFeeConstant": constant}
        return result

    def _fee(self, receipt: dict[str, Any]) -> int:
        return super()._fee(receipt) + int(receipt["l1Fee"], 16) + self.OPERATOR_WEI


class ArbitrumSepolia(Rollup):
    """Charges for data in gas. A node refuses a gas limit only if it does not cover the data."""

    id, block_s, finality = ARBITRUM, 4, FinalitySteps(800, 384)
    CALM_BYTE_GAS = 40
    _NODE_INTERFACE = "0x" + "c8".zfill(40)

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.byte_gas = self.CALM_BYTE_GAS
        self.spiked_byte_gas = 0
        """If set, `byte_gas` takes this value between the next estimate and its transaction."""
        self.refused = 0
        """The number of refusals for too little gas."""
        self._charged: dict[str, int] = {}

    def _data_gas(self, data: bytes) -> int:
        return (len(data) + 140) * self.byte_gas

    def result(self, method: str, params: list[Any]) -> Any:
        if method == "eth_sendRawTransaction":
            return self._accept(params[0])
        if method == "eth_call" and params[0].get("to", "").lower() == self._NODE_INTERFACE:
            *_, data = decode(("address", "bool", "bytes"), _bytes(params[0]["data"])[4:])
            return _word(self._data_gas(data)) + "00" * 64
        result = super().result(method, params)
        if method == "eth_estimateGas":
            data = _bytes(params[0].get("data") or params[0].get("input") or "0x")
            return hex(int(result, 16) + self._data_gas(data))
        if method == "eth_getTransactionReceipt" and result:
            extra = self._charged.get(params[0], 0)
            used = int(result["gasUsed"], 16) + extra
            return result | {"gasUsed": hex(used), "gasUsedForL1": hex(extra)}
        return result

    def _accept(self, raw: str) -> str:
        self.byte_gas, self.spiked_byte_gas = self.spiked_byte_gas or self.byte_gas, 0
        fields = unsigned_of(_bytes(raw))
        data_gas = self._data_gas(fields.data)
        if fields.gas < 21_000 + data_gas:
            self.refused += 1
            raise NodeError("intrinsic gas too low")
        sent = str(super().result("eth_sendRawTransaction", [raw]))
        self._charged[sent] = data_gas
        return sent

    def short_of_gas(self) -> list[str]:
        """Return the mined transactions whose gas limit did not cover both data and call."""
        return [
            sent
            for sent in self.accepted
            if (receipt := self.result("eth_getTransactionReceipt", [sent]))
            and int(receipt["gasUsed"], 16)
            > int(self.call("eth_getTransactionByHash", sent)["gas"], 16)
        ]
