"""Find an owner's markets through Morpho's public API. The amounts are read from the chain."""

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.web.client import request

MORPHO_API = "https://api.morpho.org/graphql"
MAX_MARKETS = 200
_MARKETS_QUERY = """query($user: String!, $chain: Int!, $first: Int!) {
  marketPositions(first: $first, where: {userAddress_in: [$user], chainId_in: [$chain]}) {
    items { market { marketId } }
  }
}"""


async def find_morpho_markets(url: str, chain: int, owner: bytes) -> list[bytes]:
    """Ask Morpho's API which markets an owner uses, because the contract cannot list them.

    Raises:
        RemoteFault: the API gives no complete list.
    """
    variables = {"user": "0x" + owner.hex(), "chain": chain, "first": MAX_MARKETS}
    response = await request("POST", url, json={"query": _MARKETS_QUERY, "variables": variables})
    try:
        items = response.json()["data"]["marketPositions"]["items"]
        market_ids = [bytes.fromhex(item["market"]["marketId"][2:]) for item in items]
    except (LookupError, TypeError, ValueError):
        market_ids = None
    if market_ids is None or len(market_ids) >= MAX_MARKETS:
        detail = f"no complete list of markets (HTTP {response.status}); name one as VENUE/0xMARKET"
        raise RemoteFault(response.origin, Reason.MALFORMED, detail)
    return market_ids
