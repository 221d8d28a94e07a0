"""Decode an endpoint's answers, and attribute malformed ones to that endpoint."""

from collections.abc import Callable
from typing import Any

from keeper.chain.evm import codec
from keeper.chain.evm.mpt import BadProof
from keeper.chain.port import Simulation
from keeper.chain.rpc import Rpc, RpcError
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason


def result_or_raise(result: Any) -> Any:
    """Return one result of a batch, or raise its error."""
    if isinstance(result, RpcError):
        raise result
    return result


def decoded[T](rpc: Rpc, read: Callable[[], T]) -> T:
    """Return the result of `read`, and report a decoding error as the endpoint's fault."""
    try:
        return read()
    except BadProof as error:
        raise RemoteFault(rpc.name, Reason.BAD_PROOF, str(error)) from error
    except ValueError as error:
        raise RemoteFault(rpc.name, Reason.MALFORMED, str(error)) from error


def simulation(rpc: Rpc, result: Any) -> Simulation:
    """Return the result of an `eth_call`. An error other than an EVM failure is raised."""
    if not isinstance(result, RpcError):
        return Simulation(True, decoded(rpc, lambda: codec.data(result)))
    if result.reason is not Reason.REVERTED:
        raise result
    revert_data = (
        result.data if isinstance(result.data, str) and result.data.startswith("0x") else "0x"
    )
    return Simulation(False, decoded(rpc, lambda: codec.data(revert_data)), reason=result.message)


def estimated(rpc: Rpc, output: Any, gas: Any) -> Simulation:
    """Return a simulation from the results of `eth_call` and `eth_estimateGas`."""
    ran = simulation(rpc, output)
    if not ran.ok:
        return ran
    if isinstance(gas, RpcError):
        return simulation(rpc, gas)
    return Simulation(True, ran.output, decoded(rpc, lambda: codec.count(gas)))


def missing_block(rpc: Rpc, at: object) -> RpcError:
    """Return a missing-block error, which is neither the endpoint's fault nor its quorum vote."""
    return RpcError(rpc.name, code=0, message=f"block not found: {at}")
