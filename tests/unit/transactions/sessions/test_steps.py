"""A command waits out an outage within one budget, and does not wait for a wrong endpoint."""

from contextlib import suppress
from functools import partial

import pytest
import trio

from keeper.chain.rpc import HttpStatusError, RpcError, unreachable
from keeper.common.errors import ConfigError, RemoteFault
from keeper.transactions.sessions.session import open_session
from keeper.transactions.sessions.steps import BUDGET_S
from tests.support.servers.scripted_node import SILENT, ScriptedNode

DOWN, UNKNOWN = HttpStatusError("node", 503), RpcError("node", -1, "E4012")
NO_CONNECTION = unreachable("node", "connection refused")


async def call(chain):
    return await chain.endpoints.call("eth_call")


async def run(node, steps=2):
    """Make one call in each step, and return the last one's result and the reported lines."""
    lines, result = [], None
    async with open_session({1: [node]}, lines.append) as session:
        for _ in range(steps):
            result = None
            with suppress(RemoteFault):
                result = await session.read(1, call)
    return result, lines


@pytest.mark.parametrize("fault", [None, [], DOWN, UNKNOWN, RpcError("node", 403, "forbidden")])
async def test_one_failed_request_needs_no_warning(autojump_clock, fault):
    assert await run(ScriptedNode(fault), steps=1) == ("0x1", [])
    assert trio.current_time() == pytest.approx(1)


@pytest.mark.parametrize(
    "fault", [DOWN, UNKNOWN, None, NO_CONNECTION, RpcError("node", -1, "header not found")]
)
async def test_an_outage_of_a_minute_is_waited_out(autojump_clock, fault):
    result, lines = await run(ScriptedNode("0x", *[fault] * 5))
    assert (result, trio.current_time()) == ("0x1", 1 + BUDGET_S)
    assert lines[0].startswith("warning: Ethereum fails: ")
    assert lines[0].endswith("; trying again in 2 s")


@pytest.mark.parametrize(
    ("method", "probes"),
    [("eth_getCode", 1), ("eth_getBlockByHash", 0), ("eth_sendRawTransaction", 0)],
)
async def test_only_a_read_that_can_recover_is_probed_before_a_repeat(
    autojump_clock, method, probes
):
    async def work(chain):
        await call(chain)
        return await chain.endpoints.call(method)

    async with open_session({1: [node := ScriptedNode("0x", DOWN)]}) as session:
        assert await session.read(1, work) == "0x1"
    assert len(node.times) == 4 + probes


async def test_all_steps_share_one_budget(autojump_clock):
    node = ScriptedNode("0x", *[DOWN] * 4, "0x", *[DOWN] * 20)
    assert (await run(node, steps=6))[0] is None
    assert trio.current_time() == 2 + BUDGET_S


async def test_outages_at_the_same_time_spend_the_budget_once(autojump_clock):
    async def read_twice(chain):
        await session.read(chain, call)
        await trio.sleep(chain / 10)
        await session.read(chain, call)

    nodes = {chain: [ScriptedNode("0x", *[DOWN] * 5, chain_id=hex(chain))] for chain in (1, 2, 3)}
    async with open_session(nodes) as session, trio.open_nursery() as nursery:
        for chain in nodes:
            nursery.start_soon(read_twice, chain)
    assert trio.current_time() < 2 + BUDGET_S


@pytest.mark.parametrize(
    "fault", [SILENT, *(RpcError("node", 429, "slow", retry_after_s=s) for s in (None, 10, 30))]
)
async def test_slow_failures_count_toward_the_budget(autojump_clock, fault):
    warned_at = []
    node = ScriptedNode("0x", *[fault] * 500)
    async with open_session({1: [node]}, lambda _: warned_at.append(len(node.times))) as session:
        await session.read(1, call)
        with pytest.raises(RemoteFault):
            await session.read(1, call)
    assert 0 < len(warned_at) <= 4
    assert trio.current_time() > 60


@pytest.mark.parametrize(
    ("answers", "waited_s"),
    [
        ([NO_CONNECTION] * 9, 0),
        ([RpcError("node", 401, "wrong API key")] * 9, 1),
        ([DOWN] * 9, 1),
        (["0x", RpcError("node", 3, "execution reverted")], 0),
        (["0x", RpcError("node", -32601, "no such method")], 0),
        (["0x", RpcError("node", 429, "quota", retry_after_s=600)], 0),
    ],
)
async def test_a_wrong_endpoint_and_a_final_refusal_cause_no_wait(
    autojump_clock, answers, waited_s
):
    assert await run(ScriptedNode(*answers)) == (None, [])
    assert trio.current_time() == waited_s


async def test_a_chain_that_has_answered_only_its_id_causes_no_wait(autojump_clock):
    lines, nodes = [], {1: [ScriptedNode()], 10: [ScriptedNode(*[DOWN] * 20, chain_id="0xa")]}
    async with open_session(nodes, lines.append) as session:
        assert await session.check_chain_ids() == []
        await session.read(1, call)
        with pytest.raises(RemoteFault):
            await session.step(partial(call, session.chain(10)))
    assert lines == []


@pytest.mark.parametrize(("fault", "waits"), [(DOWN, 4), (None, 4), (NO_CONNECTION, 0)])
async def test_a_command_that_needs_every_chain_waits_for_one_that_responds(
    autojump_clock, fault, waits
):
    lines, nodes = [], {1: [ScriptedNode()], 10: [ScriptedNode(chain_id=fault)]}
    async with open_session(nodes, lines.append) as session:
        session.steps.waits_for_errors_after = 1
        await session.read(1, call)
        with pytest.raises(RemoteFault):
            await session.read(10, call)
    assert len(lines) == waits


@pytest.mark.parametrize(("fault", "waits"), [(DOWN, 4), (NO_CONNECTION, 0)])
async def test_a_service_without_a_connection_causes_no_wait(autojump_clock, fault, waits):
    async def fail():
        raise fault

    lines = []
    async with open_session({1: [ScriptedNode()]}, lines.append) as session:
        await session.read(1, call)
        with pytest.raises(RemoteFault):
            await session.step(fail)
    assert len(lines) == waits


@pytest.mark.parametrize(("answers", "requests"), [(["0x"], 1), ([DOWN, "0x"], 2)])
async def test_a_gap_is_repeated_only_if_a_request_has_failed(autojump_clock, answers, requests):
    async def search():
        with suppress(RemoteFault):
            await call(session.chain(1))

    node = ScriptedNode(*answers)
    async with open_session({1: [node]}) as session:
        await session.step(search, lambda _: True)
    assert len(node.times) == requests


async def test_an_enclosing_step_does_not_repeat_one_that_has_given_up(autojump_clock):
    node = ScriptedNode("0x", *[DOWN] * 9)
    async with open_session({1: [node]}) as session:
        await session.read(1, call)
        inner = partial(session.step, partial(call, session.chain(1)), waits=False)
        with pytest.raises(RemoteFault):
            await session.step(inner)
    assert len(node.times) == 3


async def test_a_later_step_obeys_the_pause_that_an_endpoint_has_asked_for(autojump_clock):
    node = ScriptedNode("0x", HttpStatusError("node", 503, retry_after_s=20))
    assert (await run(node, steps=3))[0] == "0x1"
    assert min(node.times[2:]) >= 20


async def test_a_request_that_is_refused_again_waits_longer_each_time(autojump_clock):
    node = ScriptedNode("0x", *[RpcError("node", 429, "slow", retry_after_s=5)] * 5)
    assert await run(node) == ("0x1", [])
    assert node.times[1:] == pytest.approx([0, 5, 15, 35, 55, 75])


async def test_each_endpoint_is_asked_once_for_its_chain(autojump_clock):
    good, wrong = ScriptedNode(), ScriptedNode()
    async with open_session(
        {1: [good], 10: [wrong], 5: [ScriptedNode(chain_id=SILENT)]}
    ) as session:
        assert await session.check_chain_ids([1, 5]) == [5]
        with pytest.raises(ConfigError, match=r"serves Ethereum \(1\), not .* \(10\)"):
            await session.check_chain_ids([1, 10])
        await session.read(1, call)
    assert good.id_requests == 1


async def test_a_read_at_a_block_is_repeated_at_a_node_that_has_it(autojump_clock):
    class LaggingOnce(ScriptedNode):
        async def call(self, method, params=()):
            assert method == "eth_chainId" or params == ["0xab", "0x7"]
            return await super().call(method, params)

    node = LaggingOnce(RpcError("node", -32000, "header not found"), "0xfe")
    async with open_session({1: [node]}) as session:
        assert await session.rpc(1, 7).call("eth_getCode", ["0xab", "latest"]) == "0xfe"


async def test_an_endpoint_of_another_chain_gets_no_request_and_causes_no_wait(autojump_clock):
    other = ScriptedNode(chain_id="0x2")
    async with open_session({1: [other], 3: [other, ScriptedNode("0x33", chain_id="0x3")]}) as both:
        with pytest.raises(RemoteFault, match="it serves chain 2, not 1"):
            await both.read(1, call)
        assert await both.read(3, call) == "0x33"
    assert (other.times, trio.current_time()) == ([], 0)


@pytest.mark.parametrize(
    ("answer", "result"),
    [(RpcError("node", -32601, "no such method"), "0x1"), (UNKNOWN, None), (None, None)],
)
async def test_only_a_gateway_without_the_method_need_not_name_its_chain(
    autojump_clock, answer, result
):
    assert await run(ScriptedNode(chain_id=answer), steps=1) == (result, [])


@pytest.mark.parametrize("error", [UNKNOWN, RpcError("node", -32000, "header not found")])
async def test_an_error_about_the_chain_id_counts_as_the_endpoints_failure(autojump_clock, error):
    async with open_session({1: [ScriptedNode(chain_id=error), ScriptedNode()]}) as session:
        assert await session.read(1, call) == "0x1"
        (warning,) = session.chain(1).endpoints.warnings()
    assert warning.endswith(error.message)


async def test_an_endpoint_is_used_once_it_names_the_right_chain(autojump_clock):
    node = ScriptedNode(chain_id="0x2")
    async with open_session({1: [node]}) as session:
        with pytest.raises(RemoteFault, match="it serves chain 2, not 1"):
            await session.read(1, call)
        node.chain_id = "0x1"
        assert await session.read(1, call) == "0x1"
