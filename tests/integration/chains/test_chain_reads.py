"""Aggregated reads on a real EVM, with each of the three methods."""

from contextlib import asynccontextmanager, suppress

import pytest
from eth_abi import decode, encode
from structlog.testing import capture_logs

from keeper.chain.evm import aggregator
from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.decoding import result_or_raise
from keeper.chain.evm.multicall import MULTICALL3
from keeper.chain.port import Call
from keeper.chain.reads import read
from keeper.chain.rpc import RpcError
from keeper.common.abi import calldata
from tests.support.anvil import anvil_binary, chain_of  # noqa: F401

pytestmark = pytest.mark.anvil

ECHO, INVALID, LOOP, REVERT, COUNTER, HUGE, COSTLY, OWNER = (
    bytes([0xA0 + index]) * 20 for index in range(8)
)
CODES = {
    ECHO: "365f5f37365ff3",
    INVALID: "fe",
    LOOP: "5b5f56",
    REVERT: "365f5f37365ffd",  # reverts with its input
    COUNTER: "5f54600101805f555f5260205ff3",  # increments slot 0 and returns it
    HUGE: "620200005ff3",  # returns 128 KiB
    COSTLY: "5f620800005260205ff3",  # uses about 570,000 gas for memory
}


class WithoutOverrides:
    """An endpoint that refuses state overrides, optionally with a stand-in for Multicall3."""

    def __init__(self, inner, multicall3):
        self.inner, self.name, self.multicall3 = inner, inner.name, multicall3

    async def call(self, method, params=()):
        return await self.inner.call(method, params)

    async def batch(self, requests):
        return [await self._one(*request) for request in requests]

    async def _one(self, method, params):
        if method == "eth_call" and len(params) > 2:
            return RpcError(self.name, -32602, "too many arguments, want at most 2")
        if method != "eth_call" or params[0]["to"][2:] != MULTICALL3.hex() or not self.multicall3:
            return (await self.inner.batch([(method, params)]))[0]
        assert params[0]["data"][:10] == "0x82ad56cb", "the selector of aggregate3"
        (calls,) = decode(["(address,bool,bytes)[]"], bytes.fromhex(params[0]["data"][10:]))
        rows = [await self._inner_call(to, data) for to, _, data in calls]
        return "0x" + encode(["(bool,bytes)[]"], [rows]).hex()

    async def _inner_call(self, to, data):
        if to[2:].lower() != MULTICALL3.hex():
            message = {"to": to, "data": "0x" + data.hex(), "gas": hex(2_000_000)}
            (output,) = await self.inner.batch([("eth_call", [message, "latest"])])
            failed = isinstance(output, RpcError)
            return not failed, bytes.fromhex(((output.data or "0x") if failed else output)[2:])
        block = await self.inner.call("eth_getBlockByNumber", ["latest", False])
        fields = {"42cbb15c": "number", "0f28c97d": "timestamp", "3e64a696": "baseFeePerGas"}
        value = block.get(fields.get(data[:4].hex()))
        value = value or await self.inner.call("eth_getBalance", ["0x" + data[16:].hex(), "latest"])
        return True, int(value, 16).to_bytes(32)

    async def aclose(self): ...


@asynccontextmanager
async def stage(binary, method="deployless"):
    async with chain_of(binary) as anvil:
        for address, code in CODES.items():
            await anvil.rpc.call("anvil_setCode", ["0x" + address.hex(), "0x" + code])
        await anvil.rpc.call("anvil_setBalance", ["0x" + OWNER.hex(), hex(77)])
        await anvil.mine()
        rpc = anvil.rpc
        if method != "deployless":
            rpc = WithoutOverrides(rpc, method == "multicall3")
        chain = EvmChain(31501, [rpc], attempt_s=30)
        yield anvil, chain, chain.endpoints.health[0].rpc.calls


@pytest.mark.parametrize(
    ("method", "billed"), [("deployless", 1), ("multicall3", 3), ("individual", 7)]
)
async def test_a_failing_call_does_not_affect_the_others(anvil_binary, method, billed):  # noqa: F811
    refusal = calldata("Error(string)", "no")
    calls = [Call(ECHO, b"a"), Call(INVALID), Call(LOOP), Call(REVERT, refusal), Call(ECHO, b"z")]
    async with stage(anvil_binary, method) as (_, chain, counted):
        head = await chain.head()
        pinned = await read(chain, calls, head.ref, balances=[OWNER])
        counted.clear()
        latest = await read(chain, calls, balances=[OWNER])
        assert counted.total() == billed
    assert latest == pinned
    assert (latest.number, latest.timestamp) == (head.ref.number, head.timestamp)
    assert latest.base_fee == head.base_fee > 0
    assert [(result.ok, result.output) for result in latest.results] == [
        (True, b"a"), (False, b""), (False, b""), (False, refusal), (True, b"z"),
    ]  # fmt: skip
    assert latest.results[3].reason.endswith(": no")
    assert latest.balances == (77,)
    assert chain.endpoints.health[0].failed == 0


async def test_hundreds_of_reads_are_one_billed_call(anvil_binary):  # noqa: F811
    calls = [Call(ECHO, number.to_bytes(36)) for number in range(700)]
    async with stage(anvil_binary) as (_, chain, counted):
        reading = await read(chain, calls)
        assert counted == {"eth_call": 1}
    assert [result.output for result in reading.results] == [call.data for call in calls]


async def test_reads_beyond_the_gas_cap_or_the_result_size_are_completed(anvil_binary):  # noqa: F811
    async with stage(anvil_binary) as (_, chain, counted):
        reading = await read(chain, [Call(COSTLY)] * 120 + [Call(HUGE)])
        assert 2 <= counted.total() <= 5
    assert all(result.ok for result in reading.results)
    assert len(reading.results[-1].output) == 2 * aggregator.MAX_RESULT


async def test_calls_may_write_but_do_not_see_each_other(anvil_binary):  # noqa: F811
    calls = [Call(COUNTER), Call(INVALID), Call(COUNTER), Call(REVERT, b"x"), Call(HUGE)]
    async with stage(anvil_binary) as (_, chain, counted):
        results = await chain.calls(calls, (await chain.head()).ref)
        assert counted["eth_call"] == 2, "one for all, and one for the large result"
        assert not (await read(chain, [Call(COUNTER)])).results[0].ok
    assert [result.ok for result in results] == [True, False, True, False, True]
    assert [result.output for result in results[:4]] == [
        (1).to_bytes(32),
        b"",
        (1).to_bytes(32),
        b"x",
    ]


async def test_the_block_number_on_arbitrum_comes_from_arbsys(anvil_binary):  # noqa: F811
    async with stage(anvil_binary) as (anvil, chain, _):
        await anvil.rpc.call("anvil_setCode", [f"0x{0x64:040x}", "0x6112345f5260205ff3"])
        assert (await read(chain, [])).number == 0x1234


class GasCapped:
    """An endpoint that gives each `eth_call` 2,000,000 gas."""

    def __init__(self, inner):
        self.inner, self.name = inner, inner.name

    async def batch(self, requests):
        for _, params in requests:
            params[0]["gas"] = hex(2_000_000)
        return await self.inner.batch(requests)


async def test_reads_are_aggregated_under_a_low_gas_cap(anvil_binary):  # noqa: F811
    calls = [Call(ECHO, bytes([index])) for index in range(20)]
    async with stage(anvil_binary) as (anvil, _, _):
        chain = EvmChain(31501, [GasCapped(anvil.rpc)], attempt_s=30, failover=True)
        for _ in range(5):
            assert (await read(chain, calls)).results[19].output == bytes([19])
        assert chain.endpoints.health[0].rpc.calls.total() == 5 + 1
        results = (await read(chain, [Call(COSTLY), Call(LOOP), *calls])).results
    assert [result.ok for result in results] == [True, False] + [True] * 20


class Failing:
    """An endpoint whose next requests fail with an error that the keeper does not know."""

    def __init__(self, inner):
        self.inner, self.name, self.failures = inner, inner.name, 0

    async def call(self, method, params=()):
        return result_or_raise((await self.batch([(method, params)]))[0])

    async def batch(self, requests):
        if not self.failures:
            return await self.inner.batch(requests)
        self.failures -= 1
        return [RpcError(self.name, 30, "Request timeout on the free tier")] * len(requests)


@pytest.mark.parametrize("failures", [1, 2, 10])
async def test_passing_errors_do_not_switch_aggregation_off(anvil_binary, failures):  # noqa: F811
    calls = [Call(ECHO, bytes([index])) for index in range(20)]
    async with stage(anvil_binary) as (anvil, _, _):
        failing = Failing(anvil.rpc)
        chain = EvmChain(31501, [failing], attempt_s=30, failover=True)
        failing.failures, answered = failures, 0
        for _ in range(12):
            with suppress(RpcError):
                answered += (await read(chain, calls)).results[19].output == bytes([19])
        assert answered == (12 if failures <= 2 else 4)
        assert chain.endpoints.health[0].rpc.calls.total() <= 12 + 5


async def test_a_read_of_one_call_skips_a_method_only_after_its_second_failure(anvil_binary):  # noqa: F811
    async with stage(anvil_binary) as (anvil, _, _):
        failing = Failing(anvil.rpc)
        chain = EvmChain(31501, [failing], attempt_s=30, failover=True)
        for expected in ([], ["deployless"]):
            failing.failures = 2
            with capture_logs() as logs:
                assert (await read(chain, [Call(ECHO, b"a")])).results[0].output == b"a"
            assert [row["method"] for row in logs if row["log_level"] == "warning"] == expected


async def test_one_failed_read_does_not_switch_aggregation_off_for_others(anvil_binary):  # noqa: F811
    calls = [Call(ECHO, bytes([index])) for index in range(20)]
    async with stage(anvil_binary, "individual") as (anvil, chain, counted):
        endpoint = chain.endpoints.health[0].rpc.inner
        refusing, endpoint.batch = endpoint.batch, anvil.rpc.batch
        await read(chain, calls)
        endpoint.batch = refusing
        assert (await read(chain, [], balances=[OWNER])).balances == (77,)
        endpoint.batch = anvil.rpc.batch
        counted.clear()
        await read(chain, calls)
        assert counted == {"eth_call": 1}
