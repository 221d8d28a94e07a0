"""Sending a deployer's transactions in batches, also through a rate-limited provider."""

import runpy
import sys
from collections.abc import Sequence
from typing import Any

import pytest
import trio
import trio.testing
from eth_account import Account
from eth_account.typed_transactions import TypedTransaction
from hexbytes import HexBytes

from keeper.chain.rpc import Request, RpcError
from keeper.common.abi import calldata
from keeper.common.errors import LocalError
from keeper.common.hashing import keccak
from keeper.devnet.batch_sender import BatchSender, broadcast
from keeper.transactions.calls import BatchCall, MinedCall

GWEI, KEY, TO = 10**9, b"\x01" * 32, b"\x02" * 20


class Provider:
    """A provider that mines after twelve seconds and refuses every third request."""

    name = "provider"

    def __init__(self) -> None:
        self.asked = 0

    async def run(self) -> None: ...

    async def aclose(self) -> None: ...

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        raise AssertionError(method)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        await trio.sleep(0.05)
        if requests[0][0] == "eth_sendRawTransaction":
            return [f"0x{at:064x}" for at, _ in enumerate(requests)]
        self.asked += 1
        if self.asked % 3 == 0:
            raise RpcError(self.name, 429, "Too Many Requests", status=429)
        if trio.current_time() < 12:
            return [None for _ in requests]
        return [{"status": "0x1", "gasUsed": "0x1", "blockNumber": "0x9"} for _ in requests]


async def test_a_deployment_survives_rate_limits_and_polls_sparingly(
    autojump_clock: trio.testing.MockClock,
) -> None:
    provider = Provider()
    sent = await broadcast(provider, ["0x01", "0x02"])
    assert [call.succeeded for call in sent] == [True, True]
    assert provider.asked < 50


class Anvil:
    """Holds one transaction in its queue until that is removed and sent again."""

    name, raw = "anvil", "0x01"
    transaction = "0x" + keccak(b"\x01").hex()

    def __init__(self, pending: tuple[str, ...] = (), output: bytes = b"") -> None:
        self.pool = {"pending": pending, "queued": {"me": {"7": {"hash": self.transaction}}}}
        self.output, self.held, self.mined = output, False, False

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        if method == "anvil_removePoolTransactions":
            self.held, self.mined = False, True
        return self.pool if method == "txpool_content" else {"output": "0x" + self.output.hex()}

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        if requests[0][0] == "eth_sendRawTransaction":
            duplicate, self.held = self.held, True
            return [
                RpcError(self.name, -32003, "already imported") if duplicate else self.transaction
            ]
        status = "0x0" if self.output else "0x1"
        receipt = {"status": status, "gasUsed": "0x5208", "blockNumber": "0x10"}
        return [receipt if self.mined and self.held else None]


async def test_a_transaction_that_is_stuck_in_the_queue_is_removed_and_sent_again(autojump_clock):
    sent = await broadcast(Anvil(), [Anvil.raw])
    assert sent == [MinedCall(Anvil.transaction, True, 21_000, 16, None)]


async def test_a_queue_behind_a_pending_transaction_is_left_alone(autojump_clock):
    with pytest.raises(LocalError, match="1 transactions were not mined"):
        await broadcast(Anvil(pending=("me",)), [Anvil.raw])


async def test_a_revert_is_reported_with_the_contracts_message(autojump_clock):
    with pytest.raises(LocalError, match="reverted: not the owner"):
        await broadcast(Anvil(output=calldata("Error(string)", "not the owner")), [Anvil.raw])


class Estimator:
    """Estimates 100,000 gas for every call, except that a call with a value reverts."""

    name = "estimator"

    async def call(self, method, params=()):
        if method == "eth_getBlockByNumber":
            return {"gasLimit": hex(30_000_000)}
        if params[0]["value"] != "0x0":
            raise RpcError(self.name, 3, "execution reverted")
        return hex(100_000)


async def test_a_batch_has_gas_margins_and_ends_before_the_first_call_that_reverts():
    call, reverting = BatchCall(b"\x02" * 20), BatchCall(b"\x02" * 20, value=1)
    sender = BatchSender(Node(), 1, KEY)
    assert [fields_of(raw)["gas"] for raw in await sender.sign([call, call])] == [125_000, 200_000]
    with pytest.raises(LocalError, match="the gas of call 3 before"):
        await sender.sign([call, call, reverting, call])


class Node(Estimator):
    """Mines at once, at a gas price of 10 gwei and a tip of 2. No contract has code."""

    def __init__(self, tip="0x77359400", gas_limit=30_000_000):
        self.tip, self.gas_limit, self.batches = tip, gas_limit, []

    async def call(self, method, params=()):
        if method == "eth_getTransactionCount":
            return hex(17 + sum(map(len, self.batches)))
        if method == "eth_getBlockByNumber":
            return {"gasLimit": hex(self.gas_limit)}
        return "0x" if method == "eth_getCode" else await super().call(method, params)

    async def batch(self, requests):
        if requests[0][0] == "eth_gasPrice":
            return [hex(10 * GWEI), self.tip]
        if requests[0][0] == "eth_sendRawTransaction":
            self.batches.append([fields_of(raw) for _, (raw,) in requests])
            return ["0x" + keccak(bytes.fromhex(raw[2:])).hex() for _, (raw,) in requests]
        return [{"status": "0x1", "gasUsed": "0x1", "blockNumber": "0x9"} for _ in requests]


def fields_of(raw):
    return TypedTransaction.from_bytes(HexBytes(raw)).as_dict()


@pytest.mark.parametrize(
    ("suggested", "tip"), [("0x77359400", 2 * GWEI), ("0x0", 1), (RpcError("n", -32601, ""), GWEI)]
)
async def test_a_signed_call_offers_twice_the_gas_price_plus_the_tip(suggested, tip):
    sender = BatchSender(Node(suggested), 8453, KEY)
    (raw,) = await sender.sign([BatchCall(TO, b"data", value=7, gas=50_000)])
    expected = {"chainId": 8453, "nonce": 17, "gas": 50_000, "value": 7, "to": TO, "data": b"data"}
    expected |= {"maxPriorityFeePerGas": tip, "maxFeePerGas": 20 * GWEI + tip, "type": 2}
    assert {name: fields_of(raw)[name] for name in expected} == expected
    assert Account.recover_transaction(raw).lower() == "0x" + sender.address.hex()


@pytest.mark.parametrize(
    ("least", "block", "gas"), [(400_000, 10**7, 400_000), (0, 110_000, 110_000), (0, 9, 100_000)]
)
async def test_a_gas_limit_keeps_its_minimum_and_fits_a_block_if_the_estimate_does(
    least, block, gas
):
    (raw,) = await BatchSender(Node(gas_limit=block), 1, KEY).sign([BatchCall(TO, min_gas=least)])
    assert fields_of(raw)["gas"] == gas


async def test_a_call_waits_for_the_creation_of_its_contract(autojump_clock):
    node, calls = Node(), [BatchCall(None, b"code"), BatchCall(None, b"more"), BatchCall(TO, b"x")]
    sender = BatchSender(node, 1, KEY)
    with pytest.raises(LocalError, match="the gas of call 3 before"):
        await sender.sign(calls)
    assert len(await sender.send(*calls)) == 3
    sent = [[(tx["nonce"], tx["gas"]) for tx in batch] for batch in node.batches]
    assert sent == [[(17, 125_000), (18, 125_000)], [(19, 125_000)]]


async def test_a_call_that_is_valid_only_from_the_next_block_is_sent():
    class Early(Node):
        async def call(self, method, params=()):
            if method == "eth_estimateGas" and params[1] != "pending":
                raise RpcError(self.name, 3, "execution reverted: too early")
            return await super().call(method, params)

    (sent,) = await BatchSender(Early(), 1, KEY).send(BatchCall(TO))
    assert sent.succeeded


async def test_nothing_is_sent_if_the_first_call_reverts():
    node = Node()
    with pytest.raises(LocalError, match="reverted in simulation"):
        await BatchSender(node, 1, KEY).send(BatchCall(TO, value=1), BatchCall(TO))
    assert node.batches == []


@pytest.mark.filterwarnings("ignore:.*found in sys.modules:RuntimeWarning")
def test_the_module_loads_without_the_slow_import_of_web3(monkeypatch):
    for name in ("web3", "web3.eth", "web3.types"):
        monkeypatch.setitem(sys.modules, name, None)
    name = "keeper.devnet.batch_sender"
    assert "BatchCall" in runpy.run_module(name)
