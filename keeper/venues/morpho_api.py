"""Find an owner's markets and vaults through Morpho's API. Amounts are read from the chain."""

from keeper.chain.http import retry_after_s
from keeper.chain.rpc import HttpStatusError
from keeper.common.errors import RemoteFault
from keeper.common.hex_input import read_address
from keeper.common.reasons import Reason
from keeper.web.client import HttpResponse, request

MORPHO_API = "https://api.morpho.org/graphql"
MAX_MARKETS = 200
_MARKETS_QUERY = """query($user: String!, $chain: Int!, $first: Int!) {
  marketPositions(first: $first, where: {userAddress_in: [$user], chainId_in: [$chain]}) {
    items { market { marketId } }
  }
}"""
_VAULTS_QUERY = """query($user: String!, $chain: Int!) {
  userByAddress(address: $user, chainId: $chain) {
    vaultPositions { vault { address } }
    vaultV2Positions { vault { address } }
  }
}"""


def _raise_if_paused(response: HttpResponse) -> None:
    pause_s = retry_after_s(response.headers.get("retry-after", "").encode())
    if pause_s and response.status != 200:
        raise HttpStatusError(response.origin, response.status, retry_after_s=pause_s)


async def find_morpho_markets(url: str, chain: int, owner: bytes) -> list[bytes]:
    """Ask Morpho's API which markets an owner uses, because the contract cannot list them.

    Raises:
        RemoteFault: the API gives no complete list.
    """
    variables = {"user": "0x" + owner.hex(), "chain": chain, "first": MAX_MARKETS}
    response = await request("POST", url, json={"query": _MARKETS_QUERY, "variables": variables})
    _raise_if_paused(response)
    try:
        items = response.json()["data"]["marketPositions"]["items"]
        market_ids = [bytes.fromhex(item["market"]["marketId"][2:]) for item in items]
    except (LookupError, TypeError, ValueError):
        market_ids = None
    if market_ids is None or len(market_ids) >= MAX_MARKETS:
        detail = f"no complete list of markets (HTTP {response.status}); name one as VENUE/0xMARKET"
        raise RemoteFault(response.origin, Reason.MALFORMED, detail)
    return market_ids


async def find_morpho_vaults(url: str, chain: int, owner: bytes) -> list[bytes]:
    """Ask Morpho's API in which vaults of either version an owner has shares.

    Raises:
        RemoteFault: the API gives no list.
    """
    variables = {"user": "0x" + owner.hex(), "chain": chain}
    response = await request("POST", url, json={"query": _VAULTS_QUERY, "variables": variables})
    _raise_if_paused(response)
    try:
        answer = response.json()
        if any(error.get("status") == "NOT_FOUND" for error in answer.get("errors", ())):
            return []  # the owner has never used Morpho on this chain
        user = answer["data"]["userByAddress"]
        items = [*user["vaultPositions"], *user["vaultV2Positions"]]
        return [read_address(item["vault"]["address"]) for item in items]
    except (AttributeError, LookupError, TypeError, ValueError):
        detail = f"no list of vaults (HTTP {response.status})"
        raise RemoteFault(response.origin, Reason.MALFORMED, detail) from None
