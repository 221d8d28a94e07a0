"""Find an owner's markets and vaults through Morpho's API. Amounts are read from the chain."""

from keeper.common.errors import RemoteFault
from keeper.common.hex_input import read_address
from keeper.common.reasons import Reason
from keeper.web.remote import Remote
from keeper.web.transport import HttpResponse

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


async def _query(url: str, query: str, variables: dict[str, object]) -> HttpResponse:
    """Return the response to a query. The API explains some errors in a body with status 4xx."""
    body = {"query": query, "variables": variables}
    response = await Remote(url).request("POST", json=body, repeatable=True)
    if response.status != 200 and response.retry_after_s:
        raise response.fault()
    return response


async def find_morpho_markets(url: str, chain: int, owner: bytes) -> list[bytes]:
    """Ask Morpho's API which markets an owner uses, because the contract cannot list them.

    Raises:
        RemoteFault: the API gives no complete list.
    """
    variables = {"user": "0x" + owner.hex(), "chain": chain, "first": MAX_MARKETS}
    response = await _query(url, _MARKETS_QUERY, variables)
    try:
        items = response.json()["data"]["marketPositions"]["items"]
        market_ids = [bytes.fromhex(item["market"]["marketId"][2:]) for item in items]
    except LookupError, TypeError, ValueError:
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
    response = await _query(url, _VAULTS_QUERY, variables)
    try:
        answer = response.json()
        if any(error.get("status") == "NOT_FOUND" for error in answer.get("errors", ())):
            return []  # the owner has never used Morpho on this chain
        user = answer["data"]["userByAddress"]
        items = [*user["vaultPositions"], *user["vaultV2Positions"]]
        return [read_address(item["vault"]["address"]) for item in items]
    except AttributeError, LookupError, TypeError, ValueError:
        detail = f"no list of vaults (HTTP {response.status})"
        raise RemoteFault(response.origin, Reason.MALFORMED, detail) from None
