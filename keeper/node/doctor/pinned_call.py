"""Check that an endpoint runs `eth_call` at a block hash, as every venue read requires."""

from keeper.chain.provider_limits import NEEDS_COOLDOWN
from keeper.chain.rpc import RpcError
from keeper.common.endpoint_url import redact_url
from keeper.common.errors import RemoteFault
from keeper.common.units import ChainId
from keeper.node.doctor.finding import Finding, RpcCall, failure

_EMPTY_CALL = {"to": "0x" + "00" * 20, "data": "0x"}


async def check_pinned_call(chain: ChainId, url: str, rpc: RpcCall) -> list[Finding]:
    """Return a finding if the endpoint refuses a call at a recent block's hash (EIP-1898)."""
    head = await rpc(url, "eth_getBlockByNumber", ("latest", False))
    # The parent has reached every node behind a load balancer. The genesis block has no parent.
    block_hash = head["parentHash"] if int(head["number"], 16) else head["hash"]
    try:
        await rpc(
            url, "eth_call", (_EMPTY_CALL, {"blockHash": block_hash, "requireCanonical": True})
        )
    except RemoteFault as fault:
        if isinstance(fault, RpcError) and fault.refusal in NEEDS_COOLDOWN:
            raise  # a quota or a refused key says nothing about this feature
        message = f"{redact_url(url)} cannot run eth_call at a block hash: {fault.detail}"
        return [failure(f"chain_{chain}_calls", message, "use an endpoint that supports EIP-1898")]
    return []
