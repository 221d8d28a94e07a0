"""The doctor waits for a provider's rate limit, and for nothing else."""

from types import SimpleNamespace

import pytest
import trio

from keeper.chain.rpc import RpcError
from keeper.common.errors import RemoteFault
from keeper.node.doctor.retry import call_with_retry


def limited(rest_s=None):
    return RpcError("http://a", 429, "HTTP status", status=429, rest_s=rest_s)


def endpoint(errors):
    async def call(method, params):
        if errors:
            raise errors.pop(0)
        return "0x1"

    return SimpleNamespace(name="http://a", call=call)


@pytest.mark.parametrize(
    ("errors", "waited_s"),
    [([], 0), ([limited()] * 3, 7), ([limited(5)], 5), ([limited(3_600)], 10)],
)
async def test_a_rate_limited_call_is_repeated(errors, waited_s, autojump_clock):
    assert await call_with_retry(endpoint(list(errors)), "eth_chainId", ()) == "0x1"
    assert trio.current_time() == waited_s


@pytest.mark.parametrize("errors", [[limited()] * 4, [RpcError("http://a", -32601, "no method")]])
async def test_a_lasting_limit_and_other_errors_are_raised(errors, autojump_clock):
    with pytest.raises(RpcError):
        await call_with_retry(endpoint(list(errors)), "eth_chainId", ())


async def test_a_silent_endpoint_times_out(autojump_clock):
    async def call(method, params):
        await trio.sleep_forever()

    silent = SimpleNamespace(name="http://a", call=call)
    with pytest.raises(RemoteFault, match="no answer in 10 s"):
        await call_with_retry(silent, "eth_chainId", ())
