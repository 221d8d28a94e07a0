"""An owner's accounts on a keeper network, converted to dollars."""

from keeper.venues import network_accounts
from tests.support.servers.transport import json_response, replace_transport

PERP = {"market": "ETH-USD", "underlying": "ETH", "kind": "perp", "decimals": 8}
CASH = {"market": "USDC", "underlying": "USDC", "kind": "collateral", "decimals": 6}
LEGS = [
    PERP | {"size": -(10**9), "price_e8": 2 * 10**11},
    CASH | {"size": 10**9, "price_e8": 10**8},
]
ROW = {"number": 0, "equity_uusd": 3_100 * 10**6, "mmr_uusd": 1_000 * 10**6, "legs": LEGS}


async def test_the_maintenance_margin_is_spread_over_the_positions(monkeypatch):
    async def answer(request):
        return json_response([ROW, ROW | {"legs": []}])

    replace_transport(monkeypatch, answer)
    (account,) = await network_accounts.read_network("http://127.0.0.1", "network", bytes(20))
    assert (account.equity, account.maintenance, account.exposure) == (3_100, 1_000, 20_000)
    assert account.liquidation_price(account.holdings[0]) == 2_200
