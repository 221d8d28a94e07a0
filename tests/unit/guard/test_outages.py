"""A command waits out an outage with few requests, and does not wait for a wrong endpoint."""

from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock, patch

import pytest
import trio
from trio.testing import MockClock

from keeper.bridges.port import BridgeCall
from keeper.chain.rpc import HttpStatusError, RpcError, endpoint_down
from keeper.cli.common.onchain import ChainReader
from keeper.cli.guard.orders import _open_on_readable_chains, _read_each
from keeper.cli.guard.owner_wallet import _send_again
from keeper.common.errors import ConfigError, RemoteFault
from keeper.guard.outages import Outages, outlasting
from keeper.guard.retries import retrying_api, with_retrying_chains
from tests.unit.guard.test_retries import SILENT, Node

DOWN, UNKNOWN = HttpStatusError("node", 503), RpcError("node", -1, "E4012")


async def run(node, step, runs=1):
    """Run a step whose empty result is a gap, and return the last result and the printed lines."""
    lines, result = [], None
    outages = Outages(lines.append)

    async def work(chains):
        return await outlasting(lambda: step(chains[1].endpoints), lambda result: not result)

    for _ in range(runs):
        with suppress(RemoteFault):
            result = await with_retrying_chains({1: [node]}, work, outages)
    return result, lines


async def read_twice(rpc):
    await rpc.call("eth_getCode")
    return await rpc.call("eth_call")


@pytest.mark.parametrize("fault", [DOWN, UNKNOWN, SILENT, None, RpcError("node", 403, "forbidden")])
async def test_only_the_failed_request_is_repeated_during_an_outage(autojump_clock, fault):
    node = Node("0x", *[fault] * 5)
    result, lines = await run(node, read_twice)
    assert (result, len(node.times)) == ("0x1", 9)
    assert trio.current_time() > 60
    assert lines[0].startswith("warning: Ethereum fails: ")
    assert lines[0].endswith("; trying again in 2 s")


async def test_a_command_waits_in_vain_only_once(autojump_clock):
    result, lines = await run(Node("0x", *[DOWN] * 20), read_twice, runs=3)
    assert (result, len(lines)) == (None, 4)


@pytest.mark.parametrize(
    "answers",
    [
        [RpcError("node", 401, "wrong API key")] * 2,
        ["0x", RpcError("node", 3, "execution reverted")],
        ["0x", HttpStatusError("node", 503, retry_after_s=600)],
    ],
)
async def test_a_wrong_endpoint_and_a_final_refusal_cause_no_wait(autojump_clock, answers):
    assert await run(Node(*answers), read_twice) == (None, [])


@pytest.mark.parametrize(("fault", "waits"), [(DOWN, 4), (endpoint_down("api", "unknown host"), 0)])
async def test_a_service_without_a_connection_causes_no_wait(autojump_clock, fault, waits):
    async def fail():
        raise fault

    async def step(rpc):
        await rpc.call("eth_call")
        await retrying_api("the API", fail)

    assert len((await run(Node(), step))[1]) == waits


async def test_a_query_over_all_blocks_causes_a_wait_only_if_one_block_fails_too(autojump_clock):
    async def search(rpc):
        await rpc.call("eth_call")
        return await rpc.call("eth_getLogs", [{"fromBlock": "0x0"}])

    assert await run(Node("0x", UNKNOWN, UNKNOWN, []), search) == (None, [])
    assert (await run(Node("0x", *[UNKNOWN] * 3, [], "0x", ["log"]), search))[0] == ["log"]


@pytest.mark.parametrize("retry_after_s", [None, 10, 30])
async def test_a_lasting_rate_limit_does_not_prolong_the_wait(autojump_clock, retry_after_s):
    node = Node("0x", *[RpcError("node", 429, "slow down", retry_after_s=retry_after_s)] * 500)
    warned_at = []
    with pytest.raises(RemoteFault):
        await with_retrying_chains(
            {1: [node]},
            lambda chains: outlasting(lambda: read_twice(chains[1].endpoints)),
            Outages(lambda _: warned_at.append(trio.current_time())),
        )
    assert 60 < trio.current_time() - warned_at[0] < 120


@pytest.mark.parametrize(("code", "waits"), [(-32601, False), (-32701, False), (-1, True)])
async def test_a_refused_log_query_does_not_give_up_the_chain(autojump_clock, code, waits):
    async def search(chains):
        await chains[1].endpoints.call("eth_call")
        await outlasting(lambda: chains[1].endpoints.call("eth_getLogs", [{"fromBlock": "0x0"}]))

    node, outages = Node("0x", *[RpcError("node", code, "no")] * 20), Outages(lambda _: None)
    with pytest.raises(RemoteFault):
        await with_retrying_chains({1: [node]}, search, outages)
    assert (trio.current_time() > 0) == waits
    assert "Ethereum" not in outages.given_up


async def test_revoke_limits_the_read_of_a_single_chain(autojump_clock):
    failures = {}
    await _read_each({1: Mock(id=1)}, lambda _: trio.Event().wait(), failures)
    assert (trio.current_time(), len(failures)) == (122, 1)


async def test_revoke_keeps_the_requests_of_the_chains_that_answer():
    bad, good = (
        SimpleNamespace(content=Mock(BridgeCall, chain=chain), check=AsyncMock(side_effect=[done]))
        for chain, done in ((1, DOWN), (10, False))
    )
    chains, failures = {chain: Mock(id=chain) for chain in (1, 10)}, {}
    assert await _open_on_readable_chains(chains, [bad, good], failures) == [good]
    assert len(failures) == 1


async def test_an_undone_transaction_that_is_pending_again_is_awaited():
    sender = AsyncMock()
    sender.resend_undone.return_value, sender.chain.known.side_effect = False, [(True,), (False,)]
    await _send_again(sender, bytes(32), Mock())
    with pytest.raises(ConfigError, match="a reorg has undone"):
        await _send_again(sender, bytes(32), Mock())


def test_a_chain_that_has_answered_only_its_id_causes_no_wait(capsys):
    reader = ChainReader({1: [Node()], 10: [Node("0xa", *[DOWN] * 20)]})
    with patch("trio.run", partial(trio.run, clock=MockClock(autojump_threshold=0))):
        reader.read(1, lambda chain: read_twice(chain.endpoints))
        reader.read(10, lambda chain: chain.endpoints.call("eth_chainId"))
        with pytest.raises(RemoteFault):
            reader.read(10, lambda chain: read_twice(chain.endpoints))
    assert "trying again" not in capsys.readouterr().err
