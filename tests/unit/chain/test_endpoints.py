"""Ranking, hedging, circuits and votes, on virtual time."""

from collections.abc import Sequence
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from keeper.chain.endpoints import Endpoints, TooFewAnswers
from keeper.chain.http import HttpRpc
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rate_limit import Priority, priority
from keeper.chain.rpc import HttpStatusError, Request, Rpc, RpcError, endpoint_down
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason
from keeper.web.connections import ConnectionPool
from tests.support.blocks import raises_fault


class Fake:
    """An endpoint that answers `value` after `delay` seconds, or raises it."""

    def __init__(self, name: str, value: Any = 1, delay: float = 0.01) -> None:
        self.name, self.value, self.delay, self.asked = name, value, delay, 0

    async def run(self) -> None:
        await trio.sleep_forever()

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        self.asked += 1
        await trio.sleep(self.delay)
        if isinstance(self.value, Exception):
            raise self.value
        return self.value

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        return [await self.call(*request) for request in requests]

    async def aclose(self) -> None:
        self.value = endpoint_down(self.name, "closed")


async def value(rpc: Rpc) -> Any:
    return await rpc.call("eth_x")


def reverted(name: str) -> RpcError:
    return RpcError(name, 3, "execution reverted")


async def test_the_fastest_endpoint_is_called_first(autojump_clock: trio.testing.MockClock) -> None:
    slow, quick = Fake("slow", delay=0.2), Fake("quick", delay=0.01)
    endpoints = Endpoints([slow, quick])
    for _ in range(5):
        await endpoints.poll(value)
    assert [health.rpc.name for health in endpoints.ranked()] == ["quick", "slow"]
    before = slow.asked
    assert await endpoints.call("eth_x") == 1
    assert await endpoints.batch([("eth_x", [])]) == [1]
    assert slow.asked == before


async def test_a_late_answer_is_hedged(autojump_clock: trio.testing.MockClock) -> None:
    stuck, spare = Fake("stuck", 1, delay=1.5), Fake("spare", 2)
    endpoints = Endpoints([stuck, spare])
    started = trio.current_time()
    assert await endpoints.first_answer(value) == 2
    assert trio.current_time() - started < 0.3
    assert stuck.asked == 1


async def test_a_dead_endpoint_is_asked_last_until_it_recovers(
    autojump_clock: trio.testing.MockClock,
) -> None:
    dead, alive = Fake("dead", endpoint_down("dead", "refused"), delay=0), Fake("alive")
    endpoints = Endpoints([dead, alive], quorum=1)
    for _ in range(6):
        assert await endpoints.first_answer(value) == 1
    assert dead.asked <= 3
    assert endpoints.ranked()[0].rpc.name == "alive"
    await trio.sleep(6)
    dead.value = 1
    for _ in range(30):
        await endpoints.poll(value)
    assert endpoints.ranked()[0].rpc.name == "dead", "it is the quicker one"


async def test_an_outage_of_all_endpoints_is_reported(
    autojump_clock: trio.testing.MockClock,
) -> None:
    endpoints = Endpoints(
        [Fake("a", delay=9), Fake("b", endpoint_down("b", "refused"))], attempt_s=1
    )
    with raises_fault(Reason.ENDPOINT_DOWN):
        await endpoints.first_answer(value)
    with raises_fault(Reason.NO_QUORUM):
        await endpoints.agree(value)
    assert await endpoints.poll(value) == []
    with raises_fault(Reason.ENDPOINT_DOWN, match=r"no endpoint answers: .*refused"):
        await endpoints.all_answers(value)
    answers = await endpoints.broadcast("eth_sendRawTransaction", ["0x"])
    assert all(isinstance(answer, RemoteFault) for answer in answers)


async def test_a_revert_is_not_an_endpoint_fault(autojump_clock: trio.testing.MockClock) -> None:
    endpoints = Endpoints([Fake("a", reverted("a")), Fake("b", reverted("b"), delay=0.3)])
    for ask in (endpoints.first_answer, endpoints.agree):
        with raises_fault(Reason.REVERTED):
            await ask(value)


async def test_the_majority_answer_wins_a_vote(autojump_clock: trio.testing.MockClock) -> None:
    honest = [Fake("a", 7), Fake("b", 7, delay=0.05)]
    byzantine = Fake("byzantine", 8, delay=0)
    endpoints = Endpoints([*honest, byzantine])
    assert endpoints.quorum == 2
    assert await endpoints.agree(value) == 7
    assert [health.lies for health in endpoints.health] == [0, 0, 1]
    assert endpoints.ranked()[-1].rpc.name == "byzantine"
    honest[1].value = 9
    with raises_fault(Reason.NO_QUORUM):
        await endpoints.agree(value)
    honest[1].value = reverted("b")
    with raises_fault(Reason.NO_QUORUM):
        await endpoints.agree(value)


async def test_a_quorum_does_not_wait_for_the_slowest_endpoint(
    autojump_clock: trio.testing.MockClock,
) -> None:
    endpoints = Endpoints([Fake("a", 7), Fake("b", 7), Fake("stuck", 7, delay=1.9)])
    started = trio.current_time()
    assert await endpoints.agree(value) == 7
    assert trio.current_time() - started < 0.1


async def test_a_rate_limited_endpoint_gets_a_cooldown_and_no_vote(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Two rate-limited endpoints do not outvote a working one, and their Retry-After holds."""
    limit = RpcError("free", -32005, "too many requests", status=429, retry_after_s=30)
    free, paid = [Fake("a", limit), Fake("b", limit)], Fake("paid", 7)
    endpoints = Endpoints([*free, paid])
    for _ in range(5):
        with pytest.raises(TooFewAnswers) as caught:
            await endpoints.agree(value)
        assert caught.value.refusals <= {EndpointRefusal.RATE}
        assert "in cooldown for" in str(caught.value) or "too many requests" in str(caught.value)
    assert [health.lies for health in endpoints.health] == [0, 0, 0]
    assert [endpoint.asked for endpoint in free] == [1, 1]
    assert await endpoints.first_answer(value) == 7
    await trio.sleep(31)
    free[0].value = 7
    assert await endpoints.agree(value) == 7
    assert [health.lies for health in endpoints.health] == [0, 0, 0]


REFUSALS = [
    RpcError("a", 429, "Too Many Requests", status=429),
    RpcError("a", 403, "HTTP status", status=403),
    RpcError("a", -32000, "Monthly capacity limit exceeded"),
]


@pytest.mark.slow
@pytest.mark.parametrize("refusal", REFUSALS)
@pytest.mark.parametrize("others", [0, 1])
async def test_a_needed_endpoint_is_probed_every_few_seconds(refusal, others, autojump_clock):
    """It is the only one, or a member's quorum of two needs it."""
    fake = Fake("a", refusal)
    endpoints = Endpoints([fake, *[Fake("b", 3)] * others])
    for _ in range(600):
        await endpoints.poll(value)
        await trio.sleep(0.5)
    assert 60 <= fake.asked <= 80, "in five minutes"
    fake.value = 3
    await trio.sleep(4)
    assert endpoints.warnings(), "only an answer ends the warning"
    assert await endpoints.agree(value) == await endpoints.agree(value) == 3
    assert endpoints.warnings() == []


@pytest.mark.slow
@pytest.mark.parametrize("refusal", REFUSALS)
async def test_the_cooldown_of_a_spare_endpoint_grows(refusal, autojump_clock):
    fake = Fake("a", refusal)
    endpoints = Endpoints([fake, Fake("b")], failover=True)
    for _ in range(600):
        await endpoints.poll(value)
        await trio.sleep(0.5)
    assert fake.asked <= 10, "in five minutes"


@pytest.mark.parametrize(
    "refusal",
    [
        RpcError("a", 429, "Too Many Requests", status=429, retry_after_s=30),
        RpcError("a", -32000, "busy", status=503, retry_after_s=30),
        HttpStatusError("a", 503, retry_after_s=30),
    ],
)
async def test_a_retry_after_holds_even_for_transactions_on_the_only_endpoint(
    refusal, autojump_clock
):
    fake = Fake("a", refusal)
    endpoints = Endpoints([fake])
    with priority(Priority.EXECUTOR):
        for _ in range(30):
            await endpoints.poll(value)
            await trio.sleep(1)
    assert fake.asked == 1
    fake.value = 3
    await trio.sleep(1)
    assert await endpoints.first_answer(value) == 3


async def test_an_endpoint_in_cooldown_is_needed_when_the_other_only_errs(autojump_clock):
    first, second = Fake("a", REFUSALS[2]), Fake("b", RpcError("b", -32000, "something went wrong"))
    endpoints = Endpoints([first, second], failover=True)
    await endpoints.poll(value)
    first.value = 3
    await trio.sleep(4)
    assert await endpoints.first_answer(value) == 3


async def test_with_failover_an_unknown_error_or_a_lagging_endpoint_does_not_decide(autojump_clock):
    first = Fake("a", RpcError("a", -32000, "something went wrong"), delay=0)
    endpoints = Endpoints([first, Fake("b", 7)], failover=True)
    assert await endpoints.agree(value) == 7
    first.value = None
    endpoints.record_lag(endpoints.health[0], 60)
    assert await endpoints.agree(value) == 7


async def test_batches_fit_the_endpoint() -> None:
    class Small(Fake):
        async def batch(self, requests: Sequence[Request]) -> list[Any]:
            self.asked += 1
            if len(requests) > 20:
                raise RpcError(self.name, -32600, "no")
            return [request[1][0] for request in requests]

    small = Small("small")
    endpoints = Endpoints([small])
    requests: list[Request] = [("eth_x", [number]) for number in range(70)]
    assert await endpoints.batch(requests) == list(range(70))
    small.asked = 0
    assert await endpoints.batch(requests) == list(range(70))
    assert small.asked == 5, "what was learned stays: 17 at once"
    assert endpoints.health[0].rpc.calls["eth_x"] >= 140


async def test_a_transient_fault_does_not_shrink_batches_permanently(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Otherwise occasional faults would reduce a keeper to one header per request."""

    class Shaky(Fake):
        fails, from_size = 0, 1

        async def batch(self, requests: Sequence[Request]) -> list[Any]:
            if self.fails and len(requests) >= self.from_size:
                self.fails -= 1
                raise RpcError(self.name, -32603, "internal error")
            return [request[1][0] for request in requests]

    shaky = Shaky("shaky")
    endpoints = Endpoints([shaky])
    requests: list[Request] = [("eth_x", [number]) for number in range(8)]
    shaky.fails = 1_000  # nothing works, however little is asked at once
    with pytest.raises(RemoteFault):
        await endpoints.batch(requests)
    assert endpoints.batch_size == 100
    shaky.fails = 1
    assert await endpoints.batch(requests) == list(range(8))
    assert endpoints.batch_size == 100
    shaky.fails, shaky.from_size = 2, 2
    assert await endpoints.batch(requests) == list(range(8))
    assert endpoints.batch_size == 4
    for _ in range(6):
        await trio.sleep(3600)
        assert await endpoints.batch(requests) == list(range(8))
    assert endpoints.batch_size == 100


def test_impossible_quorums_are_refused() -> None:
    with pytest.raises(ConfigError):
        Endpoints([])
    for quorum in (0, 3):
        with pytest.raises(ConfigError):
            Endpoints([Fake("a"), Fake("b")], quorum=quorum)
    assert [Endpoints([Fake("x")] * n).quorum for n in (1, 2, 3, 4, 5)] == [1, 2, 2, 3, 3]


@pytest.mark.parametrize("count", [1, 2, 3])
@pytest.mark.parametrize(("delay", "timeouts"), [(1.9, 0), (2.2, 1), (7.5, 2)])
async def test_endpoints_that_are_all_slow_are_used(autojump_clock, count, delay, timeouts):
    endpoints = Endpoints([Fake(str(at), delay=delay) for at in range(count)])
    for _ in range(timeouts):
        with pytest.raises(RemoteFault, match="no answer within"):
            await endpoints.agree(value)
    assert [await endpoints.agree(value) for _ in range(40)] == [1] * 40


async def test_the_timeout_is_bounded_and_falls_again(autojump_clock):
    endpoints = Endpoints([only := Fake("only", delay=100)])
    for seconds in (2, 4, 8, 8):
        with pytest.raises(RemoteFault, match=f"within {seconds}.0 s"):
            await endpoints.call("eth_x")
    await trio.sleep(60)
    only.delay = 0.01
    await endpoints.call("eth_x")
    only.delay = 100
    with pytest.raises(RemoteFault, match=r"within 2\.0 s"):
        await endpoints.call("eth_x")


async def test_a_silent_spare_endpoint_gets_no_more_time(autojump_clock):
    endpoints = Endpoints([Fake("good"), Fake("silent", delay=100)], failover=True)
    for _ in range(3):
        await endpoints.poll(value)
    assert trio.current_time() == pytest.approx(3 * 2)


@pytest.mark.parametrize(("requests", "round_trips"), [(48, 1), (200, 4)])
async def test_the_wait_for_a_connection_is_no_part_of_the_timeout(
    autojump_clock: trio.testing.MockClock,
    monkeypatch: pytest.MonkeyPatch,
    requests: int,
    round_trips: int,
) -> None:
    async def answer(*_: object) -> tuple[Mock, bytes]:
        await trio.sleep(1.5)
        return Mock(status_code=200, headers=[]), (b'{"jsonrpc": "2.0", "id": 1, "result": "0x"}')

    rpc = HttpRpc("http://127.0.0.1:1")
    monkeypatch.setattr(ConnectionPool, "exchange", answer)
    endpoints = Endpoints([rpc], attempt_s=2)
    async with trio.open_nursery() as nursery:
        for _ in range(requests):
            nursery.start_soon(endpoints.call, "eth_call")
    assert trio.current_time() == pytest.approx(1.5 * round_trips)


async def test_a_quorums_latency_is_that_of_its_slowest_endpoint_in_most_polls(
    autojump_clock: trio.testing.MockClock,
) -> None:
    second = Fake("second")
    endpoints = Endpoints([Fake("first"), second, Fake("third", delay=1.9)])
    for second.delay in (0.4, 0.4, 1.5):
        await endpoints.poll(lambda rpc: rpc.call("eth_blockNumber"), endpoints.quorum)
        assert endpoints.quorum_latency_s == pytest.approx(0.4)


async def test_a_poll_without_enough_current_answers_counts_with_its_whole_time(
    autojump_clock: trio.testing.MockClock,
) -> None:
    endpoints = Endpoints([Fake("lagging"), Fake("current"), Fake("silent", delay=1e6)])
    endpoints.record_lag(endpoints.health[0], 20)
    await endpoints.poll(lambda rpc: rpc.call("eth_blockNumber"), endpoints.quorum)
    assert endpoints.quorum_latency_s == trio.current_time() >= 2


@pytest.mark.parametrize(("method", "empty"), [("eth_call", None), ("eth_getCode", [])])
async def test_a_read_without_data_is_the_endpoints_fault(method, empty, autojump_clock):
    assert await Endpoints([Fake("empty", empty), Fake("sound", "0x")]).call(method) == "0x"
    with pytest.raises(RemoteFault, match="no result"):
        await Endpoints([Fake("empty", empty)]).call(method)
