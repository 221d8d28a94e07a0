"""Read a `Preflight` at each endpoint's latest block, in one round trip.

A `Preflight` is the state needed to sign transactions: head, fees, nonce and simulations.
Nothing is pinned to a block hash, so the endpoints' simulations cannot be cross-checked. A
standalone keeper accepts that to save a round trip. A wrong simulation costs at most the fee cap of
one transaction. `views` are calls of a contract's view functions, read in the same round trip.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from keeper.chain.endpoints import Endpoints
from keeper.chain.evm import codec, fees
from keeper.chain.evm.decoding import decoded, estimated, missing_block, result_or_raise, simulation
from keeper.chain.evm.headers import HeaderCache
from keeper.chain.port import Call, Simulation
from keeper.chain.preflight import Preflight
from keeper.chain.rpc import Request, Rpc
from keeper.common.errors import RemoteFault


async def preflight_at_latest(
    endpoints: Endpoints,
    headers: HeaderCache,
    fee_reader: fees.FeeReader,
    sender: bytes,
    transactions: Sequence[Call],
    views: Sequence[Call],
) -> Preflight:
    """Return the simulations of the most advanced endpoint, with the endpoints' median fees."""
    account = codec.to_hex(sender)
    requests: list[Request] = [
        ("eth_getBlockByNumber", ["latest", False]),
        ("eth_getTransactionCount", [account, "latest"]),
        ("eth_getTransactionCount", [account, "pending"]),
        ("eth_getBalance", [account, "latest"]),
        *fees.REQUESTS,
        *(("eth_call", codec.execution(call, "latest")) for call in views),
    ]
    for call in transactions:
        params = codec.execution(call, "latest")
        requests += ("eth_call", params), ("eth_estimateGas", params)

    async def fetch(rpc: Rpc) -> Preflight:
        block, mined, pending, funds, *rest = await rpc.batch(requests)
        if result_or_raise(block) is None:
            raise missing_block(rpc, "latest")
        nonce = decoded(rpc, lambda: codec.count(result_or_raise(mined)))
        pending_nonce = (
            decoded(rpc, lambda: codec.count(pending)) if isinstance(pending, str) else nonce
        )
        balance = decoded(rpc, lambda: codec.quantity(funds)) if isinstance(funds, str) else None
        market = fee_reader.decode(rpc, rest[: len(fees.REQUESTS)])
        rest = rest[len(fees.REQUESTS) :]
        view_results = tuple(simulation(rpc, result) for result in rest[: len(views)])
        rest = rest[len(views) :]
        simulations = tuple(
            _estimated(rpc, *pair) for pair in zip(rest[::2], rest[1::2], strict=True)
        )
        return Preflight(
            headers.read(rpc, block),
            market,
            nonce,
            pending_nonce,
            simulations,
            view_results,
            balance,
        )

    states = [state for _, state in await endpoints.all_answers(fetch, endpoints.quorum)]
    best = max(states, key=lambda state: state.head.ref.number)
    # A nonce that is too high would block the account for good, so a quorum must have reached it.
    nonces = sorted((state.nonce for state in states), reverse=True)
    nonce = nonces[min(endpoints.quorum, len(nonces)) - 1]
    # A balance that is too high only causes a refusal, but one that is too low stops all sending.
    balance = max((state.balance for state in states if state.balance is not None), default=None)
    market = fee_reader.combine([state.fees for state in states])
    return replace(best, fees=market, nonce=nonce, balance=balance)


def _estimated(rpc: Rpc, output: Any, gas: Any) -> Simulation | RemoteFault:
    try:
        return estimated(rpc, output, gas)
    except RemoteFault as fault:
        return fault
