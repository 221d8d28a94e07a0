"""Read the fee that an order on the network's perpetuals contract, `Perps`, pays its executor."""

from keeper.chain.port import Call, Chain
from keeper.contracts import decode_result, encode_call


async def fill_fee(chain: Chain, venue: bytes) -> int | None:
    """Return the fill fee in µUSD, or None if the venue executes orders immediately.

    Raises:
        RemoteFault: the chain does not answer.
    """
    head = await chain.head()
    (answer,) = await chain.calls([Call(venue, encode_call("Perps", "fill_fee"))], head.ref)
    if not answer.ok or not answer.output:
        return None
    return int(decode_result("Perps", "fill_fee", answer.output)[0])
