"""Trade with the official SDK and with ccxt. Runs in their environment: python THIS URL KEY."""

import json
import sys
import time
from importlib import import_module
from typing import Any


def main(url: str, key: str) -> None:
    session = import_module("requests").Session
    send = session.send

    def only_the_stand_in(self: Any, request: Any, **options: Any) -> Any:
        assert request.url.startswith(url + "/"), request.url
        return send(self, request, **{**options, "proxies": {}})

    session.send = only_the_stand_in
    account = import_module("eth_account").Account
    wallet = account.from_key(key)
    exchange = import_module("hyperliquid.exchange").Exchange
    owner = exchange(wallet, url)
    approved, agent_key = owner.approve_agent("sdk")
    agent = exchange(account.from_key(agent_key), url, account_address=wallet.address)
    agent.set_expires_after(int(time.time() * 1000) + 50_000)
    token = "USDC:" + owner.info.spot_meta()["tokens"][0]["tokenId"]
    immediate = {"limit": {"tif": "Ioc"}}
    results = {
        "approved": approved,
        "closed": agent.market_close("ETH", 1.0),
        "margin": agent.update_isolated_margin(100, "BTC"),
        "sent": owner.send_asset("0x" + "22" * 20, "", "", token, 5.5),
        "withdrawn": owner.withdraw_from_bridge(10, wallet.address),
        "bad_price": agent.order("ETH", True, 1.0, 2100.12, immediate, True),
        "too_small": agent.order("ETH", True, 0.001, 2100.0, immediate, True),
        "increase": agent.order("ETH", False, 1.0, 1900.0, immediate, True),
    }
    urls = {"api": {"public": url, "private": url}}
    options = {"sandboxMode": True, "fetchMarkets": {"types": ["swap"]}}
    venue = import_module("ccxt").hyperliquid(
        {
            "walletAddress": wallet.address,
            "privateKey": key,
            "urls": urls,
            "options": options,
            "enableRateLimit": False,
        }
    )
    (position,) = venue.fetch_positions(["ETH/USDC:USDC"])
    order = venue.create_order("ETH/USDC:USDC", "market", "buy", 2.0, 2_000, {"reduceOnly": True})
    results["ccxt"] = [position["contracts"], order["filled"]]
    sys.stdout.write(json.dumps(results))


if __name__ == "__main__":
    main(*sys.argv[1:])
