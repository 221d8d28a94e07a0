"""The page offers a wallet only an endpoint that a wallet accepts."""

import pytest

from keeper.trader.page.wallet_chains import chain_offer

UNSUITABLE = ["wss://node.example", "http://node.example", "https://me:secret@node.example", "/ipc"]


@pytest.mark.parametrize("url", ["https://node.example/rpc", "http://127.0.0.1:8545"])
def test_the_first_suitable_endpoint_is_offered(url):
    assert chain_offer(137, [*UNSUITABLE, url]) == {
        "chainId": "0x89",
        "chainName": "Polygon",
        "rpcUrls": [url],
        "nativeCurrency": {"name": "POL", "symbol": "POL", "decimals": 18},
    }


def test_nothing_is_offered_without_such_an_endpoint():
    assert chain_offer(137, UNSUITABLE) is None
